//! The NAT rules that lead from the addresses of `coxswain container` to its first node.

use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt as _;

use anyhow::Context as _;
use host_setup::rest::each;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::config::Port;
use crate::{host, network};

/// Holds the directory of the container's cluster, for commands that `docker exec` runs.
const CLUSTER_MARKER_FILE: &str = "/run/coxswain-container";
/// The ports of an Ingress controller, and the default NodePort range.
const NODE_PORTS: [&str; 3] = ["80", "443", "30000:32767"];

/// Marks the cluster as the container's, and adds its rules.
pub fn start(cluster: &Cluster) -> anyhow::Result<()> {
    if cluster.has_nodes() {
        std::fs::write(CLUSTER_MARKER_FILE, cluster.dir.as_os_str().as_bytes())
            .with_context(|| format!("failed to write {CLUSTER_MARKER_FILE}"))?;
    }
    update(&[], cluster)
}

/// Replaces the rules for the ports `before` with the current ones. Does nothing unless the cluster is the container's.
pub fn update(before: &[Port], cluster: &Cluster) -> anyhow::Result<()> {
    let is_marked = std::fs::read(CLUSTER_MARKER_FILE).is_ok_and(|dir| dir == cluster.dir.as_os_str().as_bytes());
    let Some(node) = cluster.nodes().into_iter().next().filter(|_| is_marked) else { return Ok(()) };
    for port in cluster.settings.ports.iter().filter(|port| port.host.ip().is_loopback() && !before.contains(port)) {
        eprintln!("warning: {} is not reachable from outside the container; use the address 0.0.0.0", port.host);
    }
    let iptables = |verb: &str, rule: &str| {
        host::run("iptables", &Vec::from_iter(format!("-w -t nat {verb} PREROUTING {rule}").split(' ')))
    };
    let links = network::ip_json("address show")?;
    let wanted = rules(&links, &cluster.settings.ports, node.address);
    for rule in rules(&links, before, node.address) {
        if !wanted.contains(&rule) && iptables("-C", &rule).is_ok() {
            iptables("-D", &rule)?;
        }
    }
    for rule in &wanted {
        iptables("-C", rule).or_else(|_| iptables(if rule.ends_with("RETURN") { "-I" } else { "-A" }, rule))?;
    }
    Ok(())
}

/// The NAT rules for the output of `ip address`. A `--port` has precedence over [`NODE_PORTS`].
///
/// Only links that lead to another network namespace count, so `--network host` does not take over the host's ports.
fn rules(links: &[Value], published: &[Port], node: Ipv4Addr) -> Vec<String> {
    let own = links.iter().filter(|link| link["link_netnsid"].is_number()).flat_map(|link| each(&link["addr_info"]));
    let mut rules = Vec::new();
    for address in own.filter_map(|address| address["local"].as_str()?.parse::<Ipv4Addr>().ok()) {
        for port in published.iter().filter(|port| !port.host.ip().is_loopback()) {
            rules.push(format!("-d {address} -p {} --dport {} -j RETURN", port.protocol, port.host.port()));
        }
        for protocol in ["tcp", "udp"] {
            let rule = |ports| format!("-d {address} -p {protocol} --dport {ports} -j DNAT --to-destination {node}");
            rules.extend(NODE_PORTS.map(rule));
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_containers_own_addresses_lead_to_the_node() {
        let node = Ipv4Addr::new(198, 19, 0, 11);
        let of_host = [json!({"addr_info": [{"local": "192.0.2.1"}]}), json!({"link_netnsid": 0, "addr_info": []})];
        assert_eq!(rules(&of_host, &[], node), [""; 0]);

        let own = [json!({"link_netnsid": 0, "addr_info": [{"local": "172.17.0.2"}, {"local": "fe80::1"}]})];
        let published = ["0.0.0.0:80:30080", "443:30443"].map(|port| port.parse().expect("valid"));
        assert_eq!(
            rules(&own, &published, node)[..2],
            [
                "-d 172.17.0.2 -p tcp --dport 80 -j RETURN",
                "-d 172.17.0.2 -p tcp --dport 80 -j DNAT --to-destination 198.19.0.11"
            ]
        );
    }
}
