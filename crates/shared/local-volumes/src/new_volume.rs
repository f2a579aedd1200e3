//! The PV of a new volume, as the provisioner and `volumes move` create it.

use std::collections::BTreeMap;

use api::volumes::PROVISIONED_BY;
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, LocalVolumeSource, Node, PersistentVolume, PersistentVolumeSpec,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::volume::{FINALIZER, HELD, LIMITED, VOLUME_TYPE, affinity};

/// Returns the directory in which a built-in class keeps its volumes, without a trailing slash.
pub fn parent_directory(class: &StorageClass) -> &str {
    let given = class.parameters.as_ref().and_then(|given| given.get("path"));
    given.map_or("/var/lib/coxswain/volumes", |path| path.trim_end_matches('/'))
}

/// Returns the PV for a new volume of a built-in class on `node`. The capacity, modes, policy and claim come from `spec`.
pub fn new_volume(name: &str, class: &StorageClass, node: &Node, spec: PersistentVolumeSpec) -> PersistentVolume {
    let path = format!("{}/{name}", parent_directory(class));
    let get = |all: &Option<BTreeMap<String, String>>, key: &str| all.as_ref()?.get(key).cloned();
    let is_limited = class.provisioner == LIMITED;
    // Kubelets that do not list their volumes create directories only for hostPath PVs.
    let wants_local = get(&class.metadata.annotations, VOLUME_TYPE).is_none_or(|kind| kind == "local");
    let is_local = is_limited || (wants_local && get(&node.metadata.annotations, HELD).is_some());
    let hostname = get(&node.metadata.labels, "kubernetes.io/hostname").filter(|_| is_local);
    PersistentVolume {
        metadata: ObjectMeta {
            annotations: Some(BTreeMap::from([(PROVISIONED_BY.to_owned(), class.provisioner.clone())])),
            finalizers: Some(vec![FINALIZER.to_owned()]),
            name: Some(name.to_owned()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            local: is_local
                .then(|| LocalVolumeSource { path: path.clone(), fs_type: is_limited.then(|| "ext4".to_owned()) }),
            host_path: (!is_local).then(|| HostPathVolumeSource { path, type_: Some("DirectoryOrCreate".to_owned()) }),
            mount_options: class.mount_options.clone(),
            node_affinity: Some(affinity(node.metadata.name.as_deref().unwrap_or_default(), hostname.as_deref())),
            storage_class_name: class.metadata.name.clone(),
            ..spec
        }),
        status: None,
    }
}
