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
mod node;
mod policy;

use std::net::IpAddr;

use daemon::CancellationToken;
use tokio::sync::watch;

pub use node::Node;

/// Takes part in holding `ip` until `shutdown` is cancelled, and then removes it from this node.
///
/// Notifies systemd once it has removed any address that a killed process left behind.
pub async fn run(node: &dyn Node, ip: IpAddr, shutdown: &CancellationToken) -> anyhow::Result<()> {
    let assignment = assignment::AddressAssignment::new(node, ip).await?;
    daemon::notify::ready();
    let is_leader = watch::Sender::new(false);
    let (set_health, health) = watch::channel(policy::IngressHealth::Up);
    let (assigned, (), _) = tokio::join!(
        Box::pin(assignment.run(&is_leader, &health, shutdown)),
        Box::pin(election::run(node, ip, &is_leader, health.clone(), shutdown)),
        Box::pin(shutdown.run_until_cancelled(ingress::monitor(node, ip, &set_health))),
    );
    assigned
}
