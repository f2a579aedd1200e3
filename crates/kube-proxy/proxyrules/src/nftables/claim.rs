//! Claims: how a service port wants the packets for one of its destinations to be handled.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::chain::{ClientKind, Lookup, Step};
use crate::config::{Config, LocalDetector};
use crate::endpoint::Endpoint;
use crate::names::{Protocol, ServicePortName, endpoint_number};
use crate::topology::ResolvedPort;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Destination {
    /// None for a node port.
    pub ip: Option<IpAddr>,
    pub protocol: Protocol,
    pub port: u16,
}

impl Destination {
    pub fn lookup(self, client: ClientKind) -> Lookup {
        Lookup { client, node_port: self.ip.is_none() }
    }
}

#[derive(Debug)]
pub(super) struct Claim {
    pub name: ServicePortName,
    pub external: bool,
    everyone: Route,
    /// A separate route for pods and the node, which exists only with `externalTrafficPolicy: Local`.
    insiders: Option<Route>,
}

#[derive(Debug)]
pub(super) struct Route {
    pub steps: Vec<Step>,
    /// The endpoints, indexed by the random number that picks them.
    pub slots: Vec<SocketAddr>,
}

impl Claim {
    pub fn route(&self, client: ClientKind) -> Option<&Route> {
        match client {
            ClientKind::Any => Some(&self.everyone),
            ClientKind::Internal => self.insiders.as_ref(),
        }
    }

    /// Returns the chains that this claim's routes pass through, each as its remaining steps.
    pub fn chains(&self) -> impl Iterator<Item = &[Step]> {
        let routes = std::iter::once(&self.everyone).chain(&self.insiders);
        routes.flat_map(|route| (0..route.steps.len()).map(|first| &route.steps[first..]))
    }

    /// Orders conflicting claims, and the lowest wins. A cluster IP beats an external IP, so that no Service can hijack
    /// one, and a claim with endpoints beats one without.
    pub fn rank(&self) -> (bool, bool, &ServicePortName) {
        (self.external, self.everyone.slots.is_empty() && self.insiders.is_none(), &self.name)
    }

    pub fn keep_slots_of(&mut self, old: &Self) {
        keep_slots(&old.everyone.slots, &mut self.everyone.slots);
        if let (Some(old), Some(new)) = (&old.insiders, &mut self.insiders) {
            keep_slots(&old.slots, &mut new.slots);
        }
    }
}

/// Keeps endpoints in their slots, so that adding or removing one moves at most one other: `a b c d` without `a` is `d
/// b c`.
fn keep_slots(old: &[SocketAddr], new: &mut Vec<SocketAddr>) {
    let mut unplaced: BTreeSet<_> = new.iter().copied().collect();
    let kept: Vec<_> = (0..new.len()).map(|slot| unplaced.take(old.get(slot)?)).collect();
    *new = kept.into_iter().filter_map(|kept| kept.or_else(|| unplaced.pop_first())).collect();
}

pub(super) fn claims(port: &ResolvedPort<'_>, config: &Config) -> Vec<(Destination, Claim)> {
    let service = port.service;
    let at = |ip, port| Destination { ip, protocol: service.protocol, port };
    let mut claims = vec![internal(port, at(Some(service.cluster_ip), service.port), config)];
    // These come before the external IPs, so that the source ranges apply to an address that is both.
    if !service.load_balancer_ips.is_empty() {
        let firewall = service.allowed_sources(&config.node_ips).map(Step::Firewall);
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
fn internal(port: &ResolvedPort<'_>, destination: Destination, config: &Config) -> (Destination, Claim) {
    let masquerade = match config.local_detector {
        _ if config.masquerade_all => Some(Step::Masquerade),
        LocalDetector::Unknown => None,
        _ => Some(Step::MasqueradeUnlessPod),
    };
    let endpoints = port.used.of_policy(port.service.internal_local);
    let everyone = route(port, destination.lookup(ClientKind::Any), masquerade, endpoints);
    (destination, Claim { name: port.service.name.clone(), external: false, everyone, insiders: None })
}

/// Returns the claim for an external destination. The policy `Local` preserves the client's address. It does not apply
/// to pods and the node, which use the endpoints of the whole cluster.
fn external(
    port: &ResolvedPort<'_>,
    destination: Destination,
    firewall: Option<&Step>,
    config: &Config,
) -> (Destination, Claim) {
    let local = port.service.external_local;
    let through = |client, masquerade: Option<Step>, endpoints| {
        route(port, destination.lookup(client), firewall.cloned().into_iter().chain(masquerade), endpoints)
    };
    let everyone = through(ClientKind::Any, (!local).then_some(Step::Masquerade), port.used.of_policy(local));
    let of_the_node = match config.local_detector {
        LocalDetector::Unknown => Step::Masquerade,
        _ => Step::MasqueradeUnlessPod,
    };
    let insiders =
        (local && port.used.any).then(|| through(ClientKind::Internal, Some(of_the_node), &port.used.cluster));
    (destination, Claim { name: port.service.name.clone(), external: true, everyone, insiders })
}

fn route(
    port: &ResolvedPort<'_>,
    lookup: Lookup,
    first: impl IntoIterator<Item = Step>,
    endpoints: &[&Endpoint],
) -> Route {
    if endpoints.is_empty() {
        let refusal = if port.used.any { Step::Drop } else { Step::Reject };
        return Route { steps: vec![refusal], slots: Vec::new() };
    }
    let protocol = port.service.protocol;
    let slots: Vec<_> = endpoints.iter().map(|endpoint| endpoint.address).collect();
    let affinity = port.service.affinity_seconds.map(|seconds| {
        let name = port.service.name.to_string();
        let numbered = |address: &SocketAddr| (endpoint_number(&name, protocol, &address.to_string()), *address);
        Step::Affinity { protocol, seconds, endpoints: slots.iter().map(numbered).collect() }
    });
    let pick = Step::Pick { lookup, protocol, count: slots.len() };
    Route { steps: first.into_iter().chain(affinity).chain([pick]).collect(), slots }
}
