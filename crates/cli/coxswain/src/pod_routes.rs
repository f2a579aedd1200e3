//! The host's routes to the pods of another CNI plugin, which the API server needs for webhooks and proxying.
//!
//! A plugin may use any network, and any of its addresses on any node. So each pod gets a route through its own node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use host_setup::rest::{each, has_condition};
use ipnet::IpNet;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::network::{SHORTEST_PREFIX, ip, ip_json};

/// Each event of this watch triggers [`sync`].
pub const POD_WATCH_URL: &str = "/api/v1/pods?watch=true&timeoutSeconds=1800";
/// This metric distinguishes our routes from others on the cluster's bridge.
const ROUTE_METRIC: u32 = 76;

/// The gateway of each pod address.
type Routes = BTreeMap<IpAddr, IpAddr>;

/// Adds and removes routes to match the pods. Returns the pod addresses that the host uses for something else.
pub fn sync(cluster: &Cluster) -> anyhow::Result<BTreeSet<IpAddr>> {
    let mut wanted = wanted_routes(cluster, &cluster.api()?.list("/api/v1/pods")?);
    let (current, foreign) = partition_routes(cluster, &ip_json("route show table all")?);
    let conflicts = wanted.extract_if(.., |pod, _| foreign.iter().any(|net| net.contains(pod)));
    let conflicts = conflicts.map(|(pod, _)| pod).collect();
    let stale = current.iter().filter(|(pod, _)| !wanted.contains_key(pod)).map(|route| ("delete", route));
    let new = wanted.iter().filter(|(pod, via)| current.get(pod) != Some(via)).map(|route| ("replace", route));
    let mut outcome = Ok(());
    for (verb, (pod, via)) in stale.chain(new) {
        outcome = outcome.and(ip(&format!("route {verb} {pod} via {via} metric {ROUTE_METRIC}")).map(drop));
    }
    outcome.map(|()| conflicts)
}

fn wanted_routes(cluster: &Cluster, pods: &[Value]) -> Routes {
    let has_ended = |pod: &Value| matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    let mut pods = Vec::from_iter(pods.iter().filter(|pod| pod["spec"]["hostNetwork"] != true && !has_ended(pod)));
    // A pod on a stopped node may still list an address that was reassigned. The last pod wins.
    pods.sort_by_key(|pod| (has_condition(pod, "Ready"), pod["metadata"]["creationTimestamp"].as_str()));
    let mut routes = Routes::new();
    for pod in pods {
        let number = pod["spec"]["nodeName"].as_str().and_then(|name| name.strip_prefix("node-")?.parse().ok());
        let Some(number @ 1..=crate::cluster::MAX_NODES) = number else { continue };
        let node = cluster.node(number).address;
        for address in each(&pod["status"]["podIPs"]).filter_map(|one| one["ip"].as_str()?.parse().ok()) {
            let via = match address {
                IpAddr::V4(v4) => (!v4.is_link_local()).then_some(IpAddr::V4(node)),
                IpAddr::V6(_) => cluster.ipv6().map(|prefix| prefix.address(node).into()),
            };
            routes.extend(via.map(|via| (address, via)));
        }
    }
    routes
}

/// Splits the host's routing tables into the routes of this module, and the networks that they must not override.
fn partition_routes(cluster: &Cluster, table: &[Value]) -> (Routes, Vec<IpNet>) {
    let (mut own, mut foreign) = (Routes::new(), Vec::new());
    let pod_subnet = IpNet::V4(cluster.pod_cidr());
    for route in table {
        let address = |field: &str| route[field].as_str()?.parse::<IpAddr>().ok();
        let Some(net) = address("dst").map(IpNet::from).or_else(|| route["dst"].as_str()?.parse().ok()) else {
            continue;
        };
        match address("gateway").filter(|_| route["dev"] == cluster.bridge()) {
            Some(via) => own.extend((route["metric"] == ROUTE_METRIC).then_some((net.addr(), via))),
            None if net.prefix_len() < SHORTEST_PREFIX => {}
            // The cluster's pod subnet already overrides its part of a wider network.
            None if net.contains(&pod_subnet) => {
                foreign.extend(
                    net.subnets(pod_subnet.prefix_len()).into_iter().flatten().filter(|one| *one != pod_subnet),
                );
            }
            None => foreign.push(net),
        }
    }
    (own, foreign)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_running_pod_is_reached_through_its_own_node() {
        let pod = |node: &str, ip: &str, phase: &str, ready: &str| {
            let status =
                json!({"phase": phase, "podIPs": [{"ip": ip}], "conditions": [{"type": "Ready", "status": ready}]});
            json!({"spec": {"nodeName": node}, "status": status})
        };
        let pods = [
            pod("node-2", "10.32.0.2", "Running", "True"),
            pod("node-1", "10.32.0.2", "Running", "False"),
            pod("node-1", "10.32.0.3", "Succeeded", "False"),
            pod("node-250", "10.32.0.4", "Running", "True"),
            pod("node-1", "fd00::5", "Running", "True"),
        ];
        let routes = wanted_routes(&Cluster { dual_stack: true, ..Cluster::default() }, &pods);
        assert_eq!(json!(routes), json!({"10.32.0.2": "172.30.0.12", "fd00::5": "fd63:6f78:7300::b"}));
    }

    #[test]
    fn the_hosts_networks_and_other_clusters_keep_their_routes() {
        let table = [
            json!({"dst": "default", "dev": "eth0", "gateway": "192.0.2.1"}),
            json!({"dst": "172.30.0.0/24", "dev": "cox0"}),
            json!({"dst": "10.244.0.0/15", "dev": "tun0"}),
            json!({"dst": "10.244.0.0/16", "dev": "cox0", "gateway": "172.30.0.11"}),
            json!({"dst": "10.32.0.2", "dev": "cox0", "gateway": "172.30.0.12", "metric": ROUTE_METRIC}),
            json!({"dst": "10.32.0.3", "dev": "cox1", "gateway": "172.30.1.11", "metric": ROUTE_METRIC}),
        ];
        let expected = json!([{"10.32.0.2": "172.30.0.12"}, ["172.30.0.0/24", "10.245.0.0/16", "10.32.0.3/32"]]);
        assert_eq!(json!(partition_routes(&Cluster::default(), &table)), expected);
    }
}
