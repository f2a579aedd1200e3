//! How the cache holds an object: Events compressed, and all other kinds ready to serve.
//!
//! A busy cluster has more Events than pods, and few of them are ever read.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};

use apiserver_model::catalog::Kind;
use apiserver_model::object::EventType;
use packed::{Packed, Packer};
use parking_lot::Mutex;

use super::selection::Source;
use super::{Entry, Selection};

/// Selectable fields beyond this number are compared only after decoding.
const HASHED_FIELDS: usize = 12;

/// One cached object. Slots are ordered by key.
#[derive(Clone)]
pub(super) enum Slot {
    Decoded(Arc<Entry>),
    Packed(Arc<PackedEntry>),
}

pub(super) struct PackedEntry {
    key: Box<str>,
    revision: u64,
    stored: Packed,
    field_hashes: [u8; HASHED_FIELDS],
    /// Lets concurrent readers share one decoded copy.
    decoded: Mutex<Weak<Entry>>,
}

pub(super) fn is_packed(kind: &Kind) -> bool {
    kind.is("", "events")
}

fn hash(field: &str) -> u8 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(field).to_le_bytes()[0]
}

impl Slot {
    /// `entry` must have been decoded from `stored`.
    pub fn new(kind: &Kind, entry: Arc<Entry>, stored: &[u8], packer: &mut Packer) -> Self {
        let Some(stored) = is_packed(kind).then(|| packer.pack(b"", stored)).flatten() else {
            return Self::Decoded(entry);
        };
        Self::Packed(Arc::new(PackedEntry {
            key: entry.key.clone(),
            revision: entry.revision,
            stored,
            field_hashes: std::array::from_fn(|field| hash(Source::Selectable(field).read(&entry))),
            // A weak pointer to `entry` would keep its allocation.
            decoded: Mutex::default(),
        }))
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
    fn decode(&self, kind: &Kind) -> Arc<Entry> {
        let decoded = Entry::decode(kind, EventType::Added, &self.key, &self.stored.unpack(), self.revision);
        Arc::new(decoded.expect("these bytes were decoded before they were packed").0)
    }
}

/// Rules out most packed objects that a field selector does not match, without decoding them.
pub(super) struct FieldFilter(Vec<(usize, u8)>);

impl FieldFilter {
    pub fn new(selection: &Selection) -> Self {
        let required = |field: usize| Some((field, hash(selection.demands(Source::Selectable(field))?)));
        Self((0..HASHED_FIELDS).filter_map(required).collect())
    }

    pub fn may_match(&self, slot: &Slot) -> bool {
        match slot {
            Slot::Decoded(_) => true,
            Slot::Packed(packed) => self.0.iter().all(|&(field, hash)| packed.field_hashes[field] == hash),
        }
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
