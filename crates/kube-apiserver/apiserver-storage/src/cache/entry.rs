//! One cached object: its bytes, and the fields that selectors, authorizers and keys need, parsed once.

pub(super) mod index;
mod strings;

use std::borrow::Cow;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use api::table::EncodedCells;
use api::table::Resource;
use apiserver_model::catalog::Kind;
use apiserver_model::http::wire;
use apiserver_model::object::{self, EventType};
use bytes::Bytes;
use schema::Node;
use serde_json::Value;

use self::strings::Strings;
use super::encodings::{CachedEncoding, PerResourceCache, Reservation};
use super::outline;

type Text = Box<str>;

/// An object gets a summary if it is at least this many times as large.
const MIN_SUMMARY_RATIO: usize = 8;

const PARSE_EXPECTATION: &str = "an entry's body was parsed when the entry was made";

#[derive(Debug)]
pub struct Entry {
    /// `namespace/name`, or only the name for a cluster-scoped object.
    pub key: Text,
    pub uid: Text,
    pub revision: u64,
    /// Alternating keys and values, sorted by key.
    labels: Option<Arc<Strings>>,
    /// The values of the selectable fields, in the order of the resource's `selectable` list.
    pub fields: Box<[Text]>,
    /// The object as it is served.
    pub body: Bytes,
    /// Whether the object differs from its stored form, because its CRD has changed since it was written.
    pub is_outdated: bool,
    encodings: Encodings,
}

#[derive(Debug, Default)]
struct Encodings {
    small: OnceLock<Arc<SmallEncodings>>,
    message: CachedEncoding,
    partial_message: CachedEncoding,
    yaml: CachedEncoding,
    converted: PerResourceCache<(Arc<Entry>, Reservation)>,
}

/// The forms that are kept even while the body is compressed.
#[derive(Debug, Default)]
struct SmallEncodings {
    /// The position of the metadata in the body.
    metadata: OnceLock<Range<usize>>,
    line: PerResourceCache<EncodedCells>,
}

impl Entry {
    /// Parses a stored value. Also returns its watch frame, which shares memory with the entry's body.
    pub fn decode(
        kind: &Kind,
        event_type: EventType,
        key: &str,
        stored: &[u8],
        revision: u64,
    ) -> Result<(Self, Bytes), serde_json::Error> {
        let parsed = if kind.custom.is_some() {
            serde_json::from_slice(stored)?
        } else {
            outline::decode_without_lists(stored)?
        };
        let refreshed = kind.apply_current_schema(&parsed);
        let reencoded = refreshed.as_ref().map(object::encode);
        let (frame, body) = object::watch_frame(event_type, reencoded.as_deref().unwrap_or(stored), revision);
        let is_outdated = refreshed.is_some();
        Ok((Self { is_outdated, ..Self::new(kind, key, revision, body, &refreshed.unwrap_or(parsed)) }, frame))
    }

    /// Rebuilds an entry of a built-in kind from its body.
    pub(super) fn from_body(kind: &Kind, key: &str, revision: u64, body: Bytes) -> Self {
        let parsed = outline::decode_without_lists(&body).expect(PARSE_EXPECTATION);
        Self::new(kind, key, revision, body, &parsed)
    }

    fn new(kind: &Kind, key: &str, revision: u64, body: Bytes, parsed: &Value) -> Self {
        let metadata = &parsed["metadata"];
        let labels = metadata["labels"].as_object().map(|all| {
            let mut pairs =
                Vec::from_iter(all.iter().map(|(key, value)| [key.as_str(), value.as_str().unwrap_or_default()]));
            pairs.sort_unstable();
            Arc::new(Strings::new(pairs.as_flattened().iter().copied()))
        });
        Self {
            key: key.into(),
            uid: metadata["uid"].as_str().unwrap_or_default().into(),
            revision,
            labels,
            fields: kind.row.selectable.iter().map(|(_, field)| field.read(parsed).into_boxed_str()).collect(),
            body,
            is_outdated: false,
            encodings: Encodings::default(),
        }
    }

    fn small_encodings(&self) -> &Arc<SmallEncodings> {
        self.encodings.small.get_or_init(Arc::default)
    }

    pub fn namespace(&self) -> &str {
        self.key.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    pub fn name(&self) -> &str {
        self.key.split_once('/').map_or(&*self.key, |(_, name)| name)
    }

    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.as_ref()?.value(key)
    }

    /// Returns whether the body contains `text`, so that callers can skip decoding objects that do not.
    pub fn body_contains(&self, text: &str) -> bool {
        std::str::from_utf8(&self.body).is_ok_and(|body| body.contains(text))
    }

    /// Returns a copy of the entry with another body.
    pub fn with_body(&self, body: Bytes) -> Self {
        Self {
            key: self.key.clone(),
            uid: self.uid.clone(),
            revision: self.revision,
            labels: self.labels.clone(),
            fields: self.fields.clone(),
            body,
            is_outdated: self.is_outdated,
            encodings: Encodings::default(),
        }
    }

    /// Returns a copy whose body ends after the metadata, unless the metadata is much of the body.
    pub(super) fn summary(&self) -> Option<Self> {
        let end = object::metadata_range(&self.body).end;
        (end <= self.body.len() / MIN_SUMMARY_RATIO).then(|| self.with_body([&self.body[..end], b"}"].concat().into()))
    }

    /// Gives a summary the Table row of the `whole` object, if it has none. Returns whether it has the right one now.
    pub(super) fn adopt_table_row(&self, row: &Arc<Resource>, whole: impl FnOnce() -> Arc<Self>) -> bool {
        let line = &self.small_encodings().line;
        if line.get(row).is_none() {
            line.set_if_empty(row, row.table_line(&whole().value()));
        }
        line.get(row).is_some()
    }

    /// Returns the object in the API version of `row`, if that conversion is cached.
    pub fn converted(&self, row: &Arc<Resource>) -> Option<Arc<Self>> {
        self.encodings.converted.get(row).map(|(entry, _)| entry.clone())
    }

    /// Makes an entry from `value`, the object in the API version of `row`, whose selectable fields may differ.
    pub(crate) fn cache_converted(&self, row: &Arc<Resource>, value: &Value) -> Arc<Self> {
        let fields = row.selectable.iter().map(|(_, field)| field.read(value).into_boxed_str()).collect();
        let entry = Arc::new(Self { fields, ..self.with_body(object::encode_served(value)) });
        if let Some(share) = Reservation::take(entry.body.len() + size_of::<Self>()) {
            self.encodings.converted.set_if_empty(row, (entry.clone(), share));
        }
        entry
    }

    /// Returns the object in the API version of `kind`, unless converting it needs a webhook.
    pub fn served_as(self: &Arc<Self>, kind: &Kind) -> Arc<Self> {
        if !kind.converts_locally() {
            return self.clone();
        }
        self.converted(&kind.row).unwrap_or_else(|| self.cache_converted(&kind.row, &kind.served(self.value())))
    }

    /// Returns the object's cells in a Table response.
    pub fn table_row(&self, row: &Arc<Resource>) -> Cow<'_, EncodedCells> {
        if let Some(line) = self.small_encodings().line.get(row) {
            return Cow::Borrowed(line);
        }
        let line = row.table_line(&self.value());
        // Cache only rows smaller than the object. A CRD's printer columns can repeat the whole object many times.
        if line.size() < self.body.len() {
            self.small_encodings().line.set_if_empty(row, line.clone());
        }
        Cow::Owned(line)
    }

    /// Returns the object as the protobuf message that the schema `node` describes.
    pub fn protobuf_message(&self, node: &Node) -> Bytes {
        self.encodings.message.get(|| protobuf::encode(&self.body, node).expect(PARSE_EXPECTATION))
    }

    pub fn message_length(&self, node: &Node) -> usize {
        self.encodings.message.length(|| protobuf::encode(&self.body, node).expect(PARSE_EXPECTATION))
    }

    /// Returns the object's `PartialObjectMetadata` as a protobuf message.
    pub fn metadata_message(&self) -> Bytes {
        self.encodings.partial_message.get(|| wire::partial_object_metadata(&self.metadata()))
    }

    pub fn metadata_message_length(&self) -> usize {
        self.encodings.partial_message.length(|| wire::partial_object_metadata(&self.metadata()))
    }

    /// Returns the object as a YAML list item, encoded by `write`.
    pub fn yaml(&self, write: impl FnOnce(Value) -> Vec<u8>) -> Bytes {
        self.encodings.yaml.get(|| write(self.value()))
    }

    /// Returns the `metadata` part of the body.
    pub fn metadata(&self) -> Bytes {
        self.body.slice(self.small_encodings().metadata.get_or_init(|| object::metadata_range(&self.body)).clone())
    }

    /// Decodes the object. The result is not cached.
    pub fn value(&self) -> Value {
        serde_json::from_str(std::str::from_utf8(&self.body).expect(PARSE_EXPECTATION)).expect(PARSE_EXPECTATION)
    }

    /// Decodes the object without its lists, which is much faster.
    pub fn outline(&self) -> Value {
        outline::decode_without_lists(&self.body).expect(PARSE_EXPECTATION)
    }

    pub fn typed<T: serde::de::DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        codec::from_slice(&self.body)
    }
}

/// One change, as watchers see it.
#[derive(Debug)]
pub struct Event {
    pub event_type: EventType,
    /// The object after the change. For a deletion, its last state with the revision of the deletion.
    pub entry: Arc<Entry>,
    pub previous: Option<Arc<Entry>>,
    pub revision: u64,
    /// The JSON frame for watchers whose selector matches the object both before and after the change.
    pub frame: Bytes,
    /// The same frame in protobuf.
    message_frame: OnceLock<Bytes>,
}

impl Event {
    pub fn new(
        event_type: EventType,
        entry: Arc<Entry>,
        previous: Option<Arc<Entry>>,
        revision: u64,
        frame: Bytes,
    ) -> Self {
        Self { event_type, entry, previous, revision, frame, message_frame: OnceLock::new() }
    }

    pub fn message_frame(&self, kind: &Kind, node: &Node) -> &Bytes {
        self.message_frame.get_or_init(|| message_frame(self.event_type, &self.entry, kind, node))
    }

    pub fn deleted(previous: Arc<Entry>, revision: u64) -> Self {
        let body = object::at_revision(&previous.body, revision);
        let frame = object::frame_from_served(EventType::Deleted, &body);
        let entry = Arc::new(Entry { revision, ..previous.with_body(object::unframe(EventType::Deleted, &frame)) });
        Self::new(EventType::Deleted, entry, Some(previous), revision, frame)
    }

    /// Returns the number of bytes that this event keeps in memory.
    pub fn retained_bytes(&self) -> usize {
        self.frame.len() + self.previous.as_ref().map_or(0, |p| p.body.len())
    }
}

/// Encodes an object as a frame of a protobuf watch.
pub fn message_frame(event_type: EventType, entry: &Entry, kind: &Kind, node: &Node) -> Bytes {
    let row = &kind.row;
    let object = protobuf::wrap_in_envelope(&row.api_version(), &row.kind, &entry.protobuf_message(node));
    protobuf::watch_frame(event_type.name(), &object).into()
}
