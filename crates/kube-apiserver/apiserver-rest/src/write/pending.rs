//! Keeps writes small while they wait for the store.
//!
//! A decoded pod takes many times its JSON size. Freed before the wait, that memory is still in the CPU cache
//! when the next request reuses it.

use serde_json::Value;

/// Frees everything but the object's identity.
pub(crate) fn strip_to_identity(object: &mut Value) {
    if let Some(members) = object.as_object_mut() {
        members.retain(|name, _| name == "metadata");
    }
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|name, _| matches!(name.as_str(), "name" | "namespace" | "uid"));
    }
}
