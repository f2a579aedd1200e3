//! The objects that a move creates.

use api::volumes::OLD_CLASS;
use k8s_openapi::api::core::v1::{
    Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use local_volumes::VOLUME_TYPE;
use local_volumes::backups::ENABLED_ANNOTATION;
use local_volumes::moves::{MOVE_SOURCE_ANNOTATION, Move, REPLACES_ANNOTATION, placeholder_uid};
use serde_json::{Value, json};

/// Annotations with these prefixes describe the old binding.
const BINDING_PREFIXES: [&str; 4] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/storage-", "local.coxswain.io/"];

/// The StatefulSet controller expands a PVC to the size of its template, unless this annotation has that size.
const TEMPLATE_SIZE_ANNOTATION: &str = "coxswain.io/template-storage";

/// Limits the list of earlier PVs in a target's `REPLACES` annotation.
const MAX_REPLACED_PVS: usize = 32;

fn is_annotation_copied(annotation: &str) -> bool {
    annotation == ENABLED_ANNOTATION || !BINDING_PREFIXES.iter().any(|prefix| annotation.starts_with(prefix))
}

/// Returns the target PV. It names a PVC UID that never exists, so it stays `Released` until the switch.
pub fn target_pv(
    state: &Move,
    (claim, source): (&PersistentVolumeClaim, &PersistentVolume),
    class: &StorageClass,
    node: &Node,
) -> PersistentVolume {
    let old = source.spec.clone().unwrap_or_default();
    let requested = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let size = state.size.clone().map(Quantity).or(requested.cloned()).unwrap_or_default();
    let uid = Some(placeholder_uid(&state.target).to_owned());
    let spec = PersistentVolumeSpec {
        access_modes: old.access_modes,
        capacity: Some([("storage".to_owned(), size)].into()),
        claim_ref: Some(ObjectReference { uid, resource_version: None, ..old.claim_ref.unwrap_or_default() }),
        persistent_volume_reclaim_policy: Some("Retain".to_owned()),
        volume_mode: old.volume_mode,
        ..PersistentVolumeSpec::default()
    };
    // The type decides whether fsGroup changes the files' permissions, so a directory keeps it.
    let (mut class, kind) = (class.clone(), if old.local.is_some() { "local" } else { "hostPath" });
    class.metadata.annotations.get_or_insert_default().insert(VOLUME_TYPE.to_owned(), kind.to_owned());
    let mut volume = local_volumes::new_volume(&state.target, &class, node, spec);
    let copied = source.metadata.annotations.clone().into_iter().flatten();
    let copied = copied.filter(|(key, _)| is_annotation_copied(key) && !key.starts_with("kubectl.kubernetes.io/"));
    let name = source.metadata.name.clone().unwrap_or_default();
    let earlier = local_volumes::Record::of(source, "").into_iter().flat_map(|record| record.replaces);
    let replaces = Vec::from_iter([name.clone()].into_iter().chain(earlier).take(MAX_REPLACED_PVS)).join(",");
    let own = [(MOVE_SOURCE_ANNOTATION.to_owned(), name), (REPLACES_ANNOTATION.to_owned(), replaces)];
    volume.metadata.annotations.get_or_insert_default().extend(copied.chain(own));
    volume.metadata.labels.clone_from(&source.metadata.labels);
    volume
}

pub fn replacement_pvc(old: &Value, state: &Move) -> Value {
    let mut new = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {}, "spec": old["spec"]});
    for field in ["name", "namespace", "labels", "annotations", "ownerReferences", "managedFields"] {
        api::meta::copy_field(&mut new["metadata"], &old["metadata"], field);
    }
    if let Some(annotations) = new["metadata"].get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.retain(|key, _| is_annotation_copied(key) || key == OLD_CLASS);
        annotations.get_mut(OLD_CLASS).into_iter().for_each(|class| *class = json!(state.class));
    }
    (new["spec"]["volumeName"], new["spec"]["storageClassName"]) = (json!(state.target), json!(state.class));
    if let Some(size) = &state.size {
        let before = std::mem::replace(&mut new["spec"]["resources"]["requests"]["storage"], json!(size));
        let shrinks = before.as_str().and_then(local_volumes::bytes) > local_volumes::bytes(size);
        if shrinks && api::meta::annotation(&new, TEMPLATE_SIZE_ANNOTATION).is_none() {
            new["metadata"]["annotations"][TEMPLATE_SIZE_ANNOTATION] = before;
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    fn state() -> Move {
        from_value(json!({"target": "pvc-new", "class": "c", "size": "2Gi"})).expect("a move")
    }

    #[test]
    fn the_new_pvc_keeps_what_users_set_and_forgets_the_old_binding() {
        let annotations = json!({"meta.helm.sh/release-name": "db", ENABLED_ANNOTATION: "false", api::volumes::BOUND: "yes", api::volumes::SELECTED_NODE: "a"});
        let old = json!({"status": {}, "spec": {"volumeName": "pvc-old", "accessModes": ["ReadWriteOnce"]},
            "metadata": {"name": "x", "uid": "u", "annotations": annotations, "ownerReferences": [{"uid": "o"}]}});
        let new = replacement_pvc(&old, &state());
        let metadata = json!({"name": "x", "annotations": {"meta.helm.sh/release-name": "db", ENABLED_ANNOTATION: "false"}, "ownerReferences": [{"uid": "o"}]});
        assert_eq!(new["metadata"], metadata);
        let spec = json!({"volumeName": "pvc-new", "accessModes": ["ReadWriteOnce"], "storageClassName": "c",
            "resources": {"requests": {"storage": "2Gi"}}});
        assert_eq!(new["spec"], spec);
    }

    #[test]
    fn the_target_binds_to_nothing_and_keeps_the_type_of_its_source() {
        let of = json!({"namespace": "ns", "name": "x", "uid": "u"});
        let claim = from_value(json!({"metadata": of})).expect("a PVC");
        let class = json!({"metadata": {"annotations": {VOLUME_TYPE: "local"}}, "provisioner": api::volumes::LOCAL});
        let node = from_value(json!({"metadata": {"annotations": {local_volumes::HELD: ""}}})).expect("a node");
        for kind in ["local", "hostPath"] {
            let annotations = json!({local_volumes::CREATED: "true", "pv.beta.kubernetes.io/gid": "7"});
            let source =
                json!({"metadata": {"annotations": annotations}, "spec": {kind: {"path": "/v"}, "claimRef": of}});
            let (source, class) = (from_value(source).expect("a PV"), from_value(class.clone()).expect("a class"));
            let volume = target_pv(&state(), (&claim, &source), &class, &node);
            assert!(!api::volumes::is_promised(&volume, &claim) && json!(volume.spec).get(kind).is_some());
            let annotations = volume.metadata.annotations.expect("annotations");
            assert!(
                annotations.contains_key("pv.beta.kubernetes.io/gid")
                    && !annotations.contains_key(local_volumes::CREATED)
            );
        }
    }

    #[test]
    fn a_statefulset_does_not_undo_a_smaller_size() {
        let old = json!({"spec": {"resources": {"requests": {"storage": "100Gi"}}}});
        assert_eq!(
            replacement_pvc(&old, &state())["metadata"]["annotations"],
            json!({TEMPLATE_SIZE_ANNOTATION: "100Gi"})
        );
    }
}
