//! Encodes the events, bookmarks and errors of a watch as frames.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use api::ApiError;
use apiserver_model::catalog::Kind;
use apiserver_model::http::accept::{Encoding, Shape};
use apiserver_model::http::{reply, wire};
use apiserver_model::object::{self, EventType};
use apiserver_request::request::Request;
use apiserver_storage::cache::{Detail, Entry, Event, Selection, WatchLost, message_frame};
use bytes::Bytes;
use jiff::Timestamp;
use schema::Node;
use serde_json::{Value, json};

use super::list_encoding::partial_metadata_prefix;
use crate::response::{self, IncludeObject, Table};

const CONTENT_TYPE_PROTOBUF: &str = "application/vnd.kubernetes.protobuf;stream=watch";
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";
const MAX_RECENT_BOOKMARKS: usize = 16;

/// An encoded bookmark, for other watches of the same kind.
struct Bookmark {
    kind: Weak<Kind>,
    /// The revision, and whether the frame is protobuf and ends the initial events.
    variant: (u64, bool, bool),
    frame: Bytes,
}

thread_local! {
    /// Newest first.
    static RECENT_BOOKMARKS: RefCell<VecDeque<Bookmark>> = const { RefCell::new(VecDeque::new()) };
}

/// Encodes objects in the form and media type that one watcher requested.
pub struct Encoder {
    pub kind: Arc<Kind>,
    shape: Shape,
    protobuf: bool,
    include: IncludeObject,
    first: bool,
}

impl Encoder {
    pub fn new(kind: &Arc<Kind>, request: &Request) -> Result<Self, ApiError> {
        let shape = request.accept.shape;
        let protobuf = request.accept.encoding == Encoding::Protobuf;
        Ok(Self { kind: kind.clone(), shape, protobuf, include: IncludeObject::parse(request)?, first: true })
    }

    /// Returns the part of each object that the frames contain.
    pub fn detail(&self) -> Detail {
        if matches!(self.shape, Shape::Metadata(_) | Shape::MetadataList(_)) { Detail::Metadata } else { Detail::Whole }
    }

    pub fn content_type(&self) -> &'static str {
        if self.protobuf { CONTENT_TYPE_PROTOBUF } else { reply::JSON }
    }

    /// Returns the protobuf schema, if whole objects are sent as protobuf.
    fn protobuf_schema(&self) -> Option<&Node> {
        let whole = self.protobuf && self.shape == Shape::Object;
        self.kind.message.as_ref().filter(|_| whole)
    }

    /// Returns the frame of an event, or `None` if the selector matches the object neither before nor after it.
    pub fn event_frame(&mut self, event: &Event, selection: &Selection) -> Option<Bytes> {
        let now = selection.matches(&event.entry);
        let before = event.previous.as_ref().is_some_and(|p| selection.matches(p));
        let kind = match (event.event_type, before, now) {
            (EventType::Deleted, true, _) => EventType::Deleted,
            (EventType::Deleted, false, _) | (_, false, false) => return None,
            (_, false, true) => EventType::Added,
            (_, true, true) => EventType::Modified,
            (_, true, false) => {
                let previous = event.previous.as_ref()?;
                let body = object::at_revision(&previous.body, event.revision);
                return Some(self.entry_frame(EventType::Deleted, &Arc::new(previous.with_body(body))));
            }
        };
        if kind != event.event_type || self.kind.converts_locally() {
            return Some(self.entry_frame(kind, &event.entry));
        }
        match self.protobuf_schema() {
            Some(node) => Some(event.message_frame(&self.kind, node).clone()),
            None if self.sends_cached_bytes() => Some(event.frame.clone()),
            None => Some(self.entry_frame(kind, &event.entry)),
        }
    }

    pub fn entry_frame(&mut self, kind: EventType, entry: &Arc<Entry>) -> Bytes {
        let entry = entry.served_as(&self.kind);
        match (self.shape, self.protobuf_schema()) {
            (Shape::Object, Some(node)) => message_frame(kind, &entry, &self.kind, node),
            (Shape::Object, None) => object::frame_from_served(kind, &entry.body),
            (Shape::Metadata(version) | Shape::MetadataList(version), _) => self.metadata_frame(kind, &entry, version),
            (Shape::Table(version), _) => {
                let table = self.table(&entry.value(), version);
                self.frame(kind.name(), &table)
            }
        }
    }

    /// Encodes a metadata-only frame without decoding the object. The garbage collector watches all resources this way.
    fn metadata_frame(&self, kind: EventType, entry: &Entry, api_version: &'static str) -> Bytes {
        if self.protobuf {
            let object = protobuf::wrap_in_envelope(api_version, "PartialObjectMetadata", &entry.metadata_message());
            return protobuf::watch_frame(kind.name(), &object).into();
        }
        let head = partial_metadata_prefix(api_version).concat();
        [kind.frame_prefix(), head.as_bytes(), &entry.metadata(), b"}", object::FRAME_TAIL].concat().into()
    }

    /// Returns whether objects are sent exactly as they are cached.
    fn sends_cached_bytes(&self) -> bool {
        self.shape == Shape::Object && !self.protobuf
    }

    fn frame(&self, event_type: &str, object: &Value) -> Bytes {
        match self.protobuf.then(|| wire::encode_object(object)).flatten() {
            Some(object) => protobuf::watch_frame(event_type, &object).into(),
            None => Bytes::from(format!("{}\n", json!({"type": event_type, "object": object}))),
        }
    }

    /// Encodes an object as a Table. Only the first one has column definitions.
    fn table(&mut self, value: &Value, api_version: &'static str) -> Value {
        let version = value["metadata"]["resourceVersion"].clone();
        let rows = vec![response::table_row(&self.kind.row, value, Timestamp::now(), self.include, api_version)];
        let mut table = json!(Table::new(&self.kind.row, api_version, json!({"resourceVersion": version}), rows));
        if !std::mem::take(&mut self.first) {
            table["columnDefinitions"] = Value::Null;
        }
        table
    }

    pub fn expired_frame(&self, lost: &WatchLost) -> Bytes {
        self.error(&ApiError::expired(lost.to_string()))
    }

    pub fn error(&self, error: &ApiError) -> Bytes {
        let mut status = serde_json::to_value(error.status()).expect("a Status always encodes");
        status["metadata"] = json!({});
        self.frame("ERROR", &status)
    }

    pub fn bookmark(&mut self, revision: u64, initial_end: bool) -> Bytes {
        if self.shape != Shape::Object {
            return self.encode_bookmark(revision, initial_end);
        }
        let (kind, variant) = (Arc::downgrade(&self.kind), (revision, self.protobuf, initial_end));
        RECENT_BOOKMARKS.with_borrow_mut(|recent| {
            if let Some(found) = recent.iter().find(|it| it.variant == variant && it.kind.ptr_eq(&kind)) {
                return found.frame.clone();
            }
            let frame = self.encode_bookmark(revision, initial_end);
            recent.truncate(MAX_RECENT_BOOKMARKS - 1);
            recent.push_front(Bookmark { kind, variant, frame: frame.clone() });
            frame
        })
    }

    fn encode_bookmark(&mut self, revision: u64, initial_end: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": revision.to_string(), "creationTimestamp": null});
        if initial_end {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let row = &self.kind.row;
        let object = json!({"kind": row.kind, "apiVersion": row.api_version(), "metadata": metadata});
        let object = match self.shape {
            Shape::Object => object,
            Shape::Metadata(version) | Shape::MetadataList(version) => response::partial(&object, version),
            Shape::Table(version) => {
                let mut table = self.table(&object, version);
                // The annotation that ends the initial events is sent even with `includeObject=None`.
                if initial_end && self.include == IncludeObject::None {
                    table["rows"][0]["object"] = response::partial(&object, version);
                }
                table
            }
        };
        self.frame("BOOKMARK", &object)
    }
}
