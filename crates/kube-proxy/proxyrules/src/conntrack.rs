//! Finds conntrack entries of UDP flows that point to an outdated endpoint.
//!
//! A UDP client that keeps its source port keeps its conntrack entry alive. The entry still points to the endpoint that
//! was chosen when it was created, which may be gone, or to none if the Service had no endpoints then.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};

use crate::endpoint::Endpoint;
use crate::names::Protocol;
use crate::service::ServicePort;

/// The address and port that a client sends to. A node port has no address.
pub type Frontend = (Option<IpAddr>, u16);

/// Entries that a change may have made stale.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StaleFlow {
    /// The destination address, or `None` for a node port, which is open on any local address.
    pub destination: Option<IpAddr>,
    pub port: u16,
    /// The DNAT target, or `None` for entries that are not translated.
    pub endpoint: Option<SocketAddr>,
}

/// The destinations and endpoints of a UDP service port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UdpPort {
    destinations: BTreeSet<Frontend>,
    endpoints: BTreeSet<SocketAddr>,
}

impl UdpPort {
    /// A terminating endpoint keeps its flows for as long as it is serving.
    pub fn of(service: &ServicePort, endpoints: &[Endpoint]) -> Option<Self> {
        if service.protocol != Protocol::Udp {
            return None;
        }
        let vips = std::iter::once(&service.cluster_ip).chain(&service.external_ips).chain(&service.load_balancer_ips);
        let vips = vips.map(|ip| (Some(*ip), service.port));
        let node_port = (service.node_port != 0).then_some((None, service.node_port));
        Some(Self {
            destinations: vips.chain(node_port).collect(),
            endpoints: endpoints
                .iter()
                .filter(|it| it.ready || (it.serving && it.terminating))
                .map(|it| it.address)
                .collect(),
        })
    }
}

fn by_destination<'a>(ports: impl Iterator<Item = &'a UdpPort>) -> HashMap<Frontend, BTreeSet<SocketAddr>> {
    let mut endpoints: HashMap<_, BTreeSet<_>> = HashMap::new();
    for port in ports {
        for destination in &port.destinations {
            endpoints.entry(*destination).or_default().extend(&port.endpoints);
        }
    }
    endpoints
}

/// Adds the flows that become stale when a Service's UDP ports change from `before` to `after`.
pub(crate) fn stale_flows(before: &[UdpPort], after: &[UdpPort], stale: &mut BTreeSet<StaleFlow>) {
    let (before, after, none) = (by_destination(before.iter()), by_destination(after.iter()), BTreeSet::new());
    for key @ (destination, port) in before.keys().chain(after.keys()) {
        let [old, new] = [&before, &after].map(|all| all.get(key).unwrap_or(&none));
        let flow = |endpoint| StaleFlow { destination: *destination, port: *port, endpoint };
        stale.extend(old.difference(new).map(|endpoint| flow(Some(*endpoint))));
        if old.is_empty() && !new.is_empty() {
            stale.insert(flow(None));
        }
    }
}

/// Decides which conntrack entries are stale, given the rules of one sync.
pub struct StaleFlowFilter {
    endpoints: HashMap<Frontend, BTreeSet<SocketAddr>>,
    node_ips: BTreeSet<IpAddr>,
    reported: BTreeSet<StaleFlow>,
}

impl StaleFlowFilter {
    pub(crate) fn new<'a>(
        ports: impl Iterator<Item = &'a UdpPort>,
        node_ips: BTreeSet<IpAddr>,
        reported: BTreeSet<StaleFlow>,
    ) -> Self {
        Self { endpoints: by_destination(ports), node_ips, reported }
    }

    /// Adds the frontends of an earlier process's rules. Those that no longer exist count as having no endpoints.
    #[must_use]
    pub fn with_old_frontends(mut self, frontends: &BTreeSet<Frontend>) -> Self {
        for frontend in frontends {
            self.endpoints.entry(*frontend).or_default();
        }
        self
    }

    /// An entry that leads to a current endpoint is never stale. Any other entry of a Service port is stale if it is
    /// translated, if the port has endpoints, or if a sync has reported it. The first two conditions also work after a
    /// restart, when the earlier changes are unknown.
    pub fn is_stale(&self, to: SocketAddr, replier: SocketAddr) -> bool {
        let [of_service, of_node] = [Some(to.ip()), None].map(|ip| self.endpoints.get(&(ip, to.port())));
        if of_service.iter().chain(&of_node).any(|endpoints| endpoints.contains(&replier)) {
            return false;
        }
        let endpoint = Some(replier).filter(|replier| *replier != to);
        let known = of_service.or(of_node.filter(|_| endpoint.is_some() || self.node_ips.contains(&to.ip())));
        let is_reported = |destination| self.reported.contains(&StaleFlow { destination, port: to.port(), endpoint });
        known.is_some_and(|endpoints| endpoint.is_some() || !endpoints.is_empty())
            || is_reported(Some(to.ip()))
            || is_reported(None)
    }
}
