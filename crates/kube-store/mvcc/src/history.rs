//! The history of transactions, from which every watch reads.
//!
//! It holds each transaction since the compact revision, so a watcher needs no queue of its own, only its position. A
//! slow watcher uses no memory, and no event is dropped for it.
//!
//! # Worked example
//!
//! ```text
//! revision      2          3                   4          5
//! history     [put a] [put b, delete a]    [put c]    [put a]
//! ```
//!
//! A watcher of `a` from revision 2, with a limit of one event, reads `put a` and continues at 3. It then reads `delete
//! a` and continues at 4, and finally skips 4, reads `put a` at 5 and is done at 6. A transaction is never split, so a
//! watcher of all keys gets both changes of 3 together.
//!
//! After `compact(4)`, no watch can start at 2 or 3. An existing watcher that is about to read 3 still can, because the
//! newest compacted transactions are kept for a while. One that is further behind gets an error with the compact
//! revision 4.

use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::filter::Filter;
use crate::kv::Event;
use crate::record::{HasFields as _, StoredEvent};

/// The most events that one read scans, which limits how long it holds the store's lock.
const MAX_SCANNED_EVENTS: usize = 16_384;
/// The size of the compacted transactions that are kept for watchers that are about to read them.
const RETAINED_COMPACTED_BYTES: usize = 16 << 20;
/// This smaller limit applies if all compacted events predate the previous compaction: watchers had time to read them.
const RETAINED_OLD_COMPACTED_BYTES: usize = 256 << 10;
/// The memory that an event uses in addition to its keys and values.
const EVENT_OVERHEAD_BYTES: usize = 256;

/// A compressing store also keeps this many bytes of the newest events uncompressed, for watchers to share.
pub(crate) const UNCOMPRESSED_EVENT_BYTES: usize = 2 << 20;

/// The limits of one read, which always advances by at least one transaction.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The read stops once it has this many events.
    pub events: usize,
    /// The size of keys and values, including previous ones. Only a single large transaction can exceed it.
    pub bytes: usize,
}

/// All changes of one main revision, in order. Never empty, and cheap to clone.
#[derive(Debug, Clone)]
pub struct Transaction(Events<Event>);

/// The events of a transaction. Most have only one, which then needs no allocation.
#[derive(Debug, Clone)]
enum Events<E> {
    One(E),
    Several(Arc<Box<[E]>>),
}

impl<E> Events<E> {
    fn of(mut events: Vec<E>) -> Self {
        assert!(!events.is_empty(), "a transaction has events");
        match (events.pop(), events.is_empty()) {
            (Some(only), true) => Events::One(only),
            (last, _) => {
                events.extend(last);
                Events::Several(Arc::new(events.into_boxed_slice()))
            }
        }
    }

    fn events(&self) -> &[E] {
        match self {
            Events::One(event) => std::slice::from_ref(event),
            Events::Several(events) => events,
        }
    }
}

impl Events<StoredEvent> {
    fn revision(&self) -> i64 {
        self.events()[0].kv.fields().mod_revision
    }

    fn bytes(&self) -> usize {
        self.events().iter().map(|event| event.uncompressed_bytes() + EVENT_OVERHEAD_BYTES).sum()
    }

    fn load(&self, load: fn(&StoredEvent) -> Event) -> Transaction {
        Transaction(Events::of(self.events().iter().map(load).collect()))
    }
}

impl Transaction {
    pub fn events(&self) -> &[Event] {
        self.0.events()
    }

    pub fn revision(&self) -> i64 {
        self.events()[0].kv.mod_revision
    }

    fn bytes(&self) -> usize {
        self.events().iter().map(|event| event.size_bytes() + EVENT_OVERHEAD_BYTES).sum()
    }
}

/// The transactions from `oldest` on, oldest first.
#[derive(Debug, Default)]
pub struct History {
    transactions: VecDeque<Events<StoredEvent>>,
    /// Uncompressed copies of the newest `transactions`.
    recent: VecDeque<Transaction>,
    recent_bytes: usize,
    compacted: i64,
    /// The first revision from which no transaction is missing. It is at most `compacted`.
    oldest: i64,
    /// The total size of the transactions before `compacted`.
    kept_bytes: usize,
    /// The newest revision at the time of the last compaction.
    newest_at_compaction: i64,
}

/// The result of [`History::read`].
#[derive(Debug, Default)]
pub struct Batch {
    /// Matching events, whole transactions only.
    pub events: Vec<Event>,
    /// The revision at which the next read starts.
    pub next: i64,
    /// Whether the read reached the end of the history or of the requested revisions.
    pub done: bool,
    /// The number of events that were scanned.
    pub scanned: usize,
}

/// Consecutive transactions, for watchers that catch up together.
#[derive(Debug, Default)]
pub struct TransactionChunk {
    pub transactions: Vec<Transaction>,
    /// The first revision of the next part.
    pub next: i64,
    /// Whether the end of the history was reached.
    pub done: bool,
}

impl History {
    /// Keeps uncompressed copies of the newest transactions, up to `max_recent_bytes`.
    pub(crate) fn push(&mut self, events: Vec<StoredEvent>, max_recent_bytes: usize) {
        let transaction = Events::of(events);
        assert!(
            self.transactions.back().is_none_or(|last| last.revision() < transaction.revision()),
            "revisions only grow"
        );
        let bytes = transaction.bytes();
        while self.recent_bytes + bytes > max_recent_bytes && !self.recent.is_empty() {
            self.drop_oldest_uncompressed();
        }
        if bytes <= max_recent_bytes {
            self.recent_bytes += bytes;
            self.recent.push_back(transaction.load(StoredEvent::load));
        }
        self.transactions.push_back(transaction);
    }

    fn drop_oldest_uncompressed(&mut self) {
        self.recent_bytes -= self.recent.pop_front().map_or(0, |oldest| oldest.bytes());
    }

    /// Drops events before `at`, except those that watchers may be about to read. Returns the keys that were updated or
    /// deleted between the last compaction and `at`, inclusive. They are sorted, which makes index lookups cheaper.
    pub(crate) fn compact(&mut self, at: i64) -> Vec<Bytes> {
        assert!(at >= self.compacted, "compaction only goes forward");
        let (from, gone, end) = (self.position(self.compacted), self.position(at), self.position(at + 1));
        let versions = self.transactions.range(from..end).flat_map(Events::events).map(|event| event.kv.fields());
        // Skip the first version of a key, because it leaves no older version to compact.
        let keys: HashSet<&Bytes> = versions.filter(|kv| kv.version != 1).map(|kv| kv.key).collect();
        let mut list = Vec::from_iter(keys.into_iter().cloned());
        list.sort_unstable();
        self.kept_bytes += self.transactions.range(from..gone).map(|t| t.bytes()).sum::<usize>();
        self.compacted = at;
        let newest = self.transactions.back().map_or(at, Events::revision);
        let is_old = at <= std::mem::replace(&mut self.newest_at_compaction, newest);
        self.limit_compacted_bytes(if is_old { RETAINED_OLD_COMPACTED_BYTES } else { RETAINED_COMPACTED_BYTES });
        list
    }

    /// Drops all compacted transactions after a load from a checkpoint, where they are incomplete and have no watchers.
    pub(crate) fn drop_compacted(&mut self) {
        self.limit_compacted_bytes(0);
        self.oldest = self.compacted;
    }

    fn limit_compacted_bytes(&mut self, bytes: usize) {
        while self.kept_bytes > bytes
            && let Some(gone) = self.transactions.pop_front()
        {
            self.kept_bytes -= gone.bytes();
            self.oldest = gone.revision() + 1;
            if self.recent.len() > self.transactions.len() {
                self.drop_oldest_uncompressed();
            }
        }
        if self.transactions.capacity() > 4 * self.transactions.len() {
            self.transactions.shrink_to_fit();
        }
    }

    /// Fails if a watch cannot start at `revision`, because it is compacted.
    pub fn check_watch_start(&self, revision: i64) -> Result<(), Error> {
        self.check_not_compacted(revision, self.compacted)
    }

    fn check_not_compacted(&self, revision: i64, first: i64) -> Result<(), Error> {
        if revision < first { Err(Error::Compacted { compact_revision: self.compacted }) } else { Ok(()) }
    }

    /// The index of the first transaction at or after `revision`.
    fn position(&self, revision: i64) -> usize {
        let Some(last) = self.transactions.back() else { return 0 };
        // Revisions are consecutive, except where a restart after a compaction lost history. Counting back from the end
        // therefore almost always finds the position.
        let from_end = usize::try_from(last.revision() + 1 - revision).unwrap_or(0);
        if let Some(guess) = self.transactions.len().checked_sub(from_end)
            && self.transactions.get(guess).is_none_or(|t| t.revision() == revision)
        {
            return guess;
        }
        self.transactions.partition_point(|t| t.revision() < revision)
    }

    /// Returns the transactions from `revision` on, each with its uncompressed copy if there is one.
    fn stored(&self, revision: i64) -> impl Iterator<Item = (&Events<StoredEvent>, Option<&Transaction>)> {
        let older = self.transactions.len() - self.recent.len();
        let places = self.position(revision)..self.transactions.len();
        places.map(move |at| (&self.transactions[at], at.checked_sub(older).map(|at| &self.recent[at])))
    }

    /// Reads whole transactions for one watcher, until it reaches a limit, the end or `MAX_SCANNED_EVENTS`. A watcher
    /// that is only slightly behind is not affected by a compaction since it was admitted. Without `prev_kv`, previous
    /// versions may be left out instead of being decompressed.
    pub fn read(&self, revisions: Range<i64>, filter: &Filter, limits: Limits, prev_kv: bool) -> Result<Batch, Error> {
        self.check_not_compacted(revisions.start, self.oldest)?;
        let mut batch = Batch { next: revisions.start, ..Batch::default() };
        let mut bytes = 0;
        for (transaction, recent) in self.stored(revisions.start).take_while(|(t, _)| t.revision() < revisions.end) {
            if batch.events.len() >= limits.events || batch.scanned >= MAX_SCANNED_EVENTS {
                return Ok(batch);
            }
            batch.scanned += transaction.events().len();
            let matching = || transaction.events().iter().filter(|event| filter.matches(event.kv.fields()));
            bytes += matching().map(StoredEvent::uncompressed_bytes).sum::<usize>();
            if bytes > limits.bytes && !batch.events.is_empty() {
                return Ok(batch);
            }
            match recent {
                Some(recent) => batch
                    .events
                    .extend(recent.events().iter().filter(|event| filter.matches(event.kv.fields())).cloned()),
                None if prev_kv => batch.events.extend(matching().map(StoredEvent::load)),
                None => batch.events.extend(matching().map(|event| Event { kv: event.kv.load(), prev: None })),
            }
            batch.next = transaction.revision() + 1;
        }
        batch.done = true;
        Ok(batch)
    }

    /// Returns the transactions from `from` on, until they hold at least `events` events. Only keys and revisions are
    /// reliable, because nothing is decompressed.
    pub fn read_keys_only(&self, from: i64, events: usize) -> Result<TransactionChunk, Error> {
        let load = |event: &StoredEvent| Event { kv: event.kv.load_ignoring_value(), prev: None };
        self.check_not_compacted(from, self.oldest)?;
        let mut part = TransactionChunk { next: from, ..TransactionChunk::default() };
        let mut taken = 0;
        for (transaction, recent) in self.stored(from) {
            if taken >= events {
                return Ok(part);
            }
            taken += transaction.events().len();
            part.next = transaction.revision() + 1;
            part.transactions.push(recent.cloned().unwrap_or_else(|| transaction.load(load)));
        }
        part.done = true;
        Ok(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::KeyValue;
    use crate::record::StoredVersion;

    #[test]
    fn only_the_newest_transactions_are_kept_uncompressed() {
        let mut history = History::default();
        for mod_revision in 2..10 {
            let kv = StoredVersion::new(KeyValue { mod_revision, ..KeyValue::default() }, None);
            history.push(vec![StoredEvent { kv, prev: None }], 3 * EVENT_OVERHEAD_BYTES);
        }
        assert_eq!(Vec::from_iter(history.recent.iter().map(Transaction::revision)), [7, 8, 9]);
    }

    /// Every write keeps one in memory until it is compacted.
    #[test]
    fn a_transaction_of_one_event_takes_no_more_than_the_event() {
        assert_eq!(size_of::<Transaction>(), size_of::<Event>());
        let event =
            |revision| Event { kv: Arc::new(KeyValue { mod_revision: revision, ..KeyValue::default() }), prev: None };
        for events in 1..4 {
            let transaction = Transaction(Events::of((0..events).map(|_| event(7)).collect()));
            assert_eq!((transaction.events().len(), transaction.revision()), (events, 7));
        }
    }
}
