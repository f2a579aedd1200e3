//! How the cache holds an object: ready to serve, or compressed.
//!
//! Events are always compressed, because few are ever read. Pods and their owners are compressed in large clusters,
//! and Helm releases and CRDs if they are large themselves.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};

use apiserver_model::catalog::Kind;
use bytes::Bytes;
use packed::{CompressedJson, Packed, Packer};
use parking_lot::Mutex;

use super::entry::index::{Index, Indexer};
use super::selection::{self, Source};
use super::{Entry, Selection};

/// Selectable fields beyond this number are compared only after decoding.
const HASHED_FIELDS: usize = 12;
/// With fewer pods than this, all stay uncompressed, so that listing them copies nothing.
const MIN_PODS_TO_COMPRESS: usize = 16_384;
const MIN_WORKLOADS_TO_COMPRESS: usize = 2048;
/// Helm releases and CRDs below this size are not compressed.
const LARGE_BYTES: usize = 16 << 10;

/// One cached object. Slots are ordered by key.
#[derive(Clone)]
pub(super) enum Slot {
    Decoded(Arc<Entry>),
    Packed(Arc<PackedEntry>),
}

pub(super) struct PackedEntry {
    key: Box<str>,
    revision: u64,
    body: Body,
    summary: SelectorSummary,
    /// Lets concurrent readers share one decoded copy.
    decoded: Mutex<Weak<Entry>>,
}

enum Body {
    /// The body is compressed as its differences from a similar object.
    Similar(Packed),
    Large(Box<LargeBody>),
}

struct LargeBody {
    json: CompressedJson,
    /// The object's metadata alone, which most lists of such objects ask for.
    summary: Option<Arc<Entry>>,
}

/// The part of each object that the reader of a list uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Detail {
    #[default]
    Whole,
    Metadata,
    /// The metadata and the Table row.
    TableRow,
}

/// The information that selectors have without unpacking the body.
enum SelectorSummary {
    /// Hashes of the selectable fields. Events use these, as their index would be as large as their compressed body.
    Hashes([u8; HASHED_FIELDS]),
    Index(Box<Index>),
}

pub(super) fn is_events(kind: &Kind) -> bool {
    kind.is("", "events")
}

/// Returns the number of objects from which a kind is compressed. Kinds that most requests read never are.
pub(super) fn compression_threshold(kind: &Kind) -> Option<usize> {
    match (&*kind.row.group, &*kind.row.plural) {
        _ if kind.custom.is_some() => None,
        ("", "events") => Some(0),
        ("", "pods") => Some(MIN_PODS_TO_COMPRESS),
        ("", "endpoints") | ("apps", _) | ("batch", "jobs") => Some(MIN_WORKLOADS_TO_COMPRESS),
        _ => None,
    }
}

/// Returns whether a kind with this many objects is compressed.
pub(super) fn is_packed(kind: &Kind, objects: usize) -> bool {
    compression_threshold(kind).is_some_and(|least| objects >= least)
}

/// Compresses a large Helm release or CRD, unless that saves little. Other Secrets stay as they are, because decoding
/// their base64 would leave the plain values in the history after a deletion.
pub(super) fn pack_large(kind: &Kind, entry: &Arc<Entry>) -> Option<Slot> {
    let is_release =
        || selection::source(&kind.row, "type").is_some_and(|field| field.read(entry) == "helm.sh/release.v1");
    let is_rarely_read =
        || kind.is("", "secrets") && is_release() || kind.is("apiextensions.k8s.io", "customresourcedefinitions");
    if entry.body.len() < LARGE_BYTES || !is_rarely_read() {
        return None;
    }
    let json = CompressedJson::compress_if_smaller(&entry.body)?;
    Some(Slot::Packed(Arc::new(PackedEntry {
        key: entry.key.clone(),
        revision: entry.revision,
        body: Body::Large(Box::new(LargeBody { json, summary: entry.summary().map(Arc::new) })),
        summary: SelectorSummary::Index(Box::new(Indexer::default().index(entry))),
        decoded: Mutex::new(Arc::downgrade(entry)),
    })))
}

fn hash(field: &str) -> u8 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(field).to_le_bytes()[0]
}

/// Compresses the entries of one kind.
#[derive(Default)]
pub(super) struct SlotPacker {
    bodies: Packer,
    indexer: Indexer,
}

impl SlotPacker {
    /// Returns `None` if the object is too small or too large.
    pub fn pack(&mut self, kind: &Kind, entry: &Entry) -> Option<Slot> {
        // Events with the same reason have most of their text in common.
        let group = selection::source(&kind.row, "reason").map_or("", |reason| reason.read(entry));
        let body = Body::Similar(self.bodies.pack(group.as_bytes(), &entry.body)?);
        let summary = if is_events(kind) {
            SelectorSummary::Hashes(std::array::from_fn(|field| hash(Source::Selectable(field).read(entry))))
        } else {
            SelectorSummary::Index(Box::new(self.indexer.index(entry)))
        };
        let (key, revision) = (entry.key.clone(), entry.revision);
        Some(Slot::Packed(Arc::new(PackedEntry { key, revision, body, summary, decoded: Mutex::default() })))
    }
}

impl Slot {
    /// Returns whether it was compressed by [`pack_large`].
    pub fn is_large(&self) -> bool {
        matches!(self, Self::Packed(packed) if matches!(packed.body, Body::Large(_)))
    }

    /// Returns a selectable field, or `None` if that takes decoding.
    pub fn field(&self, field: usize) -> Option<&str> {
        match self {
            Self::Decoded(entry) => Some(Source::Selectable(field).read(entry)),
            Self::Packed(packed) => packed.index().map(|index| index.field(field)),
        }
    }

    /// Returns whether a selection matches the object, or `None` if that requires decoding.
    pub fn matches(&self, selection: &Selection) -> Option<bool> {
        match self {
            Self::Decoded(entry) => Some(selection.matches(entry)),
            Self::Packed(packed) => packed.index().map(|index| selection.matches_index(&packed.key, index)),
        }
    }

    pub fn key(&self) -> &str {
        match self {
            Self::Decoded(entry) => &entry.key,
            Self::Packed(packed) => &packed.key,
        }
    }

    pub fn revision(&self) -> u64 {
        match self {
            Self::Decoded(entry) => entry.revision,
            Self::Packed(packed) => packed.revision,
        }
    }

    pub fn entry(&self, kind: &Kind) -> Arc<Entry> {
        self.entry_if(kind, |_| true).expect("every entry is accepted")
    }

    /// Like [`Self::entry`], but the result may lack everything beyond `detail`.
    pub fn entry_with(&self, kind: &Kind, detail: Detail) -> Arc<Entry> {
        if let Self::Packed(packed) = self
            && let Body::Large(large) = &packed.body
            && let Some(summary) = &large.summary
            && detail != Detail::Whole
            && (detail == Detail::Metadata || summary.adopt_table_row(&kind.row, || self.entry(kind)))
        {
            return summary.clone();
        }
        self.entry(kind)
    }

    pub fn entry_if(&self, kind: &Kind, accept: impl Fn(&Entry) -> bool) -> Option<Arc<Entry>> {
        let packed = match self {
            Self::Decoded(entry) => return accept(entry).then(|| entry.clone()),
            Self::Packed(packed) => packed,
        };
        // `accept` can be slow, so it runs without the lock.
        let shared = packed.decoded.lock().upgrade();
        let entry = Some(shared.unwrap_or_else(|| packed.decode(kind))).filter(|entry| accept(entry))?;
        let mut decoded = packed.decoded.lock();
        let entry = decoded.upgrade().unwrap_or(entry);
        *decoded = Arc::downgrade(&entry);
        Some(entry)
    }
}

impl PackedEntry {
    fn index(&self) -> Option<&Index> {
        match &self.summary {
            SelectorSummary::Hashes(_) => None,
            SelectorSummary::Index(index) => Some(index),
        }
    }

    fn decode(&self, kind: &Kind) -> Arc<Entry> {
        let body = Bytes::from(match &self.body {
            Body::Similar(packed) => packed.unpack(),
            Body::Large(large) => large.json.unpack(),
        });
        Arc::new(match self.index() {
            Some(index) => index.entry(&self.key, self.revision, body),
            None => Entry::from_body(kind, &self.key, self.revision, body),
        })
    }

    /// Frees the allocation that the weak pointer keeps after the last reader has finished.
    pub fn release(&self) {
        let mut decoded = self.decoded.lock();
        if decoded.strong_count() == 0 {
            *decoded = Weak::new();
        }
    }
}

/// Rules out most Events that a field selector does not match, without decoding them.
pub(super) struct FieldFilter(Vec<(usize, u8)>);

impl FieldFilter {
    pub fn new(selection: &Selection) -> Self {
        let required = |field: usize| Some((field, hash(selection.required_value(Source::Selectable(field))?)));
        Self((0..HASHED_FIELDS).filter_map(required).collect())
    }

    pub fn may_match(&self, slot: &Slot) -> bool {
        let Slot::Packed(packed) = slot else { return true };
        let SelectorSummary::Hashes(hashes) = &packed.summary else { return true };
        self.0.iter().all(|&(field, hash)| hashes[field] == hash)
    }
}

impl Borrow<str> for Slot {
    fn borrow(&self) -> &str {
        self.key()
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Slot {}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Slot {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}
