//! Repairs the metadata of stored objects. Unknown and malformed fields are dropped, so that clients can decode the rest.

use serde_json::{Map, Value, json};

use super::embedded;

/// Returns whether a custom resource's metadata needs no repair. Items of lists of objects are not inspected.
pub(super) fn is_well_formed(metadata: &Map<String, Value>) -> bool {
    let is_list_of = |value: &Value, is: fn(&Value) -> bool| value.as_array().is_some_and(|all| all.iter().all(is));
    let has_its_type = |(name, value): (&String, &Value)| match name.as_str() {
        "name" | "generateName" | "namespace" | "uid" | "resourceVersion" | "selfLink" => value.is_string(),
        "creationTimestamp" | "deletionTimestamp" => value.is_string(),
        "generation" => value.as_i64().is_some_and(|generation| generation != 0),
        "deletionGracePeriodSeconds" => value.is_i64(),
        "labels" | "annotations" => value.as_object().is_some_and(|all| all.values().all(Value::is_string)),
        "finalizers" => is_list_of(value, Value::is_string),
        "ownerReferences" | "managedFields" => is_list_of(value, Value::is_object),
        _ => false,
    };
    metadata.contains_key("generation") && metadata.iter().all(has_its_type)
}

/// Repairs the metadata of a custom resource. Very old ones were stored without a generation.
pub(super) fn repair(object: &mut Value) {
    let Some(metadata) = object.get_mut("metadata") else { return };
    if metadata.as_object().is_none_or(is_well_formed) {
        return;
    }
    drop_malformed(metadata);
    if metadata["generation"].as_i64().unwrap_or(0) == 0 {
        metadata["generation"] = 1.into();
    }
}

/// Keeps only the fields that decode as part of an `ObjectMeta`.
pub(super) fn drop_malformed(metadata: &mut Value) {
    let Some(fields) = metadata.as_object_mut() else { return };
    for (name, value) in std::mem::take(fields) {
        let mut alone = json!({name: value});
        if let (Ok(_), Value::Object(decoded)) = (embedded::decode(&mut alone, "metadata"), alone) {
            fields.extend(decoded);
        }
    }
}
