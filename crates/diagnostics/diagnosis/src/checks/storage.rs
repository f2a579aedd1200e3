//! Checks of PVs and PVCs.

pub mod volume;
pub(crate) mod volume_node;
