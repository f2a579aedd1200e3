//! Inline disk volumes, which two pods on one node cannot share unless both are read-only.

use k8s_openapi::api::core::v1::{PodSpec, Volume};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Disk {
    id: String,
    is_read_only: bool,
}

impl Disk {
    pub fn of(spec: &PodSpec) -> Box<[Self]> {
        spec.volumes.iter().flatten().flat_map(disks_of).collect()
    }

    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.id == other.id && !(self.is_read_only && other.is_read_only)
    }
}

/// Returns a volume's disks. A Ceph image gets one per monitor, and an EBS volume never counts as read-only.
fn disks_of(volume: &Volume) -> Vec<Disk> {
    let disk = |id: String, read_only: Option<bool>| Disk { id, is_read_only: read_only == Some(true) };
    let mut disks = Vec::new();
    disks.extend(volume.gce_persistent_disk.iter().map(|of| disk(format!("gce {}", of.pd_name), of.read_only)));
    disks.extend(volume.aws_elastic_block_store.iter().map(|of| disk(format!("ebs {}", of.volume_id), None)));
    disks.extend(volume.iscsi.iter().map(|of| disk(format!("iscsi {}", of.iqn), of.read_only)));
    if let Some(of) = &volume.rbd {
        let image = format!("{} {}", of.pool.as_deref().unwrap_or("rbd"), of.image);
        disks.extend(of.monitors.iter().map(|monitor| disk(format!("rbd {monitor} {image}"), of.read_only)));
    }
    disks
}
