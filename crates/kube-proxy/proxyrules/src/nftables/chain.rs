//! The chains that the verdict maps point to. Each performs one step and continues to the chain for the remaining
//! steps. A chain is named after its steps, such as `masq/pick-3-of-tcp-service-nodeports`.

use std::fmt;
use std::net::SocketAddr;

use ipnet::IpNet;

use crate::config::{Config, Family};
use crate::names::{Protocol, hash};

/// Pairs of a client and the number of the endpoint that it was last sent to.
pub(super) const AFFINITY: &str = "affinity";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClientKind {
    /// Traffic from pods and from the node itself. Its verdict map is looked up first.
    Internal,
    Any,
}

impl ClientKind {
    pub const ALL: [Self; 2] = [Self::Internal, Self::Any];
}

/// One of the four verdict maps, with the maps of endpoints that belong to it. It displays as its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VerdictMap {
    pub client: ClientKind,
    pub node_port: bool,
}

impl VerdictMap {
    pub fn all() -> impl Iterator<Item = Self> {
        [false, true].into_iter().flat_map(|node_port| ClientKind::ALL.map(|client| Self { client, node_port }))
    }

    pub fn verdict_key(self, family: Family) -> String {
        format!("{}meta l4proto . th dport", self.address(family))
    }

    /// There is a map for each protocol, as nft 1.0.6 cannot add a rule for an existing map whose values are `th dport`.
    pub fn endpoint_map(self, protocol: Protocol) -> String {
        format!("{}-{self}", protocol.as_lower())
    }

    pub fn endpoint_key(self, family: Family, protocol: Protocol, count: usize) -> String {
        format!("{}{} dport . numgen random mod {count}", self.address(family), protocol.as_lower())
    }

    fn address(self, family: Family) -> String {
        if self.node_port { String::new() } else { format!("{} daddr . ", family.nft()) }
    }
}

impl fmt::Display for VerdictMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.client, self.node_port) {
            (ClientKind::Any, false) => "service-ips",
            (ClientKind::Any, true) => "service-nodeports",
            (ClientKind::Internal, false) => "insider-ips",
            (ClientKind::Internal, true) => "insider-nodeports",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChainStep {
    /// Drops packets from all other sources.
    Firewall(Vec<IpNet>),
    Masquerade,
    MasqueradeUnlessPod,
    /// Sends a client to its previous endpoint, or picks and remembers one. It falls through only if the affinity set
    /// is full. Entries stay until they expire, so an endpoint that returns within the timeout may regain its clients.
    Affinity {
        protocol: Protocol,
        seconds: i32,
        endpoints: Vec<(u32, SocketAddr)>,
    },
    Pick {
        lookup: VerdictMap,
        protocol: Protocol,
        count: usize,
    },
    /// There are no endpoints anywhere.
    Reject,
    /// Only other nodes have endpoints. Dropping the packet makes a client or load balancer try another node.
    Drop,
}

impl fmt::Display for ChainStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Firewall(sources) => write!(f, "firewall-{}", hash(&[&format!("{sources:?}")])),
            Self::Masquerade => f.write_str("masq"),
            Self::MasqueradeUnlessPod => f.write_str("masq-unless-pod"),
            Self::Affinity { seconds, endpoints, .. } => {
                write!(f, "affinity-{}", hash(&[&format!("{seconds} {endpoints:?}")]))
            }
            Self::Pick { lookup, protocol, count } => write!(f, "pick-{count}-of-{}", lookup.endpoint_map(*protocol)),
            Self::Reject => f.write_str("no-endpoints"),
            Self::Drop => f.write_str("no-local-endpoints"),
        }
    }
}

pub(super) fn name(steps: &[ChainStep]) -> String {
    steps.iter().map(ChainStep::to_string).collect::<Vec<_>>().join("/")
}

pub(super) fn rules(steps: &[ChainStep], config: &Config) -> Vec<String> {
    let (step, rest) = steps.split_first().expect("a chain has a step");
    let (ip, next) = (config.family.nft(), format!("goto {}", name(rest)));
    let mark = format!("meta mark set meta mark | {}", config.masquerade_mark());
    match step {
        ChainStep::Firewall(sources) => {
            let allowed = sources.iter().map(|source| format!("{ip} saddr {} {next}", source.trunc()));
            allowed.chain(["drop".to_owned()]).collect()
        }
        ChainStep::Masquerade => vec![format!("{mark} {next}")],
        ChainStep::MasqueradeUnlessPod => {
            let pod = config.local_detector.nft_if_local().map(|pod| format!("{pod} {next}"));
            pod.into_iter().chain([format!("{mark} {next}")]).collect()
        }
        ChainStep::Affinity { protocol, seconds, endpoints } => {
            affinity_rules(ip, *protocol, *seconds, endpoints).into_iter().chain([next]).collect()
        }
        ChainStep::Pick { lookup, protocol, count } => pick_endpoint_rules(config.family, *lookup, *protocol, *count),
        ChainStep::Reject => vec!["reject".to_owned()],
        ChainStep::Drop => vec!["drop".to_owned()],
    }
}

/// Returns the rules that pick a random endpoint. A transaction may commit between a packet's two lookups and remove
/// the chosen slot, so the fallback is slot 0, which is removed last. If that fails too, the packet is dropped, because
/// conntrack would let an untranslated packet's retransmissions pass as well.
fn pick_endpoint_rules(family: Family, lookup: VerdictMap, protocol: Protocol, count: usize) -> Vec<String> {
    let among = |count| {
        let (key, map) = (lookup.endpoint_key(family, protocol, count), lookup.endpoint_map(protocol));
        format!("dnat {} to {key} map @{map}", family.nft())
    };
    [among(count)].into_iter().chain((count > 1).then(|| among(1))).chain(["drop".to_owned()]).collect()
}

/// nft accepts no constant in a lookup key, so `numgen random mod 1 offset N` stands for the constant N.
fn affinity_rules(ip: &str, protocol: Protocol, seconds: i32, endpoints: &[(u32, SocketAddr)]) -> Vec<String> {
    let key = |number: u32| format!("{ip} saddr . numgen random mod 1 offset {number}");
    let send = |number: u32, address: SocketAddr| {
        let (key, protocol) = (key(number), protocol.as_lower());
        format!("update @{AFFINITY} {{ {key} timeout {seconds}s }} meta l4proto {protocol} dnat to {address}")
    };
    let known = endpoints.iter().map(|&(number, to)| format!("{} @{AFFINITY} {}", key(number), send(number, to)));
    let new = endpoints.iter().enumerate().map(|(i, &(number, to))| match endpoints.len() - i {
        1 => send(number, to),
        left => format!("numgen random mod {left} == 0 {}", send(number, to)),
    });
    known.chain(new).collect()
}
