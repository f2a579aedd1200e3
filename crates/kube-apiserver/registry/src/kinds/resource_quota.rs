//! ResourceQuota.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ResourceQuota, ResourceQuotaSpec, ResourceQuotaStatus};

use super::reset_spec_or_status;
use crate::defaults::round_up_to_milli;
use crate::strategy::{Context, Strategy};
use crate::validation::resources::{self, ResourceList};
use crate::validation::{Error, ErrorList, Path, immutable, shown, spec, status};

const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];

const UNSUPPORTED_SCOPE_ERROR: &str = "unsupported scope applied to resource";
const ONLY_EXISTS: &str = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
    ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or \
    ResourceQuotaScopeCrossNamespacePodAffinity";

pub struct Rules;

impl Strategy for Rules {
    type Object = ResourceQuota;

    const PREPARE_KEEPS_SPEC: bool = true;

    fn default(&self, object: &mut ResourceQuota) {
        let status = object.status.get_or_insert_default();
        round_up_to_milli([&mut object.spec.get_or_insert_default().hard, &mut status.hard, &mut status.used]);
    }

    fn prepare_create(&self, object: &mut ResourceQuota, _ctx: &Context) {
        object.status = Some(ResourceQuotaStatus::default());
    }

    fn prepare_update(&self, new: &mut ResourceQuota, old: &ResourceQuota, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &ResourceQuota, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec.clone().unwrap_or_default(), &mut errs);
        errs
    }

    fn validate_update(&self, new: &ResourceQuota, old: &ResourceQuota, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            let s = new.status.clone().unwrap_or_default();
            validate_amounts(&s.hard, &status().child("hard"), &mut errs);
            validate_amounts(&s.used, &status().child("used"), &mut errs);
            return errs;
        }
        let (new, old) = (new.spec.clone().unwrap_or_default(), old.spec.clone().unwrap_or_default());
        validate(&new, &mut errs);
        let scopes = |of: ResourceQuotaSpec| of.scopes.into_iter().flatten().collect::<BTreeSet<_>>();
        immutable(&scopes(new), &scopes(old), &spec().child("scopes"), &mut errs);
        errs
    }

    fn warnings(&self, object: &ResourceQuota) -> Vec<String> {
        let hard = object.spec.as_ref().and_then(|s| s.hard.as_ref());
        let Some(hard) = hard.filter(|_| crate::warnings::is_new(&object.metadata)) else { return Vec::new() };
        ["cpu", "memory", "ephemeral-storage"].into_iter().filter_map(|name| beyond_limit(hard, name)).collect()
    }
}

fn validate(s: &ResourceQuotaSpec, errs: &mut ErrorList) {
    validate_amounts(&s.hard, &spec().child("hard"), errs);
    let path = spec().child("scopes");
    if s.scopes.iter().flatten().any(|scope| !SCOPES.contains(&scope.as_str())) {
        errs.push(shown::invalid(&path, &s.scopes, "unsupported scope"));
    }
    let has_scope = |scope: &str| s.scopes.iter().flatten().any(|s| s == scope);
    if SCOPES.iter().any(|scope| has_scope(scope) && !scope_covers_resources(scope, s)) {
        errs.push(shown::invalid(&path, &s.scopes, UNSUPPORTED_SCOPE_ERROR));
    }
    if has_conflicting_scopes(has_scope) {
        errs.push(shown::invalid(&path, &s.scopes, "conflicting scopes"));
    }
    validate_scope_selector(s, errs);
}

/// Returns a warning if the quota for requests exceeds that for limits, so that it can never be used up.
fn beyond_limit(hard: &ResourceList, name: &str) -> Option<String> {
    let limit = &hard.get(&format!("limits.{name}"))?.0;
    let bare = hard.get_key_value(name).filter(|_| name != "ephemeral-storage");
    let (key, request) = hard.get_key_value(&format!("requests.{name}")).or(bare)?;
    (resources::value(&request.0)? > resources::value(limit)?)
        .then(|| format!("ResourceQuota {key} ({}) should be less than limits.{name} ({limit})", request.0))
}

fn has_conflicting_scopes(has_scope: impl Fn(&str) -> bool) -> bool {
    (has_scope("BestEffort") && has_scope("NotBestEffort")) || (has_scope("Terminating") && has_scope("NotTerminating"))
}

/// Storage is counted as `requests.storage`.
fn is_counted(name: &str) -> bool {
    resources::is_standard(name) && name != "storage"
}

/// Returns whether the scope applies to every standard resource that the quota limits.
fn scope_covers_resources(scope: &str, s: &ResourceQuotaSpec) -> bool {
    let mut standard = s.hard.iter().flatten().map(|(name, _)| name.as_str()).filter(|name| is_counted(name));
    standard.all(|name| match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => matches!(name, "persistentvolumeclaims" | "requests.storage"),
        _ => matches!(name.rsplit('.').next(), Some("pods" | "cpu" | "memory")),
    })
}

fn validate_scope_selector(s: &ResourceQuotaSpec, errs: &mut ErrorList) {
    let path = spec().child("scopeSelector.matchExpressions");
    let expressions = || s.scope_selector.iter().flat_map(|of| of.match_expressions.iter().flatten());
    // Report this only once, because the error shows the whole selector.
    if SCOPES.iter().any(|scope| expressions().any(|e| e.scope_name == *scope) && !scope_covers_resources(scope, s)) {
        errs.push(shown::invalid(&path, &s.scope_selector, UNSUPPORTED_SCOPE_ERROR));
    }
    for e in expressions() {
        let scope = e.scope_name.as_str();
        if !SCOPES.contains(&scope) {
            errs.push(Error::invalid(&path.child("scopeName"), scope, "unsupported scope"));
        } else if !matches!(scope, "PriorityClass" | "VolumeAttributesClass") && e.operator != "Exists" {
            errs.push(Error::invalid(&path.child("operator"), e.operator.as_str(), ONLY_EXISTS));
        }
        let values = e.values.as_ref().map_or(0, Vec::len);
        match e.operator.as_str() {
            "In" | "NotIn" if values == 0 => {
                let detail = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errs.push(Error::required(&path.child("values"), detail));
            }
            "Exists" | "DoesNotExist" if values > 0 => {
                let detail = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errs.push(shown::invalid(&path.child("values"), &e.values, detail));
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errs.push(Error::invalid(&path.child("operator"), other, "not a valid selector operator")),
        }
    }
    if has_conflicting_scopes(|scope| expressions().any(|e| e.scope_name == scope)) {
        errs.push(shown::invalid(&path, &s.scopes, "conflicting scopes"));
    }
}

fn validate_amounts(list: &Option<ResourceList>, path: &Path, errs: &mut ErrorList) {
    for (name, quantity) in list.iter().flatten() {
        let path = path.key(name);
        resources::resource_name(name, &path, errs);
        if !name.contains('/') && !is_counted(name) {
            errs.push(Error::invalid(&path, name.as_str(), "must be a standard resource for quota"));
        }
        resources::quantity(name, quantity, &path, errs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_shown_once_for_each_kind_of_fault() {
        let expressions = vec![serde_json::json!({"scopeName": "BestEffort", "operator": "Exists"}); 50];
        let scopes = ["BestEffort", "x"].repeat(50);
        let spec = serde_json::json!({"hard": {"cpu": "1"}, "scopes": scopes, "scopeSelector": {"matchExpressions": expressions}});
        let mut errs = ErrorList::new();
        validate(&serde_json::from_value(spec).expect("a spec"), &mut errs);
        assert_eq!(errs.len(), 3);
    }
}
