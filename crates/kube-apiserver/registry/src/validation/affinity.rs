//! Validates node affinity, pod affinity and pod anti-affinity.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    Affinity, NodeAffinity, PodAffinityTerm, PreferredSchedulingTerm, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::{Error, ErrorList, Path, check_name, items, names, selector};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const WEIGHT_RANGE: &str = "must be in the range 1-100";

pub fn validate_affinity(a: &Affinity, path: &Path, errs: &mut ErrorList) {
    if let Some(node) = &a.node_affinity {
        validate_node_affinity(node, &path.child("nodeAffinity"), errs);
    }
    if let Some(pod) = &a.pod_affinity {
        let path = path.child("podAffinity");
        validate_required_terms(&pod.required_during_scheduling_ignored_during_execution, &path, errs);
        validate_preferred_terms(&pod.preferred_during_scheduling_ignored_during_execution, &path, errs);
    }
    if let Some(pod) = &a.pod_anti_affinity {
        let path = path.child("podAntiAffinity");
        validate_required_terms(&pod.required_during_scheduling_ignored_during_execution, &path, errs);
        validate_preferred_terms(&pod.preferred_during_scheduling_ignored_during_execution, &path, errs);
    }
}

fn validate_node_affinity(a: &NodeAffinity, path: &Path, errs: &mut ErrorList) {
    if let Some(selector) = &a.required_during_scheduling_ignored_during_execution {
        selector::node_selector(selector, &path.child(REQUIRED), errs);
    }
    let terms: &Option<Vec<PreferredSchedulingTerm>> = &a.preferred_during_scheduling_ignored_during_execution;
    for (path, term) in items(terms, &path.child(PREFERRED)) {
        validate_weight(term.weight, &path.child("weight"), errs);
        selector::node_selector_term(&term.preference, &path.child("preference"), errs);
    }
}

fn validate_weight(weight: i32, path: &Path, errs: &mut ErrorList) {
    if !(1..=100).contains(&weight) {
        errs.push(Error::invalid(path, weight, WEIGHT_RANGE));
    }
}

fn validate_required_terms(terms: &Option<Vec<PodAffinityTerm>>, path: &Path, errs: &mut ErrorList) {
    for (path, t) in items(terms, &path.child(REQUIRED)) {
        validate_term(t, &path, errs);
    }
}

fn validate_preferred_terms(terms: &Option<Vec<WeightedPodAffinityTerm>>, path: &Path, errs: &mut ErrorList) {
    for (path, t) in items(terms, &path.child(PREFERRED)) {
        validate_weight(t.weight, &path.child("weight"), errs);
        validate_term(&t.pod_affinity_term, &path.child("podAffinityTerm"), errs);
    }
}

fn validate_term(t: &PodAffinityTerm, path: &Path, errs: &mut ErrorList) {
    if let Some(selector) = &t.label_selector {
        selector::label_selector(selector, &path.child("labelSelector"), errs);
    }
    if let Some(selector) = &t.namespace_selector {
        selector::label_selector(selector, &path.child("namespaceSelector"), errs);
    }
    for namespace in t.namespaces.iter().flatten() {
        check_name(namespace, names::dns_label, &path.child("namespace"), errs);
    }
    label_keys(&t.match_label_keys, t.label_selector.is_some(), &path.child("matchLabelKeys"), errs);
    label_keys(&t.mismatch_label_keys, t.label_selector.is_some(), &path.child("mismatchLabelKeys"), errs);
    forbid_keys_in_selector(&t.match_label_keys, &t.label_selector, path, errs);
    let mismatch_keys: BTreeSet<_> = t.mismatch_label_keys.iter().flatten().collect();
    for (at, key) in
        items(&t.match_label_keys, &path.child("matchLabelKeys")).filter(|(_, key)| mismatch_keys.contains(key))
    {
        errs.push(Error::invalid(&at, key.as_str(), "exists in both matchLabelKeys and mismatchLabelKeys"));
    }
    if t.topology_key.is_empty() {
        errs.push(Error::required(&path.child("topologyKey"), "can not be empty"));
    }
    check_name(&t.topology_key, names::qualified_name, &path.child("topologyKey"), errs);
}

pub(super) fn label_keys(keys: &Option<Vec<String>>, has_selector: bool, path: &Path, errs: &mut ErrorList) {
    let Some(keys) = keys else { return };
    if !keys.is_empty() && !has_selector {
        errs.push(Error::forbidden(path, "must not be specified when labelSelector is not set"));
    }
    for (i, key) in keys.iter().enumerate() {
        check_name(key, names::qualified_name, &path.index(i), errs);
    }
}

/// Rejects a key of `matchLabelKeys` that the selector also has. Creating a pod adds it once, so a second occurrence is
/// the user's.
pub(super) fn forbid_keys_in_selector(
    keys: &Option<Vec<String>>,
    selector: &Option<LabelSelector>,
    path: &Path,
    errs: &mut ErrorList,
) {
    let (Some(keys), Some(selector)) = (keys, selector) else { return };
    let indexes: BTreeMap<_, _> = keys.iter().zip(0..).collect();
    let mut seen: BTreeSet<_> = selector.match_labels.iter().flat_map(BTreeMap::keys).collect();
    for duplicate in selector.match_expressions.iter().flatten().filter(|r| !seen.insert(&r.key)) {
        if let Some(i) = indexes.get(&duplicate.key) {
            errs.push(Error::invalid(
                &path.index(*i),
                duplicate.key.as_str(),
                "exists in both matchLabelKeys and labelSelector",
            ));
        }
    }
}
