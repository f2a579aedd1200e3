//! Finding, numbering, creating and cleaning up the ReplicaSets of a Deployment.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::Rollout;
use crate::meta::{Meta, controller_reference};
use crate::plan::{Op, normal, reference, warning};
use crate::{hash, template};

pub const REVISION: &str = "deployment.kubernetes.io/revision";
pub const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";
pub const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";
pub(crate) const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";
pub const POD_TEMPLATE_HASH: &str = "pod-template-hash";

/// Annotations that belong to one object and are never copied to another.
pub(crate) const UNCOPIED_ANNOTATIONS: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    ROLLBACK_TO,
];

/// Limits the revision history annotation of a ReplicaSet. The oldest entries are dropped.
const MAX_HISTORY_CHARS: usize = 2000;

pub fn replicas(set: &ReplicaSet) -> i32 {
    set.spec.replicas.unwrap_or(1)
}

/// Returns the available pods that the ReplicaSet will keep. The status lags behind the spec, so it may count pods that
/// are about to be deleted.
pub fn available(set: &ReplicaSet) -> i32 {
    let reported = set.status.as_ref().and_then(|status| status.available_replicas).unwrap_or_default();
    reported.min(replicas(set))
}

pub fn revision(set: &impl Meta) -> i64 {
    set.annotation(REVISION).and_then(|number| number.parse().ok()).unwrap_or_default()
}

/// Returns the new ReplicaSet, which is the oldest one with the Deployment's template, and all others.
pub fn split_new_and_old(deployment: &Deployment, owned: &[Arc<ReplicaSet>]) -> (Option<ReplicaSet>, Vec<ReplicaSet>) {
    let mut sets: Vec<&Arc<ReplicaSet>> = owned.iter().collect();
    sets.sort_by(|a, b| a.created().cmp(&b.created()).then_with(|| a.name().cmp(b.name())));
    let template = Some(&deployment.spec.template);
    let new = sets.iter().position(|set| same_template(template, set.spec.template.as_ref()));
    let old = sets.iter().enumerate().filter(|(index, _)| Some(*index) != new).map(|(_, set)| (***set).clone());
    (new.map(|index| (**sets[index]).clone()), old.collect())
}

pub(crate) fn same_template(a: Option<&PodTemplateSpec>, b: Option<&PodTemplateSpec>) -> bool {
    let Some((a, b)) = a.zip(b).filter(|(a, b)| !template::clearly_differ(a, b)) else { return false };
    if a.spec != b.spec {
        return template::same(&without_hash(a), &without_hash(b));
    }
    let [a, b] = [a, b].map(|it| without_hash(&PodTemplateSpec { metadata: it.metadata.clone(), spec: None }));
    template::same(&a, &b)
}

pub(crate) fn without_hash(template: &PodTemplateSpec) -> PodTemplateSpec {
    let mut template = template.clone();
    if let Some(labels) = template.metadata.as_mut().and_then(|meta| meta.labels.as_mut()) {
        labels.remove(POD_TEMPLATE_HASH);
    }
    template
}

impl Rollout<'_> {
    /// Gives the new ReplicaSet the highest revision and the Deployment's annotations, and copies that revision to the
    /// Deployment.
    pub(super) fn sync_revisions(&mut self) {
        let next = self.old.iter().map(revision).max().unwrap_or_default().saturating_add(1);
        let Some(new) = &mut self.new else { return };
        let min_ready_seconds = self.deployment.spec.min_ready_seconds;
        let before = new.metadata.annotations.clone();
        sync_annotations(new, self.deployment, next);
        let mut changed = new.metadata.annotations != before;
        if new.spec.min_ready_seconds.unwrap_or_default() != min_ready_seconds.unwrap_or_default() {
            new.spec.min_ready_seconds = min_ready_seconds;
            changed = true;
        }
        let number = new.annotation(REVISION).map(str::to_owned);
        let name = new.name().to_owned();
        if changed {
            self.plan.push(Op::update(&*new));
        }
        self.set_revision(number);
        if self.has_deadline() {
            self.report_new_set(&name);
        }
    }

    fn report_new_set(&mut self, name: &str) {
        match self.status_condition(super::status::PROGRESSING).map(|condition| condition.reason.as_deref()) {
            None => self.set_progressing("True", "FoundNewReplicaSet", format!("Found new replica set \"{name}\"")),
            Some(Some("ReplicaSetCreateError")) => self.report_created(name),
            Some(_) => {}
        }
    }

    fn report_created(&mut self, name: &str) {
        self.set_progressing("True", "NewReplicaSetCreated", format!("Created new replica set \"{name}\""));
    }

    fn set_revision(&mut self, number: Option<String>) {
        self.revision = number.filter(|number| self.deployment.annotation(REVISION) != Some(number));
    }

    /// Creates the ReplicaSet for the current template, with as many replicas as maxSurge allows. If its name is taken,
    /// increments the collision count instead, which changes the hash.
    pub(super) fn create_new(&mut self, name_taken: &dyn Fn(&str) -> bool) {
        let next = self.old.iter().map(revision).max().unwrap_or_default().saturating_add(1);
        let mut set = new_replica_set(self.deployment, self.status.collision_count);
        if name_taken(set.name()) {
            self.status.collision_count = Some(self.status.collision_count.unwrap_or_default() + 1);
            return;
        }
        let count = self.new_set_replicas(0);
        set.spec.replicas = Some(count);
        sync_annotations(&mut set, self.deployment, next);
        set_scale_annotations(&mut set, self.replicas, self.replicas + self.max_surge);
        let failed = warning(&reference(self.deployment), "ReplicaSetCreateError", create_failure_message(set.name()));
        let mut create = Op::create(&set).on_failure(failed);
        if count > 0 {
            let message = format!("Scaled up replica set {} from 0 to {count}", set.name());
            create = create.on_success(normal(&reference(self.deployment), "ScalingReplicaSet", message));
        }
        // Unlike upstream, the status is written with its `Available` condition even if this create fails.
        self.plan.push(create);
        self.set_revision(Some(next.to_string()));
        if self.has_deadline() {
            match self.failure.map(|failure| create_failure_message(set.name()).replace("{error}", &failure.message)) {
                Some(message) => self.set_progressing("False", "ReplicaSetCreateError", message),
                None => self.report_created(set.name()),
            }
        }
    }

    /// Deletes the oldest empty ReplicaSets beyond `revisionHistoryLimit`.
    pub(super) fn prune_old_sets(&mut self) {
        let limit = self.deployment.spec.revision_history_limit.unwrap_or(10);
        let Ok(limit) = usize::try_from(limit) else { return };
        let mut old: Vec<&ReplicaSet> = self.old.iter().filter(|set| !set.deleting()).collect();
        if old.len() <= limit {
            return;
        }
        old.sort_by(|a, b| revision(*a).cmp(&revision(*b)).then_with(|| a.created().cmp(&b.created())));
        let surplus = old.len() - limit;
        let deletions = old.into_iter().take(surplus).filter(|set| is_settled_and_empty(set)).map(Op::delete);
        let deletions: Vec<Op> = deletions.collect();
        self.plan.ops.extend(deletions);
    }
}

fn create_failure_message(name: &str) -> String {
    format!("Failed to create new replica set \"{name}\": {{error}}")
}

pub(super) fn is_settled_and_empty(set: &ReplicaSet) -> bool {
    let status = set.status.clone().unwrap_or_default();
    status.replicas == 0 && replicas(set) == 0 && set.generation() <= status.observed_generation.unwrap_or_default()
}

fn new_replica_set(deployment: &Deployment, collision_count: Option<i32>) -> ReplicaSet {
    let spec = deployment.spec.clone();
    let hash = hash::compute(&spec.template, collision_count);
    let mut template = spec.template;
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(POD_TEMPLATE_HASH.into(), hash.clone());
    let labels = labels.clone();
    let mut selector = spec.selector;
    selector.match_labels.get_or_insert_default().insert(POD_TEMPLATE_HASH.into(), hash.clone());
    // A name has at most 253 characters.
    let prefix = deployment.name().get(..252 - hash.len()).unwrap_or(deployment.name());
    ReplicaSet {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", prefix.trim_end_matches('.'))),
            namespace: deployment.meta().namespace.clone(),
            labels: Some(labels),
            owner_references: Some(vec![controller_reference(deployment)]),
            ..ObjectMeta::default()
        },
        spec: ReplicaSetSpec {
            replicas: Some(0),
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        },
        status: None,
    }
}

/// Copies the Deployment's annotations. If the revision increases, adds the previous one to the revision history.
fn sync_annotations(set: &mut ReplicaSet, deployment: &Deployment, next: i64) {
    let old_revision = revision(set);
    let annotations = set.metadata.annotations.get_or_insert_default();
    for (key, value) in deployment.meta().annotations.iter().flatten() {
        if !UNCOPIED_ANNOTATIONS.contains(&key.as_str()) {
            annotations.insert(key.clone(), value.clone());
        }
    }
    if old_revision < next {
        if let Some(number) = annotations.get(REVISION).cloned() {
            append_to_history(annotations, &number);
        }
        annotations.insert(REVISION.into(), next.to_string());
    }
}

fn append_to_history(annotations: &mut BTreeMap<String, String>, number: &str) {
    let history = annotations
        .get(REVISION_HISTORY)
        .map_or_else(Vec::new, |text| text.split(',').filter(|entry| !entry.is_empty()).map(str::to_owned).collect());
    let mut history: Vec<String> = history.into_iter().chain([number.to_owned()]).collect();
    while history.join(",").len() > MAX_HISTORY_CHARS {
        history.remove(0);
    }
    annotations.insert(REVISION_HISTORY.into(), history.join(","));
}

/// Sets the `desired-replicas` and `max-replicas` annotations, which reveal later scaling. Returns whether they
/// changed.
pub(crate) fn set_scale_annotations(set: &mut ReplicaSet, desired: i32, max: i32) -> bool {
    let annotations = set.metadata.annotations.get_or_insert_default();
    let desired = annotations.insert(DESIRED_REPLICAS.into(), desired.to_string()) != Some(desired.to_string());
    let max = annotations.insert(MAX_REPLICAS.into(), max.to_string()) != Some(max.to_string());
    desired || max
}
