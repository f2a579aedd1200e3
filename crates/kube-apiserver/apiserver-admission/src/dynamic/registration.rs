//! The rules for webhook configurations, policies and bindings that depend on feature gates.

use api::field::Error;
use api::{ErrorList, Path, meta};
use apiserver_model::catalog::Kind;
use apiserver_model::object::items;
use features::Gate;
use serde_json::Value;

use super::GROUP;

/// The end of the name of every object in a manifest.
pub(super) const STATIC_SUFFIX: &str = ".static.k8s.io";

/// The resources that are not stored and that authentication and authorization depend on, as group and plural.
const VIRTUAL_RESOURCES: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

/// Returns whether no webhook is called for requests of this kind.
pub(super) fn is_excluded_from_webhooks(kind: &Kind) -> bool {
    kind.features.is_on(Gate::ExcludeAdmissionWebhookVirtualResources)
        && VIRTUAL_RESOURCES.iter().any(|(group, plural)| kind.is(group, plural))
}

/// Returns the errors and warnings for an object that is written through the API. Other groups have none.
///
/// An object that already has a reserved name can still be updated and deleted.
pub fn check(kind: &Kind, object: &Value, is_new: bool) -> (ErrorList, Vec<String>) {
    let (mut errors, mut warnings) = (ErrorList::new(), Vec::new());
    if kind.row.group != GROUP {
        return (errors, warnings);
    }
    let name = meta::name(object);
    if name.ends_with(STATIC_SUFFIX) {
        let why = format!(
            "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be \
             managed via the API"
        );
        if is_new && kind.features.is_on(Gate::ManifestBasedAdmissionControlConfig) {
            errors.push(Error::invalid(&Path::new("metadata").child("name"), name, &why));
        } else {
            warnings.push(format!("metadata.name: {why}"));
        }
    }
    warnings.extend(ineffective_rules(kind, object));
    (errors, warnings)
}

/// Logs the rules of a webhook configuration that have no effect.
pub(super) fn log_ineffective_rules(kind: &Kind, configuration: &Value) {
    for warning in ineffective_rules(kind, configuration) {
        let (kind, name) = (&*kind.row.kind, meta::name(configuration));
        tracing::warn!(kind, name, warning, "admission webhook configuration names an excluded resource");
    }
}

/// Returns a warning for each excluded resource that a webhook's rule names. Rules with wildcards get none.
fn ineffective_rules(kind: &Kind, configuration: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    if !kind.features.is_on(Gate::ExcludeAdmissionWebhookVirtualResources) {
        return warnings;
    }
    for (i, webhook) in items(&configuration["webhooks"]).enumerate() {
        for (j, rule) in items(&webhook["rules"]).enumerate() {
            let has = |field, wanted: &str| items(&rule[field]).any(|one| one == wanted);
            if has("apiGroups", "*") || has("resources", "*") {
                continue;
            }
            let named =
                VIRTUAL_RESOURCES.iter().filter(|(group, plural)| has("apiGroups", group) && has("resources", plural));
            warnings.extend(named.map(|(group, plural)| {
                format!(
                    "webhooks[{i}].rules[{j}]: {plural}.{group} is excluded from admission webhooks; this rule will \
                     have no effect"
                )
            }));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use features::{Features, Version};
    use serde_json::json;

    use super::*;

    fn count(version: Version, object: &Value, is_new: bool) -> (usize, usize) {
        let catalog = Catalog::for_features(Features::of(version));
        let kind = catalog.find(GROUP, "v1", "mutatingwebhookconfigurations").expect("built in");
        let (errors, warnings) = check(kind, object, is_new);
        (errors.len(), warnings.len())
    }

    #[test]
    fn a_reserved_name_is_an_error_only_for_a_new_object_with_the_gate() {
        let object = json!({"metadata": {"name": "a.static.k8s.io"}});
        assert_eq!(count(Version::V1_37, &object, true), (1, 0));
        assert_eq!(count(Version::V1_37, &object, false), (0, 1));
        assert_eq!(count(Version::V1_36, &object, true), (0, 1));
        assert_eq!(count(Version::V1_37, &json!({"metadata": {"name": "static.k8s.io"}}), true), (0, 0));
    }

    #[test]
    fn only_rules_that_name_an_excluded_resource_get_a_warning() {
        for (group, resources, expected) in [
            ("authentication.k8s.io", json!(["tokenreviews", "tokenreviews", "selfsubjectreviews", "pods"]), 2),
            ("authentication.k8s.io", json!(["*", "tokenreviews"]), 0),
            ("authorization.k8s.io", json!(["tokenreviews"]), 0),
            ("*", json!(["tokenreviews"]), 0),
        ] {
            let rule = json!({"apiGroups": [group], "apiVersions": ["*"], "resources": resources});
            let object = json!({"webhooks": [{"rules": [rule]}]});
            assert_eq!(count(Version::V1_37, &object, true), (0, expected), "{rule}");
            assert_eq!(count(Version::V1_36, &object, true), (0, 0));
        }
    }
}
