//! The WireGuard interface, its key and its peers.

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ipnet::IpNet;
use netlink_packet_route::link::{LinkAttribute, LinkFlags};
use nl_wireguard::{WireguardIpAddress, WireguardParsed, WireguardParsedPeerFlags, WireguardPeerParsed};
use rand::TryRng as _;
use rtnetlink::{LinkUnspec, LinkWireguard};

use super::peers::{Peer, Peers, RemoteNodes};
use super::{DEVICE, PORT};
use crate::addresses::{self, address};
use crate::routes::Netlink;

/// Creates or repairs the interface, and returns its index.
pub async fn ensure(netlink: &Netlink, pod_cidrs: &[IpNet], mtu: u32) -> anyhow::Result<u32> {
    let handle = &netlink.handle;
    if netlink.link(DEVICE).await?.is_none() {
        let added = handle.link().add(LinkWireguard::new(DEVICE).mtu(mtu).build()).execute().await;
        added.context("failed to create the WireGuard interface; check that the kernel has the wireguard module")?;
        tracing::info!(name = DEVICE, mtu, "created WireGuard interface");
    }
    let link = netlink.link(DEVICE).await?.context("the WireGuard interface was deleted by another process")?;
    let index = link.header.index;
    if !link.header.flags.contains(LinkFlags::Up) || !link.attributes.contains(&LinkAttribute::Mtu(mtu)) {
        let change = LinkUnspec::new_with_ifindex(index).mtu(mtu).up().build();
        handle.link().set(change).execute().await.context("failed to bring the WireGuard interface up")?;
    }
    // Assign the first address of each pod CIDR, so that the node's own and masqueraded packets have a source that
    // peers accept.
    let mut missing = Vec::from_iter(pod_cidrs.iter().map(IpNet::network));
    for message in addresses::list(handle).await?.into_iter().filter(|message| message.header.index == index) {
        match missing.iter().position(|ip| Some(*ip) == address(&message)) {
            Some(found) => drop(missing.remove(found)),
            None => handle.address().del(message).execute().await.context("failed to remove a stale address")?,
        }
    }
    for ip in missing {
        let added = handle.address().add_ip(index, ip, IpNet::from(ip).prefix_len()).execute().await;
        added.context("failed to add the WireGuard interface's IP address")?;
    }
    Ok(index)
}

/// Sets the key, port and peers. Returns the public key and the names of the nodes that are blocked.
///
/// Only differences are written, so that existing sessions continue.
pub async fn configure(remotes: &RemoteNodes) -> anyhow::Result<(String, Vec<String>)> {
    // The connection ends when `handle` is dropped.
    let (connection, mut handle, _) = nl_wireguard::new_connection().context("failed to open a netlink socket")?;
    tokio::spawn(connection);
    let mut found = handle.get_by_name(DEVICE).await.context("failed to read the WireGuard interface")?;
    if found.public_key.is_none() || found.listen_port != Some(PORT) {
        let mut change = empty_device_update();
        change.listen_port = Some(PORT);
        change.private_key = found.public_key.is_none().then(private_key).transpose()?;
        handle.set(change).await.with_context(|| format!("failed to start WireGuard on UDP port {PORT}"))?;
        found = handle.get_by_name(DEVICE).await.context("failed to read the WireGuard interface")?;
    }
    let public_key = found.public_key.context("the WireGuard interface has no key")?;
    let present: Peers = found.peers.into_iter().flatten().filter_map(from_kernel).collect();
    let (wanted, blocked) = remotes.peers(&public_key, &present);
    let stale = present.keys().filter(|key| !wanted.contains_key(*key)).map(|key| WireguardPeerParsed::remove(key));
    let changed = wanted.iter().filter(|(key, peer)| present.get(*key) != Some(peer)).map(to_kernel);
    let peers = Vec::from_iter(stale.chain(changed));
    if !peers.is_empty() {
        tracing::info!(changed = peers.len(), total = wanted.len(), "updating WireGuard peers");
        let mut change = empty_device_update();
        change.peers = Some(peers);
        handle.set(change).await.context("failed to set the WireGuard peers")?;
    }
    Ok((public_key, blocked))
}

fn empty_device_update() -> WireguardParsed {
    let mut change = WireguardParsed::default();
    change.iface_name = Some(DEVICE.to_owned());
    change
}

/// The kernel turns any 32 random bytes into a valid key.
fn private_key() -> anyhow::Result<String> {
    let mut key = [0; 32];
    rand::rngs::SysRng.try_fill_bytes(&mut key).context("failed to generate a WireGuard key")?;
    Ok(BASE64_STANDARD.encode(key))
}

fn from_kernel(peer: WireguardPeerParsed) -> Option<(String, Peer)> {
    let allowed = peer.allowed_ips.into_iter().flatten().filter_map(|ip| IpNet::new(ip.ip_addr, ip.prefix_length).ok());
    Some((peer.public_key?, Peer { endpoint: peer.endpoint, allowed: allowed.collect() }))
}

fn to_kernel((key, peer): (&String, &Peer)) -> WireguardPeerParsed {
    let range = |net: &IpNet| WireguardIpAddress { prefix_length: net.prefix_len(), ip_addr: net.addr(), flags: None };
    let mut parsed = WireguardPeerParsed::default();
    parsed.public_key = Some(key.clone());
    parsed.endpoint = peer.endpoint;
    parsed.allowed_ips = Some(peer.allowed.iter().map(range).collect());
    parsed.flags = Some(vec![WireguardParsedPeerFlags::ReplaceAllowedIps]);
    parsed
}
