//! The inputs of the rules besides Services and EndpointSlices: flags and properties of the node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Iptables,
    Nftables,
}

impl Mode {
    pub const ALL: [Self; 2] = [Self::Iptables, Self::Nftables];

    /// Returns the value of `--proxy-mode`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Iptables => "iptables",
            Self::Nftables => "nftables",
        }
    }
}

/// The IP family of a rule set. Each family has separate tables, so a dual-stack proxy runs two models.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub fn of(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    pub fn contains(self, ip: IpAddr) -> bool {
        Self::of(ip) == self
    }

    /// `addressType` of an EndpointSlice of this family.
    pub fn address_type(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    /// Returns nft's name for this family, which is used for tables and for header matches.
    pub fn nft(self) -> &'static str {
        match self {
            Self::V4 => "ip",
            Self::V6 => "ip6",
        }
    }

    pub(crate) fn loopback(self) -> &'static str {
        match self {
            Self::V4 => "127.0.0.0/8",
            Self::V6 => "::1/128",
        }
    }
}

/// How traffic from this cluster's pods is recognized.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalDetector {
    /// Pod traffic cannot be recognized, so no rule depends on it.
    Unknown,
    /// The source address is in the pod CIDR.
    Cidr(IpNet),
    /// The packet comes in through this interface (`cni0`) or prefix (`veth+`).
    Interface(String),
}

impl LocalDetector {
    /// Returns the iptables match for traffic from a pod, or `None` if that cannot be recognized.
    pub(crate) fn pod_traffic_match(&self) -> Option<String> {
        match self {
            Self::Unknown => None,
            Self::Cidr(net) => Some(format!("-s {net}")),
            Self::Interface(name) => Some(format!("-i {name}")),
        }
    }

    /// Returns the nftables match for traffic from a pod, or `None` if that cannot be recognized.
    pub(crate) fn nft_if_local(&self) -> Option<String> {
        match self {
            Self::Unknown => None,
            Self::Cidr(net) => Some(format!("{} saddr {}", Family::of(net.addr()).nft(), net.trunc())),
            Self::Interface(name) => Some(format!("iifname \"{}\"", name.replace('+', "*"))),
        }
    }

    /// Returns the iptables match for traffic that is not from a pod, or `None` if that cannot be recognized.
    pub(crate) fn non_pod_traffic_match(&self) -> Option<String> {
        self.pod_traffic_match().map(|matches| format!("! {matches}"))
    }
}

/// The addresses of the node on which node ports are open.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodePortAddresses {
    /// Every local address.
    All,
    /// The addresses that `--nodeport-addresses` resolved to.
    Only(BTreeSet<IpAddr>),
}

/// The configuration of one IP family's rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub mode: Mode,
    pub family: Family,
    pub node_name: String,
    /// `topology.kubernetes.io/zone` of the node, for traffic distribution hints.
    pub zone: Option<String>,
    /// Addresses of the node of this family.
    pub node_ips: BTreeSet<IpAddr>,
    pub local_detector: LocalDetector,
    /// The bit of the packet mark that requests masquerading.
    pub masquerade_bit: u8,
    pub masquerade_all: bool,
    /// `MASQUERADE --random-fully`, where the kernel and iptables have it.
    pub random_fully: bool,
    pub node_port_addresses: NodePortAddresses,
    /// Whether node ports are also reachable on 127.0.0.1, which needs `route_localnet`.
    pub localhost_node_ports: bool,
    /// conntrack accepts TCP packets outside the window, so INVALID packets need not be dropped.
    pub conntrack_tcp_be_liberal: bool,
    /// The iptables mode uses the compact layout if there are more service ports and endpoints than this in total.
    pub compact_above: usize,
}

impl Config {
    /// The defaults of kube-proxy's flags.
    pub fn new(family: Family, node_name: impl Into<String>) -> Self {
        Self {
            mode: Mode::Iptables,
            family,
            node_name: node_name.into(),
            zone: None,
            node_ips: BTreeSet::new(),
            local_detector: LocalDetector::Unknown,
            masquerade_bit: 14,
            masquerade_all: false,
            random_fully: false,
            node_port_addresses: NodePortAddresses::All,
            localhost_node_ports: family == Family::V4,
            conntrack_tcp_be_liberal: false,
            compact_above: 1_000,
        }
    }

    /// Returns the masquerade mark in hex, such as `0x4000`.
    pub(crate) fn masquerade_mark(&self) -> String {
        format!("{:#x}", 1u32 << (self.masquerade_bit & 31))
    }

    /// Returns the match, with a leading space, for packets to a cluster IP that are masqueraded, or `None` if none
    /// are. Replies from another node could not be routed back to a source that is not a pod.
    pub(crate) fn masquerade_match(&self) -> Option<String> {
        if self.masquerade_all {
            return Some(String::new());
        }
        self.local_detector.non_pod_traffic_match().map(|matches| format!(" {matches}"))
    }

    /// Returns whether node ports are reachable on loopback. That is possible only with IPv4, and as upstream, the
    /// nftables mode does not support it.
    pub fn serves_localhost(&self) -> bool {
        self.mode == Mode::Iptables
            && self.family == Family::V4
            && self.localhost_node_ports
            && match &self.node_port_addresses {
                NodePortAddresses::All => true,
                NodePortAddresses::Only(ips) => ips.iter().any(IpAddr::is_loopback),
            }
    }
}
