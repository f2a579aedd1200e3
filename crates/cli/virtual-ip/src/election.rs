//! Competes for the Lease. Each node renews it through its own API server only, so the leader has one that can write.

use std::net::IpAddr;
use std::time::Duration;

use client::leader::{self, Election};
use daemon::CancellationToken;
use tokio::sync::watch;

use crate::node::{LOG, Node};
use crate::policy::IngressHealth;

const LEASE_DURATION: Duration = Duration::from_secs(6);
/// This is longer than a leader election in the store, so that one does not cost the node its Lease.
const RENEW_DEADLINE: Duration = Duration::from_secs(5);
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// Each address has its own Lease, so that both have a holder while nodes change from one to another.
fn lease_name(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("kube-virtual-ip-{ip}"),
        IpAddr::V6(ip) => format!("kube-virtual-ip-{:032x}", ip.to_bits()),
    }
}

fn election(node: &dyn Node, ip: IpAddr) -> Election {
    Election {
        lease_duration: LEASE_DURATION,
        renew_deadline: RENEW_DEADLINE,
        retry_period: RETRY_PERIOD,
        ..Election::new(&lease_name(ip), format!("{}_{}", node.name(), node.address()))
    }
}

/// Sets `is_leader` while this node holds the Lease, until `shutdown`. Clearing it elsewhere releases the Lease.
///
/// A node does not compete while only other nodes have a working ingress controller.
pub async fn run(
    node: &dyn Node,
    ip: IpAddr,
    is_leader: &watch::Sender<bool>,
    mut ingress: watch::Receiver<IngressHealth>,
    shutdown: &CancellationToken,
) {
    while !shutdown.is_cancelled() {
        if *ingress.borrow() != IngressHealth::DownButPeerUp {
            let token = shutdown.child_token();
            let withdraw = async {
                tokio::select! {
                    () = token.cancelled() => {}
                    () = credentials_changed(node) => {}
                    _ = ingress.wait_for(|health| *health == IngressHealth::DownButPeerUp) => {}
                }
                token.cancel();
            };
            tokio::join!(withdraw, compete(node, ip, is_leader, &token));
        }
        // After a failure, another node gets the first chance.
        shutdown.run_until_cancelled(tokio::time::sleep(RETRY_PERIOD)).await;
    }
}

/// Waits for the Lease and holds it for one term. Cancels `token` when that ends.
async fn compete(node: &dyn Node, ip: IpAddr, is_leader: &watch::Sender<bool>, token: &CancellationToken) {
    let lead = |term: CancellationToken| async move {
        is_leader.send_replace(true);
        let mut leads = is_leader.subscribe();
        term.run_until_cancelled(async { leads.wait_for(|leads| !leads).await.is_ok() }).await;
        is_leader.send_replace(false);
    };
    match node.client() {
        Ok(client) => {
            Box::pin(leader::run(client, election(node, ip), std::time::Duration::ZERO, token.clone(), lead)).await;
        }
        Err(error) => tracing::warn!(target: LOG, error = format!("{error:#}"), "failed to create an API client"),
    }
    is_leader.send_replace(false);
    token.cancel();
}

/// Returns when the credentials change. A client that reloaded them would also fail over to other API servers.
async fn credentials_changed(node: &dyn Node) {
    let in_use = node.credentials();
    while node.credentials().is_none_or(|current| Some(current) == in_use) {
        tokio::time::sleep(RENEW_DEADLINE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::lease_name;

    #[test]
    fn each_address_has_a_lease_with_a_valid_name() -> anyhow::Result<()> {
        assert_eq!(lease_name("192.0.2.9".parse()?), "kube-virtual-ip-192.0.2.9");
        assert_eq!(lease_name("fd00::".parse()?), format!("kube-virtual-ip-fd{}", "0".repeat(30)));
        Ok(())
    }
}
