//! Checks of nodes, and of whether pods fit on them.

pub mod disruption;
pub mod fit;
pub mod network_plugin;
pub mod node;
pub mod node_setup;
pub mod pod_network;
