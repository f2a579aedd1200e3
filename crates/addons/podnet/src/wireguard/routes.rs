//! The routes and rules that send pod traffic into the tunnel.
//!
//! Each destination has two routes. The second takes over if the interface is missing or down, where the default route
//! would otherwise carry the traffic unencrypted:
//!
//! ```text
//! 10.244.0.0/16 dev cox-wg metric 1
//! unreachable 10.244.0.0/16 metric 51844
//! ```
//!
//! The addresses of control-plane hosts are in a separate table, which a rule selects for local pods only. Rules and
//! unreachable routes have the protocol `kernel`, because systemd-networkd deletes all others when it restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Context;
use futures::TryStreamExt as _;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use rtnetlink::{RouteMessageBuilder, RuleMessageBuilder};

use super::peers::RemoteNodes;
use super::{OUTSIDE_TUNNEL_MARK, PORT};
use crate::plan::Plan;
use crate::routes::{Netlink, PROTOCOL, route_to};

const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;
const CONTROL_PLANE_TABLE: u32 = PORT as u32;
/// This priority puts our rules before those of Tailscale and of the main table.
const RULE_PRIORITY: u32 = 5184;
/// These route metrics distinguish our routes from those of other programs.
const TUNNEL_METRIC: u32 = 1;
const UNREACHABLE_METRIC: u32 = PORT as u32;

/// Address ranges, each with its routing table.
pub type Destinations = BTreeSet<(u32, IpNet)>;

/// Returns all pod addresses and the control-plane hosts. Local pods have a more specific route to the bridge.
pub fn destinations(plan: &Plan, cluster_cidrs: &[IpNet], remotes: &RemoteNodes) -> Destinations {
    let is_used = |net: &IpNet| plan.pod_cidrs.iter().any(|own| own.addr().is_ipv4() == net.addr().is_ipv4());
    // The plan has routes outside the cluster's range only if that range is misconfigured.
    let outside = plan.routes.keys().filter(|cidr| !cluster_cidrs.iter().any(|cluster| cluster.contains(*cidr)));
    let pods = cluster_cidrs.iter().chain(outside).map(|cidr| (MAIN_TABLE, *cidr));
    pods.chain(remotes.hosts.iter().map(|host| (CONTROL_PLANE_TABLE, *host))).filter(|(_, net)| is_used(net)).collect()
}

/// Makes our unreachable routes exactly `wanted`.
pub async fn sync_unreachable_routes(netlink: &Netlink, wanted: &Destinations) -> anyhow::Result<()> {
    sync(netlink, wanted, (RouteProtocol::Kernel, UNREACHABLE_METRIC), unreachable_route).await
}

/// Adds unreachable routes to the main table, and keeps the others.
pub async fn add_blocking_routes(netlink: &Netlink, ranges: &[IpNet]) -> anyhow::Result<()> {
    for to in ranges {
        let request = netlink.handle.route().replace(unreachable_route(*to).priority(UNREACHABLE_METRIC).build());
        request.execute().await.with_context(|| format!("cannot add the unreachable route to {to}"))?;
    }
    Ok(())
}

fn unreachable_route(to: IpNet) -> RouteMessageBuilder<IpAddr> {
    route_to(to).kind(RouteType::Unreachable).protocol(RouteProtocol::Kernel)
}

/// Makes our routes through the interface `index` exactly `wanted`.
pub async fn sync_tunnel_routes(netlink: &Netlink, wanted: &Destinations, index: u32) -> anyhow::Result<()> {
    sync(netlink, wanted, (PROTOCOL, TUNNEL_METRIC), |to| route_to(to).output_interface(index)).await
}

async fn sync(
    netlink: &Netlink,
    wanted: &Destinations,
    (protocol, metric): (RouteProtocol, u32),
    route: impl Fn(IpNet) -> RouteMessageBuilder<IpAddr>,
) -> anyhow::Result<()> {
    let (routes, mut present) = (netlink.handle.route(), BTreeMap::new());
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let all: Vec<RouteMessage> =
            routes.dump().match_family(family).execute().try_collect().await.context("cannot list routes")?;
        let is_ours = |found: &RouteMessage| {
            found.header.protocol == protocol && found.attributes.contains(&RouteAttribute::Priority(metric))
        };
        present.extend(all.into_iter().filter(is_ours).filter_map(|found| Some((destination(&found)?, found))));
    }
    for &(table, to) in wanted.iter().filter(|key| !present.contains_key(key)) {
        let added = routes.replace(route(to).table_id(table).priority(metric).build()).execute().await;
        added.with_context(|| format!("cannot add the route to {to}"))?;
    }
    for ((_, to), stale) in present.into_iter().filter(|(key, _)| !wanted.contains(key)) {
        routes.del(stale).execute().await.with_context(|| format!("cannot delete the route to {to}"))?;
    }
    Ok(())
}

fn destination(route: &RouteMessage) -> Option<(u32, IpNet)> {
    let (mut table, mut ip) = (u32::from(route.header.table), None);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(id) => table = *id,
            RouteAttribute::Destination(RouteAddress::Inet(v4)) => ip = Some(IpAddr::from(*v4)),
            RouteAttribute::Destination(RouteAddress::Inet6(v6)) => ip = Some(IpAddr::from(*v6)),
            _ => {}
        }
    }
    let to = IpNet::new(ip?, route.header.destination_prefix_length).ok()?;
    [MAIN_TABLE, CONTROL_PLANE_TABLE].contains(&table).then_some((table, to))
}

/// Makes only packets from `sources` use the table of control-plane hosts, unless they have [`OUTSIDE_TUNNEL_MARK`].
pub async fn set_rules(netlink: &Netlink, sources: &[IpNet]) -> anyhow::Result<()> {
    let (rules, mut missing) = (netlink.handle.rule(), sources.to_vec());
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        // A kernel without this IP family or without policy routing has no rules to list.
        let all: Vec<RuleMessage> = rules.dump().match_family(family).execute().try_collect().await.unwrap_or_default();
        let ours = [RuleAttribute::Table(CONTROL_PLANE_TABLE), RuleAttribute::Priority(RULE_PRIORITY)];
        for rule in all.into_iter().filter(|rule| ours.iter().all(|it| rule.attributes.contains(it))) {
            let matches = |from: &IpNet| {
                rule.header.src_len == from.prefix_len()
                    && rule.attributes.contains(&RuleAttribute::Source(from.addr()))
            };
            match missing.iter().position(matches) {
                Some(found) => drop(missing.remove(found)),
                None => rules.del(rule).execute().await.context("cannot delete a routing rule")?,
            }
        }
    }
    for from in missing {
        let rule = RuleMessageBuilder::<IpAddr>::new()
            .source_prefix(from.addr(), from.prefix_len())
            .fw_mask(OUTSIDE_TUNNEL_MARK)
            .table_id(CONTROL_PLANE_TABLE)
            .priority(RULE_PRIORITY)
            .protocol(RouteProtocol::Kernel);
        rules.add(rule.build()).execute().await.with_context(|| format!("cannot add the routing rule for {from}"))?;
    }
    Ok(())
}
