//! Encodes lists while they are sent, one object at a time. Cached bytes are shared, and table rows are printed on
//! demand, so a list of any length needs no memory of its own.

use apiserver_model::catalog::Kind;
use apiserver_model::http::parts::ChunkedBody;
use apiserver_model::http::reply::Payload;
use apiserver_model::http::yaml;
use apiserver_model::object;
use apiserver_storage::cache::{Detail, Entry, Items};
use bytes::Bytes;
use features::Version;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

use crate::response::{IncludeObject, Table};

const ENCODE_EXPECTATION: &str = "API types have string keys and encode into memory";

/// Encodes a JSON list from the cached bytes. As in upstream, items omit `kind` and `apiVersion`, except for custom
/// resources.
pub fn objects_as_json(kind: &Kind, metadata: &Value, items: Items) -> Payload {
    let row = &kind.row;
    let (head, tail) = head_and_tail(&List::new(&row.list_kind(), &row.api_version(), metadata));
    let type_meta = kind.custom.is_none().then(|| object::type_meta(row));
    let length = (!items.is_packed()).then(|| {
        let objects = items.sum_by(|item| 1 + without_type_meta(&item.body, &type_meta).len());
        head.len() + tail.len() + items.len().saturating_sub(1) + objects
    });
    let braces = std::iter::once(&b"{"[..]).chain(std::iter::repeat(&b",{"[..]));
    let pieces = items.zip(braces).flat_map(move |(item, brace)| {
        [Bytes::from_static(brace), item.body.slice_ref(without_type_meta(&item.body, &type_meta))]
    });
    match length {
        Some(length) => Payload::Parts(ChunkedBody::sized(length, wrap_items(head, pieces, tail))),
        None => ChunkedBody::unsized_payload(wrap_items(head, pieces, tail)),
    }
}

/// Like [`objects_as_json`], in YAML. The list must not be empty.
pub fn objects_as_yaml(kind: &Kind, metadata: &Value, items: Items) -> Payload {
    let (row, is_custom) = (&kind.row, kind.custom.is_some());
    let head = yaml::write(&json!({"apiVersion": row.api_version(), "kind": row.list_kind(), "metadata": metadata}));
    let pieces = items.map(move |item| {
        item.yaml(|mut object| {
            if let Some(members) = object.as_object_mut().filter(|_| !is_custom) {
                members.retain(|name, _| !matches!(name.as_str(), "kind" | "apiVersion"));
            }
            yaml::write(&Value::Array(vec![object]))
        })
    });
    ChunkedBody::unsized_payload([head.into(), Bytes::from_static(b"items:\n")].into_iter().chain(pieces))
}

/// Returns an object after its opening brace, without `kind` and `apiVersion` if `type_meta` is given.
fn without_type_meta<'a>(body: &'a [u8], type_meta: &Option<String>) -> &'a [u8] {
    type_meta.as_ref().and_then(|known| body.strip_prefix(known.as_bytes())).unwrap_or(&body[1..])
}

/// A list with empty `items`, which is its last field.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct List<'a> {
    kind: &'a str,
    api_version: &'a str,
    metadata: &'a Value,
    items: [(); 0],
}

impl<'a> List<'a> {
    fn new(kind: &'a str, api_version: &'a str, metadata: &'a Value) -> Self {
        Self { kind, api_version, metadata, items: [] }
    }
}

/// Returns the bytes before and after the items, taken from an encoding of the empty list.
fn head_and_tail(empty: &impl Serialize) -> (Bytes, Bytes) {
    let mut written = serde_json::to_vec(empty).expect(ENCODE_EXPECTATION);
    written.push(b'\n');
    let head = Bytes::from(written);
    let items = head.len() - b"]}\n".len();
    (head.slice(..items), head.slice(items..))
}

fn wrap_items(head: Bytes, pieces: impl Iterator<Item = Bytes>, tail: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::once(head).chain(pieces).chain(std::iter::once(tail))
}

/// Streams items that are assembled on demand from a prefix, a part of the cached object, and closing braces.
fn stream_assembled_items(
    empty: &impl Serialize,
    items: Items,
    write: impl Fn(&Entry, &mut String) -> (Bytes, &'static str) + Send + 'static,
) -> Payload {
    let (head, tail) = head_and_tail(empty);
    let pieces = items.enumerate().flat_map(move |(at, item)| {
        let mut text = String::with_capacity(256);
        text.extend((at > 0).then_some(','));
        let (shared, end) = write(&item, &mut text);
        [text.into(), shared, end.into()]
    });
    ChunkedBody::unsized_payload(wrap_items(head, pieces, tail))
}

/// Returns the JSON that precedes the metadata in a `PartialObjectMetadata`.
pub fn partial_metadata_prefix(api_version: &str) -> [&str; 3] {
    [r#"{"kind":"PartialObjectMetadata","apiVersion":""#, api_version, r#"","metadata":"#]
}

pub fn partial_metadata_list(api_version: &'static str, list: &Value, items: Items) -> Payload {
    let items = items.with_detail(Detail::Metadata);
    stream_assembled_items(&List::new("PartialObjectMetadataList", api_version, list), items, move |entry, text| {
        text.extend(partial_metadata_prefix(api_version));
        (entry.metadata(), "}")
    })
}

/// Returns the only StorageClass that a table shows as the default. Before 1.37, it shows all that are marked.
fn effective_default_class(kind: &Kind, items: &Items) -> Option<String> {
    if kind.features.version() < Version::V1_37 || !kind.is("storage.k8s.io", "storageclasses") {
        return None;
    }
    api::printers::storage::effective_default_class(items.clone().map(|class| class.value()))
}

pub fn table(
    kind: &Kind,
    api_version: &'static str,
    list: Value,
    items: Items,
    now: Timestamp,
    include: IncludeObject,
) -> Payload {
    let (row, default_class) = (kind.row.clone(), effective_default_class(kind, &items));
    let items = items.with_detail(if include == IncludeObject::Object { Detail::Whole } else { Detail::TableRow });
    stream_assembled_items(&Table::new(&row, api_version, list, [(); 0]), items, move |entry, text| {
        text.push_str(r#"{"cells":"#);
        if default_class.as_ref().is_some_and(|name| name != entry.name()) {
            // The printer finds the default class by its annotations.
            let mut class = entry.value();
            api::meta::metadata_mut(&mut class).remove("annotations");
            row.table_line(&class).write(now, text);
        } else {
            entry.table_row(&row).write(now, text);
        }
        text.push_str(r#","object":"#);
        match include {
            IncludeObject::None => (Bytes::new(), "null}"),
            IncludeObject::Object => (entry.body.clone(), "}"),
            IncludeObject::Metadata => {
                text.extend(partial_metadata_prefix(api_version));
                (entry.metadata(), "}}")
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;
    use std::sync::Arc;

    use apiserver_model::catalog::Catalog;
    use apiserver_model::http::accept::META_V1;
    use apiserver_model::object::EventType;

    use super::*;

    #[test]
    fn lists_send_the_memory_of_the_cache() {
        const ITEMS: usize = 5000;
        let catalog = Catalog::builtin();
        let kind = catalog.find("", "v1", "events").expect("built in");
        let stored =
            object::encode(&json!({"kind": "Event", "apiVersion": "v1", "metadata": {"name": "a", "uid": "u"}}));
        let entry = Arc::new(Entry::decode(kind, EventType::Added, "n/a", &stored, 1).expect("an event").0);
        let items = || Items::from(vec![entry.clone(); ITEMS]);
        let table = |include| table(kind, META_V1, json!({}), items(), Timestamp::UNIX_EPOCH, include);
        let plain = [objects_as_json(kind, &json!({}), items()), partial_metadata_list(META_V1, &json!({}), items())];
        for list in plain.into_iter().chain([IncludeObject::Metadata, IncludeObject::Object].map(table)) {
            let Payload::Parts(parts) = list else { panic!("it was written whole") };
            let pieces: Vec<Bytes> = parts.collect();
            serde_json::from_slice::<Value>(&pieces.concat()).expect("JSON");
            assert_eq!(
                pieces.iter().filter(|piece| entry.body.as_ptr_range().contains(&piece.as_ptr())).count(),
                ITEMS
            );
        }
        assert!(matches!(entry.table_row(&kind.row), Cow::Borrowed(_)), "the cells were made once");
    }
}
