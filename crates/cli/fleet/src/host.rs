//! The interface to kubeadm, which runs this crate.

use std::collections::BTreeMap;
use std::net::IpAddr;

use host_setup::rest::Api;

/// The host on which the program runs.
pub trait Host: Send + Sync {
    /// The name of its Node.
    fn node_name(&self) -> &str;
    /// Its advertised address if it is a control-plane node.
    fn control_plane_address(&self) -> Option<IpAddr>;
    /// Connects to the API server with the host's own credentials.
    fn connect(&self) -> anyhow::Result<Api>;
    /// Returns the addresses of the cluster's control-plane nodes, by name.
    fn control_planes(&self, api: &Api) -> anyhow::Result<BTreeMap<String, IpAddr>>;
    /// Fails on a control-plane node unless all store members are healthy.
    fn check_store(&self) -> anyhow::Result<()>;
    /// The same host, for changing the Kubernetes version.
    fn for_move(&self) -> &dyn version_move::Host;
}
