//! What this node's pods may send and receive, as a pure function of policies, pods and namespaces.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::dns;
use super::pods::{self, AddressedPod, Pods};
use super::rule::{self, Rule};

/// The limit on rules and selectors per namespace and direction. The time to load them into nftables is quadratic in
/// their number, and all namespaces share one table.
pub(crate) const MAX_RULE_COST: usize = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Egress,
    Ingress,
}

/// This node's rules for ingress and egress. A direction that no policy in the cluster restricts has no entry.
pub type NodePolicyRules = BTreeMap<Direction, DirectionRules>;

/// The rules of one direction. An address that belongs to none of `pods` is denied, because it may be that of a new pod
/// which a policy selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectionRules {
    /// All pods of this node.
    pub pods: Vec<LocalPod>,
    /// The policies that select a pod of this node.
    pub policies: Vec<Policy>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalPod {
    pub name: String,
    pub ips: Vec<IpAddr>,
    /// The indices of the policies that select the pod. Without any, it is not isolated. Otherwise, traffic that
    /// matches any of their rules is allowed.
    pub policies: Vec<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    pub name: String,
    pub rules: Vec<Rule>,
}

impl DirectionRules {
    pub fn isolated(&self) -> usize {
        self.pods.iter().filter(|pod| !pod.policies.is_empty()).count()
    }
}

/// Computes the rules for the pods on `node_name`. `servers` are the placeholder pods for kube-dns: see [`dns`].
pub fn plan(node_name: &str, policies: &[Arc<NetworkPolicy>], pods: &Pods<'_>, servers: &Pods<'_>) -> NodePolicyRules {
    let mut specs: Vec<PolicyRef<'_>> = policies.iter().filter_map(|p| Some((&p.metadata, p.spec.as_ref()?))).collect();
    specs.sort_by_key(|(metadata, _)| (&metadata.namespace, &metadata.name));
    let local: Vec<&AddressedPod<'_>> = pods.all().filter(|member| member.is_on(node_name)).collect();
    let planned = |direction| {
        let specs: Vec<PolicyRef<'_>> = specs.iter().filter(|(_, spec)| restricts(spec, direction)).copied().collect();
        (!specs.is_empty()).then(|| (direction, direction_rules(direction, &specs, &local, pods, servers)))
    };
    [Direction::Egress, Direction::Ingress].into_iter().filter_map(planned).collect()
}

type PolicyRef<'a> = (&'a ObjectMeta, &'a NetworkPolicySpec);

pub(crate) fn restricts(spec: &NetworkPolicySpec, direction: Direction) -> bool {
    match (spec.policy_types.as_deref().unwrap_or_default(), direction) {
        // Without `policyTypes`, apply the API server's defaults.
        ([], Direction::Ingress) => true,
        ([], Direction::Egress) => spec.egress.as_ref().is_some_and(|rules| !rules.is_empty()),
        (types, Direction::Ingress) => types.iter().any(|name| name == "Ingress"),
        (types, Direction::Egress) => types.iter().any(|name| name == "Egress"),
    }
}

fn direction_rules(
    direction: Direction,
    specs: &[PolicyRef<'_>],
    local: &[&AddressedPod<'_>],
    pods: &Pods<'_>,
    servers: &Pods<'_>,
) -> DirectionRules {
    let subject = |m: &&AddressedPod<'_>| LocalPod {
        name: namespaced_name(&m.pod.metadata),
        ips: m.ips.clone(),
        policies: Vec::new(),
    };
    let mut filter = DirectionRules { pods: local.iter().map(subject).collect(), policies: Vec::new() };
    let mut total_cost = BTreeMap::new();
    for (metadata, spec) in specs {
        let mut selected = Vec::new();
        for (member, subject) in local.iter().zip(&mut filter.pods) {
            if member.pod.metadata.namespace == metadata.namespace && member.matches(spec.pod_selector.as_ref()) {
                subject.policies.push(filter.policies.len());
                selected.push(*member);
            }
        }
        if !selected.is_empty() {
            let total_cost = total_cost.entry(&metadata.namespace).or_insert(0);
            let new_total = Some(*total_cost + rule_cost(spec, direction)).filter(|all| *all <= MAX_RULE_COST);
            *total_cost = new_total.unwrap_or(*total_cost);
            let rules = match direction {
                _ if new_total.is_none() => {
                    tracing::warn!(
                        policy = namespaced_name(metadata),
                        "namespace has too many NetworkPolicy rules and selectors; this policy allows no \
                             traffic until they are reduced"
                    );
                    Vec::new()
                }
                Direction::Ingress => ingress(spec, pods::namespace(metadata), &selected, pods),
                Direction::Egress => egress_rules(spec, pods::namespace(metadata), pods, servers),
            };
            filter.policies.push(Policy { name: namespaced_name(metadata), rules });
        }
    }
    filter
}

pub(crate) fn rule_cost(spec: &NetworkPolicySpec, direction: Direction) -> usize {
    let of_rule = |peers: &Option<Vec<NetworkPolicyPeer>>, ports: &Option<Vec<NetworkPolicyPort>>| {
        // Each port becomes a separate nftables rule.
        ports.as_ref().map_or(0, Vec::len).max(1)
            + peers.iter().flatten().filter(|peer| peer.ip_block.is_none()).count()
    };
    match direction {
        Direction::Ingress => spec.ingress.iter().flatten().map(|rule| of_rule(&rule.from, &rule.ports)).sum(),
        Direction::Egress => spec.egress.iter().flatten().map(|rule| of_rule(&rule.to, &rule.ports)).sum(),
    }
}

fn ingress(spec: &NetworkPolicySpec, namespace: &str, selected: &[&AddressedPod<'_>], pods: &Pods<'_>) -> Vec<Rule> {
    let rules = spec.ingress.iter().flatten().map(|listed| Rule {
        peers: rule::resolve_peers(listed.from.as_deref().unwrap_or_default(), namespace, pods),
        ports: rule::resolve_ports(listed.ports.as_deref().unwrap_or_default(), selected),
    });
    rules.collect()
}

fn egress_rules(spec: &NetworkPolicySpec, namespace: &str, pods: &Pods<'_>, servers: &Pods<'_>) -> Vec<Rule> {
    let rules = spec.egress.iter().flatten().map(|listed| {
        let peers = rule::resolve_peers(listed.to.as_deref().unwrap_or_default(), namespace, pods);
        let reached = pods.all().filter(|member| peers.as_ref().is_none_or(|peers| rule::covers(peers, member)));
        let ports = rule::resolve_ports(listed.ports.as_deref().unwrap_or_default(), &reached.collect::<Vec<_>>());
        Rule { peers, ports }
    });
    rules
        .chain(spec.egress.iter().flatten().filter_map(|listed| dns::dns_egress_rule(listed, namespace, servers)))
        .collect()
}

pub(crate) fn namespaced_name(metadata: &ObjectMeta) -> String {
    format!("{}/{}", pods::namespace(metadata), pods::name(metadata))
}
