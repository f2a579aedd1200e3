//! `limitedResources` of a ResourceQuotaConfiguration: what a namespace may consume only under a quota.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ResourceQuota, ScopedResourceSelectorRequirement as Requirement};
use serde::Deserialize;

use super::{Demand, QuotaObject, resource_name};
use crate::amounts::Amounts;

#[derive(Clone, Debug, Default, Deserialize)]
pub struct LimitedResources(Vec<LimitedResource>);

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LimitedResource {
    #[serde(default)]
    api_group: String,
    resource: String,
    /// Each consumed quota resource whose name contains one of these needs a quota.
    match_contains: Option<Vec<String>>,
    /// An object in one of these scopes needs a quota with a scope of the same name.
    match_scopes: Option<Vec<Requirement>>,
}

impl LimitedResources {
    fn entries_for<'a>(&'a self, resource: &'a str) -> impl Iterator<Item = &'a LimitedResource> {
        self.0.iter().filter(move |limited| resource_name(&limited.api_group, &limited.resource) == resource)
    }

    /// As upstream, scopes apply whichever resource their entry names.
    fn scopes(&self) -> impl Iterator<Item = &Requirement> {
        self.0.iter().flat_map(|limited| limited.match_scopes.iter().flatten())
    }

    /// Returns whether every entry names a resource.
    pub fn is_valid(&self) -> bool {
        self.0.iter().all(|limited| !limited.resource.is_empty())
    }

    /// Returns whether [`Self::check`] can reject an object of this resource.
    pub fn applies_to(&self, resource: &str) -> bool {
        self.entries_for(resource).next().is_some()
            || matches!(resource, "pods" | "persistentvolumeclaims") && self.scopes().next().is_some()
    }

    /// Rejects a write that consumes more of a limited resource, unless one of the namespace's `quotas` covers it.
    pub fn check(
        &self,
        resource: &str,
        quotas: &[ResourceQuota],
        demand: &Demand,
        now: Timestamp,
    ) -> Result<(), String> {
        let (subject, before) = (&demand.new, demand.old.as_ref().map(|old| old.usage(now)).unwrap_or_default());
        let usage = subject.usage(now).filter(|name, amount| subject.is_tracked_by(name) && !amount.is_zero());
        if demand.lenient || usage.iter().all(|(name, amount)| amount <= before.get(name).unwrap_or_default()) {
            return Ok(());
        }
        let covering = quotas.iter().filter(|quota| subject.is_covered_by(quota));
        let limits =
            Vec::from_iter(covering.filter_map(|quota| Some(Amounts::of(quota.status.as_ref()?.hard.as_ref()))));
        let patterns =
            Vec::from_iter(self.entries_for(resource).flat_map(|limited| limited.match_contains.iter().flatten()));
        let uncovered = Vec::from_iter(usage.names().filter(|name| {
            patterns.iter().any(|pattern| name.contains(pattern.as_str()))
                && limits.iter().all(|hard| hard.get(name).is_none())
        }));
        if !uncovered.is_empty() {
            return Err(format!("insufficient quota to consume: {}", uncovered.join(",")));
        }
        let is_uncovered = |scope: &&Requirement| {
            subject.is_in_scope(scope) && !quotas.iter().any(|quota| selects_by(quota, &scope.scope_name, subject))
        };
        let uncovered = Vec::from_iter(self.scopes().filter(is_uncovered).map(|scope| {
            let values = scope.values.as_deref().unwrap_or_default().join(" ");
            format!("{{{} {} [{values}]}}", scope.scope_name, scope.operator)
        }));
        if uncovered.is_empty() {
            return Ok(());
        }
        Err(format!("insufficient quota to match these scopes: [{}]", uncovered.join(" ")))
    }
}

/// Returns whether a quota has a scope of this name that matches the object.
fn selects_by(quota: &ResourceQuota, name: &str, subject: &QuotaObject<'_>) -> bool {
    let Some(spec) = &quota.spec else { return false };
    let exists = Requirement { operator: "Exists".to_owned(), scope_name: name.to_owned(), values: None };
    let listed = spec.scopes.iter().flatten().any(|scope| scope == name).then_some(&exists);
    let selected = spec.scope_selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten());
    selected.chain(listed).any(|scope| scope.scope_name == name && subject.is_in_scope(scope))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(limited: &Value, quota: &Value, class: &str, is_update: bool) -> Result<(), String> {
        let limited = LimitedResources::deserialize(json!([limited])).expect("valid");
        let pod = json!({"spec": {"containers": [{"name": "c"}], "priorityClassName": class}});
        let new = QuotaObject::read("pods", &pod).expect("a pod");
        let demand = Demand { old: is_update.then(|| new.clone()), new, lenient: false };
        limited.check("pods", &[ResourceQuota::deserialize(quota).expect("a quota")], &demand, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn each_limited_name_needs_a_quota() {
        let limited = json!({"resource": "pods", "matchContains": ["pods"]});
        let partial = json!({"status": {"hard": {"pods": "1"}}});
        assert_eq!(check(&limited, &partial, "", false), Err("insufficient quota to consume: count/pods".to_owned()));
        assert_eq!(check(&limited, &partial, "", true), Ok(()));
        let mut whole = json!({"status": {"hard": {"pods": "1", "count/pods": "1"}}});
        assert_eq!(check(&limited, &whole, "", false), Ok(()));
        whole["spec"] = json!({"scopes": ["Terminating"]});
        assert!(check(&limited, &whole, "", false).is_err());
    }

    #[test]
    fn a_limited_priority_class_needs_a_quota_that_selects_it() {
        let scope = |class| json!({"scopeName": "PriorityClass", "operator": "In", "values": [class]});
        let limited = json!({"resource": "pods", "matchScopes": [scope("high")]});
        let quota = |class| json!({"spec": {"scopeSelector": {"matchExpressions": [scope(class)]}}});
        let error = "insufficient quota to match these scopes: [{PriorityClass In [high]}]";
        assert_eq!(check(&limited, &quota("low"), "high", false), Err(error.to_owned()));
        assert_eq!(check(&limited, &quota("high"), "high", false), Ok(()));
        assert_eq!(check(&limited, &json!({}), "low", false), Ok(()));
    }
}
