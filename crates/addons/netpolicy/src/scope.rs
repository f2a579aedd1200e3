//! The pods that a node's policies can refer to, as selectors for the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::names;
use controllers::selector;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyPeer};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::plan::{Direction, MAX_RULE_COST, restricts, rule_cost};
use crate::pods;

/// If a node needs more pod watch selectors than this, they are merged into one.
const MAX_SCOPES: usize = 56;
/// A peer with pod labels that spans more namespaces than this is watched cluster-wide.
const MAX_NAMESPACES: usize = 4;
// The limits on a label selector's keys, and on the values of each key, which keep the watch URL short.
const MAX_SELECTOR_KEYS: usize = 4;
const MAX_SELECTOR_VALUES: usize = 16;

/// Selects the pods of one watch, by namespace, node and labels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    namespace: Option<String>,
    node: Option<String>,
    /// Required labels, each with its allowed values.
    labels: BTreeMap<String, BTreeSet<String>>,
}

impl Scope {
    /// Every pod of the cluster.
    pub const ALL: Self = Self { namespace: None, node: None, labels: BTreeMap::new() };

    /// Returns the scope of one node's pods.
    pub fn of_node(name: &str) -> Self {
        Self { node: Some(name.to_owned()), ..Self::ALL }
    }

    /// Returns a scope with at least the pods of `selector`. It omits terms that the API server would reject.
    fn of_selector(selector: Option<&LabelSelector>) -> Self {
        let Some(selector) = selector else { return Self::ALL };
        let equal = selector.match_labels.iter().flatten().map(|(key, value)| (key, std::slice::from_ref(value)));
        let sets = selector.match_expressions.iter().flatten().filter(|term| term.operator == "In");
        let terms = equal.chain(sets.map(|term| (&term.key, term.values.as_deref().unwrap_or_default())));
        let valid = terms.filter(|(key, values)| {
            (1..=MAX_SELECTOR_VALUES).contains(&values.len())
                && names::qualified_name(key).is_empty()
                && values.iter().all(|value| !value.is_empty() && names::label_value(value).is_empty())
        });
        let labels = valid.take(MAX_SELECTOR_KEYS).map(|(key, values)| (key.clone(), values.iter().cloned().collect()));
        Self { labels: labels.collect(), ..Self::ALL }
    }

    /// Returns the namespace to watch, or `None` for all.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    pub fn field_selector(&self) -> Option<String> {
        self.node.as_ref().map(|node| format!("spec.nodeName={node}"))
    }

    pub fn label_selector(&self) -> Option<String> {
        let terms =
            self.labels.iter().map(|(key, values)| format!("{key} in ({})", Vec::from_iter(values.clone()).join(",")));
        (!self.labels.is_empty()).then(|| Vec::from_iter(terms).join(","))
    }

    pub(crate) fn contains(&self, pod: &Pod) -> bool {
        let label = |key: &str| pod.metadata.labels.as_ref()?.get(key);
        self.namespace().is_none_or(|namespace| namespace == pods::namespace(&pod.metadata))
            && self.node.as_ref().is_none_or(|node| node == pods::node(pod))
            && self.labels.iter().all(|(key, values)| label(key).is_some_and(|value| values.contains(value)))
    }

    /// Returns whether every possible pod of `other` is in this scope.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        (self.namespace.is_none() || self.namespace == other.namespace)
            && (self.node.is_none() || self.node == other.node)
            && self.labels.iter().all(|(key, values)| other.labels.get(key).is_some_and(|it| it.is_subset(values)))
    }

    /// Returns a scope that covers both.
    fn merge(mut self, other: Self) -> Self {
        self.namespace.take_if(|namespace| other.namespace.as_ref() != Some(namespace));
        self.node = None;
        self.labels.retain(|key, values| {
            let Some(more) = other.labels.get(key) else { return false };
            values.extend(more.iter().cloned());
            values.len() <= MAX_SELECTOR_VALUES
        });
        self
    }
}

/// Returns scopes that contain every peer of the `local` pods. Pods that have no address yet count too, so that their
/// peers are known when they start.
pub(crate) fn peer_scopes(
    policies: &[Arc<NetworkPolicy>],
    local: &[Arc<Pod>],
    namespaces: &[Arc<Namespace>],
) -> BTreeSet<Scope> {
    let Some(peers) = peers(policies, local) else { return [Scope::ALL].into() };
    let (mut scopes, mut by_namespace) = (BTreeSet::new(), BTreeMap::<&str, Scope>::new());
    for (own_namespace, peer) in peers {
        let scope = Scope::of_selector(peer.pod_selector.as_ref());
        let selected = selected_namespaces(peer, own_namespace, namespaces);
        if peer.namespace_selector.as_ref().is_some_and(selector::is_empty)
            || selected.len() > if scope.labels.is_empty() { MAX_SCOPES } else { MAX_NAMESPACES }
        {
            scopes.insert(scope);
            continue;
        }
        for name in selected {
            let scope = Scope { namespace: Some(name.to_owned()), ..scope.clone() };
            let merged = by_namespace.remove(name).into_iter().fold(scope, Scope::merge);
            by_namespace.insert(name, merged);
        }
    }
    by_namespace.retain(|_, narrow| !scopes.iter().any(|wide| wide.covers(narrow)));
    scopes.extend(by_namespace.into_values());
    if scopes.len() > MAX_SCOPES || scopes.contains(&Scope::ALL) {
        return scopes.into_iter().reduce(Scope::merge).into_iter().collect();
    }
    scopes
}

fn selected_namespaces<'a>(peer: &NetworkPolicyPeer, own: &'a str, namespaces: &'a [Arc<Namespace>]) -> Vec<&'a str> {
    peer.namespace_selector.as_ref().map_or(vec![own], |wanted| {
        let matching = namespaces.iter().filter(|it| selector::matches(wanted, it.metadata.labels.as_ref()));
        matching.map(|it| pods::name(&it.metadata)).collect()
    })
}

/// Returns whether the `synced` watches have all pods of a selector peer.
pub(crate) fn is_peer_synced(
    peer: &NetworkPolicyPeer,
    own_namespace: &str,
    namespaces: &[Arc<Namespace>],
    synced: &BTreeSet<Scope>,
) -> bool {
    let mut scope = Scope::of_selector(peer.pod_selector.as_ref());
    selected_namespaces(peer, own_namespace, namespaces).into_iter().all(|name| {
        scope.namespace = Some(name.to_owned());
        synced.iter().any(|running| running.covers(&scope))
    })
}

/// Returns the selector peers of the `local` pods, each with its policy's namespace. Returns `None` if any pod can
/// matter, or if there are too many peers to examine.
fn peers<'a>(policies: &'a [Arc<NetworkPolicy>], local: &[Arc<Pod>]) -> Option<Vec<(&'a str, &'a NetworkPolicyPeer)>> {
    let (mut peers, mut weights) = (Vec::new(), BTreeMap::new());
    for policy in policies {
        let (Some(spec), namespace) = (&policy.spec, pods::namespace(&policy.metadata)) else { continue };
        let selects = |pod: &Arc<Pod>| {
            pods::namespace(&pod.metadata) == namespace
                && pods::uses_pod_network(pod)
                && spec.pod_selector.as_ref().is_none_or(|it| selector::matches(it, pod.metadata.labels.as_ref()))
        };
        if !local.iter().any(selects) {
            continue;
        }
        for direction in [Direction::Egress, Direction::Ingress].into_iter().filter(|it| restricts(spec, *it)) {
            let total = weights.entry((namespace, direction)).or_insert(0);
            *total += rule_cost(spec, direction);
            let lists: Vec<_> = match direction {
                _ if *total > MAX_RULE_COST => return None,
                Direction::Egress if spec.egress.iter().flatten().any(names_port_of_any_pod) => return None,
                Direction::Egress => spec.egress.iter().flatten().flat_map(|rule| &rule.to).collect(),
                Direction::Ingress => spec.ingress.iter().flatten().flat_map(|rule| &rule.from).collect(),
            };
            peers.extend(
                lists.into_iter().flatten().filter(|peer| peer.ip_block.is_none()).map(|peer| (namespace, peer)),
            );
        }
    }
    Some(peers)
}

/// Returns whether a port name must be resolved in pods that no selector describes.
fn names_port_of_any_pod(rule: &NetworkPolicyEgressRule) -> bool {
    let peers = rule.to.as_deref().unwrap_or_default();
    rule.ports.iter().flatten().any(|port| matches!(port.port, Some(IntOrString::String(_))))
        && (peers.is_empty() || peers.iter().any(|peer| peer.ip_block.is_some()))
}
