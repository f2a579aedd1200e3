//! One rule of a policy, with its selectors resolved to addresses and its port names to numbers.
//!
//! An invalid part, such as a malformed CIDR or an unknown protocol, allows nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::pods::{AddressedPod, Pods};

/// Allows a connection whose other end is in `peers` and whose destination is in `ports`. `None` matches anything, as
/// an empty list does in the API. A list that resolved to nothing matches nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The allowed CIDRs, sorted and without overlaps.
    pub peers: Option<Vec<IpNet>>,
    pub ports: Option<Ports>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports {
    pub numbered: Vec<(Protocol, RangeInclusive<u16>)>,
    /// Named ports, which can resolve to a different number on each destination.
    pub named: BTreeSet<(IpAddr, Protocol, u16)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Ports {
    pub fn has(&self, (address, protocol, port): (IpAddr, Protocol, u16)) -> bool {
        self.named.contains(&(address, protocol, port))
            || self.numbered.iter().any(|(of, range)| *of == protocol && range.contains(&port))
    }
}

impl Protocol {
    pub fn parse(text: Option<&str>) -> Option<Self> {
        match text {
            None | Some("TCP") => Some(Self::Tcp),
            Some("UDP") => Some(Self::Udp),
            Some("SCTP") => Some(Self::Sctp),
            Some(_) => None,
        }
    }
}

/// Resolves the peers of a rule to CIDRs. `namespace` is that of the policy.
pub fn resolve_peers(listed: &[NetworkPolicyPeer], namespace: &str, pods: &Pods<'_>) -> Option<Vec<IpNet>> {
    let networks = |peer: &NetworkPolicyPeer| -> Vec<IpNet> {
        let candidates = match (&peer.ip_block, &peer.namespace_selector, &peer.pod_selector) {
            (Some(ip_block), _, _) => return ip_block_cidrs(ip_block).unwrap_or_default(),
            (None, Some(namespaces), _) => pods.in_namespaces(namespaces),
            (None, None, Some(_)) => pods.in_namespace(namespace).iter().collect(),
            (None, None, None) => Vec::new(),
        };
        let selected = candidates.into_iter().filter(|member| member.matches(peer.pod_selector.as_ref()));
        selected.flat_map(|member| &member.ips).map(|ip| IpNet::from(*ip)).collect()
    };
    // Several peers may select the same pods.
    let mut all = BTreeSet::new();
    listed.iter().for_each(|peer| all.extend(networks(peer)));
    (!listed.is_empty()).then(|| IpNet::aggregate(&Vec::from_iter(all)))
}

/// Resolves the ports of a rule. Named ports are looked up in the `destinations` pods.
pub fn resolve_ports(listed: &[NetworkPolicyPort], destinations: &[&AddressedPod<'_>]) -> Option<Ports> {
    let mut ports = Ports::default();
    for port in listed {
        let Some(protocol) = Protocol::parse(port.protocol.as_deref()) else { continue };
        match &port.port {
            None => ports.numbered.push((protocol, 0..=u16::MAX)),
            Some(IntOrString::Int(first)) => {
                ports.numbered.extend(port_range(*first, port.end_port).map(|range| (protocol, range)));
            }
            Some(IntOrString::String(name)) => {
                ports.named.extend(destinations.iter().flat_map(|member| resolve_named_port(member, name, protocol)));
            }
        }
    }
    (!listed.is_empty()).then_some(ports)
}

/// Whether any address of the pod is among the result of [`resolve_peers`].
pub fn covers(peers: &[IpNet], member: &AddressedPod<'_>) -> bool {
    member.ips.iter().any(|ip| {
        let after = peers.partition_point(|network| network.network() <= *ip);
        peers[..after].last().is_some_and(|network| network.contains(ip))
    })
}

fn port_range(first: i32, last: Option<i32>) -> Option<RangeInclusive<u16>> {
    let range = u16::try_from(first).ok()?..=u16::try_from(last.unwrap_or(first)).ok()?;
    (!range.is_empty()).then_some(range)
}

fn resolve_named_port(member: &AddressedPod<'_>, name: &str, protocol: Protocol) -> Vec<(IpAddr, Protocol, u16)> {
    let with_name = member.ports().filter(|port| port.name.as_deref() == Some(name));
    let of_protocol = with_name.filter(|port| Protocol::parse(port.protocol.as_deref()) == Some(protocol));
    let numbers = of_protocol.filter_map(|port| u16::try_from(port.container_port).ok());
    numbers.flat_map(|number| member.ips.iter().map(move |ip| (*ip, protocol, number))).collect()
}

/// Returns the CIDRs of an `ipBlock`. Its exceptions are subtracted here instead of being dropped by a rule, because
/// another peer or policy may allow them.
pub(crate) fn ip_block_cidrs(block: &IPBlock) -> Option<Vec<IpNet>> {
    let parse = |text: &String| gosyntax::net::cidr(text).map(|network| network.trunc());
    let excluded = block.except.iter().flatten().map(parse).collect::<Option<Vec<_>>>()?;
    Some(subtract_cidrs(parse(&block.cidr)?, &excluded))
}

/// Subtracts `excluded` from a network by halving it: 10.0.0.0/24 without 10.0.0.64/26 is 10.0.0.0/26 and
/// 10.0.0.128/25.
pub(crate) fn subtract_cidrs(network: IpNet, excluded: &[IpNet]) -> Vec<IpNet> {
    if excluded.iter().any(|exclusion| exclusion.contains(&network)) {
        return Vec::new();
    }
    let inside: Vec<IpNet> = excluded.iter().filter(|exclusion| network.contains(*exclusion)).copied().collect();
    if inside.is_empty() {
        return vec![network];
    }
    let halves = network.subnets(network.prefix_len() + 1).expect("it holds a smaller network");
    halves.flat_map(|half| subtract_cidrs(half, &inside)).collect()
}
