//! Decides when to write a checkpoint, which allows the WAL to be truncated. etcd calls this taking a snapshot; here a
//! snapshot is only the state sent to another member.
//!
//! One checkpoint is written at a time. Entries are applied before the local WAL has synced them, so a checkpoint waits
//! for the WAL writes that were in flight when it began: it must never be ahead of the WAL.

use tokio::sync::oneshot;

use super::durability::WalSyncTracker;
use super::effects::CheckpointJob;
use crate::pb::kvraft::Head;
use crate::state::State;

/// A checkpoint is also due after this many changed records per entry of `--snapshot-count`. Large transactions would
/// otherwise make the WAL slow to replay, and a compaction would not free disk space.
const RECORDS_PER_ENTRY: u64 = 8;

/// What has changed in the state since the last checkpoint began.
#[derive(Debug, Default, Clone, Copy)]
pub struct UnsavedSize {
    pub records: usize,
    pub bytes: usize,
}

pub struct CheckpointScheduler {
    snapshot_count: u64,
    max_unsaved_bytes: usize,
    unsaved: UnsavedSize,
    /// The applied index of the last checkpoint that began.
    last_index: u64,
    in_progress: bool,
    /// The checkpoint in progress, while it waits for the WAL to sync the `Ready` with this number.
    waiting_for_wal: Option<(u64, CheckpointJob)>,
    /// Notified when the next checkpoint completes.
    waiters: Vec<oneshot::Sender<()>>,
    /// The `Ready` whose write restarts the WAL after the last installed snapshot. Until it is synced, checkpoints set
    /// `Head::installed`, which tells recovery that the WAL may not continue the checkpoint.
    wal_reset: u64,
}

impl CheckpointScheduler {
    /// `last_index` is the applied index of the checkpoint on disk.
    pub fn new(snapshot_count: u64, max_unsaved_bytes: usize, last_index: u64) -> CheckpointScheduler {
        CheckpointScheduler {
            snapshot_count,
            max_unsaved_bytes,
            unsaved: UnsavedSize::default(),
            last_index,
            in_progress: false,
            waiting_for_wal: None,
            waiters: Vec::new(),
            wal_reset: 0,
        }
    }

    pub fn set_unsaved(&mut self, unsaved: UnsavedSize) {
        self.unsaved = unsaved;
    }

    pub fn add_waiter(&mut self, waiter: oneshot::Sender<()>) {
        self.waiters.push(waiter);
    }

    pub fn last_index(&self) -> u64 {
        self.last_index
    }

    pub fn is_in_progress(&self) -> bool {
        self.in_progress
    }

    /// Whether writes arrive so much faster than checkpoints save them that the member must stop accepting entries.
    pub fn is_behind(&self) -> bool {
        self.in_progress && self.unsaved.bytes > self.max_unsaved_bytes.saturating_mul(2)
    }

    /// Whether a checkpoint should begin now, with entries applied up to `applied`.
    pub fn is_due(&self, applied: u64) -> bool {
        let records = u64::try_from(self.unsaved.records).unwrap_or(u64::MAX);
        let over_limit = applied.saturating_sub(self.last_index) >= self.snapshot_count
            || records >= self.snapshot_count.saturating_mul(RECORDS_PER_ENTRY)
            || self.unsaved.bytes >= self.max_unsaved_bytes;
        !self.in_progress && (over_limit || !self.waiters.is_empty())
    }

    /// Takes the unsaved changes from `state`. [`CheckpointScheduler::take_job`] returns them when they may be written.
    pub fn begin_checkpoint(&mut self, state: &mut State, wal: &WalSyncTracker) {
        let head = Head { installed: wal.last_synced() < self.wal_reset, ..state.checkpoint_header() };
        let changes = state.kv.take_unsaved();
        self.last_index = head.applied_index;
        self.unsaved = UnsavedSize::default();
        self.in_progress = true;
        self.waiting_for_wal =
            Some((wal.last_submitted(), CheckpointJob { head, changes, is_full: false, replaced: None }));
    }

    /// Returns the checkpoint to write once the WAL has synced every entry in it.
    pub fn take_job(&mut self, wal: &WalSyncTracker) -> Option<CheckpointJob> {
        let (_, mut job) = self.waiting_for_wal.take_if(|(number, _)| *number <= wal.last_synced())?;
        job.head.installed &= wal.last_synced() < self.wal_reset;
        Some(job)
    }

    /// Records that a received snapshot is being saved as the checkpoint at `index`.
    pub fn begin_for_snapshot(&mut self, index: u64) {
        self.last_index = index;
        self.in_progress = true;
    }

    /// Records that the write of this `Ready` restarts the WAL after a snapshot.
    pub fn on_wal_reset(&mut self, number: u64) {
        self.wal_reset = number;
    }

    /// Records that the checkpoint in progress is durable.
    pub fn on_saved(&mut self) {
        self.in_progress = false;
        for waiter in self.waiters.drain(..) {
            let _ = waiter.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scheduler() -> CheckpointScheduler {
        CheckpointScheduler::new(10, 1_000, 0)
    }

    #[test]
    fn each_limit_makes_a_checkpoint_due() {
        for (applied, records, bytes, due) in
            [(9, 79, 999, false), (10, 0, 0, true), (1, 80, 0, true), (1, 1, 1_000, true)]
        {
            let mut checkpoints = scheduler();
            checkpoints.set_unsaved(UnsavedSize { records, bytes });
            assert_eq!(checkpoints.is_due(applied), due, "{applied} entries, {records} records, {bytes} bytes");
        }
    }

    #[test]
    fn a_checkpoint_waits_for_the_wal_and_blocks_the_next_one() {
        let (mut checkpoints, mut wal) = (scheduler(), WalSyncTracker::default());
        let (waiter, mut done) = oneshot::channel();
        checkpoints.add_waiter(waiter);
        assert!(checkpoints.is_due(0));
        wal.on_submitted(3);
        checkpoints.begin_checkpoint(&mut State::default(), &wal);
        assert!(checkpoints.take_job(&wal).is_none() && !checkpoints.is_due(100));
        wal.on_submitted(4);
        wal.on_synced(3);
        assert!(checkpoints.take_job(&wal).is_some(), "later writes do not delay it");
        assert!(done.try_recv().is_err());
        checkpoints.on_saved();
        assert!(done.try_recv().is_ok() && checkpoints.is_due(100));
    }

    #[test]
    fn writes_pause_when_twice_the_limit_accumulates_during_a_checkpoint() {
        let mut checkpoints = scheduler();
        checkpoints.begin_checkpoint(&mut State::default(), &WalSyncTracker::default());
        for (bytes, behind) in [(2_000, false), (2_001, true)] {
            checkpoints.set_unsaved(UnsavedSize { records: 1, bytes });
            assert_eq!(checkpoints.is_behind(), behind);
        }
        checkpoints.on_saved();
        assert!(!checkpoints.is_behind());
    }
}
