//! The in-memory part of the Raft log, which implements raft-rs's `Storage`.
//!
//! Entries stay until they are applied. With peers, a bounded tail of applied entries is kept too. Entries that a
//! recently active follower lacks are kept within wider limits, because a follower that receives a snapshot could
//! otherwise never catch up with the writes made meanwhile. A follower that lags further gets a snapshot.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;

use raft::prelude::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, NO_LIMIT, RaftState, Storage, StorageError, util};
use raftlog::EntryId;

use super::effects::CapturedState;
use crate::state::conf_state_of;

/// The size limit of the applied entries that are always kept.
const MAX_RETAINED_BYTES: u64 = 64 << 20;
/// The size limit of the entries that are kept for an active follower, unless the whole state is larger.
const MAX_CATCHUP_BYTES: u64 = 256 << 20;
/// An active follower may lag this many times `--snapshot-catchup-entries`.
const CATCHUP_FACTOR: u64 = 100;
/// A state that was captured for a snapshot is dropped after this many ticks.
const CAPTURED_STATE_TTL_TICKS: u32 = 50;

/// How many applied entries a cluster of several members keeps.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// The number of applied entries that is always kept.
    pub entries: u64,
    /// The most applied entries that are kept while a recently active follower needs them.
    pub for_active_followers: u64,
}

impl Retention {
    /// Derives the limits from `--snapshot-catchup-entries`.
    pub fn from_catchup_entries(entries: u64) -> Retention {
        Retention { entries, for_active_followers: entries.saturating_mul(CATCHUP_FACTOR) }
    }
}

/// The first entry that a recently active follower lacks, and the size of the state.
#[derive(Debug, Clone, Copy)]
pub struct FollowerLag {
    pub first: u64,
    pub state_bytes: u64,
}

pub struct LogView {
    hard_state: HardState,
    conf: ConfState,
    /// The last entry that is no longer in memory.
    last_dropped: EntryId,
    entries: VecDeque<Entry>,
    /// The total size of `entries`.
    bytes: u64,
    /// The index up to which entries are applied and durable. `waiting_bytes` is the size of the later ones.
    applied_and_durable: u64,
    waiting_bytes: u64,
    retention: Retention,
    /// Raft requested a snapshot for a follower, and will request it again.
    wants_snapshot: Cell<bool>,
    captured: Option<(Arc<CapturedState>, u32)>,
}

impl LogView {
    pub fn new(
        applied: EntryId,
        conf: ConfState,
        hard_state: HardState,
        entries: Vec<Entry>,
        retention: Retention,
    ) -> LogView {
        let first = entries.first().map_or(applied.index + 1, |e| e.index);
        assert_eq!(first, applied.index + 1, "the log continues the checkpoint");
        let bytes = entries.iter().map(bytes_of).sum();
        LogView {
            hard_state,
            conf,
            last_dropped: applied,
            bytes,
            applied_and_durable: applied.index,
            waiting_bytes: bytes,
            entries: entries.into(),
            retention,
            wants_snapshot: Cell::new(false),
            captured: None,
        }
    }

    pub fn set_conf(&mut self, conf: ConfState) {
        self.conf = conf;
    }

    /// Discards all entries after a snapshot was installed.
    pub fn restore(&mut self, metadata: &SnapshotMetadata) {
        self.last_dropped = EntryId { index: metadata.index, term: metadata.term };
        self.entries.clear();
        (self.bytes, self.applied_and_durable, self.waiting_bytes) = (0, metadata.index, 0);
        self.conf = metadata.conf_state.clone().unwrap_or_default();
    }

    pub fn wants_snapshot(&self) -> bool {
        self.wants_snapshot.get()
    }

    pub fn set_snapshot_state(&mut self, captured: CapturedState) {
        self.wants_snapshot.set(false);
        self.captured = Some((Arc::new(captured), 0));
    }

    pub fn snapshot_state(&self) -> Option<Arc<CapturedState>> {
        self.captured.as_ref().map(|(captured, _)| captured.clone())
    }

    /// Called on every tick. Drops a captured state that is too old.
    pub fn expire_snapshot_state(&mut self) {
        if let Some((_, age)) = &mut self.captured {
            *age += 1;
        }
        self.captured.take_if(|(_, age)| *age > CAPTURED_STATE_TTL_TICKS);
    }

    pub fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Appends entries, replacing existing ones from their first index on.
    pub fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else {
            return;
        };
        assert!(first.index > self.last_dropped.index, "an applied entry is never replaced");
        assert!(first.index > self.applied_and_durable, "an applied and durable entry is never replaced");
        assert!(first.index <= self.last() + 1, "entries follow each other");
        let replaced_bytes: u64 = self.entries.drain(self.position(first.index)..).map(|entry| bytes_of(&entry)).sum();
        let added_bytes: u64 = entries.iter().map(bytes_of).sum();
        self.bytes = self.bytes - replaced_bytes + added_bytes;
        self.waiting_bytes = self.waiting_bytes - replaced_bytes + added_bytes;
        self.entries.extend(entries.iter().cloned());
    }

    /// Returns the size of the entries that are not yet both applied and durable.
    pub fn pending_entry_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    /// Records that all entries up to `index` are applied and durable.
    pub fn set_applied_and_durable(&mut self, index: u64) {
        if index > self.applied_and_durable {
            let applied_and_durable =
                self.entries.range(self.position(self.applied_and_durable + 1)..self.position(index + 1));
            self.waiting_bytes -= applied_and_durable.map(bytes_of).sum::<u64>();
            self.applied_and_durable = index;
        }
    }

    /// Drops the entries that are applied and durable, and that no follower is expected to need.
    pub fn trim(&mut self, applied: u64, for_active_followers: FollowerLag) {
        self.set_applied_and_durable(applied);
        let alone = self.conf.voters.len() == 1 && self.conf.learners.is_empty();
        let retention = if alone { 0 } else { self.retention.entries };
        let max_catchup_bytes = MAX_CATCHUP_BYTES.max(for_active_followers.state_bytes);
        while let Some(first) = self.entries.front().filter(|first| first.index <= applied) {
            let newer = applied - first.index;
            let is_kept = newer < retention && self.bytes <= MAX_RETAINED_BYTES;
            let is_needed = first.index >= for_active_followers.first
                && newer < self.retention.for_active_followers
                && self.bytes <= max_catchup_bytes;
            if is_kept || is_needed {
                break;
            }
            self.last_dropped = EntryId { index: first.index, term: first.term };
            self.bytes -= bytes_of(first);
            self.entries.pop_front();
        }
    }

    fn last(&self) -> u64 {
        self.entries.back().map_or(self.last_dropped.index, |e| e.index)
    }

    /// Returns the position in `entries` of an index after `last_dropped`.
    fn position(&self, index: u64) -> usize {
        let offset = index - self.last_dropped.index - 1;
        usize::try_from(offset).expect("entries are in memory")
    }
}

/// Returns the approximate size of an entry in memory.
pub fn bytes_of(entry: &Entry) -> u64 {
    u64::try_from(util::entry_approximate_size(entry)).unwrap_or(NO_LIMIT).max(1)
}

impl Storage for LogView {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.last_dropped.index {
            return Err(StorageError::Compacted.into());
        }
        assert!(high <= self.last() + 1, "asked for entries up to {high}, the last is {}", self.last());
        let range = self.position(low)..self.position(high);
        let max_bytes = max_size.into().unwrap_or(NO_LIMIT);
        let mut bytes = 0;
        // Return at least one entry, and copy no more than the limit, because a lagging follower causes many calls.
        let fits = |entry: &&Entry| {
            let first = bytes == 0;
            bytes += bytes_of(entry);
            first || bytes <= max_bytes
        };
        Ok(self.entries.range(range).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.last_dropped.index {
            return Ok(self.last_dropped.term);
        }
        if index < self.last_dropped.index {
            return Err(StorageError::Compacted.into());
        }
        let entry = self.entries.get(self.position(index));
        entry.map(|e| e.term).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.last_dropped.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Raft calls this for a follower that needs entries that were dropped. The first call fails and requests a capture
    /// of the state, which happens after Raft's current step.
    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let captured = self.captured.as_ref().map(|(captured, _)| &captured.head);
        match captured.filter(|head| head.applied_index >= request_index.max(self.last_dropped.index)) {
            Some(head) => {
                let metadata = SnapshotMetadata {
                    conf_state: Some(conf_state_of(head)),
                    index: head.applied_index,
                    term: head.applied_term,
                };
                Ok(Snapshot { metadata: Some(metadata), ..Snapshot::default() })
            }
            None => {
                self.wants_snapshot.set(true);
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(range: std::ops::RangeInclusive<u64>, term: u64) -> Vec<Entry> {
        range.map(|index| Entry { index, term, ..Entry::default() }).collect()
    }

    fn view() -> LogView {
        let conf = ConfState { voters: vec![1], ..ConfState::default() };
        let applied = EntryId { index: 10, term: 2 };
        LogView::new(
            applied,
            conf,
            HardState::default(),
            entries(11..=14, 3),
            Retention { entries: 2, for_active_followers: 10 },
        )
    }

    /// Returns a log with one peer and entries of 1 MiB each.
    fn large(range: std::ops::RangeInclusive<u64>, retention: Retention) -> LogView {
        let conf = ConfState { voters: vec![1, 2], ..ConfState::default() };
        let data = vec![0; 1 << 20];
        let entries = range.map(|index| Entry { index, term: 1, data: data.clone(), ..Entry::default() }).collect();
        LogView::new(EntryId::default(), conf, HardState::default(), entries, retention)
    }

    const NOBODY_LAGS: FollowerLag = FollowerLag { first: u64::MAX, state_bytes: 0 };

    #[test]
    fn terms_and_bounds_around_the_checkpoint() {
        let view = view();
        assert_eq!((view.first_index(), view.last_index()), (Ok(11), Ok(14)));
        assert_eq!(view.term(10), Ok(2));
        assert_eq!(view.term(14), Ok(3));
        assert!(view.term(9).is_err() && view.term(15).is_err());
    }

    #[test]
    fn a_new_leaders_entries_replace_the_end() {
        let mut view = view();
        view.append(&entries(13..=13, 4));
        let context = GetEntriesContext::empty(false);
        let terms: Vec<u64> = view.entries(11, 14, None, context).expect("there").iter().map(|e| e.term).collect();
        assert_eq!(terms, [3, 3, 4]);
    }

    #[test]
    fn as_many_entries_are_given_as_were_asked_for() {
        let view = view();
        let bytes = u64::try_from(util::entry_approximate_size(&entries(11..=11, 3)[0])).expect("small");
        let given = |max: Option<u64>| {
            let found = view.entries(11, 15, max, GetEntriesContext::empty(false)).expect("there");
            assert_eq!(found[..], entries(11..=14, 3)[..found.len()], "{max:?}");
            found.len()
        };
        let counts = [Some(0), Some(1), Some(bytes), Some(2 * bytes), Some(3 * bytes - 1), Some(9 * bytes), None];
        assert_eq!(counts.map(given), [1, 1, 1, 2, 2, 4, 4]);
    }

    #[test]
    fn a_lone_member_keeps_nothing_applied() {
        let mut view = view();
        view.trim(13, NOBODY_LAGS);
        assert_eq!((view.first_index(), view.last_index()), (Ok(14), Ok(14)));
        assert_eq!(view.term(13), Ok(3));
        view.trim(14, NOBODY_LAGS);
        assert_eq!((view.first_index(), view.last_index(), view.bytes), (Ok(15), Ok(14), 0));
    }

    #[test]
    fn waiting_entries_are_counted_until_applied_and_durable() {
        let mut view = large(1..=4, Retention::from_catchup_entries(10));
        let one = view.bytes / 4;
        assert_eq!(view.pending_entry_bytes(), 4 * one);
        view.set_applied_and_durable(3);
        view.set_applied_and_durable(2);
        assert_eq!((view.pending_entry_bytes(), view.bytes), (one, 4 * one), "none is let go of by that");
        view.append(&[Entry { index: 4, term: 2, ..Entry::default() }]);
        let small = bytes_of(&Entry { index: 4, term: 2, ..Entry::default() });
        assert_eq!(view.pending_entry_bytes(), small, "what gives way does not wait any more");
        view.restore(&SnapshotMetadata { index: 20, term: 2, ..SnapshotMetadata::default() });
        view.append(&[Entry { index: 21, term: 2, ..Entry::default() }]);
        assert_eq!(view.pending_entry_bytes(), small);
        view.trim(21, NOBODY_LAGS);
        assert_eq!(view.pending_entry_bytes(), 0);
    }

    #[test]
    fn entries_that_a_follower_needs_are_kept_longer() {
        let first_left = |retention: Retention, for_active_followers: FollowerLag| {
            let mut view = large(1..=400, retention);
            view.trim(400, for_active_followers);
            view.first_index().expect("known")
        };
        let few = Retention { entries: 10, for_active_followers: 1_000 };
        assert_eq!(first_left(few, NOBODY_LAGS), 391, "so many entries");
        assert_eq!(first_left(Retention::from_catchup_entries(5_000), NOBODY_LAGS), 338, "or as many as 64 MiB hold");
        assert_eq!(first_left(few, FollowerLag { first: 200, state_bytes: 0 }), 200, "those that a peer lacks");
        assert_eq!(first_left(few, FollowerLag { first: 2, state_bytes: 0 }), 146, "or as many as 256 MiB hold");
        assert_eq!(first_left(few, FollowerLag { first: 2, state_bytes: 1 << 30 }), 2, "unless the state is as large");
        assert_eq!(
            first_left(Retention { for_active_followers: 20, ..few }, FollowerLag { first: 2, state_bytes: 0 }),
            381,
            "or so many"
        );
    }

    #[test]
    fn overwritten_entries_are_not_counted() {
        let mut view = large(1..=3, Retention::from_catchup_entries(10));
        let one = view.bytes / 3;
        view.append(&[Entry { index: 2, term: 2, ..Entry::default() }]);
        assert_eq!(view.bytes, one + bytes_of(&Entry { index: 2, term: 2, ..Entry::default() }));
    }
}
