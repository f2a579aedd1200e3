//! Conversion between an object and its `autoscaling/v1` Scale.

use api::field::{Error, Path};
use api::selector::Selector;
use api::table::Resource;
use api::{ApiError, meta};
use schema::apply::{Element, Entry, FieldSet, ManagedFields};
use serde_json::{Map, Value, json};

use crate::catalog::Kind;
use crate::object;

/// Returns the object with the replicas of `scale`.
pub fn apply(row: &Resource, old: &Value, scale: &Value) -> Result<Value, ApiError> {
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    let mut errors = api::objectmeta::validate_labels(&meta::labels(scale), &Path::new("metadata.labels"));
    if replicas < 0 {
        errors.push(Error::invalid(&Path::new("spec.replicas"), replicas, "must be greater than or equal to 0"));
    }
    if !errors.is_empty() {
        return Err(ApiError::invalid("autoscaling", "Scale", meta::name(old), &errors));
    }
    let mut new = old.clone();
    set_replicas(row, &mut new, replicas);
    // A scale without a resourceVersion is unconditional.
    if object::has_version(scale) {
        meta::set_text(&mut new, "resourceVersion", meta::resource_version(scale));
    }
    if !meta::uid(scale).is_empty() {
        meta::set_text(&mut new, "uid", meta::uid(scale));
    }
    Ok(new)
}

/// If the object has just been scaled to zero, returns it as field management sees it. A Scale omits zero replicas, so
/// no manager owns the field, and the next apply has no conflict.
pub fn without_zero_replicas(row: &Resource, old: &Value, new: &Value) -> Option<Value> {
    let mut seen =
        (replicas_and_selector(row, old).0 != 0 && replicas_and_selector(row, new).0 == 0).then(|| new.clone())?;
    let fields = replicas_path(row);
    let (last, above) = fields.split_last()?;
    above.iter().try_fold(&mut seen, |at, field| at.get_mut(field))?.as_object_mut()?.remove(*last);
    Some(seen)
}

/// Returns whether a manager owns the replicas field, at its path in the manager's API version.
pub fn is_owned_by(kind: &Kind, owner: &Entry) -> bool {
    let sibling = kind.in_api_version(&owner.api_version);
    let path = replicas_path(sibling.as_ref().map_or(&kind.row, |sibling| &sibling.row));
    owner.fields.has(&path.into_iter().map(Element::field).collect::<Vec<_>>())
}

fn replicas_path(row: &Resource) -> Vec<&str> {
    let own = row.custom.as_ref().and_then(|custom| custom.scale.as_ref()).and_then(|paths| paths.spec.fields());
    own.unwrap_or_else(|| vec!["spec", "replicas"])
}

pub fn set_replicas(row: &Resource, object: &mut Value, replicas: i64) {
    let mut at = object;
    for field in replicas_path(row) {
        if !at.is_object() {
            *at = json!({});
        }
        at = &mut at[field];
    }
    *at = replicas.into();
}

/// Returns an object's desired replicas, current replicas and label selector.
pub fn replicas_and_selector(row: &Resource, object: &Value) -> (i64, i64, String) {
    let number = |value: Option<&Value>| value.and_then(Value::as_i64).unwrap_or(0);
    match row.custom.as_ref().and_then(|custom| custom.scale.as_ref()) {
        Some(paths) => {
            let selector = paths.selector.as_ref().and_then(|path| path.first(object)).and_then(Value::as_str);
            let (spec, status) = (paths.spec.first(object), paths.status.first(object));
            (number(spec), number(status), selector.unwrap_or_default().to_owned())
        }
        None => {
            let (spec, status) = (object.pointer("/spec/replicas"), object.pointer("/status/replicas"));
            (number(spec), number(status), format_selector(&object["spec"]["selector"]))
        }
    }
}

pub fn to_scale(row: &Resource, object: &Value) -> Value {
    let mut metadata = Map::new();
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(field) {
            metadata.insert(field.to_owned(), value.clone());
        }
    }
    let (replicas, current, selector) = replicas_and_selector(row, object);
    let mut spec = json!({});
    if replicas != 0 {
        spec["replicas"] = replicas.into();
    }
    let mut status = json!({"replicas": current});
    if !selector.is_empty() {
        status["selector"] = selector.into();
    }
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata, "spec": spec, "status": status})
}

/// Returns the Scale that admission sees: its `managedFields` list the managers of the object's replicas.
pub fn to_scale_with_managers(kind: &Kind, object: &Value) -> Value {
    let mut fields = FieldSet::default();
    fields.insert(&["spec", "replicas"].map(Element::field));
    let of_scale = |owner: Entry| Entry { api_version: "autoscaling/v1".to_owned(), fields: fields.clone(), ..owner };
    let owners = ManagedFields::of(object).unwrap_or_default().0.into_iter().filter(|owner| is_owned_by(kind, owner));
    let mut scale = to_scale(&kind.row, object);
    ManagedFields(owners.map(of_scale).collect()).write(&mut scale);
    scale
}

/// Formats a label selector, or the plain map of a ReplicationController.
fn format_selector(value: &Value) -> String {
    if value["matchLabels"].is_object() || value["matchExpressions"].is_array() {
        return Selector::from_value(value).map(|s| s.to_string()).unwrap_or_default();
    }
    let pairs = value.as_object().into_iter().flatten();
    let pairs: Vec<String> = pairs.map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default())).collect();
    pairs.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog;

    #[test]
    fn a_scale_round_trips() {
        let object = json!({
            "metadata": {"name": "a", "namespace": "b", "uid": "u", "resourceVersion": "7", "labels": {"x": "y"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}}, "status": {"replicas": 2},
        });
        let catalog = catalog::Catalog::builtin();
        let row = &catalog.find("apps", "v1", "deployments").expect("built in").row;
        let scale = to_scale(row, &object);
        assert_eq!(scale["status"], json!({"replicas": 2, "selector": "app=web"}));
        assert!(scale["metadata"].get("labels").is_none());
        assert_eq!(format_selector(&json!({"matchLabels": "x"})), "matchLabels=x");
        let mut wanted = scale.clone();
        wanted["spec"]["replicas"] = 5.into();
        assert_eq!(apply(row, &object, &wanted).expect("valid")["spec"]["replicas"], 5);
        wanted["spec"]["replicas"] = (-1).into();
        assert_eq!(apply(row, &object, &wanted).expect_err("refused").code(), 422);
    }
}
