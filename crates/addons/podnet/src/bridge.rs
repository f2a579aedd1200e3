//! The pods' bridge. The CNI plugin creates it and adds its addresses, but fails for every pod if it has an address
//! from another range.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Context;
use futures::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::address::AddressScope;
use netlink_packet_route::link::LinkAttribute;
use rtnetlink::{Handle, LinkUnspec};

use crate::addresses::{self, address};
use crate::routes::Netlink;

/// The index of the loopback interface in every namespace. No packet leaves the node through it, whatever addresses it
/// has.
const LOOPBACK_INDEX: u32 = 1;

/// Removes the gateway addresses of earlier pod CIDRs. A node that registers again may get a different CIDR.
pub async fn remove_stale_gateways(netlink: &Netlink, bridge: &str, pod_cidrs: &[IpNet]) -> anyhow::Result<()> {
    let Some(link) = netlink.link(bridge).await? else { return Ok(()) };
    let all = addresses::list(&netlink.handle).await?.into_iter();
    for message in all.filter(|it| it.header.index == link.header.index && it.header.scope == AddressScope::Universe) {
        let Some(own) = address(&message).and_then(|ip| IpNet::new(ip, message.header.prefix_len).ok()) else {
            continue;
        };
        // A gateway has the first address of its range. Other addresses were not added by the plugin.
        let is_gateway =
            own.subnets(own.max_prefix_len()).into_iter().flatten().nth(1).is_some_and(|it| it.addr() == own.addr());
        let range = own.trunc();
        if is_gateway && !pod_cidrs.contains(&range) {
            let deleted = netlink.handle.address().del(message).execute().await;
            deleted.with_context(|| format!("failed to remove address {own} from bridge {bridge}"))?;
            tracing::info!(%range, "removed stale pod CIDR from the bridge");
        }
    }
    Ok(())
}

/// Makes the bridge's MAC address permanent.
///
/// A new bridge borrows the address of a port. If the first CNI ADD fails, it is left with zeros, and version 1.1 of
/// the bridge plugin then fails every later ADD.
pub async fn pin_mac(handle: &Handle, index: u32) -> Result<(), rtnetlink::Error> {
    /// A locally administered MAC address, which is never seen outside the node.
    const FALLBACK_MAC: [u8; 6] = [0x02, 0x63, 0x6f, 0x78, 0x00, 0x01];
    let link = handle.link().dump().match_ifindex(index).execute().try_next().await?;
    let current = link.into_iter().flat_map(|link| link.attributes).find_map(|attribute| match attribute {
        LinkAttribute::Address(mac) if mac != [0; 6] => Some(mac),
        _ => None,
    });
    let mac = current.unwrap_or_else(|| FALLBACK_MAC.to_vec());
    handle.link().set(LinkUnspec::new_with_ifindex(index).address(mac).build()).execute().await
}

/// Returns the smallest MTU of the links that have the node's addresses, or `None` if no link has one, as behind NAT.
pub async fn uplink_mtu(netlink: &Netlink, own: &BTreeSet<IpAddr>) -> anyhow::Result<Option<u32>> {
    netlink.least_mtu(uplinks(netlink, own).await?).await.context("failed to read the node's network interface")
}

/// Returns the names of the links that have the node's addresses.
pub async fn uplink_names(netlink: &Netlink, own: &BTreeSet<IpAddr>) -> anyhow::Result<Vec<String>> {
    let name = |index| nix::net::if_::if_indextoname(index).ok()?.into_string().ok();
    Ok(uplinks(netlink, own).await?.into_iter().filter_map(name).collect())
}

async fn uplinks(netlink: &Netlink, own: &BTreeSet<IpAddr>) -> anyhow::Result<BTreeSet<u32>> {
    let all = addresses::list(&netlink.handle).await?;
    let ours = all.iter().filter(|message| address(message).is_some_and(|ip| own.contains(&ip)));
    Ok(ours.map(|message| message.header.index).filter(|index| *index != LOOPBACK_INDEX).collect())
}
