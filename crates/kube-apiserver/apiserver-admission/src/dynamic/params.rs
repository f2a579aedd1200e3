//! The parameters of an admission policy: objects of any kind, selected by the binding's `paramRef`.

use std::sync::Arc;

use api::selector::Selector;
use apiserver_model::catalog::Kind;
use apiserver_storage::cache::Entry;
use apiserver_storage::conversion;
use apiserver_storage::listers::Listers;
use k8s_openapi::api::admissionregistration::v1::{ParamKind, ParamRef};
use serde_json::Value;

use super::subject::Subject;

/// Looks up a policy's `paramKind`.
pub fn kind(api: &dyn Listers, named: &ParamKind) -> Result<Arc<Kind>, String> {
    let (version, name) = (named.api_version.as_deref().unwrap_or_default(), named.kind.as_deref().unwrap_or_default());
    api.catalog().by_type(version, name).cloned().ok_or_else(|| {
        let (group, version) = version.split_once('/').unwrap_or(("", version));
        format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={name}'")
    })
}

/// Returns the parameters, for each of which the policy is evaluated once. A policy without parameters gets one `null`.
/// The error describes a misconfigured binding.
pub async fn collect(
    subject: &Subject<'_>,
    kind: Option<&Kind>,
    reference: Option<&ParamRef>,
) -> Result<Vec<Value>, String> {
    let (Some(kind), Some(reference)) = (kind, reference) else { return Ok(vec![Value::Null]) };
    let (api, row) = (subject.api, &kind.row);
    let unknown = || format!("paramKind kind `{}, Kind={}` not known", row.api_version(), row.kind);
    let cache = api.cache(kind.storage_kind()).ok_or_else(unknown)?;
    api.caches().wait_for_own_writes(&cache).await.map_err(|e| e.to_string())?;
    let namespace = namespace(row.namespaced(), reference, &subject.namespace)?;
    let found: Vec<Value> = match reference.name.as_deref().filter(|name| !name.is_empty()) {
        Some(name) => {
            let key = kind.key(namespace, name);
            let found = cache.find(&key).map_err(|e| e.to_string())?;
            found.iter().map(|entry| entry.value()).collect()
        }
        None => {
            let selector = Selector::from_label_selector(reference.selector.as_ref()).map_err(|e| e.to_string())?;
            let selected = |entry: &&Arc<Entry>| selector.matches_by(|key| entry.label(key));
            cache
                .in_namespace_checked(namespace)
                .map_err(|e| e.to_string())?
                .iter()
                .filter(selected)
                .map(|entry| entry.value())
                .collect()
        }
    };
    if found.is_empty() && reference.parameter_not_found_action.as_deref() == Some("Deny") {
        return Err("no params found for policy binding with `Deny` parameterNotFoundAction".to_owned());
    }
    conversion::all_to_served_version(api, kind, found).await.map_err(|error| error.to_string())
}

/// Returns the namespace to search. For a namespaced parameter kind, it defaults to that of the admitted object.
fn namespace<'a>(namespaced: bool, reference: &'a ParamRef, own: &'a str) -> Result<&'a str, String> {
    let given = reference.namespace.as_deref().unwrap_or_default();
    match (namespaced, given, own) {
        (false, "", _) => Ok(""),
        (false, ..) => Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".to_owned()),
        (true, "", "") => {
            Err("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources".to_owned())
        }
        (true, "", own) => Ok(own),
        (true, given, _) => Ok(given),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_namespaces() {
        let check = |namespaced: bool, given: &str, own: &str, expected: Option<&str>| {
            let reference = ParamRef { namespace: Some(given.to_owned()), ..ParamRef::default() };
            assert_eq!(namespace(namespaced, &reference, own).ok(), expected);
        };
        check(true, "", "a", Some("a"));
        check(true, "b", "a", Some("b"));
        check(true, "b", "", Some("b"));
        check(true, "", "", None);
        check(false, "", "a", Some(""));
        check(false, "b", "", None);
    }
}
