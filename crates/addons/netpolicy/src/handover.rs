//! Chooses the rules to enforce (the plan) while new watches of NetworkPolicy peers sync.
//! A policy change can need new pod watches. Until their initial list arrives, their pods are *unlisted*, and the plan
//! cannot allow them. The latest plan is enforced anyway, so that no change waits for an unrelated list.
//!
//! Peers that a selector allowed before stay allowed, because the old watches still run. But an unlisted pod may have
//! had access by address: through an `ipBlock`, a rule without peers, or because the local pod was not isolated. It
//! keeps that access while it is unlisted, on the ports of rules that may select it, for at most [`GRACE`].

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::plan::{Direction, DirectionRules, LocalPod, NodePolicyRules, Policy, namespaced_name};
use crate::pods;
use crate::rule::{self, Ports, Protocol, Rule};
use crate::scope::{self, Scope};
use crate::watches::WatchPlan;

/// How long peer pods whose watch has not synced keep their access. The period restarts only after all watches sync.
pub const GRACE: Duration = Duration::from_secs(2);
/// How long the previous process's nftables table is kept while peer watches sync. It exceeds [`GRACE`],
/// because a new process knows no peer on another node and would deny them all.
pub const STARTUP_GRACE: Duration = Duration::from_secs(30);
/// Names the temporary policy for peers whose watch has not synced. Real policies are named `NAMESPACE/NAME`.
const UNLISTED_POLICY_NAME: &str = "unlisted-peers";
/// The most port ranges, per pod and direction, that stay open to peers whose watch has not synced.
const MAX_PORT_RANGES: usize = 64;

/// A protocol with its first and last port, or `None` for all traffic.
type PortRange = Option<(Protocol, u16, u16)>;
/// The allowed peers of each range, ordered and without overlaps.
type PeersByPort = BTreeMap<PortRange, Vec<IpNet>>;

/// The grace period for peers whose watch has not synced. It is reset once all watches have synced.
#[derive(Clone, Copy, Debug, Default)]
enum Grace {
    #[default]
    Unused,
    Until(Duration),
    Expired,
}

/// Lets peers keep their previous access for a limited time after a policy change, while their watch syncs.
#[derive(Debug, Default)]
pub struct PeerSyncTransition {
    /// The last enforced plan, and the policies that it was made from.
    previous: Option<(NodePolicyRules, Vec<Arc<NetworkPolicy>>)>,
    grace: Grace,
}

impl PeerSyncTransition {
    /// Returns the plan for a cluster without policies.
    pub fn unrestricted_plan(&mut self) -> NodePolicyRules {
        *self = Self { previous: Some(Default::default()), grace: Grace::Unused };
        NodePolicyRules::new()
    }

    /// Returns when the caller must plan again even if nothing changes, on the clock that it gives the planner.
    pub fn deadline(&self) -> Option<Duration> {
        if let Grace::Until(deadline) = self.grace { Some(deadline) } else { None }
    }

    /// Returns the plan to enforce, given the `latest` one, which was made from the other arguments.
    ///
    /// Returns `None` to keep the previous process's table, until all peers are known or [`STARTUP_GRACE`] ends.
    pub fn choose_plan(
        &mut self,
        mut latest: NodePolicyRules,
        policies: &[Arc<NetworkPolicy>],
        namespaces: &[Arc<Namespace>],
        decision: &WatchPlan,
    ) -> Option<NodePolicyRules> {
        self.grace = match self.grace {
            _ if decision.is_complete => Grace::Unused,
            Grace::Unused => Grace::Until(decision.now + if self.previous.is_some() { GRACE } else { STARTUP_GRACE }),
            Grace::Until(deadline) if decision.now < deadline => Grace::Until(deadline),
            Grace::Until(_) => {
                tracing::warn!("NetworkPolicy peers were not listed in time; unlisted pods are denied");
                Grace::Expired
            }
            Grace::Expired => Grace::Expired,
        };
        if self.deadline().is_some() {
            let (previous, previous_policies) = self.previous.as_ref()?;
            let unlisted = LazyCell::new(|| unlisted_addresses(decision));
            for (direction, filter) in &mut latest {
                let undecided = map_rules(filter, *direction, policies, |rule, source| {
                    source.unsynced_peer_rule(rule, namespaces, &decision.synced)
                });
                let before = previous.get(direction).map(|filter| {
                    (filter, map_rules(filter, *direction, previous_policies, |rule, source| source.by_address(rule)))
                });
                for pod in &mut filter.pods {
                    let possible = allowed_access(pod, &undecided);
                    let kept = match &before {
                        None => possible,
                        Some((filter, rules)) => {
                            match filter.pods.iter().find(|old| old.name == pod.name && old.ips == pod.ips) {
                                Some(old) if old.policies.is_empty() => possible,
                                Some(old) => common_access(&possible, &allowed_access(old, rules)),
                                None => continue,
                            }
                        }
                    };
                    let rules = kept.iter().filter_map(|(range, peers)| rule_for(*range, intersect(peers, &unlisted)));
                    attach_policy(rules.collect(), pod, &mut filter.policies);
                }
            }
        }
        self.previous = Some((latest.clone(), policies.to_vec()));
        Some(latest)
    }
}

/// The part of a NetworkPolicy that a [`Rule`] was made from.
struct RuleSource<'a> {
    namespace: &'a str,
    peers: &'a [NetworkPolicyPeer],
    /// The ports of an egress rule, whose names are resolved in the peers.
    peer_ports: &'a [NetworkPolicyPort],
}

impl<'a> RuleSource<'a> {
    fn of(policy: &'a NetworkPolicy, direction: Direction, index: usize) -> Option<Self> {
        let spec = policy.spec.as_ref()?;
        let (peers, ports) = match direction {
            Direction::Ingress => (spec.ingress.as_ref()?.get(index)?.from.as_deref(), None),
            Direction::Egress => spec.egress.as_ref()?.get(index).map(|it| (it.to.as_deref(), it.ports.as_deref()))?,
        };
        Some(Self {
            namespace: pods::namespace(&policy.metadata),
            peers: peers.unwrap_or_default(),
            peer_ports: ports.unwrap_or_default(),
        })
    }

    /// Returns the part of `rule` that depends on no selector.
    fn by_address(&self, rule: &Rule) -> Option<Rule> {
        let blocks = self.peers.iter().filter_map(|peer| rule::ip_block_cidrs(peer.ip_block.as_ref()?)).flatten();
        let peers = (!self.peers.is_empty()).then(|| Vec::from_iter(blocks));
        (!peers.as_ref().is_some_and(Vec::is_empty)).then(|| Rule { peers, ports: self.ports(rule) })
    }

    /// Returns the ports of `rule`, without the names that were resolved in known peers.
    fn ports(&self, rule: &Rule) -> Option<Ports> {
        if self.peer_ports.is_empty() { rule.ports.clone() } else { rule::resolve_ports(self.peer_ports, &[]) }
    }

    /// Returns the widest access that `rule` could give to peers whose watch has not synced, or `None` if all have.
    fn unsynced_peer_rule(&self, rule: &Rule, namespaces: &[Arc<Namespace>], synced: &BTreeSet<Scope>) -> Option<Rule> {
        let named = self.peer_ports.iter().filter(|port| matches!(port.port, Some(IntOrString::String(_))));
        let protocols = Vec::from_iter(named.filter_map(|port| Protocol::parse(port.protocol.as_deref())));
        let mut selectors = self.peers.iter().filter(|peer| peer.ip_block.is_none());
        let mut widest = if selectors.any(|peer| !scope::is_peer_synced(peer, self.namespace, namespaces, synced)) {
            Rule { peers: None, ports: self.ports(rule) }
        } else if !protocols.is_empty() && !synced.contains(&Scope::ALL) {
            self.by_address(rule)?
        } else {
            return None;
        };
        if let Some(ports) = &mut widest.ports {
            ports.numbered.extend(protocols.into_iter().map(|protocol| (protocol, 0..=u16::MAX)));
        }
        Some(widest)
    }
}

/// Transforms the rules of each policy in `filter`. Grace-period rules are kept unchanged, and DNS rules are omitted.
fn map_rules(
    filter: &DirectionRules,
    direction: Direction,
    policies: &[Arc<NetworkPolicy>],
    map: impl Fn(&Rule, RuleSource<'_>) -> Option<Rule>,
) -> Vec<Vec<Rule>> {
    let by_name = BTreeMap::from_iter(policies.iter().map(|policy| (namespaced_name(&policy.metadata), policy)));
    let mapped = filter.policies.iter().map(|policy| {
        if policy.name == UNLISTED_POLICY_NAME {
            return policy.rules.clone();
        }
        let source = |index| RuleSource::of(by_name.get(&policy.name)?, direction, index);
        policy.rules.iter().enumerate().filter_map(|(index, rule)| map(rule, source(index)?)).collect()
    });
    mapped.collect()
}

/// Returns what the policies of `pod` allow, given the `rules` of each policy.
fn allowed_access(pod: &LocalPod, rules: &[Vec<Rule>]) -> PeersByPort {
    merge_access(pod.policies.iter().flat_map(|index| &rules[*index]).flat_map(|rule| {
        let peers = rule.peers.clone().unwrap_or_else(|| all_addresses().into());
        port_ranges(rule, &pod.ips).into_iter().take(MAX_PORT_RANGES).map(move |range| (range, peers.clone()))
    }))
}

fn port_ranges(rule: &Rule, own: &[IpAddr]) -> Vec<PortRange> {
    let Some(ports) = &rule.ports else { return vec![None] };
    let numbered = ports.numbered.iter().map(|(protocol, range)| Some((*protocol, *range.start(), *range.end())));
    let named = ports.named.iter().filter(|(ip, ..)| own.contains(ip));
    numbered.chain(named.map(|(_, protocol, port)| Some((*protocol, *port, *port)))).collect()
}

fn merge_access(grants: impl Iterator<Item = (PortRange, Vec<IpNet>)>) -> PeersByPort {
    let mut all = BTreeMap::<PortRange, BTreeSet<IpNet>>::new();
    for (range, peers) in grants {
        if all.len() < MAX_PORT_RANGES || all.contains_key(&range) {
            all.entry(range).or_default().extend(peers);
        }
    }
    all.into_iter().map(|(range, peers)| (range, IpNet::aggregate(&Vec::from_iter(peers)))).collect()
}

fn common_access(a: &PeersByPort, b: &PeersByPort) -> PeersByPort {
    let pairs = a.iter().flat_map(|a| b.iter().map(move |b| (a, b)));
    merge_access(pairs.filter_map(|(a, b)| Some((common_range(*a.0, *b.0)?, intersect(a.1, b.1)))))
}

fn common_range(a: PortRange, b: PortRange) -> Option<PortRange> {
    let (Some(a), Some(b)) = (a, b) else { return Some(a.or(b)) };
    let (first, last) = (a.1.max(b.1), a.2.min(b.2));
    (a.0 == b.0 && first <= last).then_some(Some((a.0, first, last)))
}

/// Both lists must be ordered and without overlaps.
fn intersect(a: &[IpNet], b: &[IpNet]) -> Vec<IpNet> {
    let is_in = |network: &IpNet, list: &[IpNet]| {
        let after = list.partition_point(|other| other.network() <= network.network());
        list[..after].last().is_some_and(|other| other.contains(network))
    };
    let common = a.iter().filter(|it| is_in(it, b)).chain(b.iter().filter(|it| is_in(it, a)));
    IpNet::aggregate(&common.copied().collect())
}

fn all_addresses() -> [IpNet; 2] {
    [Ipv4Net::default().into(), Ipv6Net::default().into()]
}

/// Returns the addresses in other nodes' pod CIDRs that no known pod has.
fn unlisted_addresses(decision: &WatchPlan) -> Vec<IpNet> {
    let known = Vec::from_iter(decision.pods.iter().flat_map(|pod| pods::addresses(pod)).map(IpNet::from));
    let others = all_addresses().map(|family| rule::subtract_cidrs(family, &known)).concat();
    intersect(&others, &IpNet::aggregate(&decision.remote_cidrs))
}

fn rule_for(range: PortRange, peers: Vec<IpNet>) -> Option<Rule> {
    let ports =
        range.map(|(protocol, first, last)| Ports { numbered: vec![(protocol, first..=last)], ..Ports::default() });
    (!peers.is_empty()).then_some(Rule { peers: Some(peers), ports })
}

/// Adds a policy with these rules to `pod`. Pods with equal rules share one policy.
fn attach_policy(rules: Vec<Rule>, pod: &mut LocalPod, policies: &mut Vec<Policy>) {
    if rules.is_empty() {
        return;
    }
    let policy = Policy { name: UNLISTED_POLICY_NAME.to_owned(), rules };
    let index = policies.iter().position(|other| *other == policy).unwrap_or(policies.len());
    if index == policies.len() {
        policies.push(policy);
    }
    pod.policies.push(index);
}
