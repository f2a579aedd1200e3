//! Writes a batch of changes as segments, within the limits on size and write rate.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use apiserver_model::object::{self, EventType};
use apiserver_storage::cache::Entry;
use apiserver_storage::objects::MAX_OBJECT_BYTES;
use apiserver_storage::store::{Error, HistoryStore, SegmentWrite};
use bytes::Bytes;

use crate::author::Author;
use crate::buffer::Change;
use crate::cursor::Cursor;
use crate::fair_share::FairShare;
use crate::flags::HistoryFlags;
use crate::index::Index;
use crate::key::{self, SegmentId};
use crate::metrics::Metrics;
use crate::segment::{self, Encoder, Record, Role};
use crate::{content, redaction};

/// Deleted segments occupy the store until it is compacted. Sustained writes are therefore limited to the history's
/// size per default compaction interval.
const RATE_WINDOW_SECONDS: f64 = 300.0;
/// The bytes counted for a segment's key and bookkeeping.
const SEGMENT_OVERHEAD: usize = 512;
/// Half of etcd's default `--max-txn-ops`.
const MAX_TXN_WRITES: usize = 64;
const MAX_TXN_BYTES: usize = 512 << 10;
/// How long compression runs before requests get the thread.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// Changes to write, and the state of the cursor that they were selected against.
pub struct Batch {
    pub changes: Vec<Change>,
    /// The revisions of which this server has seen every change.
    pub observed: Cursor,
    pub cursor: Cursor,
    pub cursor_revision: u64,
}

pub struct Writer {
    flags: HistoryFlags,
    /// The stored segments as of `last_commit`. `None` after an unfinished write.
    index: Option<Index>,
    last_commit: u64,
    /// Recently written bytes, decayed up to the Unix time `rate_time`.
    rate: FairShare,
    rate_time: i64,
    /// The number of the first batch that has not been counted in `rate` yet.
    next_uncounted: u64,
}

impl Writer {
    pub fn new(flags: HistoryFlags) -> Self {
        Self {
            flags,
            index: None,
            last_commit: 0,
            rate: FairShare::new(flags.max_bytes()),
            rate_time: 0,
            next_uncounted: 0,
        }
    }

    /// Returns the revision at which this server last wrote the cursor.
    pub fn last_commit(&self) -> u64 {
        self.last_commit
    }

    /// Forgets the stored segments if all have expired. Their leases delete them, and the next write relists.
    pub fn forget_expired(&mut self, now: i64) {
        self.index.take_if(|index| index.is_older_than(self.flags.cutoff(now)));
    }

    /// Writes a batch. Returns false if another server moved the cursor first.
    pub async fn write(
        &mut self,
        store: &HistoryStore,
        metrics: &Metrics,
        batch: &Batch,
        now: i64,
    ) -> Result<bool, Error> {
        self.rate.decay(rate_decay_factor(std::mem::replace(&mut self.rate_time, now), now));
        let mut index = match self.index.take() {
            Some(index) if batch.cursor_revision == self.last_commit => index,
            _ => self.load_index(store, now).await?,
        };
        self.next_uncounted = batch.cursor_revision + 1;
        let mut obsolete = BTreeSet::from_iter(index.expire(self.flags.cutoff(now)));
        let (mut segments, results) = self.encode(store, batch, &mut index).await;
        let evicted = index.evict(self.flags.max_bytes());
        let evictions = evicted.len();
        obsolete.extend(evicted);
        segments.retain(|(key, _)| !obsolete.remove(key));

        let puts = segments.into_iter().map(|(key, value)| SegmentWrite::Put(key, value));
        let transactions = group_into_transactions(obsolete.into_iter().map(SegmentWrite::Delete).chain(puts));
        let (mut expected, count) = (batch.cursor_revision, transactions.len());
        for (number, writes) in (1..).zip(transactions) {
            let cursor = if number == count { batch.cursor.merge(batch.observed) } else { batch.cursor };
            let Some(revision) = store.commit(expected, &cursor.to_string(), writes).await? else { return Ok(false) };
            (expected, self.last_commit) = (revision, revision);
        }
        results.into_iter().for_each(|(result, changes)| metrics.count_changes(result, changes));
        metrics.record_storage(index.bytes(), evictions);
        self.index = Some(index);
        Ok(true)
    }

    /// Lists the stored segments, and counts those of other servers against the write rate.
    async fn load_index(&mut self, store: &HistoryStore, now: i64) -> Result<Index, Error> {
        let (mut index, counted) = (Index::default(), self.next_uncounted);
        let mut visit = |key: &str| {
            let Some((stream, id)) = key::parse(key) else { return };
            index.insert(stream, id);
            if id.batch >= counted {
                self.rate.charge(stream, (id.size as f64 * rate_decay_factor(id.time, now)) as usize);
            }
        };
        store.keys("", &mut visit).await?;
        Ok(index)
    }

    /// Returns the keys and values of the new segments, and the number of changes by result.
    async fn encode(
        &mut self,
        store: &HistoryStore,
        batch: &Batch,
        index: &mut Index,
    ) -> (Vec<(String, Vec<u8>)>, Vec<(&'static str, usize)>) {
        let (mut encoder, mut segments, mut results) = (Encoder::new(), Vec::new(), Vec::new());
        // Adjacent versions of an object compress well, and a read needs fewer segments.
        let mut sorted = Vec::from_iter(batch.changes.iter().map(|change| (change.stream(), change)));
        sorted.sort_by_key(|&(stream, change)| (stream, &change.event.entry.key));
        let streams = Vec::from_iter(sorted.chunk_by(|a, b| a.0 == b.0));
        let mut slice = Instant::now();
        for changes in streams {
            let (stream, mut records) =
                (changes[0].0, Vec::from_iter(changes.iter().flat_map(|(_, change)| records(change))));
            records.extend(changes.iter().filter_map(|(_, change)| author_record(change)));
            for records in segment::split_into_segments(&records) {
                let count = records
                    .iter()
                    .filter(|record| matches!(record.role, Role::AfterUpdate | Role::BeforeDeletion))
                    .count();
                if !self.rate.admits(stream) {
                    results.push(("rate_limited", count));
                    continue;
                }
                let plain = encoder.encode(records);
                let id = SegmentId {
                    batch: batch.cursor_revision,
                    position: segments.len(),
                    time: records.iter().map(|record| record.time).max().unwrap_or_default(),
                    size: plain.len() + SEGMENT_OVERHEAD,
                    names: name_filter(records),
                };
                let key = key::format(stream, &id);
                let result = match store.encrypt(&key, plain).await {
                    Ok(value) if value.len() > MAX_OBJECT_BYTES => "too_large",
                    Ok(value) => {
                        self.rate.charge(stream, id.size);
                        index.insert(stream, id);
                        segments.push((key, value));
                        "recorded"
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to encrypt object history; dropping changes");
                        "error"
                    }
                };
                results.push((result, count));
                if slice.elapsed() >= TIME_SLICE {
                    tokio::task::yield_now().await;
                    slice = Instant::now();
                }
            }
        }
        (segments, results)
    }
}

/// Returns the share of the bytes written at `then` that still counts against the write rate.
fn rate_decay_factor(then: i64, now: i64) -> f64 {
    (then.saturating_sub(now).min(0) as f64 / RATE_WINDOW_SECONDS).exp()
}

/// Returns the records of a change, without status and Secret values.
fn records(change: &Change) -> Vec<Record<'_>> {
    let Change { kind, event, time, .. } = change;
    let Some(previous) = event.previous.as_ref().filter(|_| change.stores_object) else { return Vec::new() };
    let record = |role, body: Bytes| {
        let status = content::omits_status(kind).then(|| content::status_offset(&body)).flatten();
        let body = body.slice(..status.unwrap_or(body.len() - 1));
        Record { name: event.entry.name(), revision: event.revision, time: *time, role, body }
    };
    let updated = (event.event_type != EventType::Deleted).then_some(&*event.entry);
    let (before, after) = if redaction::applies_to(kind) {
        redacted_bodies(previous, updated)
    } else {
        (previous.body.clone(), updated.map(|entry| entry.body.clone()))
    };
    match after {
        Some(after) => vec![record(Role::BeforeUpdate, before), record(Role::AfterUpdate, after)],
        None => vec![record(Role::BeforeDeletion, before)],
    }
}

fn author_record(change: &Change) -> Option<Record<'_>> {
    let Change { event, time, user, .. } = change;
    let created = event.previous.is_none().then(|| event.entry.uid.to_string());
    let body = serde_json::to_vec(&Author { user: user.as_deref()?.to_owned(), created }).ok()?.into();
    Some(Record { name: event.entry.name(), revision: event.revision, time: *time, role: Role::Author, body })
}

/// Returns the Bloom filter of the objects that have a state in `records`.
fn name_filter(records: &[Record<'_>]) -> u128 {
    records
        .iter()
        .filter(|record| record.role != Role::Author)
        .fold(0, |bits, record| bits | key::name_bloom_bits(record.name))
}

fn redacted_bodies(previous: &Entry, updated: Option<&Entry>) -> (Bytes, Option<Bytes>) {
    let mut before = previous.value();
    let after = updated.map(|entry| {
        let mut after = entry.value();
        redaction::redact_update(&mut after, &before, entry.revision);
        object::encode_served(&after)
    });
    redaction::redact(&mut before);
    (object::encode_served(&before), after)
}

/// Groups writes into at least one transaction.
fn group_into_transactions(writes: impl Iterator<Item = SegmentWrite>) -> Vec<Vec<SegmentWrite>> {
    let (mut all, mut current, mut bytes) = (Vec::new(), Vec::new(), 0);
    for write in writes {
        let size = if let SegmentWrite::Put(_, value) = &write { value.len() } else { 0 };
        if current.len() == MAX_TXN_WRITES || (!current.is_empty() && bytes + size > MAX_TXN_BYTES) {
            all.push(std::mem::take(&mut current));
            bytes = 0;
        }
        bytes += size;
        current.push(write);
    }
    all.push(current);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_fit_the_limits_of_etcd() {
        let sizes = [1 << 20].into_iter().chain([1; 70]).chain([400 << 10; 2]);
        let all = group_into_transactions(sizes.map(|size| SegmentWrite::Put(String::new(), vec![0; size])));
        assert_eq!(Vec::from_iter(all.iter().map(Vec::len)), [1, 64, 7, 1]);
    }
}
