//! Sends ARP or NDP requests on the node's interface, and reads what other hosts send.

use std::io::{ErrorKind, Read as _};
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;

use anyhow::Context as _;
use futures::TryStreamExt as _;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::LinkAddr;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::frames::{self, Mac};
use crate::policy::Received;

const MAX_FRAME_BYTES: u8 = 128;
const MAX_FRAMES_PER_READ: usize = 4096;
const MAX_NEIGHBORS: usize = 8;

pub struct Link {
    socket: Socket,
    index: usize,
    mac: Mac,
    own_macs: Vec<Mac>,
    node_ip: IpAddr,
}

/// A classic BPF program that passes only neighbor advertisements, so that other IPv6 traffic is not copied.
fn advertisements_only() -> [SockFilter; 6] {
    const LOAD_BYTE: u16 = 0x30;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    [
        SockFilter::new(LOAD_BYTE, 0, 0, frames::NEXT_HEADER_OFFSET.into()),
        SockFilter::new(JUMP_IF_EQUAL, 0, 3, frames::ICMPV6.into()),
        SockFilter::new(LOAD_BYTE, 0, 0, frames::ICMPV6_TYPE_OFFSET.into()),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, frames::ADVERTISEMENT.into()),
        SockFilter::new(RETURN, 0, 0, MAX_FRAME_BYTES.into()),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

fn ip_of(entry: &InterfaceAddress) -> Option<IpAddr> {
    let address = entry.address.as_ref()?;
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
    v4.or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))
}

fn link_layer_address(entry: &InterfaceAddress) -> Option<LinkAddr> {
    entry.address.as_ref()?.as_link_addr().copied()
}

impl Link {
    /// Opens the interface that has `node_ip`.
    pub fn open(node_ip: IpAddr) -> anyhow::Result<Self> {
        let all = Vec::from_iter(getifaddrs().context("failed to list the network interfaces")?);
        let entry = all.iter().find(|entry| ip_of(entry) == Some(node_ip));
        let label = &entry.with_context(|| format!("no interface has the node's address {node_ip}"))?.interface_name;
        // An IPv4 address may have a label such as `eth0:1`.
        let name = label.split(':').next().unwrap_or(label);
        let link = all.iter().filter(|entry| entry.interface_name == name).find_map(link_layer_address);
        let (link, mac) = link
            .filter(|link| link.halen() == size_of::<Mac>())
            .and_then(|link| Some((link, link.addr()?)))
            .with_context(|| format!("{name} is not an Ethernet interface"))?;
        let ethertype = if node_ip.is_ipv4() { frames::ETHERTYPE_ARP } else { frames::ETHERTYPE_IPV6 };
        let protocol = Protocol::from(i32::from(ethertype.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(protocol))
            .context("failed to open a packet socket")?;
        if node_ip.is_ipv6() {
            socket.attach_filter(&advertisements_only()).context("failed to attach a packet filter")?;
        }
        nix::sys::socket::bind(socket.as_raw_fd(), &link).with_context(|| format!("failed to bind to {name}"))?;
        let own_macs = all.iter().filter_map(|entry| link_layer_address(entry)?.addr()).collect();
        Ok(Self { socket, index: link.ifindex(), mac, own_macs, node_ip })
    }

    /// Returns the most significant thing that was received since the last call.
    pub fn receive(&self, virtual_ip: IpAddr) -> anyhow::Result<Received> {
        let (mut received, mut frame) = (Received::Nothing, [0; MAX_FRAME_BYTES as usize]);
        for _ in 0..MAX_FRAMES_PER_READ {
            match (&self.socket).read(&mut frame) {
                Ok(length) => received = received.max(frames::classify(&frame[..length], virtual_ip, &self.own_macs)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error).context("failed to receive from the node's interface"),
            }
        }
        Ok(received)
    }

    /// Asks the host that has `target` to respond.
    pub fn probe(&self, target: IpAddr) -> anyhow::Result<()> {
        let Some(frame) = frames::resolution_request(self.mac, self.node_ip, target) else { return Ok(()) };
        self.socket.send(&frame).map(drop).context("failed to send on the node's interface")
    }

    /// Returns the gateways of the default routes on this interface.
    pub async fn gateways(&self, netlink: &rtnetlink::Handle) -> anyhow::Result<Vec<IpAddr>> {
        let family = if self.node_ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let mut all: Vec<RouteMessage> = netlink
            .route()
            .dump()
            .match_family(family)
            .execute()
            .try_collect()
            .await
            .context("failed to list the routes")?;
        let interface = RouteAttribute::Oif(u32::try_from(self.index)?);
        all.retain(|route| route.header.destination_prefix_length == 0 && route.attributes.contains(&interface));
        let gateways = all.iter().flat_map(|route| &route.attributes).filter_map(|attribute| match attribute {
            RouteAttribute::Gateway(RouteAddress::Inet(ip)) => Some(IpAddr::from(*ip)),
            RouteAttribute::Gateway(RouteAddress::Inet6(ip)) => Some(IpAddr::from(*ip)),
            _ => None,
        });
        Ok(gateways.take(MAX_NEIGHBORS).collect())
    }

    /// Returns some hosts from the kernel's neighbor table. Those that responded last come first.
    pub async fn neighbors(&self, netlink: &rtnetlink::Handle) -> anyhow::Result<Vec<IpAddr>> {
        let mut all: Vec<NeighbourMessage> =
            netlink.neighbour().dump().execute().try_collect().await.context("failed to list the neighbors")?;
        all.retain(|entry| entry.header.ifindex as usize == self.index);
        all.sort_by_key(|entry| match entry.header.state {
            NeighbourState::Reachable => 0,
            NeighbourState::Failed | NeighbourState::Incomplete => 2,
            _ => 1,
        });
        let addresses = all.iter().flat_map(|entry| &entry.attributes).filter_map(|attribute| match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => Some(IpAddr::from(*ip)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => Some(IpAddr::from(*ip)),
            _ => None,
        });
        let is_host = |ip: &IpAddr| ip.is_ipv4() == self.node_ip.is_ipv4() && !ip.is_multicast();
        Ok(addresses.filter(is_host).take(MAX_NEIGHBORS).collect())
    }
}
