//! The encoded form of an object.
//!
//! Stored bytes are `{"kind":..,"apiVersion":..,"metadata":{..},..}` without a resourceVersion; served bytes have it
//! spliced in as the first member of `metadata`. Kind and apiVersion hold no quotes, so the first `"metadata":{` of a
//! canonical encoding is the object's own, and splicing needs no parser.

use std::ops::Range;

use api::meta;
use api::table::Resource;
use bytes::{BufMut, Bytes, BytesMut};
use serde_json::{Map, Value};

const METADATA: &[u8] = b"\"metadata\":{";
const LONG_TEXT_BYTES: usize = 1024;
const CANONICAL_START: &[u8] = b"{\"kind\":\"";

/// Encodes an object in its stored form.
pub fn encode(object: &Value) -> Vec<u8> {
    let empty = Map::new();
    let object = object.as_object().unwrap_or(&empty);
    let mut out = Vec::with_capacity(4096);
    out.extend_from_slice(b"{\"kind\":");
    write_json(&mut out, object.get("kind").unwrap_or(&Value::String(String::new())));
    out.extend_from_slice(b",\"apiVersion\":");
    write_json(&mut out, object.get("apiVersion").unwrap_or(&Value::String(String::new())));
    out.extend_from_slice(b",\"metadata\":{");
    write_members(&mut out, stored_metadata(object), true);
    out.push(b'}');
    write_members(
        &mut out,
        object.iter().filter(|(k, _)| !matches!(k.as_str(), "kind" | "apiVersion" | "metadata")),
        false,
    );
    out.push(b'}');
    // Upstream's server returns this data as it is stored, and its controllers compare the bytes.
    if out.starts_with(b"{\"kind\":\"ControllerRevision\"") {
        return protobuf::escape_like_go(&String::from_utf8_lossy(&out)).into_owned().into();
    }
    out
}

/// Returns the metadata fields that are stored.
fn stored_metadata(object: &Map<String, Value>) -> impl Iterator<Item = (&String, &Value)> {
    let metadata = object.get("metadata").and_then(Value::as_object);
    metadata.into_iter().flatten().filter(|(k, v)| *k != "resourceVersion" && *k != "selfLink" && !v.is_null())
}

/// Returns a copy without `managedFields`, which make up about a third of an object.
pub fn without_managed_fields(object: &Value) -> Value {
    copy_fields(object, |_| true)
}

/// Like [`without_managed_fields`], with only the top-level fields that `is_wanted` accepts.
pub fn copy_fields(object: &Value, is_wanted: fn(&str) -> bool) -> Value {
    let copy = |(name, value): (&String, &Value)| match value {
        Value::Object(metadata) if name == "metadata" => {
            let others = metadata.iter().filter(|(name, _)| *name != "managedFields");
            (name.clone(), others.map(|(name, value)| (name.clone(), value.clone())).collect())
        }
        _ => (name.clone(), value.clone()),
    };
    object.as_object().into_iter().flatten().filter(|(name, _)| is_wanted(name)).map(copy).collect()
}

/// Returns whether two objects have the same stored form.
pub fn is_same(one: &Value, other: &Value) -> bool {
    let (Some(one), Some(other)) = (one.as_object(), other.as_object()) else { return one == other };
    stored_metadata(one).count() == stored_metadata(other).count()
        && stored_metadata(one).all(|(name, value)| other.get("metadata").and_then(|m| m.get(name)) == Some(value))
        && one.len() == other.len()
        && one.iter().filter(|(name, _)| *name != "metadata").all(|(name, value)| other.get(name) == Some(value))
}

/// Returns the prefix of every encoded object of a kind.
pub fn type_meta(row: &Resource) -> String {
    format!("{{\"kind\":\"{}\",\"apiVersion\":\"{}\",", row.kind, row.api_version())
}

fn write_members<'a>(out: &mut Vec<u8>, members: impl Iterator<Item = (&'a String, &'a Value)>, mut first: bool) {
    for (key, value) in members {
        if !std::mem::take(&mut first) {
            out.push(b',');
        }
        write_json(out, key);
        out.push(b':');
        match value {
            Value::Object(data) if key == "data" => {
                out.push(b'{');
                write_members(out, data.iter(), true);
                out.push(b'}');
            }
            // The encoder looks at one byte at a time, and a Secret's values are long.
            Value::String(text) if text.len() >= LONG_TEXT_BYTES && !needs_escapes(text) => {
                out.reserve(text.len() + LONG_TEXT_BYTES);
                [b"\"", text.as_bytes(), b"\""].into_iter().for_each(|part| out.extend_from_slice(part));
            }
            _ => write_json(out, value),
        }
    }
}

/// Without an early exit, this loop is vectorized.
fn needs_escapes(text: &str) -> bool {
    text.bytes().fold(false, |needs, byte| needs | (byte < b' ') | (byte == b'"') | (byte == b'\\'))
}

fn write_json(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    serde_json::to_writer(out, value).expect("a JSON value with string keys always encodes into memory");
}

/// Returns the offset of the first member of `metadata`, or `None` if another program ordered the fields differently.
fn metadata_start(stored: &[u8]) -> Option<usize> {
    if !stored.starts_with(CANONICAL_START) {
        return None;
    }
    let at = stored.windows(METADATA.len()).position(|w| w == METADATA)?;
    // Only kind and apiVersion may come before it.
    let before = &stored[..at];
    (before.iter().filter(|b| **b == b':').count() == 2).then_some(at + METADATA.len())
}

/// Splits a served object at the comma before `metadata`.
pub fn split_type_meta(served: &[u8]) -> Option<(&[u8], &[u8])> {
    Some(served.split_at(metadata_start(served)? - METADATA.len() - 1))
}

pub fn metadata_range(served: &[u8]) -> Range<usize> {
    let brace = metadata_start(served).expect("what is served is in the canonical order") - 1;
    let mut rest = serde_json::Deserializer::from_slice(&served[brace..]).into_iter::<serde::de::IgnoredAny>();
    rest.next().and_then(Result::ok).expect("what is served is JSON");
    brace..brace + rest.byte_offset()
}

/// Encodes an object for a response. The result of a dry run has no resourceVersion.
pub fn encode_served(object: &Value) -> Bytes {
    match api::meta::resource_version(object).parse() {
        Ok(revision) => with_revision(&encode(object), revision),
        Err(_) => encode(object).into(),
    }
}

/// Inserts the resourceVersion into stored bytes, which gives the served form.
pub fn with_revision(stored: &[u8], revision: u64) -> Bytes {
    let mut out = BytesMut::new();
    write_with_revision(&mut out, stored, revision);
    out.freeze()
}

fn write_with_revision(out: &mut BytesMut, stored: &[u8], revision: u64) {
    let Some(at) = metadata_start(stored) else {
        let parsed: Value = serde_json::from_slice(stored).unwrap_or_default();
        let encoded = encode(&parsed);
        // `encode` always yields the canonical order, so this recursion ends.
        debug_assert!(metadata_start(&encoded).is_some());
        return write_with_revision(out, &encoded, revision);
    };
    let revision = revision.to_string();
    out.reserve(stored.len() + revision.len() + 24);
    out.put_slice(&stored[..at]);
    out.put_slice(b"\"resourceVersion\":\"");
    out.put_slice(revision.as_bytes());
    out.put_slice(if stored.get(at) == Some(&b'}') { b"\"" } else { b"\"," });
    out.put_slice(&stored[at..]);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    Added,
    Modified,
    Deleted,
}

impl EventType {
    pub fn name(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }

    pub fn frame_prefix(self) -> &'static [u8] {
        match self {
            Self::Added => b"{\"type\":\"ADDED\",\"object\":",
            Self::Modified => b"{\"type\":\"MODIFIED\",\"object\":",
            Self::Deleted => b"{\"type\":\"DELETED\",\"object\":",
        }
    }
}

pub const FRAME_TAIL: &[u8] = b"}\n";

/// Returns a watch frame, and the object in it as a slice of the same memory.
pub fn watch_frame(kind: EventType, stored: &[u8], revision: u64) -> (Bytes, Bytes) {
    let mut out = BytesMut::with_capacity(stored.len() + 80);
    out.put_slice(kind.frame_prefix());
    write_with_revision(&mut out, stored, revision);
    out.put_slice(FRAME_TAIL);
    let frame = out.freeze();
    let body = frame.slice(kind.frame_prefix().len()..frame.len() - FRAME_TAIL.len());
    (frame, body)
}

/// Builds a watch frame from an encoded object that already has the right resourceVersion.
pub fn frame_from_served(kind: EventType, body: &[u8]) -> Bytes {
    Bytes::from([kind.frame_prefix(), body, FRAME_TAIL].concat())
}

/// Returns the object in a watch frame, without copying it.
pub fn unframe(kind: EventType, frame: &Bytes) -> Bytes {
    frame.slice(kind.frame_prefix().len()..frame.len() - FRAME_TAIL.len())
}

/// Returns a copy of a served object with another resourceVersion.
pub fn at_revision(served: &[u8], revision: u64) -> Bytes {
    let Some(at) = metadata_start(served) else { return Bytes::copy_from_slice(served) };
    let head = b"\"resourceVersion\":\"";
    let rest = &served[at..];
    let Some(end) = rest.strip_prefix(head).and_then(|r| r.iter().position(|b| *b == b'"')) else {
        return Bytes::copy_from_slice(served);
    };
    let mut out = BytesMut::with_capacity(served.len() + 8);
    out.put_slice(&served[..at]);
    out.put_slice(head);
    out.put_slice(revision.to_string().as_bytes());
    out.put_slice(&rest[head.len() + end..]);
    out.freeze()
}

/// Iterates over a JSON array. Any other value has no items.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a JSON string, or the empty string for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Appends to a JSON array, creating it if it is missing.
pub fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        absent => *absent = Value::Array(vec![item]),
    }
}

/// Adds a finalizer, unless the object has it.
pub fn add_finalizer(object: &mut Value, finalizer: &str) {
    if !meta::finalizers(object).contains(&finalizer) {
        push(meta::metadata_mut(object).entry("finalizers").or_insert(Value::Null), finalizer.into());
    }
}

pub fn strings(list: &Value) -> Vec<String> {
    items(list).filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Lists and watches nest an object a few levels deeper, and JSON decoders accept 127 levels.
pub const MAX_DEPTH: usize = 120;

/// Returns whether a value is nested at most `levels` deep.
pub fn is_within_depth(value: &Value, levels: usize) -> bool {
    match value {
        Value::Object(members) => levels > 0 && members.values().all(|member| is_within_depth(member, levels - 1)),
        Value::Array(items) => levels > 0 && items.iter().all(|item| is_within_depth(item, levels - 1)),
        _ => true,
    }
}

pub fn has_version(object: &Value) -> bool {
    !matches!(meta::resource_version(object), "" | "0")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(object: &Value, expected: &str) {
        let stored = encode(object);
        assert_eq!(std::str::from_utf8(&with_revision(&stored, 7)).expect("utf-8"), expected);
    }

    #[test]
    fn the_revision_is_the_first_member_of_metadata() {
        check(
            &json!({"apiVersion": "v1", "kind": "A", "metadata": {"name": "x", "resourceVersion": "3"}, "data": {"metadata": {}}}),
            r#"{"kind":"A","apiVersion":"v1","metadata":{"resourceVersion":"7","name":"x"},"data":{"metadata":{}}}"#,
        );
        check(
            &json!({"apiVersion": "v1", "kind": "A"}),
            r#"{"kind":"A","apiVersion":"v1","metadata":{"resourceVersion":"7"}}"#,
        );
    }

    #[test]
    fn unstored_fields_do_not_affect_equality() {
        let object = |metadata: Value, data: i32| json!({"kind": "A", "metadata": metadata, "data": data});
        let one = object(json!({"name": "x", "resourceVersion": "1"}), 1);
        for (metadata, data, same) in [
            (json!({"name": "x", "resourceVersion": "2", "labels": null}), 1, true),
            (json!({"name": "x"}), 2, false),
            (json!({"name": "y"}), 1, false),
            (json!({"name": "x", "uid": "u"}), 1, false),
            (json!({}), 1, false),
        ] {
            let other = object(metadata, data);
            assert_eq!((is_same(&one, &other), is_same(&other, &one)), (same, same), "{other}");
            assert_eq!(encode(&one) == encode(&other), same, "{other}");
        }
    }

    #[test]
    fn other_field_orders_are_made_canonical() {
        let foreign = br#"{"data":{"metadata":{}},"apiVersion":"v1","kind":"A","metadata":{"name":"x"}}"#;
        let served: Value = serde_json::from_slice(&with_revision(foreign, 9)).expect("JSON");
        assert_eq!(served["metadata"]["resourceVersion"], "9");
        assert_eq!(served["data"], json!({"metadata": {}}));
    }

    #[test]
    fn a_frame_holds_its_object() {
        let stored = encode(&json!({"apiVersion": "v1", "kind": "A", "metadata": {"name": "x"}}));
        let (frame, body) = watch_frame(EventType::Added, &stored, 5);
        assert_eq!(frame, frame_from_served(EventType::Added, &body));
        assert_eq!(at_revision(&body, 12), with_revision(&stored, 12));
    }

    #[test]
    fn a_controllers_revision_is_written_as_in_go() {
        assert!(encode(&json!({"kind": "ControllerRevision", "data": "a&b"})).ends_with(br#""a\u0026b"}"#));
    }

    #[test]
    fn long_texts_are_encoded_like_short_ones() {
        for special in ["", "é\u{7f}", "\"", "\\", "\n", "\u{1f}"] {
            let data = json!({"a": "x".repeat(LONG_TEXT_BYTES) + special, "b": "", "data": {}});
            let expected = format!(r#"{{"kind":"","apiVersion":"","metadata":{{}},"data":{data}}}"#);
            assert_eq!(encode(&json!({"data": data})), expected.as_bytes(), "{special:?}");
        }
    }
}
