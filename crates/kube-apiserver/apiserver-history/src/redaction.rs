//! Removes the values of Secrets before they are stored.
//!
//! Annotation and label values are removed too, because tools keep copies and checksums there. A placeholder says
//! nothing about the value, and is not valid base64, so the API server rejects a Secret that has one in `data`.

use apiserver_model::catalog::Kind;
use serde_json::Value;

const REDACTED: &str = "<redacted>";
const SENSITIVE_MAPS: [&str; 4] = ["/data", "/stringData", "/metadata/annotations", "/metadata/labels"];

pub fn applies_to(kind: &Kind) -> bool {
    kind.is("", "secrets")
}

/// Calls `visit` with each sensitive value of `secret` and the corresponding value of `other`.
fn for_each_value(secret: &mut Value, other: &Value, visit: impl Fn(&mut Value, Option<&Value>)) {
    for map in SENSITIVE_MAPS {
        let others = other.pointer(map);
        for (key, value) in secret.pointer_mut(map).and_then(Value::as_object_mut).into_iter().flatten() {
            visit(value, others.and_then(|others| others.get(key)));
        }
    }
}

pub fn redact(secret: &mut Value) {
    for_each_value(secret, &Value::Null, |value, _| *value = REDACTED.into());
}

/// Like [`redact`], and marks the values that differ from those in the unredacted `before`.
pub fn redact_update(after: &mut Value, before: &Value, revision: u64) {
    for_each_value(after, before, |value, old| {
        let has_changed = old.is_some_and(|old| old != value);
        *value = if has_changed { format!("<redacted, changed in {revision}>").into() } else { REDACTED.into() };
    });
}

/// Gives unchanged values their placeholders from the previous version, so that a diff shows only changed keys.
pub fn inherit_placeholders(secret: &mut Value, previous: &Value) {
    for_each_value(secret, previous, |value, old| {
        if let Some(old) = old.filter(|_| *value == REDACTED) {
            value.clone_from(old);
        }
    });
}
