//! Protobuf encoding of lists, from the messages that the watch cache holds.

use std::sync::Arc;

use apiserver_model::blocking;
use apiserver_model::catalog::Kind;
use apiserver_model::http::accept::META_V1_BETA1;
use apiserver_model::http::parts::ChunkedBody;
use apiserver_model::http::reply::Payload;
use apiserver_model::http::wire::{METADATA, encode_with_schema, schema_by_name};
use apiserver_storage::cache::{Detail, Entry, Items};
use bytes::Bytes;
use serde_json::Value;

const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
const ITEMS: u32 = 2;
/// Longer lists are encoded off the async workers, so that other requests do not wait.
const MAX_INLINE_ITEMS: usize = 1000;

/// Encodes a list in its envelope from the cached messages. Returns `None` if the kind has no protobuf form.
pub fn list(kind: &Arc<Kind>, metadata: &Value, items: &Items) -> Option<Payload> {
    let node = kind.message.clone()?;
    let length = items_length(items, |entry| entry.message_length(&node));
    let messages = items.clone().map(move |entry| entry.protobuf_message(&node));
    list_envelope(&kind.row.api_version(), &kind.row.list_kind(), metadata, length, messages)
}

/// Encodes the items as a `PartialObjectMetadataList`.
pub fn metadata_list(version: &str, metadata: &Value, items: &Items) -> Option<Payload> {
    let items = items.clone().with_detail(Detail::Metadata);
    let length = items_length(&items, Entry::metadata_message_length);
    let messages = items.map(|entry| entry.metadata_message());
    list_envelope(version, "PartialObjectMetadataList", metadata, length, messages)
}

/// Returns the tag and length prefix of an item.
fn item_prefix(number: u32, length: usize) -> Vec<u8> {
    let mut head = Vec::with_capacity(6);
    protobuf::field_head(number, length, &mut head);
    head
}

fn items_length(items: &Items, length: impl Fn(&Entry) -> usize) -> usize {
    let with_head = |length: usize| item_prefix(ITEMS, length).len() + length;
    let sum = || items.sum_by(|entry| with_head(length(entry)));
    if items.len() > MAX_INLINE_ITEMS { blocking::run_blocking(sum) } else { sum() }
}

fn list_envelope(
    version: &str,
    kind: &str,
    metadata: &Value,
    items_length: usize,
    messages: impl Iterator<Item = Bytes> + Send + 'static,
) -> Option<Payload> {
    // In v1beta1, this list has its items in field 1 and its metadata in field 2.
    let (of_metadata, of_items) = if version == META_V1_BETA1 { (ITEMS, METADATA) } else { (METADATA, ITEMS) };
    let metadata = protobuf::field(of_metadata, &encode_with_schema(metadata, &schema_by_name(LIST_META)?)?);
    let mut head = protobuf::envelope_head(version, kind, metadata.len() + items_length);
    head.extend(metadata);
    let pieces = messages.flat_map(move |message| [item_prefix(of_items, message.len()).into(), message]);
    Some(Payload::Parts(ChunkedBody::sized(head.len() + items_length, std::iter::once(head.into()).chain(pieces))))
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::http::accept::META_V1;
    use apiserver_model::object::{self, EventType};
    use serde_json::json;

    use super::*;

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
            let stored = object::encode(&object);
            Arc::new(Entry::decode(kind, EventType::Added, name, &stored, 7).expect("JSON").0)
        };
        let entries = [entry("a"), entry("b")];
        let metadata = json!({"resourceVersion": "9", "remainingItemCount": 3});
        let Some(Payload::Parts(pieces)) = list(kind, &metadata, &entries.to_vec().into()) else {
            panic!("a list in parts")
        };
        let pieces: Vec<Bytes> = pieces.collect();
        assert!(raw(&pieces.concat(), "ConfigMapList").ends_with(&pieces[4]));
        let node = kind.message.as_ref().expect("a message");
        assert_eq!(protobuf::decode(&pieces[4], node).expect("a message")["metadata"], entries[1].value()["metadata"]);
        assert_eq!(entries[0].protobuf_message(node).as_ptr(), pieces[2].as_ptr(), "no object is copied");

        let Some(Payload::Parts(pieces)) = metadata_list(META_V1, &metadata, &entries.to_vec().into()) else {
            panic!("a list in parts")
        };
        let pieces: Vec<Bytes> = pieces.collect();
        assert!(raw(&pieces.concat(), "PartialObjectMetadataList").ends_with(&pieces[4]));
        let last = Value::Object(protobuf::decode(&pieces[4], node).expect("a message"));
        assert_eq!(last, json!({"metadata": {"name": "b", "resourceVersion": "7"}}));
    }
}
