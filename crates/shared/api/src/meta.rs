//! Object metadata, read and written both in JSON objects and in the typed `ObjectMeta`. What is absent reads as
//! empty, as it does in Go.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::{Map, Value};

/// The Unix time of the start of year 0. RFC 3339 cannot express earlier times, so no client could parse them.
pub const MIN_RFC3339_SECOND: i64 = -62_167_219_200;

/// A string field of `metadata`, empty when absent.
pub fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object.get("metadata").and_then(|m| m.get(field)).and_then(Value::as_str).unwrap_or_default()
}

pub fn name(object: &Value) -> &str {
    text(object, "name")
}

/// Returns the name for error messages, or `generateName` if no name has been generated yet.
pub fn name_or_prefix(object: &Value) -> &str {
    Some(name(object)).filter(|name| !name.is_empty()).unwrap_or_else(|| text(object, "generateName"))
}

pub fn namespace(object: &Value) -> &str {
    text(object, "namespace")
}

pub fn uid(object: &Value) -> &str {
    text(object, "uid")
}

pub fn resource_version(object: &Value) -> &str {
    text(object, "resourceVersion")
}

pub fn generation(object: &Value) -> i64 {
    object["metadata"].get("generation").and_then(Value::as_i64).unwrap_or_default()
}

pub fn creation_timestamp(object: &Value) -> Option<Timestamp> {
    time(text(object, "creationTimestamp"))
}

pub fn deletion_timestamp(object: &Value) -> Option<Timestamp> {
    time(text(object, "deletionTimestamp"))
}

/// Returns when a Lease was last renewed, by the earlier of the holder's clock and the API server's.
pub fn lease_renewal_time(lease: &Value) -> Option<Timestamp> {
    let writes = lease["metadata"]["managedFields"].as_array().into_iter().flatten();
    let claimed = time(lease["spec"]["renewTime"].as_str()?)?;
    Some(writes.filter_map(|write| time(write["time"].as_str()?)).max().map_or(claimed, |seen| seen.min(claimed)))
}

pub fn is_deleting(object: &Value) -> bool {
    object["metadata"].get("deletionTimestamp").is_some_and(|t| !t.is_null())
}

pub fn finalizers(object: &Value) -> Vec<&str> {
    let list = object["metadata"].get("finalizers").and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str).collect()
}

pub fn labels(object: &Value) -> BTreeMap<String, String> {
    string_map(object["metadata"].get("labels"))
}

pub fn annotations(object: &Value) -> BTreeMap<String, String> {
    string_map(object["metadata"].get("annotations"))
}

pub fn label<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object.get("metadata")?.get("labels")?.get(key)?.as_str()
}

pub fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object.get("metadata")?.get("annotations")?.get(key)?.as_str()
}

/// Returns the owner reference that has `controller: true`.
pub fn controller(object: &Value) -> Option<&Value> {
    let owners = object["metadata"].get("ownerReferences")?.as_array()?;
    owners.iter().find(|owner| owner.get("controller") == Some(&Value::Bool(true)))
}

/// Copies a top-level field from one object to another, or removes it if the source lacks it.
pub fn copy_field(to: &mut Value, from: &Value, member: &str) {
    match from.get(member) {
        Some(value) => as_object(to).insert(member.to_owned(), value.clone()),
        None => as_object(to).remove(member),
    };
}

/// Returns `metadata`, and creates it if it is absent.
pub fn metadata_mut(object: &mut Value) -> &mut Map<String, Value> {
    let root = as_object(object);
    as_object(root.entry("metadata").or_insert_with(empty_object))
}

/// Sets a string field of `metadata`; an empty value removes it.
pub fn set_text(object: &mut Value, field: &str, value: &str) {
    let metadata = metadata_mut(object);
    if value.is_empty() {
        metadata.remove(field);
    } else {
        metadata.insert(field.to_owned(), value.into());
    }
}

pub fn set_resource_version(object: &mut Value, revision: u64) {
    metadata_mut(object).insert("resourceVersion".to_owned(), revision.to_string().into());
}

/// Formats a time like `metav1.Time`: RFC 3339 in UTC, with whole seconds.
pub fn format_time(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats a time like `metav1.MicroTime`: RFC 3339 with six decimals.
pub fn format_micro_time(time: Timestamp) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%S.%6fZ").to_string()
}

pub fn time(text: &str) -> Option<Timestamp> {
    text.parse().ok()
}

/// Like [`time`], but also accepts the last day of 9999, which people use for "never" and which exceeds
/// `Timestamp::MAX`. As in Go, any number of fractional digits is allowed.
pub fn parse_deadline(text: &str) -> Option<Timestamp> {
    let (whole, rest) = text.split_once('.').unwrap_or((text, ""));
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    let text = &if digits > 9 { format!("{whole}.{}{}", &rest[..9], &rest[digits..]) } else { text.to_owned() };
    time(text).or_else(|| time(&format!("9998{}", text.strip_prefix("9999")?)))
}

fn string_map(value: Option<&Value>) -> BTreeMap<String, String> {
    let entries = value.and_then(Value::as_object).into_iter().flatten();
    entries.filter_map(|(k, v)| Some((k.clone(), v.as_str()?.to_owned()))).collect()
}

fn empty_object() -> Value {
    Value::Object(Map::new())
}

/// Returns the value as an object. Any other value is first replaced by an empty object.
pub(crate) fn as_object(value: &mut Value) -> &mut Map<String, Value> {
    if !value.is_object() {
        *value = empty_object();
    }
    value.as_object_mut().expect("made an object just above")
}

/// The same accessors for the typed `ObjectMeta`.
pub trait Meta {
    fn name_str(&self) -> &str;
    fn namespace_str(&self) -> &str;
    fn uid_str(&self) -> &str;
    fn label(&self, key: &str) -> Option<&str>;
    fn annotation(&self, key: &str) -> Option<&str>;
    fn has_finalizer(&self, name: &str) -> bool;
    fn is_deleting(&self) -> bool;
    fn controller(&self) -> Option<&OwnerReference>;
    fn controlled_by(&self, uid: &str) -> bool {
        self.controller().is_some_and(|owner| owner.uid == uid)
    }
}

impl Meta for ObjectMeta {
    fn name_str(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    fn namespace_str(&self) -> &str {
        self.namespace.as_deref().unwrap_or_default()
    }

    fn uid_str(&self) -> &str {
        self.uid.as_deref().unwrap_or_default()
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.labels.as_ref()?.get(key).map(String::as_str)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.as_ref()?.get(key).map(String::as_str)
    }

    fn has_finalizer(&self, name: &str) -> bool {
        self.finalizers.iter().flatten().any(|f| f == name)
    }

    fn is_deleting(&self) -> bool {
        self.deletion_timestamp.is_some()
    }

    fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references.iter().flatten().find(|owner| owner.controller == Some(true))
    }
}

/// Rewrites numbers such as `1.0` as `1`, as Go does, because clients cannot decode `1.0` into an integer field.
pub fn normalize_whole_floats(value: &mut Value) {
    /// Above 2^53, an `f64` cannot represent every integer.
    const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;
    match value {
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|n| n.fract() == 0.0 && n.abs() <= MAX_EXACT_INTEGER) {
                *value = (whole as i64).into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(normalize_whole_floats),
        Value::Object(members) => members.values_mut().for_each(normalize_whole_floats),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deadline_may_be_more_exact_than_a_clock() {
        assert_eq!(parse_deadline("2030-01-01T00:00:00.1234567891+01:00"), time("2029-12-31T23:00:00.123456789Z"));
    }

    #[test]
    fn absent_reads_as_empty() {
        let object = json!({"metadata": {"name": "a", "labels": {"x": "y"}, "ownerReferences": [
            {"name": "p"}, {"name": "q", "controller": true}]}});
        assert_eq!((name(&object), namespace(&object), generation(&object)), ("a", "", 0));
        assert_eq!(label(&object, "x"), Some("y"));
        assert_eq!(controller(&object).and_then(|o| o["name"].as_str()), Some("q"));
        assert!(!is_deleting(&object));
        assert_eq!(name(&Value::Null), "");
    }

    #[test]
    fn writing_makes_what_is_missing() {
        let mut object = json!({});
        set_resource_version(&mut object, 7);
        set_text(&mut object, "namespace", "blue");
        assert_eq!(object, json!({"metadata": {"resourceVersion": "7", "namespace": "blue"}}));
        set_text(&mut object, "namespace", "");
        assert_eq!(object, json!({"metadata": {"resourceVersion": "7"}}));
    }

    #[test]
    fn times_are_written_as_metav1_writes_them() {
        let at: Timestamp = "2026-01-02T03:04:05.678901234+01:00".parse().expect("a time");
        assert_eq!(format_time(at), "2026-01-02T02:04:05Z");
        assert_eq!(format_micro_time(at), "2026-01-02T02:04:05.678901Z");
    }
}
