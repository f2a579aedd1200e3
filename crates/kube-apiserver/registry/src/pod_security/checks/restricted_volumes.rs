//! Allows only the volume types meant for pods. All others must be used through a PVC.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Volume;

use super::Finding;
use crate::pod_security::subject::{Subject, plural, quoted};

/// `None` when the kind is allowed.
fn restricted_kind(v: &Volume) -> Option<&'static str> {
    let allowed = v.config_map.is_some()
        || v.csi.is_some()
        || v.downward_api.is_some()
        || v.empty_dir.is_some()
        || v.ephemeral.is_some()
        || v.image.is_some()
        || v.persistent_volume_claim.is_some()
        || v.projected.is_some()
        || v.secret.is_some();
    if allowed {
        return None;
    }
    let kinds = [
        (v.host_path.is_some(), "hostPath"),
        (v.gce_persistent_disk.is_some(), "gcePersistentDisk"),
        (v.aws_elastic_block_store.is_some(), "awsElasticBlockStore"),
        (v.git_repo.is_some(), "gitRepo"),
        (v.nfs.is_some(), "nfs"),
        (v.iscsi.is_some(), "iscsi"),
        (v.glusterfs.is_some(), "glusterfs"),
        (v.rbd.is_some(), "rbd"),
        (v.flex_volume.is_some(), "flexVolume"),
        (v.cinder.is_some(), "cinder"),
        (v.cephfs.is_some(), "cephfs"),
        (v.flocker.is_some(), "flocker"),
        (v.fc.is_some(), "fc"),
        (v.azure_file.is_some(), "azureFile"),
        (v.vsphere_volume.is_some(), "vsphereVolume"),
        (v.quobyte.is_some(), "quobyte"),
        (v.azure_disk.is_some(), "azureDisk"),
        (v.photon_persistent_disk.is_some(), "photonPersistentDisk"),
        (v.portworx_volume.is_some(), "portworxVolume"),
        (v.scale_io.is_some(), "scaleIO"),
        (v.storageos.is_some(), "storageos"),
    ];
    Some(kinds.into_iter().find(|(is, _)| *is).map_or("unknown", |(_, name)| name))
}

pub fn check(pod: &Subject<'_>) -> Option<Finding> {
    let volumes = pod.spec.volumes.iter().flatten().filter_map(|v| Some((v.name.as_str(), restricted_kind(v)?)));
    let (names, kinds): (Vec<&str>, BTreeSet<&str>) = volumes.unzip();
    let detail = || {
        let (volumes, uses) = (plural("volume", "volumes", names.len()), plural("uses", "use", names.len()));
        let types = plural("restricted volume type", "restricted volume types", kinds.len());
        format!("{volumes} {} {uses} {types} {}", quoted(&names), quoted(&kinds))
    };
    (!names.is_empty()).then(|| Finding { reason: "restricted volume types", detail: detail() })
}
