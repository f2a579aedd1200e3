//! The routes to other nodes' pods, over netlink. They have their own protocol number, so any other route with that
//! number is stale.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Context as _;
use futures::{StreamExt, TryStreamExt};
use ipnet::IpNet;
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::rule::RuleAttribute;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::{Handle, MulticastGroup, RouteMessageBuilder, new_multicast_connection};
use tokio::sync::Notify;

/// `proto 99` in `ip route`, which rtnetlink.h assigns to Open/R. Routes on existing nodes have this number.
pub(crate) const PROTOCOL: RouteProtocol = RouteProtocol::OpenR;
const UNREACHABLE: (RouteProtocol, RouteType) = (RouteProtocol::Kernel, RouteType::Unreachable);

/// Opens a netlink connection that receives no notifications.
pub(crate) fn connect_handle() -> anyhow::Result<Handle> {
    let (connection, handle, _) = rtnetlink::new_connection().context("failed to open a netlink socket")?;
    tokio::spawn(connection);
    Ok(handle)
}

pub type Routes = BTreeMap<IpNet, NextHop>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextHop {
    /// The node's address, on a link that we share.
    Direct(IpAddr),
    /// The index of a [`crate::vxlan`] device, on which the node has the first address of its pods' network.
    Tunnel(u32),
}

impl NextHop {
    fn gateway(self, destination: IpNet) -> IpAddr {
        match self {
            Self::Direct(gateway) => gateway,
            Self::Tunnel(_) => destination.network(),
        }
    }
}

/// A netlink connection that also reports when one of our routes disappears, as when its link goes down.
pub struct Netlink {
    pub(crate) handle: Handle,
}

impl Netlink {
    /// `lost` is notified when a route of ours may be missing.
    pub fn connect(lost: std::sync::Arc<Notify>) -> anyhow::Result<Self> {
        let groups =
            [MulticastGroup::Ipv4Route, MulticastGroup::Ipv6Route, MulticastGroup::Ipv4Rule, MulticastGroup::Ipv6Rule];
        let (connection, handle, mut messages) =
            new_multicast_connection(&groups).context("failed to open a netlink socket")?;
        tokio::spawn(connection);
        tokio::spawn(async move {
            while let Some(Ok((message, _))) = messages.next().await {
                if let NetlinkPayload::InnerMessage(message) = message.payload
                    && may_mean_lost_route(&message)
                {
                    lost.notify_one();
                }
            }
        });
        Ok(Self { handle })
    }

    /// Our routes in the kernel.
    pub async fn list(&self) -> anyhow::Result<Routes> {
        let mut routes = Routes::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut found = self.handle.route().dump().match_family(family).execute();
            while let Some(message) = found.try_next().await.context("cannot list routes")? {
                routes.extend(parse_own_route(&message));
            }
        }
        Ok(routes)
    }

    /// Makes our routes exactly `wanted`. A route that cannot be added, for example to an unreachable node, does not
    /// block the others. The first failure is returned.
    pub async fn sync(&self, wanted: &Routes) -> anyhow::Result<()> {
        let present = self.list().await?;
        let mut result = Ok(());
        for (destination, hop) in present.iter().filter(|(destination, _)| !wanted.contains_key(destination)) {
            result = result.and(self.delete(*destination, *hop).await);
        }
        for (destination, hop) in wanted.iter().filter(|(to, via)| present.get(to) != Some(via)) {
            result = result.and(self.add(*destination, *hop).await);
        }
        result
    }

    async fn add(&self, destination: IpNet, hop: NextHop) -> anyhow::Result<()> {
        let gateway = hop.gateway(destination);
        let replace = |route| self.handle.route().replace(route).execute();
        let mut added = replace(route_message(destination, hop)).await;
        // Many kernels refuse an on-link IPv6 gateway that another interface's route covers, such as the direct route
        // that this one replaces. A route without a gateway moves the range to the tunnel first.
        if let (Err(_), IpNet::V6(_), NextHop::Tunnel(link)) = (&added, destination, hop)
            && replace(route_to(destination).output_interface(link).build()).await.is_ok()
        {
            added = replace(route_message(destination, hop)).await;
        }
        added.with_context(|| format!("cannot add the route to {destination} via {gateway}"))?;
        tracing::info!(%destination, %gateway, "added route to a node's pod CIDR");
        Ok(())
    }

    async fn delete(&self, destination: IpNet, hop: NextHop) -> anyhow::Result<()> {
        let gateway = hop.gateway(destination);
        let request = self.handle.route().del(route_message(destination, hop));
        request.execute().await.with_context(|| format!("cannot delete the route to {destination}"))?;
        tracing::info!(%destination, %gateway, "deleted route to a node's pod CIDR");
        Ok(())
    }

    pub async fn link(&self, name: &str) -> anyhow::Result<Option<LinkMessage>> {
        match self.handle.link().dump().match_name(name).execute().try_next().await {
            Err(rtnetlink::Error::NetlinkError(error)) if error.code == -nix::libc::ENODEV => Ok(None),
            found => found.with_context(|| format!("cannot look up network interface {name}")),
        }
    }

    /// Returns the smallest MTU of the links with these indices.
    pub(crate) async fn least_mtu(&self, links: BTreeSet<u32>) -> Result<Option<u32>, rtnetlink::Error> {
        let mut attributes = Vec::new();
        for index in links {
            let link = self.handle.link().dump().match_ifindex(index).execute().try_next().await?;
            attributes.extend(link.into_iter().flat_map(|link| link.attributes));
        }
        Ok(attributes.into_iter().filter_map(|a| if let LinkAttribute::Mtu(mtu) = a { Some(mtu) } else { None }).min())
    }

    /// Deletes a link, if there is one of that name.
    pub(crate) async fn delete_link(&self, name: &str) -> anyhow::Result<()> {
        let Some(link) = self.link(name).await? else { return Ok(()) };
        let deleted = self.handle.link().del_ifindex(link.header.index).execute().await;
        deleted.with_context(|| format!("cannot delete network interface {name}"))
    }
}

/// The kernel sends no notification when it removes IPv4 routes together with their link or its address. So this also
/// reacts to the link's own route, which is added when the link comes back.
///
/// The unreachable routes and the rules of the `wireguard` mode have the protocol `kernel`.
fn may_mean_lost_route(message: &RouteNetlinkMessage) -> bool {
    match message {
        RouteNetlinkMessage::DelRoute(route) => {
            route.header.protocol == PROTOCOL || (route.header.protocol, route.header.kind) == UNREACHABLE
        }
        RouteNetlinkMessage::DelRule(rule) => rule.attributes.contains(&RuleAttribute::Protocol(RouteProtocol::Kernel)),
        RouteNetlinkMessage::NewRoute(route) => {
            route.header.protocol == RouteProtocol::Kernel && route.header.address_family == AddressFamily::Inet
        }
        _ => false,
    }
}

/// Starts a unicast route in the main table, with our protocol number.
pub(crate) fn route_to(destination: IpNet) -> RouteMessageBuilder<IpAddr> {
    let builder = RouteMessageBuilder::<IpAddr>::new_static().protocol(PROTOCOL);
    builder.destination_prefix(destination.addr(), destination.prefix_len())
}

fn route_message(destination: IpNet, hop: NextHop) -> RouteMessage {
    let builder = route_to(destination).gateway(hop.gateway(destination));
    match hop {
        NextHop::Direct(_) => builder.build(),
        NextHop::Tunnel(link) => builder.output_interface(link).onlink().build(),
    }
}

fn parse_own_route(message: &RouteMessage) -> Option<(IpNet, NextHop)> {
    if message.header.protocol != PROTOCOL {
        return None;
    }
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(ip) => Some(IpAddr::from(*ip)),
        RouteAddress::Inet6(ip) => Some(IpAddr::from(*ip)),
        _ => None,
    };
    let (mut destination, mut gateway, mut link) = (None, None, None);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => destination = ip(address),
            RouteAttribute::Gateway(address) => gateway = ip(address),
            RouteAttribute::Oif(index) => link = Some(*index),
            _ => {}
        }
    }
    let hop = if gateway == destination { NextHop::Tunnel(link?) } else { NextHop::Direct(gateway?) };
    Some((IpNet::new(destination?, message.header.destination_prefix_length).ok()?, hop))
}
