//! Which endpoints a service port uses on this node: readiness, traffic policies, hints and the fallback to endpoints
//! that terminate but still serve.

use crate::endpoint::Endpoint;
use crate::service::ServicePort;

/// The endpoints of a service port, by traffic policy.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CategorizedEndpoints<'a> {
    /// The endpoints for the traffic policy `Cluster`.
    pub cluster: Vec<&'a Endpoint>,
    /// The endpoints for the traffic policy `Local`.
    pub local: Vec<&'a Endpoint>,
    /// The union of both lists, which are the endpoints that need a chain.
    pub reachable: Vec<&'a Endpoint>,
    /// Usable endpoints exist somewhere, though perhaps none that this node may use.
    pub any: bool,
}

impl<'a> CategorizedEndpoints<'a> {
    /// Returns the endpoints for the policy `Local` or `Cluster`.
    pub fn of_policy(&self, local: bool) -> &[&'a Endpoint] {
        if local { &self.local } else { &self.cluster }
    }
}

/// A service port and its chosen endpoints, from which a mode renders its rules.
#[derive(Debug)]
pub(crate) struct ResolvedPort<'a> {
    pub service: &'a ServicePort,
    pub used: CategorizedEndpoints<'a>,
    /// This is 0 for all ports but the first, because a Service has only one health check.
    pub health_check_node_port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hints {
    Ignore,
    SameNode,
    SameZone,
}

pub(crate) fn categorize<'a>(
    endpoints: &'a [Endpoint],
    service: &ServicePort,
    node: &str,
    zone: Option<&str>,
) -> CategorizedEndpoints<'a> {
    let mut result = CategorizedEndpoints::default();
    if service.uses_cluster_endpoints() {
        result.cluster = cluster_endpoints(endpoints, node, zone);
        result.any = !result.cluster.is_empty();
    }
    if service.uses_local_endpoints() {
        result.local = ready_or_draining(endpoints, |endpoint| endpoint.local);
        result.any |= endpoints.iter().any(|endpoint| endpoint.ready || is_draining(endpoint));
    }
    // Keeps the order of `endpoints`, which both lists are drawn from.
    let used = |endpoint: &&Endpoint| {
        let is_it = |other: &&Endpoint| std::ptr::eq(*other, *endpoint);
        result.cluster.iter().any(is_it) || result.local.iter().any(is_it)
    };
    result.reachable = match (result.cluster.is_empty(), result.local.is_empty()) {
        (_, true) => result.cluster.clone(),
        (true, _) => result.local.clone(),
        _ => endpoints.iter().filter(used).collect(),
    };
    result
}

/// Returns the ready endpoints that the hints allow. If there are none, it falls back to all endpoints that are
/// terminating but still serving.
fn cluster_endpoints<'a>(endpoints: &'a [Endpoint], node: &str, zone: Option<&str>) -> Vec<&'a Endpoint> {
    let hints = hints_to_follow(endpoints, node, zone);
    let hinted = |endpoint: &Endpoint| match hints {
        Hints::Ignore => true,
        Hints::SameNode => endpoint.for_nodes.iter().any(|name| name == node),
        Hints::SameZone => zone.is_some_and(|zone| endpoint.for_zones.iter().any(|name| name == zone)),
    };
    let ready: Vec<_> = endpoints.iter().filter(|endpoint| endpoint.ready && hinted(endpoint)).collect();
    if ready.is_empty() { endpoints.iter().filter(|endpoint| is_draining(endpoint)).collect() } else { ready }
}

fn ready_or_draining(endpoints: &[Endpoint], eligible: impl Fn(&Endpoint) -> bool) -> Vec<&Endpoint> {
    let pick = |usable: fn(&Endpoint) -> bool| -> Vec<&Endpoint> {
        endpoints.iter().filter(|endpoint| eligible(endpoint) && usable(endpoint)).collect()
    };
    let ready = pick(|endpoint| endpoint.ready);
    if ready.is_empty() { pick(is_draining) } else { ready }
}

fn is_draining(endpoint: &Endpoint) -> bool {
    endpoint.serving && endpoint.terminating
}

/// Hints apply only if every ready endpoint has them and one matches this node or zone, so that partly written hints
/// cannot leave the node without endpoints.
fn hints_to_follow(endpoints: &[Endpoint], node: &str, zone: Option<&str>) -> Hints {
    let mut ready = endpoints.iter().filter(|endpoint| endpoint.ready);
    let complete = |hinted: fn(&Endpoint) -> bool| endpoints.iter().filter(|e| e.ready).all(hinted);
    if ready.clone().any(|e| e.for_nodes.iter().any(|name| name == node)) && complete(|e| !e.for_nodes.is_empty()) {
        return Hints::SameNode;
    }
    let Some(zone) = zone else { return Hints::Ignore };
    if ready.any(|e| e.for_zones.iter().any(|name| name == zone)) && complete(|e| !e.for_zones.is_empty()) {
        return Hints::SameZone;
    }
    Hints::Ignore
}
