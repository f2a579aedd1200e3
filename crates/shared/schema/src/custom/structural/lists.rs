//! Validates `x-kubernetes-list-type`, `x-kubernetes-list-map-keys` and `x-kubernetes-map-type`.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray,
};

pub(super) fn check(schema: &JSONSchemaProps, path: &Path, errs: &mut ErrorList) {
    let kind = schema.type_.as_deref().unwrap_or_default();
    check_type_extension(
        schema.x_kubernetes_map_type.as_deref(),
        "map",
        ("object", kind),
        &["atomic", "granular"],
        path,
        errs,
    );
    check_type_extension(
        schema.x_kubernetes_list_type.as_deref(),
        "list",
        ("array", kind),
        &["atomic", "set", "map"],
        path,
        errs,
    );
    let at = path.child("x-kubernetes-list-type");
    let keys = schema.x_kubernetes_list_map_keys.as_deref().unwrap_or_default();
    let why = "must be map if x-kubernetes-list-map-keys is non-empty";
    match schema.x_kubernetes_list_type.as_deref() {
        None if !keys.is_empty() => errs.push(Error::required(&at, why)),
        Some(other) if !keys.is_empty() && other != "map" => errs.push(Error::invalid(&at, other, why)),
        _ => {}
    }
    let Some(list @ ("map" | "set")) = schema.x_kubernetes_list_type.as_deref() else { return };
    let items = match &schema.items {
        Some(JSONSchemaPropsOrArray::Schema(items)) => items,
        _ => return,
    };
    let at = path.child("items");
    if items.nullable == Some(true) {
        let why = format!("cannot be nullable when x-kubernetes-list-type is {list}");
        errs.push(Error::forbidden(&at.child("nullable"), &why));
    }
    if list == "map" { check_map_items(keys, items, path, errs) } else { check_set_items(items, &at, errs) }
}

fn check_type_extension(
    given: Option<&str>,
    of: &str,
    (wanted, kind): (&str, &str),
    known: &[&str],
    path: &Path,
    errs: &mut ErrorList,
) {
    let Some(given) = given else { return };
    if kind != wanted {
        let (at, why) = (path.child("type"), format!("must be {wanted} if x-kubernetes-{of}-type is specified"));
        errs.push(if kind.is_empty() { Error::required(&at, &why) } else { Error::invalid(&at, kind, &why) });
    }
    if !known.contains(&given) {
        errs.push(Error::not_supported(&path.child(&format!("x-kubernetes-{of}-type")), given, known));
    }
}

/// Checks that the items of a set are atomic.
fn check_set_items(items: &JSONSchemaProps, path: &Path, errs: &mut ErrorList) {
    const WHY: &str = "must be atomic as item of a list with x-kubernetes-list-type=set";
    let (name, given) = match items.type_.as_deref() {
        Some("array") => ("x-kubernetes-list-type", items.x_kubernetes_list_type.as_deref().unwrap_or("atomic")),
        Some("object") => ("x-kubernetes-map-type", items.x_kubernetes_map_type.as_deref().unwrap_or_default()),
        _ => return,
    };
    if given != "atomic" {
        errs.push(Error::invalid(&path.child(name), given, WHY));
    }
}

fn check_map_items(keys: &[String], items: &JSONSchemaProps, path: &Path, errs: &mut ErrorList) {
    let at = path.child("x-kubernetes-list-map-keys");
    if keys.is_empty() {
        errs.push(Error::required(&at, "must not be empty if x-kubernetes-list-type is map"));
    }
    let kind = items.type_.as_deref().unwrap_or_default();
    if kind != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        return errs.push(Error::invalid(&path.child("items").child("type"), kind, why));
    }
    // Both errors show all keys, so each is formatted only once.
    let duplicate = LazyCell::new(|| Error::invalid(&at, keys.to_vec(), "must not contain duplicate entries"));
    let unknown = LazyCell::new(|| Error::invalid(&at, keys.to_vec(), "entries must all be names of item properties"));
    let required: BTreeSet<&String> = items.required.iter().flatten().collect();
    let mut seen = BTreeSet::new();
    for key in keys {
        if errs.is_full() {
            return;
        }
        if !seen.insert(key) {
            errs.push(Error::clone(&duplicate));
        }
        let Some(property) = items.properties.as_ref().and_then(|all| all.get(key)) else {
            errs.push(Error::clone(&unknown));
            continue;
        };
        let of_key = path.child("items").child("properties").key(key);
        if let Some(kind @ ("array" | "object")) = property.type_.as_deref() {
            let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
            errs.push(Error::invalid(&of_key.child("type"), kind, why));
        }
        if !required.contains(key) && property.default.is_none() {
            let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required \
                       property";
            errs.push(Error::required(&of_key.child("default"), why));
        }
        if property.nullable == Some(true) {
            let why = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errs.push(Error::forbidden(&of_key.child("nullable"), why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors(keys: &[String], items: JSONSchemaProps) -> ErrorList {
        let (items, mut errs) = (JSONSchemaProps { type_: Some("object".to_owned()), ..items }, ErrorList::new());
        check_map_items(keys, &items, &Path::new("s"), &mut errs);
        errs
    }

    #[test]
    fn an_optional_key_is_found_among_many_map_keys() {
        let keys: Vec<String> = (0..40_000).map(|n| format!("k{n}")).collect();
        let properties = Some(keys.iter().map(|key| (key.clone(), JSONSchemaProps::default())).collect());
        let errs =
            errors(&keys, JSONSchemaProps { properties, required: Some(keys[1..].to_vec()), ..Default::default() });
        assert_eq!(Vec::from_iter(errs.iter().map(|error| error.path.as_str())), ["s.items.properties[k0].default"]);
    }

    #[test]
    fn many_invalid_map_keys_fill_the_error_list() {
        let errs = errors(&vec!["k".to_owned(); 50_000], JSONSchemaProps::default());
        let details = Vec::from_iter(errs.iter().take(2).filter_map(|error| error.body().rsplit(": ").next()));
        assert_eq!(details, ["entries must all be names of item properties", "must not contain duplicate entries"]);
        assert!(errs.is_full());
    }
}
