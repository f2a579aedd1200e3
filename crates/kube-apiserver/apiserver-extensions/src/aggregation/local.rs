//! The APIServices of the group versions that this server serves itself. Those of built-in groups are reconciled only
//! at startup. Those of custom resources follow their CRDs.

use std::collections::{BTreeMap, BTreeSet};

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde_json::{Value, json};

use super::priorities::{self, Priority};

const AUTOMANAGED_LABEL: &str = "kube-aggregator.kubernetes.io/automanaged";
const AT_START: &str = "onstart";
const ALWAYS: &str = "true";

/// The desired APIServices, by name.
pub type DesiredServices = BTreeMap<String, Value>;

#[derive(Debug, PartialEq)]
pub enum Step {
    /// Creates the APIService, or updates it to this spec.
    Ensure(Value),
    Remove(String),
}

pub fn builtin_api_services(group_versions: &[(&str, &str)]) -> DesiredServices {
    let others = group_versions.iter().filter(|(group, _)| *group != super::GROUP);
    let named = |&(group, version): &(&str, &str)| {
        let object = api_service_object(group, version, priorities::default(group, version), AT_START);
        (name(group, version), object)
    };
    others.map(named).collect()
}

/// Returns the groups and versions that CRDs serve, each once.
pub fn served<'a>(definitions: impl Iterator<Item = &'a CustomResourceDefinition>) -> BTreeSet<(&'a str, &'a str)> {
    let served = |CustomResourceDefinition { spec, .. }: &'a CustomResourceDefinition| {
        spec.versions.iter().filter(|version| version.served).map(|version| (&*spec.group, &*version.name))
    };
    definitions.flat_map(served).collect()
}

/// Makes `wanted` the APIServices of these group versions of CRDs. Returns whether it has changed.
pub fn update_custom(wanted: &mut DesiredServices, served: &BTreeSet<(&str, &str)>) -> bool {
    let (mut before, mut has_new) = (std::mem::take(wanted), false);
    for (group, version) in served {
        let name = name(group, version);
        let object = before.remove(&name).unwrap_or_else(|| {
            has_new = true;
            api_service_object(group, version, priorities::CUSTOM, ALWAYS)
        });
        wanted.insert(name, object);
    }
    has_new || !before.is_empty()
}

fn name(group: &str, version: &str) -> String {
    format!("{version}.{group}")
}

fn api_service_object(group: &str, version: &str, priority: Priority, managed: &str) -> Value {
    let mut spec =
        json!({"version": version, "groupPriorityMinimum": priority.group, "versionPriority": priority.version});
    if !group.is_empty() {
        spec["group"] = group.into();
    }
    json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": name(group, version), "labels": {AUTOMANAGED_LABEL: managed}}, "spec": spec,
    })
}

/// Returns the writes that are needed. APIServices without the auto-managed label belong to their creators and are left
/// alone.
pub fn plan(builtin: &DesiredServices, custom: &DesiredServices, existing: &[APIService], at_start: bool) -> Vec<Step> {
    let managed = |service: &APIService| {
        let label = service.metadata.labels.as_ref().and_then(|labels| labels.get(AUTOMANAGED_LABEL)).cloned();
        label.filter(|label| [ALWAYS, AT_START].contains(&label.as_str()))
    };
    let state: BTreeMap<&str, &APIService> =
        existing.iter().filter_map(|service| Some((service.metadata.name.as_deref()?, service))).collect();
    let mut steps = Vec::new();
    let wanted =
        custom.iter().filter(|(name, _)| !builtin.contains_key(*name)).chain(builtin.iter().filter(|_| at_start));
    for (name, object) in wanted {
        let right = state.get(name.as_str()).is_some_and(|service| {
            managed(service).is_none() || serde_json::to_value(&service.spec).is_ok_and(|spec| spec == object["spec"])
        });
        if !right {
            steps.push(Step::Ensure(object.clone()));
        }
    }
    for (name, service) in state {
        let kept = match managed(service).as_deref() {
            Some(ALWAYS) => custom.contains_key(name) || builtin.contains_key(name),
            Some(AT_START) => !at_start || builtin.contains_key(name),
            _ => true,
        };
        if !kept {
            steps.push(Step::Remove(name.to_owned()));
        }
    }
    steps
}

/// Returns the existing APIService, updated to the desired one.
pub fn updated_api_service(old: &Value, wanted: &Value) -> Value {
    let mut new = old.clone();
    new["spec"] = wanted["spec"].clone();
    new["metadata"]["labels"][AUTOMANAGED_LABEL] = wanted["metadata"]["labels"][AUTOMANAGED_LABEL].clone();
    new
}

/// Returns whether a local APIService lacks the `Local` condition, as one that used to be remote does.
pub fn lacks_local_condition(service: &APIService) -> bool {
    let is_local = service.spec.as_ref().is_some_and(|spec| spec.service.is_none());
    let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    is_local && !conditions.into_iter().any(|condition| condition.reason.as_deref() == Some("Local"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(group: &str, managed: &str, priority: i32) -> APIService {
        let priority = Priority { group: priority, version: 100 };
        serde_json::from_value(api_service_object(group, "v1", priority, managed)).expect("an APIService")
    }

    fn check(existing: &[APIService], at_start: bool, expected: &[&str]) {
        let builtin = builtin_api_services(&[("apps", "v1"), ("apiregistration.k8s.io", "v1")]);
        let custom =
            DesiredServices::from([("v1.a.b".to_owned(), api_service_object("a.b", "v1", priorities::CUSTOM, ALWAYS))]);
        let steps = plan(&builtin, &custom, existing, at_start);
        let actions = steps.iter().map(|step| match step {
            Step::Ensure(object) => format!("+{}", api::meta::name(object)),
            Step::Remove(name) => format!("-{name}"),
        });
        assert_eq!(actions.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn local_versions_get_api_services() {
        check(&[], true, &["+v1.a.b", "+v1.apps"]);
        check(&[], false, &["+v1.a.b"]);
        let right = service("a.b", ALWAYS, 1000);
        check(std::slice::from_ref(&right), false, &[]);
        check(&[service("a.b", ALWAYS, 7)], false, &["+v1.a.b"]);
        check(&[service("a.b", "false", 7)], false, &[]);
        check(&[right.clone(), service("apps", AT_START, 7)], false, &[]);
        check(&[right.clone(), service("gone", AT_START, 7), service("left", ALWAYS, 7)], false, &["-v1.left"]);
        check(&[right, service("gone", AT_START, 7)], true, &["+v1.apps", "-v1.gone"]);
    }

    #[test]
    fn a_definition_does_not_lower_a_version_that_is_built_in() {
        let custom = DesiredServices::from([(
            "v1.apps".to_owned(),
            api_service_object("apps", "v1", priorities::CUSTOM, ALWAYS),
        )]);
        assert!(
            plan(&builtin_api_services(&[("apps", "v1")]), &custom, &[service("apps", AT_START, 17_800)], false)
                .is_empty()
        );
    }

    #[test]
    fn the_api_services_of_crds_change_only_with_their_group_versions() {
        let mut wanted = DesiredServices::new();
        let steps: [&[_]; 4] = [&[("a.b", "v1")], &[("a.b", "v1")], &[("a.b", "v1"), ("c.d", "v2")], &[("c.d", "v2")]];
        let changes = steps.map(|served| update_custom(&mut wanted, &served.iter().copied().collect()));
        assert_eq!(changes, [true, false, true, true]);
        assert_eq!(
            wanted,
            DesiredServices::from([("v2.c.d".to_owned(), api_service_object("c.d", "v2", priorities::CUSTOM, ALWAYS))])
        );
    }
}
