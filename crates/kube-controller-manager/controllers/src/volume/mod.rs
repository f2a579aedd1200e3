//! The controllers for PersistentVolumes and PersistentVolumeClaims.
//!
//! Binding takes one write per sync: the PV's `claimRef`, the PV's phase, the PVC's `volumeName`, and the PVC's status.
//! If two PVCs race for a PV, one fails at the first write.

pub mod attach;
pub mod claim;
pub mod expand;
pub mod host_path;
pub mod limited;
pub mod local_reclaim;
pub mod metrics;
mod migration;
pub mod moves;
pub mod provision;
pub mod release;
pub mod unused;

/// Keeps a PV until the in-tree plugin that provisioned it has deleted its data.
const IN_TREE_FINALIZER: &str = "kubernetes.io/pv-controller";
