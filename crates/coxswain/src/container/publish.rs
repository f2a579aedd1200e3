//! Makes the API server and the first node reachable at the container's addresses, where `docker run -p` sends traffic.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context as _;
use kubeadm::rest::each;
use serde_json::Value;

use crate::cluster::{APISERVER_PORT, Cluster};
use crate::config::Port;
use crate::{forward, host, network};

/// The ports of an Ingress controller, and the default NodePort range.
const NODE_PORTS: [&str; 3] = ["80", "443", "30000:32767"];

/// Listens on the API server's standard port at each IPv4 address of the container.
///
/// A wildcard address would conflict with the API server, which has that port on the cluster's bridge.
pub fn listen() -> anyhow::Result<Vec<TcpListener>> {
    let links = nix::ifaddrs::getifaddrs().context("failed to list the container's addresses")?;
    let links = links.filter(|link| !link.interface_name.starts_with("cox"));
    let addresses = BTreeSet::from_iter(links.filter_map(|link| Some(link.address?.as_sockaddr_in()?.ip())));
    let bind = |address: Ipv4Addr| {
        TcpListener::bind((address, APISERVER_PORT)).with_context(|| {
            format!("failed to listen on {address}:{APISERVER_PORT}; give the container a network of its own")
        })
    };
    addresses.into_iter().map(bind).collect()
}

/// Forwards the listeners to the API server until the process exits, and [`NODE_PORTS`] to the first node.
pub fn start(cluster: &Cluster, listeners: Vec<TcpListener>) -> anyhow::Result<()> {
    let target = SocketAddr::from((cluster.address(), cluster.ports().apiserver));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for listener in listeners {
        listener.set_nonblocking(true)?;
        let _context = runtime.enter();
        runtime.spawn(forward::tcp(tokio::net::TcpListener::from_std(listener)?, target));
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));

    let Some(node) = cluster.nodes().into_iter().next() else { return Ok(()) };
    for port in cluster.settings.ports.iter().filter(|port| port.host.ip().is_loopback()) {
        eprintln!("warning: {} is not reachable from outside the container; use the address 0.0.0.0", port.host);
    }
    for rule in rules(&network::ip_json("address show")?, &cluster.settings.ports, node.address) {
        let iptables = |verb: &str| {
            host::run("iptables", &Vec::from_iter(format!("-w -t nat {verb} PREROUTING {rule}").split(' ')))
        };
        iptables("-C").or_else(|_| iptables("-A"))?;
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
