//! Hashed summaries of events, which prove that an event does not concern a watch.
//!
//! A hash collision costs a needless comparison or a relist. It never hides an event.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use crate::cache::Event;
use crate::cache::selection::Source;
use crate::cache::watch_notifier::Topic;

const BUCKETS: usize = 16_384;

/// The hash of an object's key, name, namespace or selectable field.
#[derive(Clone, Copy)]
pub struct ValueHash(u64);

impl ValueHash {
    /// Returns `None` if any event can concern the topic.
    pub fn of_topic(topic: &Topic) -> Option<Self> {
        topic.source.and_then(|_| Self::new(&topic.value))
    }

    fn new(value: &str) -> Option<Self> {
        (!value.is_empty()).then(|| Self(BuildHasherDefault::<DefaultHasher>::new().hash_one(value)))
    }

    /// Returns the hashes of all values that the object has before or after the event.
    pub(super) fn of_event(event: &Event) -> impl Iterator<Item = Self> {
        let fields = (0..event.entry.fields.len()).map(Source::Selectable);
        let values = [Source::Key, Source::Name, Source::Namespace].into_iter().chain(fields).flat_map(move |source| {
            let after = source.read(&event.entry);
            let before = event.previous.as_deref().map(|entry| source.read(entry));
            before.filter(|before| *before != after).into_iter().chain([after])
        });
        values.filter_map(Self::new)
    }

    fn bucket(self) -> usize {
        (self.0 >> 32) as usize % BUCKETS
    }
}

/// A Bloom filter of values.
#[derive(Clone, Copy)]
pub struct Bloom(u128);

impl Bloom {
    pub fn new(values: impl IntoIterator<Item = ValueHash>) -> Self {
        let bits = values.into_iter().flat_map(|hash| (hash.0 as u32).to_le_bytes());
        Self(bits.fold(0, |all, bit| all | (1_u128 << (bit % 128))))
    }

    pub fn of_event(event: &Event) -> Self {
        Self::new(ValueHash::of_event(event))
    }

    pub fn may_contain(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// The revision of the last evicted event for each hash bucket. With it, a filtered watch can resume from a revision
/// older than the ring, if none of the evicted events concerned it.
pub struct EvictedSummary {
    /// Every evicted event after this revision is recorded.
    pub since: u64,
    revisions: Box<[u64]>,
}

impl EvictedSummary {
    pub fn new(since: u64) -> Self {
        Self { since, revisions: vec![0; BUCKETS].into() }
    }

    pub fn record(&mut self, event: &Event) {
        self.record_values(event.revision, ValueHash::of_event(event));
    }

    pub fn record_values(&mut self, revision: u64, values: impl Iterator<Item = ValueHash>) {
        for hash in values {
            let last = &mut self.revisions[hash.bucket()];
            *last = revision.max(*last);
        }
    }

    /// Returns true only if no evicted event after `revision` had the value.
    pub fn has_none_after(&self, revision: u64, value: ValueHash) -> bool {
        self.since.max(self.revisions[value.bucket()]) <= revision
    }
}
