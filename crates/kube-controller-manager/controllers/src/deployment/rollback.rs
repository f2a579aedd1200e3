//! Rollbacks through the annotation that replaced `spec.rollbackTo` of the beta APIs. It names the revision to restore,
//! or 0 for the previous one.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};

use super::sets::{ROLLBACK_TO, UNCOPIED_ANNOTATIONS, revision, same_template, split_new_and_old, without_hash};
use crate::meta::Meta;
use crate::plan::{Op, normal, reference, warning};

const NOT_FOUND: &str = "DeploymentRollbackRevisionNotFound";

/// Returns the update that performs a requested rollback and removes the annotation.
pub fn requested_rollback(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> Option<Op> {
    let mut revisions = Vec::from_iter(sets.iter().map(|set| revision(set.as_ref())));
    revisions.sort_unstable();
    let wanted = match deployment.annotation(ROLLBACK_TO)?.parse().ok()? {
        // If the current template has no ReplicaSet yet, the highest existing revision is the previous one.
        0 => revisions.iter().rev().nth(split_new_and_old(deployment, sets).0.is_some().into()).copied(),
        number => Some(number),
    };
    let (about, name, mut back) = (reference(deployment), deployment.name(), deployment.clone());
    let (annotations, template) = (back.metadata.annotations.as_mut()?, &mut back.spec.template);
    annotations.remove(ROLLBACK_TO);
    let set = sets.iter().find(|set| Some(revision(set.as_ref())) == wanted);
    let event = match (wanted, set.and_then(|set| Some((set, set.spec.template.as_ref()?)))) {
        (None, _) => warning(&about, NOT_FOUND, "Unable to find last revision."),
        (_, None) => warning(&about, NOT_FOUND, "Unable to find the revision to rollback to."),
        (_, Some((_, old))) if same_template(Some(old), Some(template)) => {
            let message = format!("The rollback revision contains the same template as current deployment {name:?}");
            warning(&about, "DeploymentRollbackTemplateUnchanged", message)
        }
        (Some(number), Some((set, old))) => {
            *template = without_hash(old);
            let is_own = |key: &str| UNCOPIED_ANNOTATIONS.contains(&key);
            annotations.retain(|key, _| is_own(key));
            annotations.extend(set.meta().annotations.clone().into_iter().flatten().filter(|(key, _)| !is_own(key)));
            normal(&about, "DeploymentRollback", format!("Rolled back deployment {name:?} to revision {number}"))
        }
    };
    Some(Op::update(&back).on_success(event))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::deployment::REVISION;
    use crate::plan::Verb;
    use crate::testing::object;

    #[test]
    fn the_rollback_annotation_is_always_removed() {
        let with = |key: &str, value: &str, version: &str| {
            let spec = json!({"selector": {}, "template": {"metadata": {"labels": {"v": version}}}});
            json!({"metadata": {"annotations": {key: value, "cause": version}}, "spec": spec})
        };
        let sets = ["1", "2", "3"].map(|number| Arc::new(object(with(REVISION, number, number))));
        let changed =
            requested_rollback(&object(with(ROLLBACK_TO, "0", "new")), &sets).and_then(|op| op.events.success);
        assert!(changed.expect("an event").message.ends_with("revision 3"));
        for (to, version, reason) in
            [("0", "2", ""), ("1", "1", ""), ("3", "3", "TemplateUnchanged"), ("7", "3", "RevisionNotFound")]
        {
            let op = requested_rollback(&object(with(ROLLBACK_TO, to, "3")), &sets).expect("a write");
            let Verb::Update { object, .. } = op.verb else { panic!("an update") };
            assert_eq!(object["spec"]["template"]["metadata"]["labels"]["v"], version);
            assert_eq!(object["metadata"]["annotations"], json!({"cause": version}));
            assert_eq!(op.events.success.expect("an event").reason, format!("DeploymentRollback{reason}"));
        }
    }
}
