//! The receiving side of Raft's InstallSnapshot, like etcd's `applySnapshot`.
//!
//! 1. A snapshot that arrives while a checkpoint is being written is *postponed*.
//! 2. Raft steps its `MsgSnapshot`. If Raft wants it, the data is *accepted* and waits for the next `Ready`.
//! 3. It replaces the in-memory state and is *saved* as a full checkpoint. WAL writes are buffered meanwhile, because
//!    they continue the snapshot and not the old WAL.
//! 4. The WAL is reset and the buffered writes follow. Once the first is synced, Raft is told that the snapshot is
//!    applied and the acknowledgment goes to the leader.
//!
//! A second snapshot can be at an earlier step than the first, so the steps are separate fields and not an enum.

use anyhow::{Context, Result};
use raft::prelude::{Message, Snapshot};
use raftlog::EntryId;
use tokio::sync::OwnedMutexGuard;

use super::effects::WalWrite;
use super::input::ReceivedSnapshot;
use crate::state::State;

/// The WAL work that waits until the checkpoint of a snapshot is durable.
pub struct WalReset {
    /// The last entry in the snapshot.
    pub entry_id: EntryId,
    /// The `Ready` that contained the snapshot.
    pub number: u64,
    /// The writes of that `Ready` and of later ones.
    pub writes: Vec<WalWrite>,
}

#[derive(Default)]
pub struct SnapshotInstaller {
    postponed: Option<(Message, ReceivedSnapshot)>,
    accepted: Option<(EntryId, ReceivedSnapshot)>,
    /// The snapshot that is being saved as a checkpoint, with its [`ReceivedSnapshot::receive_lock`].
    saving: Option<(WalReset, Option<OwnedMutexGuard<()>>)>,
    /// The `Ready` number and log index of a snapshot that is in the state but not yet reported to Raft as applied.
    unreported: Option<(u64, u64)>,
}

impl SnapshotInstaller {
    pub fn postpone(&mut self, message: Message, arrived: ReceivedSnapshot) {
        self.postponed = Some((message, arrived));
    }

    pub fn take_postponed(&mut self) -> Option<(Message, ReceivedSnapshot)> {
        self.postponed.take()
    }

    /// Keeps the data if it belongs to the snapshot that Raft wants. Successive leaders may each have sent one.
    pub fn accept_if_wanted(&mut self, arrived: ReceivedSnapshot, wanted: Option<&Snapshot>) {
        let entry_id = arrived.state.applied;
        let wanted = wanted.and_then(|snapshot| snapshot.metadata.as_ref());
        if wanted.is_some_and(|wanted| (wanted.index, wanted.term) == (entry_id.index, entry_id.term)) {
            self.accepted = Some((entry_id, arrived));
        }
    }

    /// Starts to install the snapshot at `entry_id` from `Ready` `number`, and returns its state.
    pub fn begin(&mut self, entry_id: EntryId, number: u64) -> Result<Box<State>> {
        let accepted = self.accepted.take().filter(|(accepted, _)| *accepted == entry_id);
        let (_, ReceivedSnapshot { state, receive_lock }) =
            accepted.context("Raft accepted a snapshot whose data was not received")?;
        self.saving = Some((WalReset { entry_id, number, writes: Vec::new() }, receive_lock));
        self.unreported = Some((number, entry_id.index));
        Ok(state)
    }

    /// Buffers a WAL write while a snapshot is being saved. Otherwise returns it to be submitted now.
    pub fn buffer_if_saving(&mut self, write: WalWrite) -> Option<WalWrite> {
        let Some((reset, _)) = &mut self.saving else { return Some(write) };
        reset.writes.push(write);
        None
    }

    /// Called when a checkpoint is durable. If it was a snapshot's, allows the next snapshot to be received and returns
    /// the WAL work that waited.
    pub fn on_checkpoint_saved(&mut self) -> Option<WalReset> {
        self.saving.take().map(|(reset, _receive_lock)| reset)
    }

    /// Returns the index to report to Raft as applied, if this sync completes an installation.
    pub fn on_wal_synced(&mut self, number: u64) -> Option<u64> {
        self.unreported.take_if(|(of, _)| *of <= number).map(|(_, index)| index)
    }

    pub fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Whether new entries could only be buffered in memory. The leader sends them again after the installation.
    pub fn blocks_appends(&self) -> bool {
        self.saving.is_some() || self.postponed.is_some()
    }

    /// Whether Raft's applied index is still before the installed snapshot. Raft must not campaign then, because it
    /// would look for entries that the snapshot has replaced.
    pub fn is_unreported(&self) -> bool {
        self.unreported.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use raft::prelude::{HardState, SnapshotMetadata};
    use tokio::sync::Mutex;

    use super::*;

    const ENTRY_ID: EntryId = EntryId { index: 60, term: 2 };

    fn arrived() -> ReceivedSnapshot {
        State { applied: ENTRY_ID, ..State::default() }.into()
    }

    fn wanted(index: u64) -> Snapshot {
        let metadata = SnapshotMetadata { index, term: ENTRY_ID.term, conf_state: None };
        Snapshot { metadata: Some(metadata), ..Snapshot::default() }
    }

    fn append(number: u64) -> WalWrite {
        WalWrite::Append { number, entries: Vec::new(), hard_state: HardState::default() }
    }

    #[test]
    fn the_wal_waits_for_the_checkpoint_and_raft_waits_for_the_wal() {
        let (mut snapshots, receiving) = (SnapshotInstaller::default(), Arc::new(Mutex::new(())));
        let receive_lock = receiving.clone().try_lock_owned().ok();
        snapshots.accept_if_wanted(ReceivedSnapshot { receive_lock, ..arrived() }, Some(&wanted(ENTRY_ID.index)));
        snapshots.begin(ENTRY_ID, 5).expect("accepted");
        assert!(snapshots.buffer_if_saving(append(5)).is_none() && snapshots.buffer_if_saving(append(6)).is_none());
        assert!(snapshots.blocks_appends() && receiving.try_lock().is_err());

        let reset = snapshots.on_checkpoint_saved().expect("it was being saved");
        assert!(matches!(reset.writes[..], [WalWrite::Append { number: 5, .. }, WalWrite::Append { number: 6, .. }]));
        assert!(snapshots.buffer_if_saving(append(7)).is_some() && receiving.try_lock().is_ok());

        assert_eq!((snapshots.on_wal_synced(4), snapshots.is_unreported()), (None, true));
        assert_eq!((snapshots.on_wal_synced(5), snapshots.is_unreported()), (Some(ENTRY_ID.index), false));
    }

    #[test]
    fn a_snapshot_that_raft_does_not_want_is_discarded() {
        let mut snapshots = SnapshotInstaller::default();
        snapshots.accept_if_wanted(arrived(), None);
        snapshots.accept_if_wanted(arrived(), Some(&wanted(ENTRY_ID.index + 1)));
        assert!(snapshots.begin(ENTRY_ID, 1).is_err());
    }
}
