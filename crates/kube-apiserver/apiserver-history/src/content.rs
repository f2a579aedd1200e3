//! Defines the content that the history tracks, and detects changes to it without decoding the object.

use std::sync::LazyLock;

use api::meta;
use api::table::Sub;
use apiserver_model::catalog::Kind;
use apiserver_model::object;
use memchr::memmem::Finder;
use serde::de::IgnoredAny;
use serde_json::Value;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// How many `status` members are tried in the search for the top-level one.
const MAX_STATUS_CANDIDATES: usize = 4;

// Quotes inside JSON strings are escaped, so these match only member names.
static MANAGED_FIELDS: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#","managedFields":["#));
static UID: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#","uid":""#));
static STATUS: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#","status":{"#));
static CONTROLLER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#""controller":true,"kind":"#));

/// Returns whether an encoded object has an owner reference to a controller.
pub fn has_controller(body: &[u8]) -> bool {
    CONTROLLER.find(body).is_some_and(|offset| object::metadata_range(body).contains(&offset))
}

/// Returns whether objects of this kind have a history.
pub fn is_tracked(kind: &Kind) -> bool {
    !kind.storage_kind().is("", "events") && !kind.is("coordination.k8s.io", "leases")
}

/// Returns whether `status` is left out. Without a status subresource it is an ordinary field.
pub fn omits_status(kind: &Kind) -> bool {
    kind.row.has_subresource(Sub::Status)
}

pub fn strip_untracked(object: &mut Value, omits_status: bool) {
    if omits_status && let Some(members) = object.as_object_mut() {
        members.remove("status");
    }
    let metadata = meta::metadata_mut(object);
    for field in ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"] {
        metadata.remove(field);
    }
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut) {
        annotations.remove(LAST_APPLIED);
        if annotations.is_empty() {
            metadata.remove("annotations");
        }
    }
}

/// Returns whether two cached encodings differ in more than resourceVersion, managedFields and status.
pub fn has_changed(before: &[u8], after: &[u8], omits_status: bool) -> bool {
    let decode = |body| {
        let mut object = serde_json::from_slice(body).ok()?;
        strip_untracked(&mut object, omits_status);
        Some(object)
    };
    compare_encoded(before, after, omits_status).unwrap_or_else(|| decode(before) != decode(after))
}

/// Returns `None` if either object has an unusual layout.
fn compare_encoded(before: &[u8], after: &[u8], omits_status: bool) -> Option<bool> {
    let ((old_head, old_tail), (new_head, new_tail)) =
        (split_at_managed_fields(before)?, split_at_managed_fields(after)?);
    if old_head != new_head {
        return Some(true);
    }
    if !omits_status {
        return Some(old_tail != new_tail);
    }
    Some(before_status(old_tail)? != before_status(new_tail)?)
}

/// Cuts off the last member if that is `status`, or only the closing brace if the object has no status yet.
fn before_status(tail: &[u8]) -> Option<&[u8]> {
    let without_status = || memchr::memmem::find(tail, br#""status":"#).is_none().then_some(tail.len() - 1);
    Some(&tail[..status_offset(tail).or_else(without_status)?])
}

/// Returns the bytes between resourceVersion and managedFields, and those after managedFields.
fn split_at_managed_fields(body: &[u8]) -> Option<(&[u8], &[u8])> {
    // A cached object starts with kind, apiVersion and resourceVersion. The other members are sorted.
    let body = &body[memchr::memchr_iter(b',', body).nth(2)?..];
    let (head, rest) = body.split_at(MANAGED_FIELDS.find(body)?);
    let tail = &rest[memchr::memchr(b']', rest)?..];
    // `managedFields` sorts before `uid`, so a match after the UID would belong to an embedded object.
    (UID.find(head).is_none() && tail.starts_with(br#"],"name":""#)).then_some((head, tail))
}

/// Returns the offset of the comma before `status`, if that is the last member of the outermost object.
pub fn status_offset(body: &[u8]) -> Option<usize> {
    // Also try the last match, because a CRD has many schema properties named `status` before its own status.
    let last = std::iter::once_with(|| memchr::memmem::rfind(body, STATUS.needle())).flatten();
    STATUS.find_iter(body).take(MAX_STATUS_CANDIDATES).chain(last).find(|offset| {
        let value = &body[offset + STATUS.needle().len() - 1..body.len() - 1];
        serde_json::from_slice::<IgnoredAny>(value).is_ok()
    })
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;
    use serde_json::json;

    use super::*;

    fn random_value(rng: &mut StdRng, depth: usize) -> Value {
        const WORDS: [&str; 7] = ["a", "managedFields", "name", "status", "uid", r#","status":{"#, r#"],"name":""#];
        let word = |rng: &mut StdRng| *WORDS.choose(rng).expect("not empty");
        match rng.random_range(0..=depth * 2) {
            0 => word(rng).into(),
            1 => json!([random_value(rng, depth - 1)]),
            _ => (0..3).map(|_| (word(rng), random_value(rng, depth - 1))).collect(),
        }
    }

    #[test]
    fn the_status_is_found_after_many_nested_ones() {
        let body = json!({"spec": vec![json!({"a": 1, "status": {}}); 10], "status": {}}).to_string();
        assert_eq!(status_offset(body.as_bytes()), Some(body.len() - r#","status":{}}"#.len()));
    }

    #[test]
    fn comparing_bytes_agrees_with_comparing_decoded_objects() {
        let (rng, mut fast) = (&mut StdRng::seed_from_u64(1), 0);
        let change = |object: &mut Value, rng: &mut StdRng| match rng.random_range(0..16) {
            0 => object["zone"] = random_value(rng, 2),
            1 => object["metadata"]["managedFields"] = Value::Null,
            2..5 => object["metadata"]["managedFields"] = json!([{"manager": random_value(rng, 0)}]),
            5..7 => object["metadata"]["annotations"] = json!({"a": random_value(rng, 0)}),
            7 => object["metadata"]["ownerReferences"] = json!([{"name": "o", "uid": random_value(rng, 0)}]),
            8..12 => object["spec"] = random_value(rng, 3),
            _ => object["status"] = random_value(rng, 3),
        };
        for _ in 0..1000 {
            let metadata = json!({"name": "n", "uid": "u", "managedFields": [{}]});
            let mut before = json!({"kind": "K", "apiVersion": "v1", "metadata": metadata, "status": {}});
            (0..4).for_each(|_| change(&mut before, rng));
            let (mut after, omits_status) = (before.clone(), rng.random());
            change(&mut after, rng);
            let [old, new] = [(&before, 9), (&after, 10)].map(|(o, at)| object::with_revision(&object::encode(o), at));
            strip_untracked(&mut before, omits_status);
            strip_untracked(&mut after, omits_status);
            assert_eq!(has_changed(&old, &new, omits_status), before != after, "{old:?}\n{new:?}");
            fast += usize::from(compare_encoded(&old, &new, omits_status).is_some());
        }
        assert!(fast > 300, "only {fast} comparisons avoided decoding");
    }
}
