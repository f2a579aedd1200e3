//! Computes the desired network of this node from the Nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

/// The desired network. There is no plan until this node has its pod CIDRs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// This node's pod networks, at most one per IP family.
    pub pod_cidrs: Vec<IpNet>,
    /// The addresses at which other nodes reach this one.
    pub addresses: BTreeSet<IpAddr>,
    /// The other nodes' pod networks and the address each is reached by.
    pub routes: BTreeMap<IpNet, IpAddr>,
}

impl Plan {
    /// Removes and returns the destinations outside the cluster's range, with which a Node could attract any traffic.
    /// A range that does not contain this node's pods is misconfigured, and is ignored.
    pub(crate) fn remove_foreign_routes(&mut self, cluster_cidrs: &[IpNet]) -> Vec<IpNet> {
        let is_inside = |cidr: &IpNet| cluster_cidrs.iter().any(|cluster| cluster.contains(cidr));
        let is_configured = self.pod_cidrs.iter().all(is_inside);
        self.routes.extract_if(.., |cidr, _| is_configured && !is_inside(cidr)).map(|(cidr, _)| cidr).collect()
    }
}

/// Returns `None` if this node does not exist or has no pod CIDR yet.
pub fn desired_network<'a>(node_name: &str, nodes: impl IntoIterator<Item = &'a Node>) -> Option<Plan> {
    let mut own = None;
    let mut own_ips = BTreeSet::new();
    let mut routes = BTreeMap::new();
    for node in nodes {
        let pod_cidrs = pod_cidrs(node);
        let ips = host_ips(node);
        if node.metadata.name.as_deref() == Some(node_name) {
            own_ips.extend(ips);
            own = Some(pod_cidrs);
            continue;
        }
        for cidr in pod_cidrs {
            if let Some(gateway) = ips.iter().find(|ip| ip.is_ipv4() == cidr.addr().is_ipv4()) {
                routes.insert(cidr, *gateway);
            }
        }
    }
    let pod_cidrs = own.filter(|cidrs| !cidrs.is_empty())?;
    // A Node that claims our address or our pod CIDR, for example after a rename, must not take them over.
    let overlaps = |cidr: &IpNet| pod_cidrs.iter().any(|own| own.contains(cidr) || cidr.contains(own));
    routes.retain(|cidr, gateway| !own_ips.contains(gateway) && !overlaps(cidr));
    Some(Plan { pod_cidrs, addresses: own_ips, routes })
}

pub(crate) fn pod_cidrs(node: &Node) -> Vec<IpNet> {
    let Some(spec) = &node.spec else { return Vec::new() };
    let listed = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    let mut cidrs: Vec<IpNet> = Vec::new();
    for cidr in listed.filter_map(|cidr| gosyntax::net::cidr(cidr)).map(|cidr| cidr.trunc()) {
        if !cidrs.iter().any(|known| known.addr().is_ipv4() == cidr.addr().is_ipv4()) {
            cidrs.push(cidr);
        }
    }
    cidrs
}

/// Returns the addresses at which other nodes reach this one.
///
/// A cloud controller may set no InternalIP. For such an IP family, the kubelet's `--node-ip` is preferred to an
/// ExternalIP, which may belong to a NAT gateway.
pub(crate) fn host_ips(node: &Node) -> Vec<IpAddr> {
    let of_type = |wanted: &str| -> Vec<IpAddr> {
        let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        addresses.filter(|address| address.type_ == wanted).filter_map(|address| address.address.parse().ok()).collect()
    };
    let mut ips = of_type("InternalIP");
    for fallback in kubelet_provided_ips(node).into_iter().chain(of_type("ExternalIP")) {
        if ips.iter().all(|ip| ip.is_ipv4() != fallback.is_ipv4()) {
            ips.push(fallback);
        }
    }
    ips
}

/// Returns the `--node-ip` of a kubelet that leaves its addresses to a cloud controller.
pub(crate) fn kubelet_provided_ips(node: &Node) -> Vec<IpAddr> {
    let provided = node.metadata.annotations.as_ref().and_then(|all| all.get("alpha.kubernetes.io/provided-node-ip"));
    provided.into_iter().flat_map(|ips| ips.split(',')).filter_map(|ip| ip.parse().ok()).collect()
}

/// Returns every known address of every node.
pub(crate) fn node_addresses(nodes: &[Arc<Node>]) -> BTreeSet<IpAddr> {
    let addresses = nodes.iter().filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
    let provided = nodes.iter().flat_map(|node| kubelet_provided_ips(node));
    addresses.filter_map(|address| address.address.parse().ok()).chain(provided).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(name: &str, ip: &str, cidrs: &[&str]) -> Node {
        serde_json::from_value(json!({
            "metadata": {"name": name},
            "spec": {"podCIDR": cidrs.first(), "podCIDRs": cidrs},
            "status": {"addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": ip}]},
        }))
        .expect("a Node")
    }

    /// The node's own networks, and its routes as (destination, gateway).
    type Expected<'a> = Option<(&'a [&'a str], &'a [(&'a str, &'a str)])>;

    fn check(nodes: &[Node], expected: Expected<'_>) {
        let plan = desired_network("a", nodes).map(|plan| {
            let routes = plan.routes.iter().map(|(cidr, via)| (cidr.to_string(), via.to_string())).collect::<Vec<_>>();
            (plan.pod_cidrs.iter().map(ToString::to_string).collect::<Vec<_>>(), routes)
        });
        let expected = expected.map(|(cidrs, routes)| {
            let routes = routes.iter().map(|(cidr, via)| ((*cidr).to_owned(), (*via).to_owned())).collect();
            (cidrs.iter().map(ToString::to_string).collect(), routes)
        });
        assert_eq!(plan, expected);
    }

    #[test]
    fn other_nodes_pods_are_reached_by_their_nodes() {
        let own = node("a", "192.168.0.1", &["10.244.0.0/24"]);
        let other = node("b", "192.168.0.2", &["10.244.1.0/24"]);
        let unready = node("c", "192.168.0.3", &[]);
        check(
            &[own.clone(), other.clone(), unready.clone()],
            Some((&["10.244.0.0/24"], &[("10.244.1.0/24", "192.168.0.2")])),
        );
        check(&[unready.clone(), other], None);
        check(&[node("a", "192.168.0.1", &[]), unready], None);
        let impostor = node("old-a", "192.168.0.1", &["10.244.7.0/24"]);
        let thief = node("d", "192.168.0.4", &["10.244.0.0/24"]);
        let part = node("e", "192.168.0.5", &["10.244.0.0/25"]);
        let all = node("f", "192.168.0.6", &["0.0.0.0/0"]);
        check(&[own, impostor, thief, part, all], Some((&["10.244.0.0/24"], &[])));
    }

    #[test]
    fn pod_cidrs_outside_the_cluster_cidr_are_not_routed() {
        let nodes = [
            node("a", "192.168.0.1", &["10.244.0.0/24"]),
            node("b", "192.168.0.2", &["10.244.1.0/24"]),
            node("c", "192.168.0.3", &["192.0.2.0/24"]),
        ];
        let (mut plan, net) =
            (desired_network("a", &nodes).expect("a plan"), |text: &str| text.parse::<IpNet>().expect("a CIDR"));
        assert!(plan.remove_foreign_routes(&[net("10.9.0.0/16")]).is_empty());
        assert_eq!(plan.remove_foreign_routes(&[net("10.244.0.0/16")]), [net("192.0.2.0/24")]);
        assert_eq!(Vec::from_iter(plan.routes.into_keys()), [net("10.244.1.0/24")]);
    }

    #[test]
    fn addresses_from_a_cloud_controller_keep_the_route() {
        let external = json!({"type": "ExternalIP", "address": "203.0.113.2"});
        let internal = |ip: &str| json!({"type": "InternalIP", "address": ip});
        for (addresses, provided, gateway) in [
            (json!([external]), "", "203.0.113.2"),
            (json!([external, internal("fd01::2")]), "", "203.0.113.2"),
            (json!([external]), "fd01::2,192.168.0.2", "192.168.0.2"),
            (json!([external, internal("192.168.0.9")]), "203.0.113.2", "192.168.0.9"),
        ] {
            let metadata = json!({"name": "b", "annotations": {"alpha.kubernetes.io/provided-node-ip": provided}});
            let other =
                json!({"metadata": metadata, "spec": {"podCIDR": "10.244.1.0/24"}, "status": {"addresses": addresses}});
            let other: Node = serde_json::from_value(other).expect("a Node");
            assert!(node_addresses(&[Arc::new(other.clone())]).contains(&gateway.parse().expect("an address")));
            let own = node("a", "192.168.0.1", &["10.244.0.0/24"]);
            check(&[own, other], Some((&["10.244.0.0/24"], &[("10.244.1.0/24", gateway)])));
        }
    }

    #[test]
    fn families_do_not_mix() {
        let own = node("a", "192.168.0.1", &["10.244.0.0/24", "fd00:1::/64"]);
        let other = node("b", "192.168.0.2", &["10.244.1.0/24", "fd00:2::/64"]);
        check(&[own, other], Some((&["10.244.0.0/24", "fd00:1::/64"], &[("10.244.1.0/24", "192.168.0.2")])));
    }
}
