//! Decides whether a webhook or policy matches a write. These are pure functions of its configuration.

use api::selector::Selector;
use k8s_openapi::api::admissionregistration::v1::{
    MatchResources, MutatingWebhook, NamedRuleWithOperations, RuleWithOperations,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

/// A resource in one of its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gvr {
    pub group: String,
    pub version: String,
    pub resource: String,
}

/// The attributes of a request that rules match on.
#[derive(Clone, Copy, Debug)]
pub struct RuleAttributes<'a> {
    pub operation: &'a str,
    /// The resource in the version of the request, then in its other versions.
    pub resources: &'a [Gvr],
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl RuleAttributes<'_> {
    fn namespaced(&self) -> bool {
        let itself = self.resources.iter().any(|of| of.group.is_empty() && of.resource == "namespaces");
        !self.namespace.is_empty() && !itself
    }
}

#[derive(Clone, Debug)]
pub struct MatchCriteria {
    /// `None` matches everything.
    rules: Option<Vec<NamedRuleWithOperations>>,
    excluded: Vec<NamedRuleWithOperations>,
    /// `matchPolicy: Equivalent`: a rule that names one version of a resource matches all of them.
    equivalent: bool,
    pub namespaces: Selector,
    pub objects: Selector,
}

impl MatchCriteria {
    pub fn of_webhook(hook: &MutatingWebhook) -> Self {
        Self {
            rules: Some(hook.rules.iter().flatten().cloned().map(for_any_name).collect()),
            excluded: Vec::new(),
            equivalent: hook.match_policy.as_deref() != Some("Exact"),
            namespaces: selector(&hook.namespace_selector),
            objects: selector(&hook.object_selector),
        }
    }

    pub fn of_policy(matching: &MatchResources) -> Self {
        Self {
            rules: matching.resource_rules.clone().filter(|rules| !rules.is_empty()),
            excluded: matching.exclude_resource_rules.clone().unwrap_or_default(),
            equivalent: matching.match_policy.as_deref() != Some("Exact"),
            namespaces: selector(&matching.namespace_selector),
            objects: selector(&matching.object_selector),
        }
    }

    /// Returns the index of the version in which the rules match the request, if they do.
    pub fn matching_version(&self, attrs: &RuleAttributes<'_>) -> Option<usize> {
        if self.first_match(&self.excluded, attrs).is_some() {
            return None;
        }
        match &self.rules {
            Some(rules) => self.first_match(rules, attrs),
            None => Some(0),
        }
    }

    /// Prefers the version of the request. Otherwise the first matching rule decides.
    fn first_match(&self, rules: &[NamedRuleWithOperations], attrs: &RuleAttributes<'_>) -> Option<usize> {
        let (own, others) = attrs.resources.split_first()?;
        if rules.iter().any(|rule| rule_matches(rule, attrs, own)) {
            return Some(0);
        }
        let others = if self.equivalent { others } else { &[] };
        let fits = |rule| others.iter().position(|other| rule_matches(rule, attrs, other));
        rules.iter().find_map(fits).map(|at| at + 1)
    }
}

/// An invalid selector, which this server would have rejected, selects everything. Matching too much is safer than
/// skipping admission.
fn selector(given: &Option<LabelSelector>) -> Selector {
    let given = given.as_ref().map(|given| Selector::from_label_selector(Some(given)));
    given.and_then(Result::ok).unwrap_or_else(Selector::everything)
}

fn for_any_name(rule: RuleWithOperations) -> NamedRuleWithOperations {
    let RuleWithOperations { api_groups, api_versions, operations, resources, scope } = rule;
    NamedRuleWithOperations { api_groups, api_versions, operations, resources, scope, resource_names: None }
}

fn rule_matches(rule: &NamedRuleWithOperations, attrs: &RuleAttributes<'_>, resource: &Gvr) -> bool {
    let has = |list: &Option<Vec<String>>, wanted: &str| list.iter().flatten().any(|one| one == "*" || one == wanted);
    let scope = match rule.scope.as_deref() {
        Some("Namespaced") => attrs.namespaced(),
        Some("Cluster") => !attrs.namespaced(),
        _ => true,
    };
    let resources = rule.resources.iter().flatten().any(|one| {
        let (of, sub) = one.split_once('/').unwrap_or((one, ""));
        (of == "*" || of == resource.resource) && (sub == "*" || sub == attrs.subresource)
    });
    let names = rule.resource_names.as_deref().unwrap_or_default();
    scope
        && resources
        && has(&rule.operations, attrs.operation)
        && has(&rule.api_groups, &resource.group)
        && has(&rule.api_versions, &resource.version)
        && (names.is_empty() || names.iter().any(|name| name == attrs.name))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn gvr(text: &str) -> Gvr {
        let parts: Vec<String> = text.split('/').map(str::to_owned).collect();
        let [group, version, resource] = parts.try_into().expect("group/version/resource");
        Gvr { group, version, resource }
    }

    /// `request` is `OPERATION group/version/resource sub namespace`, further resources are its other versions.
    fn check(matching: Value, request: &str, others: &[&str], expected: Option<usize>) {
        let matching: MatchResources = serde_json::from_value(matching).expect("fits");
        let parts: Vec<&str> = request.split(' ').collect();
        let resources: Vec<Gvr> = std::iter::once(&parts[1]).chain(others).map(|text| gvr(text)).collect();
        let (subresource, namespace) = (parts[2].trim_matches('-'), parts[3].trim_matches('-'));
        let attrs = RuleAttributes { operation: parts[0], resources: &resources, subresource, namespace, name: "x" };
        assert_eq!(MatchCriteria::of_policy(&matching).matching_version(&attrs), expected, "{matching:?} {request}");
    }

    fn rule(groups: &str, versions: &str, resources: &str, rest: Value) -> Value {
        let mut rule = json!({"operations": ["CREATE"], "apiGroups": [groups], "apiVersions": [versions], "resources": [resources]});
        for (field, value) in rest.as_object().into_iter().flatten() {
            rule[field] = value.clone();
        }
        json!({"resourceRules": [rule]})
    }

    #[test]
    fn rules() {
        let pods = |rest: Value| rule("", "v1", "pods", rest);
        check(pods(json!({})), "CREATE /v1/pods - ns", &[], Some(0));
        check(pods(json!({})), "UPDATE /v1/pods - ns", &[], None);
        check(pods(json!({"operations": ["*"]})), "DELETE /v1/pods - ns", &[], Some(0));
        check(pods(json!({})), "CREATE /v1/pods eviction ns", &[], None);
        check(pods(json!({"resources": ["pods/*"]})), "CREATE /v1/pods eviction ns", &[], Some(0));
        check(pods(json!({"resources": ["*/eviction"]})), "CREATE /v1/pods eviction ns", &[], Some(0));
        check(pods(json!({"resources": ["*"]})), "CREATE /v1/pods eviction ns", &[], None);
        check(pods(json!({"resources": ["*/*"]})), "CREATE /v1/pods - ns", &[], Some(0));
        check(pods(json!({"resourceNames": ["y"]})), "CREATE /v1/pods - ns", &[], None);
        check(pods(json!({"resourceNames": ["y", "x"]})), "CREATE /v1/pods - ns", &[], Some(0));
        check(json!({}), "CREATE /v1/pods - ns", &[], Some(0));
        let excluded = json!({"excludeResourceRules": pods(json!({}))["resourceRules"]});
        check(excluded, "CREATE /v1/pods - ns", &[], None);
    }

    #[test]
    fn scopes() {
        let all = |scope: &str| rule("*", "*", "*", json!({"scope": scope}));
        check(all("Namespaced"), "CREATE /v1/pods - ns", &[], Some(0));
        check(all("Namespaced"), "CREATE /v1/nodes - -", &[], None);
        check(all("Cluster"), "CREATE /v1/nodes - -", &[], Some(0));
        check(all("Cluster"), "CREATE /v1/namespaces - ns", &[], Some(0));
        check(all("Namespaced"), "CREATE /v1/namespaces - ns", &[], None);
    }

    #[test]
    fn equivalent_matches_other_versions() {
        let v1 = |policy: &str| {
            let mut rules = rule("autoscaling", "v1", "horizontalpodautoscalers", json!({}));
            rules["matchPolicy"] = policy.into();
            rules
        };
        let request = "CREATE autoscaling/v2/horizontalpodautoscalers - ns";
        let others = ["autoscaling/v1/horizontalpodautoscalers"];
        check(v1("Equivalent"), request, &others, Some(1));
        check(v1("Exact"), request, &others, None);
    }
}
