//! Answers as protobuf: any JSON object, whole lists from what their objects keep encoded, and frames of watches.

use std::sync::Arc;

use bytes::Bytes;
use schema::{Gvk, Node, Schemas, Shape};
use serde_json::Value;

use crate::busy;
use crate::cache::Entry;
use crate::catalog::Kind;
use crate::http::accept::META_V1_BETA1;
use crate::http::parts::Parts;
use crate::http::reply::Payload;

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
/// Of every list's message.
const METADATA: u32 = 1;
const ITEMS: u32 = 2;
/// Other requests do not wait while more than these are encoded.
const MANY_ITEMS: usize = 1000;

/// An object in its envelope; `None` for a kind that has no message.
pub fn object(value: &Value) -> Option<Vec<u8>> {
    let text = |field: &str| value.get(field).and_then(Value::as_str);
    let (version, kind) = (text("apiVersion")?, text("kind")?);
    Some(protobuf::wrap(version, kind, &message(value, version, kind)?))
}

fn message(value: &Value, version: &str, kind: &str) -> Option<Vec<u8>> {
    if kind == "PartialObjectMetadata" {
        return Some(protobuf::field(METADATA, &encoded(&value["metadata"], &named(OBJECT_META)?)?));
    }
    let schemas = Schemas::builtin();
    let node = schemas.get(&Gvk::from_type(version, kind)).filter(|node| protobuf::has_form(node))?;
    encoded(value, node)
}

fn encoded(value: &Value, node: &Node) -> Option<Vec<u8>> {
    protobuf::encode(value.to_string().as_bytes(), node).ok()
}

/// A type that is no kind, by its name.
fn named(definition: &str) -> Option<Node> {
    let definition = Schemas::builtin().definition(definition)?.clone();
    Some(Node { shape: Shape::Ref(definition), description: None })
}

/// A list in its envelope, whose objects are sent as they keep them; `None` for a kind that has no message.
pub fn list(kind: &Arc<Kind>, metadata: &Value, items: &[Arc<Entry>]) -> Option<Payload> {
    let node = kind.message.clone()?;
    let length = items_length(items, |entry| entry.message_length(&node));
    let messages = Vec::from(items).into_iter().map(move |entry| entry.message(&node));
    enveloped(&kind.row.api_version(), &kind.row.list_kind(), metadata, length, messages)
}

/// A `PartialObjectMetadataList`.
pub fn metadata_list(version: &str, metadata: &Value, items: &[Arc<Entry>]) -> Option<Payload> {
    let length = items_length(items, Entry::partial_message_length);
    let messages = Vec::from(items).into_iter().map(|entry| entry.partial_message());
    enveloped(version, "PartialObjectMetadataList", metadata, length, messages)
}

/// The message of a `PartialObjectMetadata`.
pub fn partial(metadata: &[u8]) -> Vec<u8> {
    let node = named(OBJECT_META).expect("it is built in");
    protobuf::field(METADATA, &protobuf::encode(metadata, &node).expect("it is a JSON object"))
}

/// What stands before an item of this length.
fn before(number: u32, length: usize) -> Vec<u8> {
    let mut head = Vec::with_capacity(6);
    protobuf::field_head(number, length, &mut head);
    head
}

fn items_length(items: &[Arc<Entry>], length: impl Fn(&Entry) -> usize) -> usize {
    let sum = || items.iter().map(|entry| length(entry)).map(|length| before(ITEMS, length).len() + length).sum();
    if items.len() > MANY_ITEMS { busy::apart(sum) } else { sum() }
}

fn enveloped(
    version: &str,
    kind: &str,
    metadata: &Value,
    items_length: usize,
    messages: impl Iterator<Item = Bytes> + Send + 'static,
) -> Option<Payload> {
    // That one list had its items before it had metadata.
    let (of_metadata, of_items) = if version == META_V1_BETA1 { (ITEMS, METADATA) } else { (METADATA, ITEMS) };
    let metadata = protobuf::field(of_metadata, &encoded(metadata, &named(LIST_META)?)?);
    let mut head = protobuf::envelope_head(version, kind, metadata.len() + items_length);
    head.extend(metadata);
    let pieces = messages.flat_map(move |message| [before(of_items, message.len()).into(), message]);
    Some(Payload::Parts(Parts::sized(head.len() + items_length, std::iter::once(head.into()).chain(pieces))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::catalog::Catalog;
    use crate::http::accept::META_V1;
    use crate::object::{self as json_object, EventType};

    fn raw(bytes: &[u8], kind: &str) -> Vec<u8> {
        let unknown = protobuf::envelope(bytes).expect("an envelope");
        assert_eq!(unknown.kind, kind);
        unknown.raw.to_vec()
    }

    #[test]
    fn a_list_is_made_of_the_messages_of_its_objects() {
        let catalog = Catalog::builtin();
        let kind = catalog.find("", "v1", "configmaps").expect("built in");
        let entry = |name: &str| {
            let object =
                json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": name}, "data": {"k": "v"}});
            let stored = json_object::encode(&object);
            Arc::new(Entry::decode(kind, EventType::Added, name, &stored, 7).expect("JSON").0)
        };
        let entries = [entry("a"), entry("b")];
        let metadata = json!({"resourceVersion": "9", "remainingItemCount": 3});
        let Some(Payload::Parts(pieces)) = list(kind, &metadata, &entries) else { panic!("a list in parts") };
        let pieces: Vec<Bytes> = pieces.collect();
        assert!(raw(&pieces.concat(), "ConfigMapList").ends_with(&pieces[4]));
        let node = kind.message.as_ref().expect("a message");
        assert_eq!(protobuf::decode(&pieces[4], node).expect("a message")["metadata"], entries[1].value()["metadata"]);
        assert_eq!(entries[0].message(node).as_ptr(), pieces[2].as_ptr(), "no object is copied");

        let Some(Payload::Parts(pieces)) = metadata_list(META_V1, &metadata, &entries) else {
            panic!("a list in parts")
        };
        let pieces: Vec<Bytes> = pieces.collect();
        assert!(raw(&pieces.concat(), "PartialObjectMetadataList").ends_with(&pieces[4]));
        let last = Value::Object(protobuf::decode(&pieces[4], node).expect("a message"));
        assert_eq!(last, json!({"metadata": {"name": "b", "resourceVersion": "7"}}));
    }

    #[test]
    fn metadata_alone_and_kinds_without_a_message() {
        let partial =
            json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": {"name": "a"}});
        assert_eq!(raw(&object(&partial).expect("bytes"), "PartialObjectMetadata"), b"\x0a\x03\x0a\x01a");
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": 404});
        assert!(object(&status).is_some());
        assert_eq!(object(&json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": []})), None);
        assert_eq!(object(&json!({})), None);
        assert_eq!(object(&json!({"kind": "BoatList", "apiVersion": "x.io/v1", "metadata": {}, "items": []})), None);
    }
}
