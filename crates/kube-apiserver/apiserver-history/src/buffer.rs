//! Holds changes until they are written. It shares the objects' bytes with the watch cache.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ahash::AHashMap;
use apiserver_model::catalog::Kind;
use apiserver_storage::cache::Event;

use crate::author::{self, RecentAuthors};
use crate::cursor::Cursor;
use crate::fair_share::FairShare;
use crate::key::Stream;

const MAX_BYTES: usize = 32 << 20;
/// A buffer of this size is written without delay.
const BATCH_BYTES: usize = 4 << 20;
/// The approximate memory of a change apart from its encoded objects.
const CHANGE_OVERHEAD: usize = 1 << 10;
/// An object is noisy after this many bytes or changes within one retention period.
const NOISY_BYTES: usize = 1 << 20;
const NOISY_CHANGES: usize = 100;
const MAX_COUNTED_OBJECTS: usize = 7000;

/// A creation, an update or a deletion.
#[derive(Clone)]
pub struct Change {
    pub kind: Arc<Kind>,
    pub event: Arc<Event>,
    /// The Unix time at which this server saw the change.
    pub time: i64,
    pub queued: Instant,
    /// The user who made the change. It is known only if this server handled the write.
    pub user: Option<Arc<str>>,
    /// False if only the user remains to be stored: for a creation, or after another server stored the change.
    pub stores_object: bool,
    is_noisy: bool,
}

impl Change {
    pub fn stream(&self) -> Stream<'_> {
        Stream { resource: &self.kind.storage_path, namespace: self.event.entry.namespace(), is_noisy: self.is_noisy }
    }

    fn memory_bytes(&self) -> usize {
        self.event.retained_bytes() + CHANGE_OVERHEAD
    }
}

pub struct Buffer {
    changes: Vec<Change>,
    memory: FairShare,
    activity: NoisyObjectTracker,
}

impl Buffer {
    pub fn new(retention: Duration, now: Instant) -> Self {
        let activity = NoisyObjectTracker { bytes: AHashMap::new(), since: now, period: retention };
        Self { changes: Vec::new(), memory: FairShare::new(MAX_BYTES), activity }
    }

    /// Adds a change. Returns false if its stream has used up its share of the buffer.
    pub fn push(&mut self, kind: &Arc<Kind>, event: &Arc<Event>, time: i64, now: Instant) -> bool {
        let is_noisy = self.activity.record_change(&kind.storage_path, &event.entry.key, event.entry.body.len(), now);
        let stores_object = event.previous.is_some();
        let change =
            Change { kind: kind.clone(), event: event.clone(), time, queued: now, user: None, stores_object, is_noisy };
        if !self.memory.admits(change.stream()) {
            return false;
        }
        self.memory.charge(change.stream(), change.memory_bytes());
        self.changes.push(change);
        true
    }

    /// Returns the changes, oldest first.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    pub fn has_full_batch(&self) -> bool {
        self.memory.total() >= BATCH_BYTES
    }

    /// Adds the users to the changes up to the revision `through`, and removes those that leave nothing to store.
    ///
    /// A change is dropped if only a system component's name is left to store, or all servers would keep writing.
    pub fn attach_authors(&mut self, authors: &RecentAuthors, cursor: Cursor, through: u64) {
        self.retain(|change| {
            let revision = change.event.revision;
            change.user = change.user.take().or_else(|| authors.get(revision));
            change.stores_object &= !cursor.covers(revision);
            revision > through || change.stores_object || !change.user.as_deref().is_none_or(author::is_component)
        });
    }

    /// Removes the changes whose revision matches.
    pub fn remove(&mut self, matches: impl Fn(u64) -> bool) {
        self.retain(|change| !matches(change.event.revision));
    }

    /// Frees the memory that a burst of changes has left.
    pub fn shrink(&mut self, now: Instant) {
        self.changes.shrink_to_fit();
        self.activity.expire(now);
    }

    fn retain(&mut self, keeps: impl FnMut(&mut Change) -> bool) {
        self.changes.retain_mut(keeps);
        self.memory = FairShare::new(MAX_BYTES);
        self.changes.iter().for_each(|change| self.memory.charge(change.stream(), change.memory_bytes()));
    }
}

/// Finds the objects that change most, in bounded memory.
struct NoisyObjectTracker {
    /// Bytes written since `since`, by the hash of the object's key.
    bytes: AHashMap<u64, usize>,
    since: Instant,
    period: Duration,
}

impl NoisyObjectTracker {
    /// Starts a new period if the last one is over.
    fn expire(&mut self, now: Instant) {
        if now.duration_since(self.since) >= self.period {
            (self.bytes, self.since) = (AHashMap::new(), now);
        }
    }

    /// Counts a change and returns whether the object was noisy before it.
    fn record_change(&mut self, resource: &str, key: &str, size: usize, now: Instant) -> bool {
        self.expire(now);
        if self.bytes.len() >= MAX_COUNTED_OBJECTS {
            let mut counts = Vec::from_iter(self.bytes.values().copied());
            let median = *counts.select_nth_unstable(MAX_COUNTED_OBJECTS / 2).1;
            self.bytes.retain(|_, bytes| *bytes > median);
        }
        let hash = self.bytes.hasher().hash_one((resource, key));
        let bytes = self.bytes.entry(hash).or_default();
        let was_noisy = *bytes >= NOISY_BYTES;
        *bytes = bytes.saturating_add(size.max(NOISY_BYTES.div_ceil(NOISY_CHANGES)));
        was_noisy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noisy_object_is_found_among_many_and_forgotten_later() {
        let (period, now) = (Duration::from_secs(60), Instant::now());
        let mut activity = Buffer::new(period, now).activity;
        for round in 0..110 {
            assert_eq!(activity.record_change("pods", "noisy", 1, now), round >= NOISY_CHANGES);
            assert!((0..100).all(|n| !activity.record_change("pods", &format!("{round}-{n}"), 1, now)));
            assert!(activity.bytes.len() <= MAX_COUNTED_OBJECTS);
        }
        assert!(!activity.record_change("pods", "noisy", 1, now + period));
    }

    #[test]
    fn an_idle_buffer_frees_its_counts_after_their_period() {
        let (period, now) = (Duration::from_secs(60), Instant::now());
        let mut buffer = Buffer::new(period, now);
        buffer.changes.reserve(100);
        buffer.activity.record_change("pods", "a", 1, now);
        buffer.shrink(now + period / 2);
        assert_eq!((buffer.changes.capacity(), buffer.activity.bytes.len()), (0, 1));
        buffer.shrink(now + period);
        assert_eq!(buffer.activity.bytes.capacity(), 0);
    }
}
