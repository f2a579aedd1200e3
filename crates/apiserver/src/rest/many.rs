//! Lists, written while they are sent, an object at a time: what goes out as it is kept is shared, what is printed is made
//! just then. However long a list is, it takes no memory of its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::table::{Cells, Resource};
use bytes::Bytes;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::present::{Include, Table};
use super::yaml;
use crate::cache::Entry;
use crate::catalog::Kind;
use crate::http::parts::Parts;
use crate::http::reply::Payload;
use crate::object;

const KEPT: &str = "an entry's body was parsed when the entry was made";
const ENCODES: &str = "API types have string keys and encode into memory";

/// Objects as they are kept, between commas. The list says of which kind they are, so they do not, but for custom ones, as
/// upstream has it.
pub fn objects(kind: &Kind, metadata: &Value, items: Vec<Arc<Entry>>) -> Payload {
    let row = &kind.row;
    let (head, tail) = ends(&List::new(&row.list_kind(), &row.api_version(), metadata));
    let type_meta = kind.custom.is_none().then(|| object::type_meta(row));
    let lengths = items.iter().map(|item| 1 + untyped(&item.body, &type_meta).len());
    let length = head.len() + tail.len() + items.len().saturating_sub(1) + lengths.sum::<usize>();
    let braces = std::iter::once(&b"{"[..]).chain(std::iter::repeat(&b",{"[..]));
    let pieces = items.into_iter().zip(braces).flat_map(move |(item, brace)| {
        [Bytes::from_static(brace), item.body.slice_ref(untyped(&item.body, &type_meta))]
    });
    Payload::Parts(Parts::sized(length, around(head, pieces, tail)))
}

/// The same as YAML, of at least one.
pub fn objects_as_yaml(kind: &Kind, metadata: &Value, items: Vec<Arc<Entry>>) -> Payload {
    let (row, is_custom) = (&kind.row, kind.custom.is_some());
    let head = yaml::write(&json!({"apiVersion": row.api_version(), "kind": row.list_kind(), "metadata": metadata}));
    let pieces = items.into_iter().map(move |item| {
        let mut object: Map<String, Value> = item.typed().expect(KEPT);
        object.retain(|name, _| is_custom || !matches!(name.as_str(), "kind" | "apiVersion"));
        yaml::write(&Value::Array(vec![object.into()])).into()
    });
    Parts::written([head.into(), Bytes::from_static(b"items:\n")].into_iter().chain(pieces))
}

/// What follows the brace of an object, and its kind and version where these are left out.
fn untyped<'a>(body: &'a [u8], type_meta: &Option<String>) -> &'a [u8] {
    type_meta.as_ref().and_then(|known| body.strip_prefix(known.as_bytes())).unwrap_or(&body[1..])
}

/// A list without items, which are the last of its fields.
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

/// What stands before and behind the items, from the same list without any.
fn ends(empty: &impl Serialize) -> (Bytes, Bytes) {
    let mut written = serde_json::to_vec(empty).expect(ENCODES);
    written.push(b'\n');
    let head = Bytes::from(written);
    let items = head.len() - b"]}\n".len();
    (head.slice(..items), head.slice(items..))
}

fn around(head: Bytes, pieces: impl Iterator<Item = Bytes>, tail: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::once(head).chain(pieces).chain(std::iter::once(tail))
}

/// Items that are written when it is their turn.
fn written(
    empty: &impl Serialize,
    items: Vec<Arc<Entry>>,
    mut write: impl FnMut(&Entry, &mut Vec<u8>) + Send + 'static,
) -> Payload {
    let (head, tail) = ends(empty);
    let pieces = items.into_iter().enumerate().map(move |(at, item)| {
        let mut out = if at == 0 { Vec::new() } else { vec![b','] };
        write(&item, &mut out);
        Bytes::from(out)
    });
    Parts::written(around(head, pieces, tail))
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Partial<'a> {
    kind: &'static str,
    api_version: &'static str,
    metadata: &'a RawValue,
}

impl<'a> Partial<'a> {
    pub fn new(metadata: &'a RawValue, api_version: &'static str) -> Self {
        Self { kind: "PartialObjectMetadata", api_version, metadata }
    }
}

/// A `PartialObjectMetadataList`.
pub fn metadata(api_version: &'static str, list: &Value, items: Vec<Arc<Entry>>) -> Payload {
    let list = List::new("PartialObjectMetadataList", api_version, list);
    written(&list, items, move |entry, out| {
        serde_json::to_writer(out, &Partial::new(entry.metadata(), api_version)).expect(ENCODES)
    })
}

#[derive(Serialize)]
struct Row<'a> {
    cells: Vec<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<Shown<'a>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Shown<'a> {
    Metadata(Partial<'a>),
    Object(&'a RawValue),
}

/// The members of an object, none of them decoded.
type Members<'a> = BTreeMap<String, &'a RawValue>;

pub fn table(
    kind: &Arc<Kind>,
    api_version: &'static str,
    list: Value,
    items: Vec<Arc<Entry>>,
    now: Timestamp,
    include: Include,
) -> Payload {
    let empty = Table::new(&kind.row, api_version, list, Vec::<()>::new());
    let kind = kind.clone();
    written(&empty, items, move |entry, out| {
        let members: Members = serde_json::from_slice(&entry.body).expect(KEPT);
        let object = match include {
            Include::None => None,
            Include::Metadata => {
                members.get("metadata").map(|metadata| Shown::Metadata(Partial::new(metadata, api_version)))
            }
            Include::Object => Some(Shown::Object(serde_json::from_slice(&entry.body).expect(KEPT))),
        };
        let row = Row { cells: kind.row.cells(&printed(&kind.row, members), now), object };
        serde_json::to_writer(out, &row).expect(ENCODES);
    })
}

/// What printers read of an object. Who owns which field takes as long to decode as all the rest, and no printer of ours
/// looks at it.
fn printed(row: &Resource, members: Members) -> Value {
    let anything = row.printer.as_ref().is_some_and(|printer| matches!(printer.cells, Cells::Paths(_)));
    let decode = |raw: &RawValue| serde_json::from_str::<Value>(raw.get()).expect(KEPT);
    let metadata = |raw: &RawValue| {
        let fields: Members = serde_json::from_str(raw.get()).expect(KEPT);
        let fields = fields.into_iter().filter(|(name, _)| *name != "managedFields");
        fields.map(|(name, raw)| (name, decode(raw))).collect()
    };
    let member = |(name, raw): (String, &RawValue)| {
        let value = if name == "metadata" && !anything { metadata(raw) } else { decode(raw) };
        (name, value)
    };
    members.into_iter().map(member).collect()
}
