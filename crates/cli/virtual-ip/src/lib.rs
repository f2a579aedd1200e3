//! Keeps a virtual IP on one of the control-plane nodes, which share a link.
//!
//! The node that holds a Lease has the address (`election`). While nobody does, for example without a store quorum, the
//! nodes decide by ARP or NDP (`link`, `frames`), so that Ingresses stay reachable. They prefer a node whose ingress
//! controller responds (`ingress`). `policy` has the rules, and `assignment` applies them.

#![deny(missing_docs)]

mod assignment;
mod election;
mod frames;
mod ingress;
mod link;
mod policy;

use std::net::IpAddr;

use daemon::CancellationToken;
use tokio::sync::watch;

/// The log target, which `RUST_LOG=kubeadm=debug` selects like the rest of the program.
const LOG: &str = "kubeadm::virtual_ip";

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

/// Takes part in holding `ip` until `shutdown` is cancelled, and then removes it from this node.
///
/// Notifies systemd once it has removed any address that a killed process left behind.
pub async fn run(node: &dyn Node, ip: IpAddr, shutdown: &CancellationToken) -> anyhow::Result<()> {
    let assignment = assignment::Assignment::new(node, ip).await?;
    daemon::notify::ready();
    let is_leader = watch::Sender::new(false);
    let (set_health, health) = watch::channel(policy::Ingress::Up);
    let (assigned, (), _) = tokio::join!(
        Box::pin(assignment.run(&is_leader, &health, shutdown)),
        Box::pin(election::run(node, ip, &is_leader, health.clone(), shutdown)),
        Box::pin(shutdown.run_until_cancelled(ingress::monitor(node, ip, &set_health))),
    );
    assigned
}
