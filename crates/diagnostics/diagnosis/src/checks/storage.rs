//! Checks of PVs and PVCs.

pub mod volume;
pub mod volume_node;
