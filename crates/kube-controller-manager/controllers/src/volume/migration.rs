//! Hands the PVs and PVCs of migrated in-tree plugins over to the CSI sidecars, which select them by annotation.

use csi_translation::Plugin;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde_json::json;

use super::IN_TREE_FINALIZER;
use super::provision::PROVISIONER_ANNOTATIONS;
use crate::meta::Meta;
use crate::plan::{Op, PatchType, Plan, Target, normal, reference};
use api::volumes::PROVISIONED_BY;

pub const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
const RESIZER_ANNOTATION: &str = "volume.kubernetes.io/storage-resizer";

/// Returns the update that lets the external provisioner delete a PV that an in-tree plugin provisioned.
pub fn annotate_volume(volume: &PersistentVolume) -> Option<Op> {
    let driver = Plugin::named(volume.annotation(PROVISIONED_BY)?)?.driver();
    if volume.annotation(MIGRATED_TO) == Some(driver) && !volume.has_finalizer(IN_TREE_FINALIZER) {
        return None;
    }
    let mut changed = volume.clone();
    changed.metadata.annotations.get_or_insert_default().insert(MIGRATED_TO.to_owned(), driver.to_owned());
    changed.metadata.finalizers.iter_mut().for_each(|all| all.retain(|name| name != IN_TREE_FINALIZER));
    Some(Op::update(&changed))
}

/// Returns the update that names the CSI driver on a PVC that was assigned to an in-tree provisioner.
pub fn annotate_claim(claim: &PersistentVolumeClaim) -> Option<Op> {
    let driver = Plugin::named(PROVISIONER_ANNOTATIONS.iter().find_map(|key| claim.annotation(key))?)?.driver();
    (claim.annotation(MIGRATED_TO) != Some(driver)).then(|| {
        let mut changed = claim.clone();
        changed.metadata.annotations.get_or_insert_default().insert(MIGRATED_TO.to_owned(), driver.to_owned());
        Op::update(&changed)
    })
}

/// Assigns the expansion of an in-tree volume to its driver's external resizer.
pub fn expand(claim: &PersistentVolumeClaim, plugin: Plugin) -> Plan {
    let mut plan = Plan::default();
    let message =
        format!("CSI migration enabled for {}; waiting for external resizer to expand the pvc", plugin.name());
    plan.events.push(normal(&reference(claim), "ExternalExpanding", message));
    if claim.annotation(RESIZER_ANNOTATION) != Some(plugin.driver()) {
        // The controller's role can write only the status subresource, which also accepts annotations.
        let patch = json!({"metadata": {"uid": claim.uid(), "annotations": {RESIZER_ANNOTATION: plugin.driver()}}});
        plan.push(Op::patch_status(Target::of(claim), PatchType::Strategic, patch));
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, written};

    #[test]
    fn objects_of_an_in_tree_provisioner_are_annotated_once() {
        let annotations =
            json!({PROVISIONED_BY: "kubernetes.io/cinder", PROVISIONER_ANNOTATIONS[1]: "kubernetes.io/cinder"});
        let old = json!({"metadata": {"annotations": annotations, "finalizers": [IN_TREE_FINALIZER, "a/b"]}});
        let volume: PersistentVolume = written(&annotate_volume(&object(old.clone())).expect("an update"));
        let claim: PersistentVolumeClaim = written(&annotate_claim(&object(old)).expect("an update"));
        assert_eq!(
            [volume.annotation(MIGRATED_TO), claim.annotation(MIGRATED_TO)],
            [Some("cinder.csi.openstack.org"); 2]
        );
        assert_eq!(volume.metadata.finalizers, Some(vec!["a/b".to_owned()]));
        assert!(annotate_volume(&volume).is_none() && annotate_claim(&claim).is_none());
    }
}
