//! The interface to kubeadm, which runs this crate.

use std::net::IpAddr;

/// The log target, which `RUST_LOG=kubeadm=debug` selects like the rest of the program.
pub(crate) const LOG: &str = "kubeadm::virtual_ip";

/// The control-plane node that this process runs on.
pub trait Node {
    /// Returns the node's name.
    fn name(&self) -> &str;
    /// Returns the node's address. The virtual IP goes on the same interface.
    fn address(&self) -> IpAddr;
    /// Returns the last known addresses of the other control-plane nodes, without using the API.
    fn peers(&self) -> Vec<IpAddr>;
    /// Returns whether an ingress controller should respond on port 80 of the control-plane nodes.
    fn has_ingress(&self) -> bool;
    /// Connects to this node's API server, and never to another one.
    fn client(&self) -> anyhow::Result<client::kube::Client>;
    /// Returns a value that changes when [`Node::client`] would use other credentials, or `None` if they are unreadable.
    fn credentials(&self) -> Option<String>;
}
