//! A member's simulated disk. A crash keeps synced writes, and loses a suffix of the unsynced ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use mvcc::{KeyValue, Revision};
use raftlog::{Entry, EntryId, HardState, Recovered};

use super::injected_bug::InjectedBug;
use crate::pb::kvraft::Head;
use crate::raft_node::effects::{CheckpointJob, WalWrite};
use crate::raft_node::log_writer::entry_to_log;
use crate::state::State;

/// The durable content of the WAL.
#[derive(Default, Clone)]
struct Log {
    hard_state: HardState,
    entry_id: EntryId,
    entries: Vec<Entry>,
}

impl Log {
    fn write(&mut self, write: WalWrite, bug: Option<InjectedBug>) {
        match write {
            WalWrite::Append { entries, hard_state, .. } => {
                if let Some(first) = entries.first() {
                    self.entries.truncate(self.entries.partition_point(|known| known.index < first.index));
                }
                self.entries.extend(entries.into_iter().map(entry_to_log));
                let HardState { term, vote, commit } = self.hard_state;
                let vote = if bug == Some(InjectedBug::ForgetVote) { vote } else { hard_state.vote };
                let commit = if bug == Some(InjectedBug::ForgetCommit) { commit } else { hard_state.commit };
                self.hard_state = HardState { term: hard_state.term.max(term), vote, commit };
            }
            WalWrite::Truncate(entry_id) => {
                self.entry_id = entry_id;
                self.entries.retain(|entry| entry.index > entry_id.index);
            }
            WalWrite::Reset(entry_id) => {
                self.entry_id = entry_id;
                self.entries.clear();
            }
        }
    }
}

#[derive(Default)]
pub struct Disk {
    log: Log,
    head: Option<Head>,
    records: BTreeMap<Revision, Arc<KeyValue>>,
    /// Writes that are not durable yet. The first `syncing` of them are being synced.
    unsynced: Vec<WalWrite>,
    syncing: usize,
    job: Option<CheckpointJob>,
    pub bug: Option<InjectedBug>,
}

impl Disk {
    pub fn new(state: &State, bug: Option<InjectedBug>) -> Disk {
        let log = Log { entry_id: state.applied, ..Log::default() };
        Disk { log, head: Some(state.checkpoint_header()), bug, ..Disk::default() }
    }

    pub fn write(&mut self, write: WalWrite) {
        self.unsynced.push(write);
    }

    /// Starts a sync of all queued writes. Returns false if there are none, or a sync is in progress.
    pub fn begin_sync(&mut self) -> bool {
        if self.syncing > 0 || self.unsynced.is_empty() {
            return false;
        }
        self.syncing = self.unsynced.len();
        true
    }

    /// Returns the number of the newest unsynced `Ready`.
    pub fn newest_unsynced(&self) -> Option<u64> {
        newest_ready_number(&self.unsynced)
    }

    /// Completes the sync, and returns the number of the newest `Ready` in it.
    pub fn finish_sync(&mut self) -> Option<u64> {
        let syncing = std::mem::take(&mut self.syncing);
        if self.bug == Some(InjectedBug::IncompleteSync) {
            // With this injected bug, half of the writes reach the disk only with the next sync.
            let synced = newest_ready_number(&self.unsynced[..syncing]);
            self.persist_writes(syncing / 2);
            return synced;
        }
        let synced = newest_ready_number(&self.unsynced[..syncing]);
        self.persist_writes(syncing);
        synced
    }

    fn persist_writes(&mut self, writes: usize) {
        for write in self.unsynced.drain(..writes) {
            self.log.write(write, self.bug);
        }
    }

    pub fn begin_checkpoint(&mut self, job: CheckpointJob) {
        if self.bug == Some(InjectedBug::CheckpointBeforeSync) {
            // The previous checkpoint, which was reported too early, becomes durable now.
            self.finish_checkpoint();
        }
        assert!(self.job.is_none(), "one checkpoint after the other");
        if self.bug == Some(InjectedBug::TruncateBeforeCheckpoint) && !job.is_full {
            self.log.write(WalWrite::Truncate(entry_id_of(&job)), self.bug);
        }
        self.job = Some(job);
    }

    /// Returns the position of the checkpoint in progress.
    pub fn pending_checkpoint(&self) -> Option<EntryId> {
        self.job.as_ref().map(entry_id_of)
    }

    pub fn finish_checkpoint(&mut self) -> Option<EntryId> {
        let job = self.job.take()?;
        let entry_id = entry_id_of(&job);
        if job.is_full {
            self.records.clear();
        }
        self.records.extend(job.changes.written.iter().map(|(at, record)| (*at, record.load())));
        for gone in &job.changes.removed {
            self.records.remove(gone);
        }
        self.head = Some(job.head);
        Some(entry_id)
    }

    /// Simulates a crash in which `kept` unsynced writes survive, and the checkpoint in progress if
    /// `checkpoint_counts`.
    pub fn crash(&mut self, kept: usize, checkpoint_counts: bool) {
        self.persist_writes(kept);
        self.unsynced.clear();
        self.syncing = 0;
        if checkpoint_counts {
            self.finish_checkpoint();
        }
        self.job = None;
    }

    pub fn unsynced_count(&self) -> usize {
        self.unsynced.len()
    }

    fn checkpointed(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.applied_index)
    }

    pub fn has_durable_entry(&self, index: u64, term: u64) -> bool {
        let entry = self.log.entries.binary_search_by_key(&index, |entry| entry.index);
        index <= self.checkpointed() || entry.is_ok_and(|at| self.log.entries[at].term == term)
    }

    pub fn last_index(&self) -> u64 {
        let last = self.log.entries.last().map_or(self.log.entry_id.index, |entry| entry.index);
        last.max(self.checkpointed())
    }

    pub fn durable_vote(&self) -> (u64, u64) {
        (self.log.hard_state.term, self.log.hard_state.vote)
    }

    pub fn durable_commit_index(&self) -> u64 {
        self.log.hard_state.commit.max(self.checkpointed())
    }

    /// Recovers the state and the log, as a member does at startup.
    pub fn open(&mut self) -> Result<(State, Recovered), String> {
        let mut head = self.head.clone().ok_or("a member without a checkpoint")?;
        if self.bug == Some(InjectedBug::RevisionFromRecords) {
            self.records.retain(|_, kv| !kv.is_tombstone());
            head.revision = self.records.last_key_value().map_or(1, |(at, _)| at.main);
            head.compact_revision = head.compact_revision.min(head.revision);
        }
        let records = self.records.iter().map(|(at, kv)| (*at, KeyValue::clone(kv)));
        let state = State::restore(head, records).map_err(|error| error.to_string())?;
        let applied = state.applied;
        if self.log.entry_id.index > applied.index {
            return Err(format!(
                "the log was cut behind {}, the checkpoint ends at {}",
                self.log.entry_id.index, applied.index
            ));
        }
        let last = self.log.entries.last().map_or(self.log.entry_id.index, |e| e.index);
        if last < applied.index {
            if !self.head.as_ref().is_some_and(|head| head.installed) {
                return Err(format!("the log ends at {last}, the checkpoint has {}", applied.index));
            }
            self.log.write(WalWrite::Reset(applied), self.bug);
        }
        let entries: Vec<Entry> = self.log.entries.iter().filter(|e| e.index > applied.index).cloned().collect();
        let gap = entries.iter().zip(applied.index + 1..).any(|(entry, wanted)| entry.index != wanted);
        if gap {
            return Err("the log has a gap".to_owned());
        }
        Ok((
            state,
            Recovered {
                hard_state: self.log.hard_state,
                checkpointed: self.log.entry_id,
                entries,
                ..Recovered::default()
            },
        ))
    }
}

fn newest_ready_number(writes: &[WalWrite]) -> Option<u64> {
    writes.iter().rev().find_map(|write| match write {
        WalWrite::Append { number, .. } => Some(*number),
        WalWrite::Truncate(_) | WalWrite::Reset(_) => None,
    })
}

fn entry_id_of(job: &CheckpointJob) -> EntryId {
    EntryId { index: job.head.applied_index, term: job.head.applied_term }
}
