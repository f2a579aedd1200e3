//! Validates the rules that match operations and resources.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{NamedRuleWithOperations, RuleWithOperations};

use crate::defaults::fill;
use crate::validation::{Error, ErrorList, Path, absent_or_one_of, check_name, names, repeated, supported};

const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: &[&str] = &["*", "Cluster", "Namespaced"];

/// Converts a webhook's rule to a policy's rule without resource names.
pub fn to_named_rule(rule: &RuleWithOperations) -> NamedRuleWithOperations {
    let RuleWithOperations { api_groups, api_versions, operations, resources, scope } = rule.clone();
    NamedRuleWithOperations { api_groups, api_versions, operations, resources, scope, resource_names: None }
}

pub(crate) fn default_scope(scope: &mut Option<String>) {
    fill(scope, "*".to_owned());
}

pub fn validate_rule(rule: &NamedRuleWithOperations, path: &Path, errs: &mut ErrorList) {
    let list =
        |field: &'static str, given: &Option<Vec<String>>| (path.child(field), given.clone().unwrap_or_default());
    let (at, names) = list("resourceNames", &rule.resource_names);
    for (n, name) in names.iter().enumerate() {
        check_name(name, names::path_segment, &at.index(n), errs);
    }
    for (n, name) in repeated(&names) {
        errs.push(Error::duplicate(&at.index(n), name.as_str()));
    }
    let (at, operations) = list("operations", &rule.operations);
    validate_wildcard_list(&operations, "operations", &at, errs);
    for (n, operation) in operations.iter().enumerate() {
        supported(operation, OPERATIONS, &at.index(n), errs);
    }
    let (at, groups) = list("apiGroups", &rule.api_groups);
    validate_wildcard_list(&groups, "API groups", &at, errs);
    let (at, versions) = list("apiVersions", &rule.api_versions);
    validate_wildcard_list(&versions, "API versions", &at, errs);
    forbid_empty_items(&versions, &at, errs);
    let (at, resources) = list("resources", &rule.resources);
    validate_resource_patterns(&resources, &at, errs);
    absent_or_one_of(&rule.scope, SCOPES, &path.child("scope"), errs);
}

/// The list must not be empty, and may contain `*` only on its own.
fn validate_wildcard_list(given: &[String], what: &str, path: &Path, errs: &mut ErrorList) {
    if given.is_empty() {
        errs.push(Error::required(path, ""));
    }
    require_wildcard_alone(given, what, path, errs);
}

pub(crate) fn require_wildcard_alone(given: &[String], what: &str, path: &Path, errs: &mut ErrorList) {
    if given.len() > 1 && given.iter().any(|one| one == "*") {
        let why = format!("if '*' is present, must not specify other {what}");
        errs.push(Error::invalid(path, given.to_vec(), &why));
    }
}

fn forbid_empty_items(given: &[String], path: &Path, errs: &mut ErrorList) {
    for (n, _) in given.iter().enumerate().filter(|(_, one)| one.is_empty()) {
        errs.push(Error::required(&path.index(n), ""));
    }
}

/// Accepts `pods`, `pods/status`, `pods/*`, `*/scale`, `*` and `*/*`, unless another entry already covers them.
fn validate_resource_patterns(given: &[String], path: &Path, errs: &mut ErrorList) {
    if given.is_empty() {
        errs.push(Error::required(path, ""));
    }
    forbid_empty_items(given, path, errs);
    let mut before: BTreeSet<&str> = BTreeSet::new();
    for (n, one) in given.iter().enumerate() {
        let Some((resource, sub)) = one.split_once('/') else { continue };
        for wider in [format!("{resource}/*"), format!("*/{sub}")] {
            if before.contains(wider.as_str()) {
                let why = format!("if '{wider}' is present, must not specify {one}");
                errs.push(Error::invalid(&path.index(n), one.as_str(), &why));
            }
        }
        before.insert(one.as_str());
    }
    let has = |wanted: &str| given.iter().any(|one| one == wanted);
    if given.len() > 1 && has("*/*") {
        errs.push(Error::invalid(path, given.to_vec(), "if '*/*' is present, must not specify other resources"));
    }
    // Upstream accepts a `*` after the other entries, so manifests may have that.
    let last = given.iter().rfind(|one| !one.is_empty() && !one.contains('/'));
    if has("*") && last.is_some_and(|one| one != "*") {
        let why = "if '*' is present, must not specify other resources without subresources";
        errs.push(Error::invalid(path, given.to_vec(), why));
    }
}
