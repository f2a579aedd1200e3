//! A service port *claims* each of its destinations (an IP or node port, with a protocol and port), and says how
//! packets to it are routed. Several Services can claim one destination, and only one claim is active.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::chain::{ChainStep, ClientKind, VerdictMap};
use crate::config::{Config, LocalDetector};
use crate::endpoint::Endpoint;
use crate::names::{Protocol, ServicePortName, endpoint_number};
use crate::topology::ResolvedPort;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    /// The destination address, or `None` for a node port.
    pub ip: Option<IpAddr>,
    pub protocol: Protocol,
    pub port: u16,
}

impl Destination {
    pub fn verdict_map(self, client: ClientKind) -> VerdictMap {
        VerdictMap { client, node_port: self.ip.is_none() }
    }
}

#[derive(Debug)]
pub(super) struct PortClaim {
    pub name: ServicePortName,
    pub external: bool,
    default_route: Route,
    /// A separate route for pods and the node, which exists only with `externalTrafficPolicy: Local`.
    internal_route: Option<Route>,
}

#[derive(Debug)]
pub(super) struct Route {
    pub steps: Box<[ChainStep]>,
    /// The endpoints, indexed by the random number that picks them.
    pub slots: Vec<SocketAddr>,
}

impl PortClaim {
    pub fn route(&self, client: ClientKind) -> Option<&Route> {
        match client {
            ClientKind::Any => Some(&self.default_route),
            ClientKind::Internal => self.internal_route.as_ref(),
        }
    }

    /// Returns the chains that this claim's routes pass through, each as its remaining steps.
    pub fn chains(&self) -> impl Iterator<Item = &[ChainStep]> {
        let routes = std::iter::once(&self.default_route).chain(&self.internal_route);
        routes.flat_map(|route| (0..route.steps.len()).map(|first| &route.steps[first..]))
    }

    /// Orders conflicting claims, and the lowest wins. A cluster IP beats an external IP, so that no Service can hijack
    /// one, and a claim with endpoints beats one without.
    pub fn conflict_rank(&self) -> (bool, bool, &ServicePortName) {
        (self.external, self.default_route.slots.is_empty() && self.internal_route.is_none(), &self.name)
    }

    pub fn keep_endpoint_order_of(&mut self, old: &Self) {
        keep_endpoint_order(&old.default_route.slots, &mut self.default_route.slots);
        if let (Some(old), Some(new)) = (&old.internal_route, &mut self.internal_route) {
            keep_endpoint_order(&old.slots, &mut new.slots);
        }
    }
}

/// Keeps endpoints in their slots, so that adding or removing one moves at most one other: `a b c d` without `a` is `d
/// b c`.
fn keep_endpoint_order(old: &[SocketAddr], new: &mut Vec<SocketAddr>) {
    let mut unplaced: BTreeSet<_> = new.iter().copied().collect();
    let kept: Vec<_> = (0..new.len()).map(|slot| unplaced.take(old.get(slot)?)).collect();
    *new = kept.into_iter().filter_map(|kept| kept.or_else(|| unplaced.pop_first())).collect();
}

pub(super) fn claims(port: &ResolvedPort<'_>, config: &Config) -> Vec<(Destination, PortClaim)> {
    let service = port.service;
    let at = |ip, port| Destination { ip, protocol: service.protocol, port };
    let mut claims = vec![cluster_ip_claim(port, at(Some(service.cluster_ip), service.port), config)];
    // These come before the external IPs, so that the source ranges apply to an address that is both.
    if !service.load_balancer_ips.is_empty() {
        let firewall = service.allowed_sources(&config.node_ips).map(ChainStep::Firewall);
        let ips = service.load_balancer_ips.iter();
        claims.extend(ips.map(|ip| external(port, at(Some(*ip), service.port), firewall.as_ref(), config)));
    }
    claims.extend(service.external_ips.iter().map(|ip| external(port, at(Some(*ip), service.port), None, config)));
    if service.node_port != 0 {
        claims.push(external(port, at(None, service.node_port), None, config));
    }
    claims
}

/// Returns the claim for a cluster IP. Traffic that is not from a pod is masqueraded, because replies from another node
/// could not be routed back.
fn cluster_ip_claim(port: &ResolvedPort<'_>, destination: Destination, config: &Config) -> (Destination, PortClaim) {
    let masquerade = match config.local_detector {
        _ if config.masquerade_all => Some(ChainStep::Masquerade),
        LocalDetector::Unknown => None,
        _ => Some(ChainStep::MasqueradeUnlessPod),
    };
    let endpoints = port.used.of_policy(port.service.internal_local);
    let default_route = route(port, destination.verdict_map(ClientKind::Any), masquerade, endpoints);
    (destination, PortClaim { name: port.service.name.clone(), external: false, default_route, internal_route: None })
}

/// Returns the claim for an external destination. The policy `Local` preserves the client's address. It does not apply
/// to pods and the node, which use the endpoints of the whole cluster.
fn external(
    port: &ResolvedPort<'_>,
    destination: Destination,
    firewall: Option<&ChainStep>,
    config: &Config,
) -> (Destination, PortClaim) {
    let local = port.service.external_local;
    let through = |client, masquerade: Option<ChainStep>, endpoints| {
        route(port, destination.verdict_map(client), firewall.cloned().into_iter().chain(masquerade), endpoints)
    };
    let default_route = through(ClientKind::Any, (!local).then_some(ChainStep::Masquerade), port.used.of_policy(local));
    let masquerade = match config.local_detector {
        LocalDetector::Unknown => ChainStep::Masquerade,
        _ => ChainStep::MasqueradeUnlessPod,
    };
    let internal_route =
        (local && port.used.any).then(|| through(ClientKind::Internal, Some(masquerade), &port.used.cluster));
    (destination, PortClaim { name: port.service.name.clone(), external: true, default_route, internal_route })
}

fn route(
    port: &ResolvedPort<'_>,
    lookup: VerdictMap,
    first: impl IntoIterator<Item = ChainStep>,
    endpoints: &[&Endpoint],
) -> Route {
    if endpoints.is_empty() {
        let refusal = if port.used.any { ChainStep::Drop } else { ChainStep::Reject };
        return Route { steps: [refusal].into(), slots: Vec::new() };
    }
    let protocol = port.service.protocol;
    let slots: Vec<_> = endpoints.iter().map(|endpoint| endpoint.address).collect();
    let affinity = port.service.affinity_seconds.map(|seconds| {
        let name = port.service.name.to_string();
        let numbered = |address: &SocketAddr| (endpoint_number(&name, protocol, &address.to_string()), *address);
        ChainStep::Affinity { protocol, seconds, endpoints: slots.iter().map(numbered).collect() }
    });
    let pick = ChainStep::Pick { lookup, protocol, count: slots.len() };
    Route { steps: first.into_iter().chain(affinity).chain([pick]).collect(), slots }
}
