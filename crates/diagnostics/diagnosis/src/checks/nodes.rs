//! Checks of nodes, and of whether pods fit on them.

pub mod disruption;
pub mod fit;
pub(crate) mod network_plugin;
pub mod node;
pub(crate) mod node_setup;
pub mod pod_network;
