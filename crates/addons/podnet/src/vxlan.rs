//! Tunnels to other nodes: one VXLAN device per IP family, while any node needs it. The [`Mode`] decides which do.
//!
//! No addresses are learned, flooded or published. A node's tunnel endpoint has the first address of its pod CIDR and a
//! MAC address derived from that, so everything follows from the Nodes. For the pods 10.244.1.0/24 of the node
//! 172.16.1.2:
//!
//! ```text
//! route      10.244.1.0/24      via 10.244.1.0 onlink
//! neighbour  10.244.1.0         is  02:00:0a:f4:01:00
//! forwarding 02:00:0a:f4:01:00  to  172.16.1.2
//! ```

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Context;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::RouteAttribute;
use rtnetlink::{Handle, LinkUnspec, LinkVxlan, NeighbourMessageBuilder, RouteMessageBuilder};

use crate::config::Mode;
use crate::plan::Plan;
use crate::routes::{Netlink, NextHop, Routes};

/// The device names for IPv4 and for IPv6.
pub(crate) const DEVICES: [&str; 2] = ["cox-vxlan4", "cox-vxlan6"];
pub const PORT: u16 = 4789;
pub(crate) const VNI: u32 = 244;
/// The size of the inner Ethernet header and the outer VXLAN, UDP and IP headers, for IPv4 and for IPv6.
const OVERHEAD_BYTES: [u32; 2] = [14 + 8 + 8 + 20, 14 + 8 + 8 + 40];
const ETHERNET_MTU: u32 = 1500;

/// Sets up the packet filter of the device with this index, before the device is brought up.
type AttachFilter<'a> = dyn Fn(u32) -> BoxFuture<'a, anyhow::Result<()>> + Sync + 'a;

/// A node that is reached through the tunnel.
struct RemoteNode {
    pods: IpNet,
    node: IpAddr,
    /// The index of the link by which it is reached.
    link: u32,
}

/// An entry of the neighbour table or of the forwarding table.
type NeighborEntry = (Vec<u8>, IpAddr);

/// Returns the largest pod MTU that fits through the tunnels of all IP families.
pub(crate) fn pod_mtu(link_mtu: Option<u32>, pod_cidrs: &[IpNet]) -> u32 {
    let has_ipv6 = pod_cidrs.iter().any(|cidr| cidr.addr().is_ipv6());
    link_mtu.unwrap_or(ETHERNET_MTU).saturating_sub(OVERHEAD_BYTES[usize::from(has_ipv6)])
}

/// Sets up the tunnels that `mode` needs, and returns all routes. The direct routes are valid even if that fails.
pub(crate) async fn sync(
    netlink: &Netlink,
    plan: &Plan,
    mode: Mode,
    guard: &AttachFilter<'_>,
) -> (Routes, anyhow::Result<()>) {
    let (mut routes, mut remotes) = (Routes::new(), [Vec::new(), Vec::new()]);
    for (&pods, &node) in &plan.routes {
        match underlay_link(&netlink.handle, node, mode).await {
            Some(link) => remotes[usize::from(node.is_ipv6())].push(RemoteNode { pods, node, link }),
            None => drop(routes.insert(pods, NextHop::Direct(node))),
        }
    }
    let mut result = Ok(());
    for (family, remotes) in remotes.iter().enumerate() {
        let own = plan.pod_cidrs.iter().find(|cidr| usize::from(cidr.addr().is_ipv6()) == family);
        let synced = match own.filter(|_| !remotes.is_empty()) {
            Some(own) => {
                let created = sync_tunnel(netlink, family, *own, remotes, guard, &mut routes).await;
                created.and(set_source(netlink, family, &plan.addresses).await)
            }
            None => netlink.delete_link(DEVICES[family]).await,
        };
        result = result.and(synced.with_context(|| format!("failed to set up VXLAN interface {}", DEVICES[family])));
    }
    (routes, result)
}

/// Returns the link that carries the tunnel to `node`, or `None` if the node gets a direct route. That includes an
/// unreachable node, for which adding the route reports the error.
async fn underlay_link(handle: &Handle, node: IpAddr, mode: Mode) -> Option<u32> {
    let query = RouteMessageBuilder::<IpAddr>::new().destination_prefix(node, IpNet::from(node).prefix_len());
    let route = handle.route().lookup(query.build()).ok()?.execute().try_next().await.ok()??;
    let is_routed = route.attributes.iter().any(|a| matches!(a, RouteAttribute::Gateway(_) | RouteAttribute::Via(_)));
    if mode == Mode::Direct && !is_routed {
        return None;
    }
    route.attributes.iter().find_map(|a| if let RouteAttribute::Oif(index) = a { Some(*index) } else { None })
}

async fn sync_tunnel(
    netlink: &Netlink,
    family: usize,
    own: IpNet,
    remotes: &[RemoteNode],
    guard: &AttachFilter<'_>,
    routes: &mut Routes,
) -> anyhow::Result<()> {
    let handle = &netlink.handle;
    let below = netlink.least_mtu(remotes.iter().map(|remote| remote.link).collect()).await;
    let mtu = below
        .context("failed to read the underlying network interface")?
        .context("the underlying network interface no longer exists")?
        .saturating_sub(OVERHEAD_BYTES[family]);
    let index = device(netlink, DEVICES[family], own, mtu, guard).await?;
    // From here on, a failure must not take away the routes that work.
    routes.extend(remotes.iter().map(|remote| (remote.pods, NextHop::Tunnel(index))));
    // With this address, the node's own packets have a source whose replies return through the tunnel.
    let address = handle.address().replace_ip(index, own.network(), own.max_prefix_len());
    address.execute().await.context("failed to add the interface's IP address")?;
    let forwarding = remotes.iter().map(|remote| (hardware_address(remote.pods), remote.node));
    sync_neighbor_entries(handle, index, AddressFamily::Bridge, forwarding.collect())
        .await
        .context("failed to set forwarding database (FDB) entries")?;
    let neighbours = remotes.iter().map(|remote| (hardware_address(remote.pods), remote.pods.network()));
    let table = [AddressFamily::Inet, AddressFamily::Inet6][family];
    sync_neighbor_entries(handle, index, table, neighbours.collect()).await.context("failed to set neighbor entries")
}

/// Sends from the Node's address, because other nodes drop VXLAN from the host's other addresses. Behind NAT, where
/// the host does not have that address, the kernel chooses.
async fn set_source(netlink: &Netlink, family: usize, addresses: &BTreeSet<IpAddr>) -> anyhow::Result<()> {
    let assigned = crate::addresses::list(&netlink.handle).await?;
    let usable = |ip: &IpAddr| usize::from(ip.is_ipv6()) == family && addresses.contains(ip);
    let any = [IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED)][family];
    let wanted = assigned.iter().filter_map(crate::addresses::address).find(usable).unwrap_or(any);
    let Some(link) = netlink.link(DEVICES[family]).await? else { return Ok(()) };
    if source_address(&link).unwrap_or(any) == wanted {
        return Ok(());
    }
    let change = LinkVxlan::new(DEVICES[family], VNI);
    let change = match wanted {
        IpAddr::V4(ip) => change.local(ip),
        IpAddr::V6(ip) => change.local6(ip),
    };
    netlink.handle.link().change(change.build()).execute().await.context("failed to set the source address")
}

fn source_address(link: &LinkMessage) -> Option<IpAddr> {
    let info =
        link.attributes.iter().find_map(|a| if let LinkAttribute::LinkInfo(info) = a { Some(info) } else { None });
    let settings =
        info?.iter().find_map(|i| if let LinkInfo::Data(InfoData::Vxlan(all)) = i { Some(all) } else { None });
    settings?.iter().find_map(|setting| match setting {
        InfoVxlan::Local(ip) => Some(IpAddr::from(*ip)),
        InfoVxlan::Local6(ip) => Some(IpAddr::from(*ip)),
        _ => None,
    })
}

/// Creates or repairs the device, and returns its index.
async fn device(netlink: &Netlink, name: &str, own: IpNet, mtu: u32, guard: &AttachFilter<'_>) -> anyhow::Result<u32> {
    let (handle, address) = (&netlink.handle, hardware_address(own));
    let ours = |link: &LinkMessage| link.attributes.contains(&LinkAttribute::Address(address.clone()));
    if netlink.link(name).await?.filter(ours).is_none() {
        // The device may remain from an earlier pod CIDR of this node.
        netlink.delete_link(name).await?;
        let new = LinkVxlan::new(name, VNI).port(PORT).learning(false).address(address).mtu(mtu);
        // The family of this address is that of the device's socket.
        let new = if own.addr().is_ipv6() { new.local6(Ipv6Addr::UNSPECIFIED) } else { new };
        handle.link().add(new.build()).execute().await.context("failed to create the interface")?;
        tracing::info!(name, mtu, "created VXLAN interface");
    }
    let link = netlink.link(name).await?.context("the interface was deleted by another process")?;
    guard(link.header.index).await?;
    if !link.header.flags.contains(LinkFlags::Up) || !link.attributes.contains(&LinkAttribute::Mtu(mtu)) {
        let change = LinkUnspec::new_with_ifindex(link.header.index).mtu(mtu).up().build();
        handle.link().set(change).execute().await.context("failed to bring the interface up")?;
    }
    Ok(link.header.index)
}

/// Makes the device's permanent entries in one table exactly `wanted`.
async fn sync_neighbor_entries(
    handle: &Handle,
    index: u32,
    table: AddressFamily,
    mut wanted: BTreeSet<NeighborEntry>,
) -> Result<(), rtnetlink::Error> {
    let all: Vec<NeighbourMessage> = handle.neighbour().dump().match_family(table).execute().try_collect().await?;
    for message in all.into_iter().filter(|message| message.header.ifindex == index) {
        if parse_neighbor_entry(&message).is_some_and(|present| !wanted.remove(&present)) {
            handle.neighbour().del(message).execute().await?;
        }
    }
    for (hardware, ip) in wanted {
        let entry = NeighbourMessageBuilder::new().family(table).ifindex(index).destination(ip);
        let entry = if table == AddressFamily::Bridge { entry.flags(NeighbourFlags::Own) } else { entry };
        handle.neighbour().replace(entry.link_layer_address(&hardware).build()).execute().await?;
    }
    Ok(())
}

fn parse_neighbor_entry(message: &NeighbourMessage) -> Option<NeighborEntry> {
    if u16::from(message.header.state) & u16::from(NeighbourState::Permanent) == 0 {
        return None;
    }
    let (mut hardware, mut ip) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => hardware = Some(bytes.clone()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) => ip = Some(IpAddr::from(*v4)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) => ip = Some(IpAddr::from(*v6)),
            _ => {}
        }
    }
    hardware.zip(ip)
}

/// Derives a MAC address by folding the network address into five bytes. The pod CIDRs of one cluster differ within
/// fewer than 40 adjacent bits, so they cannot collide.
fn hardware_address(pods: IpNet) -> Vec<u8> {
    let bits = match pods.network() {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let folded = (bits ^ (bits >> 40) ^ (bits >> 80) ^ (bits >> 120)).to_be_bytes();
    // The first byte makes this a locally administered unicast address.
    [&[0x02], &folded[11..]].concat()
}
