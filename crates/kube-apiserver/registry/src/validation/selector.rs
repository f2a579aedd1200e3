//! Label selectors, label maps and node selectors.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, TopologySelectorTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement};

use super::{Error, ErrorList, Path, check_name, items, names, repeated};

pub(crate) type Labels = BTreeMap<String, String>;

pub fn labels(labels: &Option<Labels>, path: &Path, errs: &mut ErrorList) {
    if let Some(labels) = labels {
        errs.extend(api::objectmeta::validate_labels(labels, path));
    }
}

pub fn annotations(annotations: &Option<Labels>, path: &Path, errs: &mut ErrorList) {
    if let Some(annotations) = annotations {
        errs.extend(api::objectmeta::validate_annotations(annotations, path));
    }
}

pub fn label_selector(selector: &LabelSelector, path: &Path, errs: &mut ErrorList) {
    labels(&selector.match_labels, &path.child("matchLabels"), errs);
    for (path, requirement) in items(&selector.match_expressions, &path.child("matchExpressions")) {
        expression(requirement, &path, errs);
    }
}

pub(super) fn expression(r: &LabelSelectorRequirement, path: &Path, errs: &mut ErrorList) {
    let values = r.values.as_deref().unwrap_or_default();
    if !operator_values(&r.operator, values, path, errs) {
        errs.push(Error::invalid(&path.child("operator"), r.operator.as_str(), "not a valid selector operator"));
    }
    check_name(&r.key, names::qualified_name, &path.child("key"), errs);
    for (i, value) in values.iter().enumerate() {
        check_name(value, names::label_value, &path.child("values").index(i), errs);
    }
}

/// Checks that a requirement has values if and only if its operator takes some. Returns false for an unknown operator.
pub(super) fn operator_values(operator: &str, values: &[String], path: &Path, errs: &mut ErrorList) -> bool {
    match operator {
        "In" | "NotIn" if values.is_empty() => {
            errs.push(Error::required(&path.child("values"), "must be specified when `operator` is 'In' or 'NotIn'"));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errs.push(Error::forbidden(&path.child("values"), detail));
        }
        _ => {}
    }
    matches!(operator, "In" | "NotIn" | "Exists" | "DoesNotExist")
}

pub fn is_valid(selector: &LabelSelector) -> bool {
    let mut errs = ErrorList::new();
    label_selector(selector, &Path::default(), &mut errs);
    errs.is_empty()
}

/// Returns whether a selector has no requirements, and so matches everything.
pub fn is_empty(selector: &LabelSelector) -> bool {
    selector.match_labels.as_ref().is_none_or(BTreeMap::is_empty)
        && selector.match_expressions.as_ref().is_none_or(Vec::is_empty)
}

pub fn matches(selector: &LabelSelector, labels: &Labels) -> bool {
    let equal = selector.match_labels.iter().flatten().all(|(key, value)| labels.get(key) == Some(value));
    equal && selector.match_expressions.iter().flatten().all(|r| matches_requirement(r, labels.get(&r.key)))
}

fn matches_requirement(r: &LabelSelectorRequirement, value: Option<&String>) -> bool {
    let listed = value.is_some_and(|v| r.values.iter().flatten().any(|w| w == v));
    match r.operator.as_str() {
        "In" => listed,
        "NotIn" => !listed,
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        _ => false,
    }
}

pub fn node_selector(selector: &NodeSelector, path: &Path, errs: &mut ErrorList) {
    let path = path.child("nodeSelectorTerms");
    if selector.node_selector_terms.is_empty() {
        errs.push(Error::required(&path, "must have at least one node selector term"));
    }
    for (i, term) in selector.node_selector_terms.iter().enumerate() {
        node_selector_term(term, &path.index(i), errs);
        for (path, r) in items(&term.match_expressions, &path.index(i).child("matchExpressions")) {
            for (path, value) in items(&r.values, &path.child("values")) {
                check_name(value, names::label_value, &path, errs);
            }
        }
    }
}

pub(crate) fn node_selector_term(term: &NodeSelectorTerm, path: &Path, errs: &mut ErrorList) {
    for (path, r) in items(&term.match_expressions, &path.child("matchExpressions")) {
        node_requirement(r, &path, errs);
        check_name(&r.key, names::qualified_name, &path.child("key"), errs);
    }
    for (path, r) in items(&term.match_fields, &path.child("matchFields")) {
        node_field(r, &path, errs);
    }
}

fn node_requirement(r: &NodeSelectorRequirement, path: &Path, errs: &mut ErrorList) {
    let values = r.values.as_deref().unwrap_or_default();
    if matches!(r.operator.as_str(), "Gt" | "Lt") {
        if values.len() != 1 {
            let detail = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errs.push(Error::required(&path.child("values"), detail));
        }
    } else if !operator_values(&r.operator, values, path, errs) {
        errs.push(Error::invalid(&path.child("operator"), r.operator.as_str(), "not a valid selector operator"));
    }
}

/// Nodes can be selected by one field only: their name.
fn node_field(r: &NodeSelectorRequirement, path: &Path, errs: &mut ErrorList) {
    let values = r.values.as_deref().unwrap_or_default();
    if !matches!(r.operator.as_str(), "In" | "NotIn") {
        errs.push(Error::invalid(&path.child("operator"), r.operator.as_str(), "not a valid selector operator"));
    } else if values.len() != 1 {
        let detail = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
        errs.push(Error::required(&path.child("values"), detail));
    }
    if r.key != "metadata.name" {
        errs.push(Error::invalid(&path.child("key"), r.key.as_str(), "not a valid field selector key"));
        return;
    }
    for (i, value) in values.iter().enumerate() {
        check_name(value, names::dns_subdomain, &path.child("values").index(i), errs);
    }
}

pub(crate) fn topology_term(term: &TopologySelectorTerm, path: &Path, errs: &mut ErrorList) {
    let mut seen = std::collections::BTreeSet::new();
    for (path, r) in items(&term.match_label_expressions, &path.child("matchLabelExpressions")) {
        for (i, value) in repeated(&r.values) {
            errs.push(Error::duplicate(&path.child("values").index(i), value.as_str()));
        }
        if r.values.is_empty() {
            errs.push(Error::required(&path.child("values"), ""));
        }
        check_name(&r.key, names::qualified_name, &path.child("key"), errs);
        if !seen.insert(r.key.as_str()) {
            errs.push(Error::duplicate(&path.child("key"), r.key.as_str()));
        }
    }
}
