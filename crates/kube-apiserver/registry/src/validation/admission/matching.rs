//! Validates `matchConstraints` of a policy, and `matchResources` of a binding.

use k8s_openapi::api::admissionregistration::v1::MatchResources;

use super::{MATCH_POLICIES, rules};
use crate::defaults::fill;
use crate::validation::{Error, ErrorList, Path, items, selector, supported};

/// The operations of a mutating policy. A deletion has no object to mutate, so `*` means only the others.
const MUTATING_OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];

pub fn default(matching: &mut MatchResources) {
    fill(&mut matching.match_policy, "Equivalent".to_owned());
    fill(&mut matching.namespace_selector, Default::default());
    fill(&mut matching.object_selector, Default::default());
    let rules = [&mut matching.resource_rules, &mut matching.exclude_resource_rules];
    rules.into_iter().flatten().flatten().for_each(|rule| rules::default_scope(&mut rule.scope));
}

pub fn check(matching: &MatchResources, path: &Path, errs: &mut ErrorList) {
    let policy = matching.match_policy.as_deref().unwrap_or_default();
    supported(policy, MATCH_POLICIES, &path.child("matchPolicy"), errs);
    for (given, field) in
        [(&matching.namespace_selector, "namespaceSelector"), (&matching.object_selector, "objectSelector")]
    {
        match given {
            Some(given) => selector::label_selector(given, &path.child(field), errs),
            None => errs.push(Error::required(&path.child(field), "")),
        }
    }
    for (rules, field) in
        [(&matching.resource_rules, "resourceRules"), (&matching.exclude_resource_rules, "excludeResourceRules")]
    {
        items(rules, &path.child(field)).for_each(|(path, rule)| rules::validate_rule(rule, &path, errs));
    }
}

/// Like [`check`], for a mutating policy or its binding.
pub(crate) fn check_mutable(matching: &MatchResources, path: &Path, errs: &mut ErrorList) {
    check(matching, path, errs);
    let operations = matching.resource_rules.iter().flatten().flat_map(|rule| rule.operations.iter().flatten());
    for operation in operations.filter(|operation| !MUTATING_OPERATIONS.contains(&operation.as_str())) {
        let path = path.child("resourceRules").child("operations");
        errs.push(Error::not_supported(&path, operation.as_str(), MUTATING_OPERATIONS));
    }
}

/// Validates the `matchConstraints` of a policy, which are required.
pub fn constraints(
    given: &Option<MatchResources>,
    path: &Path,
    check: fn(&MatchResources, &Path, &mut ErrorList),
    errs: &mut ErrorList,
) {
    let Some(given) = given else { return errs.push(Error::required(path, "")) };
    check(given, path, errs);
    if given.resource_rules.as_ref().is_none_or(Vec::is_empty) {
        errs.push(Error::required(&path.child("resourceRules"), ""));
    }
}
