//! Encrypts pod traffic between nodes with the kernel's WireGuard.
//!
//! Each node has one interface. Its private key exists only in the kernel, and its public key is an annotation of the
//! Node. [`peers`] decides who may use the tunnel, and [`routes`] sends traffic into it or nowhere, so a missing key,
//! interface or kernel module blocks traffic instead of exposing it.

mod device;
pub mod filter;
pub mod peers;
mod routes;

use anyhow::Context;
use ipnet::IpNet;

use crate::plan::Plan;
use crate::routes::Netlink;
use crate::{bridge, sysctl};
use peers::RemoteNodes;

/// The UDP port. It differs from WireGuard's usual 51820, which a VPN on the host may use.
const PORT: u16 = 51844;
const DEVICE: &str = "cox-wg";
/// The mark of connections that reached a pod through a node's address, outside the tunnel.
const OUTSIDE_TUNNEL_MARK: u32 = 0x80;
/// The size of the WireGuard, UDP and IP headers, over IPv4 and over IPv6.
const OVERHEAD_BYTES: [u32; 2] = [32 + 8 + 20, 32 + 8 + 40];
const ETHERNET_MTU: u32 = 1500;

/// The state of the tunnel after the last sync.
#[derive(Default)]
pub struct Tunnel {
    /// The other nodes, as the next sync is to configure them.
    pub remotes: RemoteNodes,
    /// Whether pod traffic can no longer leave the node unencrypted.
    pub is_plaintext_blocked: bool,
    /// This node's public key, once the interface exists.
    pub public_key: Option<String>,
    /// The nodes whose traffic is blocked although they report a working pod network.
    pub blocked: Vec<String>,
}

/// Returns the MTU of the tunnel and of pods.
pub fn mtu(link_mtu: Option<u32>, plan: &Plan) -> u32 {
    let has_ipv6 = plan.addresses.iter().any(std::net::IpAddr::is_ipv6);
    link_mtu.unwrap_or(ETHERNET_MTU).saturating_sub(OVERHEAD_BYTES[usize::from(has_ipv6)])
}

impl Tunnel {
    /// Makes every destination of the tunnel unreachable by other routes. Needs no WireGuard in the kernel.
    pub async fn block_plaintext(
        &mut self,
        netlink: &Netlink,
        plan: &Plan,
        cluster_cidrs: &[IpNet],
    ) -> anyhow::Result<()> {
        let destinations = routes::destinations(plan, cluster_cidrs, &self.remotes);
        routes::sync_unreachable_routes(netlink, &destinations).await?;
        routes::set_rules(netlink, &plan.pod_cidrs).await
    }

    /// Sets up the interface, its peers and its routes. Call [`Self::block_plaintext`] first.
    pub async fn open(&mut self, netlink: &Netlink, plan: &Plan, cluster_cidrs: &[IpNet]) -> anyhow::Result<()> {
        let link_mtu = bridge::uplink_mtu(netlink, &plan.addresses).await?;
        let index = device::ensure(netlink, &plan.pod_cidrs, mtu(link_mtu, plan)).await?;
        let (public_key, blocked) = device::configure(&self.remotes).await?;
        (self.public_key, self.blocked) = (Some(public_key), blocked);
        routes::sync_tunnel_routes(netlink, &routes::destinations(plan, cluster_cidrs, &self.remotes), index).await?;
        sysctl::use_marks_in_strict_source_checks(&bridge::uplink_names(netlink, &plan.addresses).await?)
    }
}

/// Adds the unreachable routes of the cluster's pods, before the Nodes are known. Removes nothing.
pub async fn add_unreachable_routes(cluster_cidrs: &[IpNet]) -> anyhow::Result<()> {
    routes::add_blocking_routes(&Netlink::connect(std::sync::Arc::default())?, cluster_cidrs).await
}

/// Removes the interface, routes and rules, if there are any.
pub async fn remove(netlink: &Netlink) -> anyhow::Result<()> {
    let removed = async {
        routes::set_rules(netlink, &[]).await?;
        netlink.delete_link(DEVICE).await?;
        routes::sync_unreachable_routes(netlink, &routes::Destinations::new()).await
    };
    removed.await.context("failed to remove the WireGuard interface and its routes")
}
