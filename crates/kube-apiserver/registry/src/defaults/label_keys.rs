//! Merges `matchLabelKeys` and `mismatchLabelKeys` into their selector, using the labels of the new pod.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PodAffinityTerm, PodSpec, WeightedPodAffinityTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};

use super::Labels;

const MAX_LABEL_VALUE: usize = 63;

pub fn merge(spec: &mut PodSpec, labels: &Labels) {
    for term in pod_affinity_terms(spec) {
        add_requirements(&mut term.label_selector, &term.match_label_keys, "In", labels);
        add_requirements(&mut term.label_selector, &term.mismatch_label_keys, "NotIn", labels);
    }
    for spread in spec.topology_spread_constraints.iter_mut().flatten() {
        add_requirements(&mut spread.label_selector, &spread.match_label_keys, "In", labels);
    }
}

/// Returns whether [`merge`] may change the spec.
pub(crate) fn has_label_keys(spec: &PodSpec) -> bool {
    let have_keys = |required: &Option<Vec<PodAffinityTerm>>, preferred: &Option<Vec<WeightedPodAffinityTerm>>| {
        let mut terms = preferred.iter().flatten().map(|term| &term.pod_affinity_term).chain(required.iter().flatten());
        terms.any(|term| term.match_label_keys.is_some() || term.mismatch_label_keys.is_some())
    };
    let affinity = spec.affinity.as_ref();
    spec.topology_spread_constraints.iter().flatten().any(|spread| spread.match_label_keys.is_some())
        || affinity.and_then(|all| all.pod_affinity.as_ref()).is_some_and(|of| {
            have_keys(
                &of.required_during_scheduling_ignored_during_execution,
                &of.preferred_during_scheduling_ignored_during_execution,
            )
        })
        || affinity.and_then(|all| all.pod_anti_affinity.as_ref()).is_some_and(|of| {
            have_keys(
                &of.required_during_scheduling_ignored_during_execution,
                &of.preferred_during_scheduling_ignored_during_execution,
            )
        })
}

fn pod_affinity_terms(spec: &mut PodSpec) -> Vec<&mut PodAffinityTerm> {
    let Some(affinity) = &mut spec.affinity else { return Vec::new() };
    let (mut required, mut preferred) = (Vec::new(), Vec::new());
    if let Some(of) = &mut affinity.pod_affinity {
        required.extend(of.required_during_scheduling_ignored_during_execution.iter_mut().flatten());
        preferred.extend(of.preferred_during_scheduling_ignored_during_execution.iter_mut().flatten());
    }
    if let Some(of) = &mut affinity.pod_anti_affinity {
        required.extend(of.required_during_scheduling_ignored_during_execution.iter_mut().flatten());
        preferred.extend(of.preferred_during_scheduling_ignored_during_execution.iter_mut().flatten());
    }
    required.extend(preferred.into_iter().map(|weighted| &mut weighted.pod_affinity_term));
    required
}

fn add_requirements(selector: &mut Option<LabelSelector>, keys: &Option<Vec<String>>, operator: &str, labels: &Labels) {
    let Some(selector) = selector else { return };
    let same_operator = selector.match_expressions.iter().flatten().filter(|existing| existing.operator == operator);
    let existing: BTreeSet<_> = same_operator.map(|existing| (existing.key.clone(), existing.values.clone())).collect();
    // A repeated key is added twice, so that validation rejects it, but no more often.
    let (mut once, mut twice) = (BTreeSet::new(), BTreeSet::new());
    // Labels have not been checked yet, and a long one would be copied into every term.
    let found = keys
        .iter()
        .flatten()
        .filter(|key| once.insert(*key) || twice.insert(*key))
        .filter_map(|key| labels.get_key_value(key));
    for (key, value) in found.filter(|(_, value)| value.len() <= MAX_LABEL_VALUE) {
        let values = Some(vec![value.clone()]);
        // Unlike upstream, the selector may already contain this requirement.
        if !existing.contains(&(key.clone(), values.clone())) {
            let requirement = LabelSelectorRequirement { key: key.clone(), operator: operator.to_owned(), values };
            selector.match_expressions.get_or_insert_default().push(requirement);
        }
    }
}
