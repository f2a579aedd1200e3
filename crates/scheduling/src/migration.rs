//! Block volumes of the old in-tree types are attached by CSI drivers, and take their slots (KEP-625).

use k8s_openapi::api::core::v1::{PersistentVolumeSpec, Volume};

/// The old provisioner and its driver, in the order of `migrated!`.
const DRIVERS: [(&str, &str); 5] = [
    ("kubernetes.io/aws-ebs", "ebs.csi.aws.com"),
    ("kubernetes.io/gce-pd", "pd.csi.storage.gke.io"),
    ("kubernetes.io/azure-disk", "disk.csi.azure.com"),
    ("kubernetes.io/cinder", "cinder.csi.openstack.org"),
    ("kubernetes.io/portworx-volume", "pxd.portworx.com"),
];

/// Pods and PersistentVolumes have the same fields, in types of their own.
macro_rules! migrated {
    ($source:expr) => {{
        let handles = [
            $source.aws_elastic_block_store.as_ref().and_then(|of| of.volume_id.rsplit('/').next()),
            $source.gce_persistent_disk.as_ref().map(|of| &*of.pd_name),
            $source.azure_disk.as_ref().map(|of| &*of.disk_uri),
            $source.cinder.as_ref().map(|of| &*of.volume_id),
            $source.portworx_volume.as_ref().map(|of| &*of.volume_id),
        ];
        DRIVERS.iter().zip(handles).find_map(|((_, driver), handle)| Some((*driver, handle?)))
    }};
}

/// The driver and the handle.
pub fn inline(volume: &Volume) -> Option<(&str, &str)> {
    migrated!(volume)
}

/// The same, also of a volume that names its driver.
pub fn persistent(volume: &PersistentVolumeSpec) -> Option<(&str, &str)> {
    volume.csi.as_ref().map(|of| (&*of.driver, &*of.volume_handle)).or_else(|| migrated!(volume))
}

pub fn driver(provisioner: &str) -> &str {
    DRIVERS.iter().find(|(old, _)| *old == provisioner).map_or(provisioner, |(_, driver)| driver)
}
