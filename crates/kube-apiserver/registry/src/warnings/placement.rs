//! Warnings about placement: deprecated node labels, and selectors that match nothing.

use api::Path;
use k8s_openapi::api::core::v1::{NodeSelectorTerm, PodAffinityTerm, PodSpec, WeightedPodAffinityTerm};

use crate::validation::{items, names};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Each deprecated node label, the version that deprecated it, and its replacement.
pub(crate) const OLD_NODE_LABELS: [(&str, &str, &str); 5] = [
    ("beta.kubernetes.io/arch", "v1.14", "kubernetes.io/arch"),
    ("beta.kubernetes.io/os", "v1.14", "kubernetes.io/os"),
    ("failure-domain.beta.kubernetes.io/region", "v1.17", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "v1.17", "topology.kubernetes.io/zone"),
    ("beta.kubernetes.io/instance-type", "v1.17", "node.kubernetes.io/instance-type"),
];

fn deprecation_advice(key: &str) -> Option<String> {
    if key == "node-role.kubernetes.io/master" {
        return Some("use \"node-role.kubernetes.io/control-plane\" instead".to_owned());
    }
    let (_, since, new) = OLD_NODE_LABELS.iter().find(|(old, ..)| *old == key)?;
    Some(format!("deprecated since {since}; use {new:?} instead"))
}

pub fn old_node_label(key: &str, path: &Path) -> Option<String> {
    Some(format!("{path}: {}", deprecation_advice(key)?))
}

/// Warns about a deprecated node label, and names it in the message.
pub fn old_node_key(key: &str, path: &Path) -> Option<String> {
    Some(format!("{path}: {key} is {}", deprecation_advice(key)?))
}

pub fn node_terms(terms: &[NodeSelectorTerm], path: &Path, found: &mut Vec<String>) {
    for (at, term) in terms.iter().enumerate() {
        node_term(term, &path.child("nodeSelectorTerms").index(at), found);
    }
}

fn node_term(term: &NodeSelectorTerm, path: &Path, found: &mut Vec<String>) {
    for (path, requirement) in items(&term.match_expressions, &path.child("matchExpressions")) {
        found.extend(old_node_key(&requirement.key, &path.child("key")));
    }
}

pub(super) fn pod_spec(spec: &PodSpec, path: &Path, found: &mut Vec<String>) {
    for (key, _) in spec.node_selector.iter().flatten() {
        found.extend(old_node_label(key, &path.child("nodeSelector").key(key)));
    }
    for (path, constraint) in items(&spec.topology_spread_constraints, &path.child("topologySpreadConstraints")) {
        found.extend(old_node_key(&constraint.topology_key, &path.child("topologyKey")));
        found.extend(constraint.label_selector.is_none().then(|| null_selector_warning(&path)));
    }
    let Some(affinity) = &spec.affinity else { return };
    if let Some(nodes) = &affinity.node_affinity {
        let path = path.child("affinity.nodeAffinity");
        if let Some(required) = &nodes.required_during_scheduling_ignored_during_execution {
            node_terms(&required.node_selector_terms, &path.child(REQUIRED), found);
        }
        for (path, term) in items(&nodes.preferred_during_scheduling_ignored_during_execution, &path.child(PREFERRED)) {
            preferred_term(&term.preference, &path.child("preference"), found);
        }
    }
    if let Some(of) = &affinity.pod_affinity {
        let required = &of.required_during_scheduling_ignored_during_execution;
        let preferred = &of.preferred_during_scheduling_ignored_during_execution;
        pod_terms(required, preferred, &path.child("affinity.podAffinity"), found);
    }
    if let Some(of) = &affinity.pod_anti_affinity {
        let required = &of.required_during_scheduling_ignored_during_execution;
        let preferred = &of.preferred_during_scheduling_ignored_during_execution;
        pod_terms(required, preferred, &path.child("affinity.podAntiAffinity"), found);
    }
}

/// Warns about a preferred term with an invalid label value, which no node can match.
fn preferred_term(term: &NodeSelectorTerm, path: &Path, found: &mut Vec<String>) {
    node_term(term, path, found);
    for (path, requirement) in items(&term.match_expressions, &path.child("matchExpressions")) {
        for (path, value) in items(&requirement.values, &path.child("values")) {
            found.extend(names::label_value(value).iter().map(|why| format!("{path}: {value} is invalid, {why}")));
        }
    }
}

fn pod_terms(
    required: &Option<Vec<PodAffinityTerm>>,
    preferred: &Option<Vec<WeightedPodAffinityTerm>>,
    path: &Path,
    found: &mut Vec<String>,
) {
    for (path, term) in items(required, &path.child(REQUIRED)) {
        found.extend(term.label_selector.is_none().then(|| null_selector_warning(&path)));
    }
    for (path, weighted) in items(preferred, &path.child(PREFERRED)) {
        let is_lacking = weighted.pod_affinity_term.label_selector.is_none();
        found.extend(is_lacking.then(|| null_selector_warning(&path.child("podAffinityTerm"))));
    }
}

fn null_selector_warning(path: &Path) -> String {
    format!("{path}.labelSelector: a null labelSelector results in matching no pod")
}
