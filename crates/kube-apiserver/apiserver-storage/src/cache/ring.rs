//! The recent events of one resource, bounded by count and by the bytes they keep alive.
//!
//! Every event after `floor` is here. Events have consecutive sequence numbers, so a cursor is one number and costs
//! nothing while it sleeps.

mod record;
mod summary;

use std::collections::VecDeque;
use std::sync::Arc;

use self::summary::{Bloom, EvictedSummary};
use super::Event;
use super::slot::Slot;

pub(super) use self::record::Record;
pub use self::summary::ValueHash;

const MAX_EVENTS: usize = 8192;
const MAX_BYTES: usize = 8 << 20;
/// The limits on events and bytes apply per this many objects. A larger resource takes longer to list, so its clients
/// have more events to catch up with.
const OBJECTS_PER_LIMIT: usize = 16_384;
/// This many events are kept regardless of their size, so that watches can resume despite a few large objects.
const MIN_EVENTS: usize = 100;
/// The limit on the events of one read, not counting the last. A stalled watcher keeps them in memory.
const READ_BYTES: usize = 256 << 10;
/// Smaller resources are cheap to relist, and keep no summary of evicted events.
const MIN_OBJECTS_FOR_SUMMARY: usize = 1000;
/// The newest events also stay uncompressed, until the next tick.
const RECENT_EVENTS: usize = 256;
/// How many of the newest events of large objects stay uncompressed.
const RECENT_LARGE_EVENTS: usize = 32;
/// The first sequence number. Lower ones are for prepended events.
const FIRST_SEQUENCE: u64 = 1 << 32;

pub(super) struct Ring {
    events: VecDeque<Record>,
    /// A Bloom filter for each event, so that a filtered watch can skip events without reading them.
    filters: VecDeque<Bloom>,
    evicted: Option<EvictedSummary>,
    /// The sequence number of the first event kept.
    first: u64,
    /// All events with a greater revision are kept.
    floor: u64,
    bytes: usize,
    /// The [end](Self::next_sequence) at each of the last ticks, newest first. They give the age of events.
    ticks: VecDeque<u64>,
}

impl Default for Ring {
    fn default() -> Self {
        Self::starting_at(0)
    }
}

/// Returns the limits on events and bytes for a resource with this many objects.
fn limits(objects: usize) -> [usize; 2] {
    [MAX_EVENTS, MAX_BYTES].map(|bound| bound * (objects / OBJECTS_PER_LIMIT).max(1))
}

impl Ring {
    pub fn starting_at(revision: u64) -> Self {
        Self {
            events: VecDeque::new(),
            filters: VecDeque::new(),
            evicted: None,
            first: FIRST_SEQUENCE,
            floor: revision,
            bytes: 0,
            ticks: VecDeque::new(),
        }
    }

    /// Appends an event. `objects` is the number of objects of the resource.
    pub fn push(&mut self, event: Arc<Event>, objects: usize) {
        self.append(Bloom::of_event(&event), Record::Plain(event), objects);
    }

    /// Like [`Self::push`], but soon keeps only the cache's slots of the object and of its previous version.
    pub fn push_packed(&mut self, event: Arc<Event>, object: Slot, previous: Option<Slot>, objects: usize) {
        self.append(Bloom::of_event(&event), Record::new_packed(event, object, previous), objects);
    }

    fn append(&mut self, filter: Bloom, record: Record, objects: usize) {
        if let Some(older) = self.events.iter_mut().nth_back(RECENT_EVENTS - 1) {
            older.drop_uncompressed();
        }
        if let Some(older) = self.events.iter_mut().nth_back(RECENT_LARGE_EVENTS - 1).filter(|older| older.is_large()) {
            older.drop_uncompressed();
        }
        self.bytes += record.uncompressed_bytes();
        self.filters.push_back(filter);
        self.events.push_back(record);
        self.trim(objects, MIN_EVENTS);
    }

    /// Adds all events after `floor` and up to the current floor, oldest first. Cursors stay valid.
    /// Returns false if the limits evicted some of them again.
    fn prepend(&mut self, mut older: Vec<Arc<Event>>, floor: u64, objects: usize) -> bool {
        // Eviction can stop in the middle of a transaction.
        for kept in self.events.iter().take_while(|kept| kept.revision() <= self.floor) {
            older.retain(|event| event.revision != kept.revision() || &*event.entry.key != kept.key());
        }
        for event in older.into_iter().rev() {
            self.bytes += event.retained_bytes();
            self.first -= 1;
            self.filters.push_front(Bloom::of_event(&event));
            self.events.push_front(Record::Plain(event));
        }
        self.floor = self.floor.min(floor);
        if let Some(evicted) = &mut self.evicted {
            evicted.since = evicted.since.min(floor);
        }
        self.trim(objects, MIN_EVENTS);
        self.floor <= floor
    }

    /// Adds all events after `since` and up to [`Self::history_start_revision`], oldest first.
    pub fn extend_history(&mut self, older: Vec<Arc<Event>>, since: u64, objects: usize) {
        let Some(evicted) = &mut self.evicted else {
            self.prepend(older, since, objects);
            return;
        };
        older.iter().for_each(|event| evicted.record(event));
        evicted.since = evicted.since.min(since);
    }

    /// Enforces the byte limit without keeping `MIN_EVENTS`. Used when memory is short.
    pub fn enforce_byte_limit(&mut self, objects: usize) {
        self.trim(objects, 0);
    }

    fn trim(&mut self, objects: usize, min_events: usize) {
        let [max_events, max_bytes] = limits(objects);
        while self.events.len() > max_events || (self.bytes > max_bytes && self.events.len() > min_events) {
            self.evict(objects);
        }
    }

    /// Makes all events one tick older. Ages are counted up to `max_age`.
    pub fn tick(&mut self, max_age: usize) {
        self.ticks.truncate(max_age);
        self.ticks.push_front(self.next_sequence());
        self.events.iter_mut().rev().take(RECENT_EVENTS).for_each(Record::drop_uncompressed);
    }

    /// Evicts events that are at least `age` whole ticks old, until at most `max_bytes` are left.
    pub fn expire(&mut self, age: usize, max_bytes: usize, objects: usize) {
        let end = self.ticks.get(age).copied().unwrap_or(0);
        while self.first < end && self.bytes > max_bytes {
            self.evict(objects);
        }
        if self.events.len() <= self.events.capacity() / 4 {
            self.events.shrink_to_fit();
            self.filters.shrink_to_fit();
        }
    }

    fn evict(&mut self, objects: usize) {
        let oldest = self.events.pop_front().expect("the caller has found an event to evict");
        self.filters.pop_front();
        if self.evicted.is_some() || objects >= MIN_OBJECTS_FOR_SUMMARY {
            let floor = self.floor;
            self.evicted = oldest.add_to_evicted_summary(self.evicted.take(), floor);
        }
        self.bytes -= oldest.uncompressed_bytes();
        self.floor = oldest.revision();
        self.first += 1;
    }

    /// Returns the total uncompressed size of the events.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn floor_revision(&self) -> u64 {
        self.floor
    }

    /// Returns the revision after which every event is either kept or summarized.
    pub fn history_start_revision(&self) -> u64 {
        self.evicted.as_ref().map_or(self.floor, |evicted| evicted.since)
    }

    pub fn next_sequence(&self) -> u64 {
        self.first + self.events.len() as u64
    }

    /// Returns the cursor of the first event after `revision` that may have `value`, or `None` if one was evicted.
    pub fn cursor_after(&self, revision: u64, value: Option<ValueHash>) -> Option<u64> {
        if revision < self.floor && !self.evicted.as_ref()?.has_none_after(revision, value?) {
            return None;
        }
        let index = self.events.partition_point(|e| e.revision() <= revision);
        Some(
            self.candidate_indexes(index, value).next().map_or(self.next_sequence(), |index| self.first + index as u64),
        )
    }

    /// Returns the indexes, from `start` on, of the events that may have `value`.
    fn candidate_indexes(&self, start: usize, value: Option<ValueHash>) -> impl Iterator<Item = usize> {
        let wanted = Bloom::new(value);
        let filters = self.filters.range(start.min(self.filters.len())..).zip(start..);
        filters.filter_map(move |(filter, index)| filter.may_contain(wanted).then_some(index))
    }

    /// Returns the retained events after `revision`.
    pub fn after(&self, revision: u64) -> impl Iterator<Item = &Record> {
        self.events.range(self.events.partition_point(|e| e.revision() <= revision)..)
    }

    /// Returns up to `max` events that may have `value`, and the cursor of the next such event.
    /// Returns `None` if the event at `cursor` was evicted.
    pub fn read(&self, cursor: u64, max: usize, value: Option<ValueHash>) -> Option<(Vec<Record>, u64)> {
        let start = usize::try_from(cursor.checked_sub(self.first)?).ok()?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for index in self.candidate_indexes(start, value) {
            if batch.len() == max || bytes >= READ_BYTES {
                return Some((batch, self.first + index as u64));
            }
            bytes += self.events[index].uncompressed_bytes();
            batch.push(self.events[index].clone());
        }
        Some((batch, self.next_sequence()))
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::object::EventType;
    use bytes::Bytes;

    use super::*;
    use crate::cache::{Entry, Selection};

    fn event(revision: u64, weight: usize) -> Arc<Event> {
        event_of("a", revision, weight)
    }

    /// Returns the revisions that a watch of a namespace reads when it resumes.
    fn resume(ring: &Ring, namespace: &str, revision: u64) -> Option<Vec<u64>> {
        let value = ValueHash::of_topic(&Selection::in_namespace(namespace).watch_topic());
        let (events, _) = ring.read(ring.cursor_after(revision, value)?, 10, value)?;
        Some(events.iter().map(Record::revision).collect())
    }

    fn event_of(key: &str, revision: u64, weight: usize) -> Arc<Event> {
        let catalog = Catalog::builtin();
        let kind = catalog.find("", "v1", "configmaps").expect("built in");
        let (entry, _) = Entry::decode(kind, EventType::Added, key, b"{}", revision).expect("JSON");
        let frame = Bytes::from(vec![0; weight]);
        Arc::new(Event::new(EventType::Added, Arc::new(entry), None, revision, frame))
    }

    #[test]
    fn a_cursor_resumes_after_a_revision_or_is_lost() {
        let mut ring = Ring::starting_at(10);
        [12, 15, 15, 20].into_iter().for_each(|r| ring.push(event(r, 1), 1));
        let check = |revision, expected: Option<&[u64]>| {
            assert_eq!(resume(&ring, "", revision).as_deref(), expected);
        };
        check(9, None);
        check(10, Some(&[12, 15, 15, 20]));
        check(12, Some(&[15, 15, 20]));
        check(20, Some(&[]));
        check(99, Some(&[]));
    }

    #[test]
    fn a_watch_resumes_below_the_floor_unless_it_missed_an_event() {
        let mut ring = Ring::starting_at(10);
        for (key, revision, weight) in [("a/x", 11, 1), ("b/y", 12, MAX_BYTES), ("b/y", 13, 1), ("a/x", 14, 1)] {
            ring.push(event_of(key, revision, weight), 1);
        }
        ring.enforce_byte_limit(MIN_OBJECTS_FOR_SUMMARY);
        assert_eq!((ring.history_start_revision(), ring.floor_revision()), (10, 12));
        assert_eq!((resume(&ring, "a", 11), resume(&ring, "c", 10)), (Some(vec![14]), Some(vec![])));
        for (namespace, revision) in [("a", 10), ("b", 11), ("", 11), ("c", 9)] {
            assert_eq!(resume(&ring, namespace, revision), None, "{namespace} after {revision}");
        }
    }

    #[test]
    fn prepending_keeps_cursors_and_repeats_no_event() {
        let mut ring = Ring::starting_at(10);
        for (key, revision, weight) in [("a/x", 11, MAX_BYTES), ("a/y", 11, 1), ("a/x", 12, 1)] {
            ring.push(event_of(key, revision, weight), 1);
        }
        ring.enforce_byte_limit(1);
        let cursor = ring.cursor_after(11, None);
        let older = [("a/x", 7), ("a/x", 11), ("a/y", 11)].map(|(key, revision)| event_of(key, revision, 1));
        assert!(ring.prepend(older.into(), 5, 1));
        assert_eq!((resume(&ring, "a", 5), resume(&ring, "a", 4)), (Some(vec![7, 11, 11, 12]), None));
        assert_eq!(ring.cursor_after(11, None), cursor);
    }

    #[test]
    fn it_is_bounded_by_bytes_and_by_count() {
        let mut ring = Ring::default();
        (1..=200).for_each(|r| ring.push(event(r, MAX_BYTES / 10), 1));
        assert_eq!((ring.events.len(), ring.floor_revision()), (MIN_EVENTS, 100));
        assert_eq!(ring.read(FIRST_SEQUENCE + 100, 50, None).map(|(events, _)| events.len()), Some(1));
        ring.enforce_byte_limit(1);
        assert_eq!((ring.events.len(), ring.floor_revision()), (10, 190));
        let mut ring = Ring::default();
        (1..=MAX_EVENTS as u64 + 5).for_each(|r| ring.push(event(r, 0), 1));
        assert_eq!(
            (ring.events.len(), ring.floor_revision(), ring.next_sequence()),
            (MAX_EVENTS, 5, FIRST_SEQUENCE + MAX_EVENTS as u64 + 5)
        );
        assert!(ring.read(FIRST_SEQUENCE + 4, 1, None).is_none());
        ring.push(event(u64::MAX, 0), 2 * OBJECTS_PER_LIMIT);
        assert_eq!(ring.floor_revision(), 5);
    }
}
