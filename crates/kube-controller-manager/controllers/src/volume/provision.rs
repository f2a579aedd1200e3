//! Dynamic provisioning. The built-in provisioners create a volume on the node selected for the PVC's first pod. For
//! other provisioners, the PVC is annotated.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use k8s_openapi::api::storage::v1::StorageClass;
use local_volumes::VOLUME_TYPE;

use super::metrics;
use crate::meta::Meta;
use crate::metrics::VOLUME_ERRORS;
use crate::plan::{Op, Plan, normal, reference, warning};

pub(super) const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

pub(crate) fn waits_for_pod(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

pub(super) fn plan(claim: &PersistentVolumeClaim, class: &StorageClass, node: Option<&Node>, plan: &mut Plan) {
    let about = reference(claim);
    if let Some(plugin) = csi_translation::Plugin::named(&class.provisioner) {
        return request_external_provisioning(claim, plugin.driver(), plan);
    }
    if class.provisioner.starts_with("kubernetes.io/") {
        let message = format!("no volume plugin matched name: {}", class.provisioner);
        return plan.events.push(warning(&about, "ProvisioningFailed", message));
    }
    let provisioner = &*class.provisioner;
    if !local_volumes::is_built_in(provisioner) {
        return request_external_provisioning(claim, provisioner, plan);
    }
    if let Some(what) = unsupported_feature(claim) {
        let message = format!("{provisioner} only provisions empty directories and does not support {what}");
        return plan.events.push(warning(&about, "ProvisioningFailed", message));
    }
    let Some(node) = node else {
        let message =
            format!("a StorageClass with provisioner {provisioner} must set volumeBindingMode WaitForFirstConsumer");
        return plan.events.push(warning(&about, "ProvisioningFailed", message));
    };
    if let Some(other) = class.annotation(VOLUME_TYPE).filter(|name| !matches!(*name, "local" | "hostPath")) {
        let message = format!("StorageClass annotation {VOLUME_TYPE} must be local or hostPath, not {other:?}");
        return plan.events.push(warning(&about, "ProvisioningFailed", message));
    }
    plan.push(create(claim, &local_volume(claim, class, node), provisioner));
}

/// Creates a provisioned PV, and reports the result on its PVC.
pub(super) fn create(claim: &PersistentVolumeClaim, volume: &PersistentVolume, provisioner: &str) -> Op {
    let about = reference(claim);
    let message = format!("Successfully provisioned volume {{name}} using {provisioner}");
    let failed =
        format!("Error creating provisioned PV object for claim {}/{}: {{error}}", claim.namespace(), claim.name());
    let op = Op::create(volume)
        .tolerate_exists()
        .with_failure_samples([metrics::operation_sample(&VOLUME_ERRORS, "provision", provisioner)])
        .on_failure(warning(&about, "ProvisioningFailed", failed));
    op.on_success(normal(&about, "ProvisioningSucceeded", message))
}

/// Returns a requested feature that an empty directory cannot provide. Ignoring a `dataSource` would make a failed
/// restore look successful.
pub(super) fn unsupported_feature(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let asked = [
        (spec.data_source.is_some() || spec.data_source_ref.is_some(), "dataSource"),
        (spec.volume_mode.as_deref() == Some("Block"), "volumeMode Block"),
        (spec.selector.is_some(), "selector"),
        (spec.volume_attributes_class_name.as_ref().is_some_and(|name| !name.is_empty()), "volumeAttributesClassName"),
    ];
    asked.into_iter().find_map(|(is_asked, what)| is_asked.then_some(what))
}

fn request_external_provisioning(claim: &PersistentVolumeClaim, provisioner: &str, plan: &mut Plan) {
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly \
         registered."
    );
    plan.events.push(normal(&reference(claim), "ExternalProvisioning", message));
    if PROVISIONER_ANNOTATIONS.iter().all(|annotation| claim.annotation(annotation) == Some(provisioner)) {
        return;
    }
    let mut annotated = claim.clone();
    let annotations = annotated.metadata.annotations.get_or_insert_default();
    annotations.extend(PROVISIONER_ANNOTATIONS.map(|annotation| (annotation.to_owned(), provisioner.to_owned())));
    plan.push(
        Op::update(&annotated)
            .with_failure_samples([metrics::operation_sample(&VOLUME_ERRORS, "provision", provisioner)])
            .on_failure(warning(&reference(claim), "ProvisioningFailed", "Error saving claim: {error}")),
    );
}

/// Returns the PV for a new volume on `node`. Its kubelet creates the directory or image for the first pod.
fn local_volume(claim: &PersistentVolumeClaim, class: &StorageClass, node: &Node) -> PersistentVolume {
    local_volumes::new_volume(&format!("pvc-{}", claim.uid()), class, node, spec_for_claim(claim, class))
}

/// Returns the spec of a new PV for `claim`, without a volume source.
pub(super) fn spec_for_claim(claim: &PersistentVolumeClaim, class: &StorageClass) -> PersistentVolumeSpec {
    let wanted = claim.spec.clone().unwrap_or_default();
    let size = wanted.resources.and_then(|resources| resources.requests).unwrap_or_default();
    PersistentVolumeSpec {
        access_modes: wanted.access_modes,
        capacity: Some(size.into_iter().filter(|(resource, _)| resource == "storage").collect()),
        claim_ref: Some(reference(claim)),
        persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
        storage_class_name: class.metadata.name.clone(),
        volume_mode: wanted.volume_mode,
        ..PersistentVolumeSpec::default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use api::volumes::LOCAL;
    use local_volumes::HELD;
    use serde_json::json;

    use super::*;
    use crate::testing::{event_lines, line, object};

    #[test]
    fn the_class_selects_the_provisioner() {
        let claim: PersistentVolumeClaim = object(json!({"metadata": {"name": "x", "namespace": "ns", "uid": "u"},
            "spec": {"resources": {"requests": {"storage": "1Gi"}}}}));
        let check = |provisioner: &str, node: Option<&Node>, ops: &[&str], event: &str| {
            let class = object(json!({"metadata": {"name": "c"}, "provisioner": provisioner}));
            let mut op = Plan::default();
            plan(&claim, &class, node, &mut op);
            assert_eq!(op.ops.iter().map(line).collect::<Vec<_>>(), ops);
            assert!(event_lines(&op).first().map_or("", String::as_str).starts_with(event), "{op:?}");
        };
        check(LOCAL, Some(&Node::default()), &["create persistentvolumes/pvc-u"], "");
        check(local_volumes::limited::PROVISIONER, Some(&Node::default()), &["create persistentvolumes/pvc-u"], "");
        check(LOCAL, None, &[], "ProvisioningFailed");
        check("kubernetes.io/rbd", None, &[], "ProvisioningFailed");
        check("kubernetes.io/aws-ebs", None, &["update persistentvolumeclaims/x"], "ExternalProvisioning");
        check("example.com/p", None, &["update persistentvolumeclaims/x"], "ExternalProvisioning");
    }

    #[test]
    fn an_upgraded_kubelet_gets_local_pvs_unless_the_class_opts_out() {
        let (opted_out, upgraded, none) = (json!({VOLUME_TYPE: "hostPath"}), json!({HELD: ""}), json!({}));
        for (class, node, is_local) in [(&none, &upgraded, true), (&none, &none, false), (&opted_out, &upgraded, false)]
        {
            let class = object(json!({"metadata": {"annotations": class}, "provisioner": LOCAL}));
            let node = object(
                json!({"metadata": {"name": "n", "annotations": node, "labels": {"kubernetes.io/hostname": "h"}}}),
            );
            let spec = local_volume(&PersistentVolumeClaim::default(), &class, &node).spec.expect("a spec");
            assert_eq!((spec.local.is_some(), spec.host_path.is_some()), (is_local, !is_local));
            assert_eq!(spec.node_affinity, Some(local_volumes::affinity("n", is_local.then_some("h"))));
        }
    }

    #[test]
    fn data_sources_and_block_mode_are_rejected() {
        let class = object(json!({"provisioner": LOCAL}));
        let source = json!({"kind": "PersistentVolumeClaim", "name": "y"});
        let tuned = json!({"volumeAttributesClassName": "fast"});
        for spec in [tuned, json!({"dataSource": source}), json!({"volumeMode": "Block"}), json!({"selector": {}})] {
            let mut op = Plan::default();
            plan(&object(json!({"spec": spec})), &class, Some(&Node::default()), &mut op);
            assert!(op.ops.is_empty() && event_lines(&op)[0].starts_with("ProvisioningFailed"), "{op:?}");
        }
    }

    #[test]
    fn a_waiting_claim_names_its_provisioner() {
        let annotations = BTreeMap::from(PROVISIONER_ANNOTATIONS.map(|name| (name, "example.com/p")));
        let mut op = Plan::default();
        request_external_provisioning(
            &object(json!({"metadata": {"annotations": annotations}})),
            "example.com/p",
            &mut op,
        );
        assert!(op.ops.is_empty() && event_lines(&op)[0].starts_with("ExternalProvisioning"), "{op:?}");
    }
}
