//! The traffic that a node's firewall must let through, independent of the firewall. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

/// A port on which the node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Tcp(u16),
    Udp(u16),
}

/// The addresses and ports that a node's firewall rules are derived from.
#[derive(Clone, Debug, Default)]
pub struct RequiredTraffic {
    /// The node's addresses, one for each IP family.
    pub addresses: Vec<IpAddr>,
    /// The cluster's pod subnets.
    pub pods: Vec<IpNet>,
    /// The ports that only other nodes connect to.
    pub from_nodes: Vec<Port>,
    /// The ports that pods connect to as well.
    pub from_nodes_and_pods: Vec<Port>,
}

#[derive(Debug)]
pub(super) enum Rule {
    Input { from: IpNet, protocol: &'static str, ports: BTreeSet<u16> },
    Forward { from: IpNet, to: Option<IpNet> },
}

impl RequiredTraffic {
    /// NodePorts and host ports need no rule: their packets are translated and then forwarded, which firewalld accepts by
    /// itself, and kube-proxy and kube-podnet accept before ufw's policy applies.
    pub(super) fn rules(&self, nodes: &[IpNet]) -> Vec<Rule> {
        let all_ports = [&self.from_nodes[..], &self.from_nodes_and_pods].concat();
        let mut rules = Vec::new();
        for pods in self.pods.iter().map(IpNet::trunc) {
            rules.extend(input_rules(pods, &self.from_nodes_and_pods));
            rules.push(Rule::Forward { from: pods, to: None });
            for from in nodes.iter().filter(|from| from.addr().is_ipv6() == pods.addr().is_ipv6()).map(IpNet::trunc) {
                rules.extend(input_rules(from, &all_ports));
                rules.push(Rule::Forward { from, to: Some(pods) });
            }
        }
        rules
    }

    /// The `given` networks, and for each IP family that they lack, the subnet of the node's address in `own`.
    pub(super) fn node_networks(&self, given: &[IpNet], own: &[IpNet]) -> Vec<IpNet> {
        let lacks = |address: &&IpAddr| given.iter().all(|network| network.addr().is_ipv6() != address.is_ipv6());
        let subnet = |address: &IpAddr| {
            own.iter().find(|network| network.addr() == *address).map_or_else(|| (*address).into(), IpNet::trunc)
        };
        given.iter().copied().chain(self.addresses.iter().filter(lacks).map(subnet)).collect()
    }
}

fn input_rules(from: IpNet, ports: &[Port]) -> Vec<Rule> {
    let (mut tcp, mut udp) = (BTreeSet::new(), BTreeSet::new());
    for port in ports {
        match *port {
            Port::Tcp(number) => tcp.insert(number),
            Port::Udp(number) => udp.insert(number),
        };
    }
    let used = [("tcp", tcp), ("udp", udp)].into_iter().filter(|(_, ports)| !ports.is_empty());
    used.map(|(protocol, ports)| Rule::Input { from, protocol, ports }).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn networks(text: &str) -> Vec<IpNet> {
        text.split_whitespace().map(|network| network.parse().expect("a network")).collect()
    }

    pub fn worker() -> RequiredTraffic {
        RequiredTraffic {
            addresses: vec![[192, 0, 2, 5].into()],
            pods: networks("10.244.0.0/16"),
            from_nodes: vec![Port::Udp(4789)],
            from_nodes_and_pods: vec![Port::Tcp(10250)],
        }
    }

    #[test]
    fn the_nodes_subnet_is_the_default_for_each_family() {
        let (mut traffic, own) = (worker(), networks("172.17.0.1/16 192.0.2.5/24 2001:db8::5/64"));
        assert_eq!(traffic.node_networks(&[], &own), networks("192.0.2.0/24"));
        assert_eq!(traffic.node_networks(&[], &[]), networks("192.0.2.5/32"));
        traffic.addresses.push(own[2].addr());
        assert_eq!(traffic.node_networks(&networks("10.0.0.0/16"), &own), networks("10.0.0.0/16 2001:db8::/64"));
    }
}
