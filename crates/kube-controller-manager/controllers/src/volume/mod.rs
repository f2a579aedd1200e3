//! PersistentVolumes and their claims, bound one to one.
//!
//! Binding takes three writes, each of which leads to the next plan: the volume names the claim, the claim names the volume,
//! and the claim's status says so. Who loses a race for a volume loses at the first of them.

pub mod attach;
pub mod claim;
pub mod expand;
pub mod host_path;
pub mod limited;
pub mod local_reclaim;
mod migration;
pub mod moves;
pub mod provision;
pub mod release;
pub mod tally;
pub mod unused;

use api::volumes::BY_CONTROLLER;

pub use api::volumes::PROVISIONED_BY;

/// Keeps a PV until the in-tree plugin that provisioned it has deleted its data.
const IN_TREE_FINALIZER: &str = "kubernetes.io/pv-controller";
