//! The I/O that the Raft core requests.
//!
//! Writes and deliveries are executed in order. Messages may be sent before the accompanying writes are durable,
//! because the core holds back those that must wait.

use std::sync::Arc;

use mvcc::{Revision, StoredVersion, Transaction, UnsavedChanges};
use raft::prelude::{Entry, HardState, Message};
use raftlog::EntryId;
use tokio::sync::oneshot;

use super::handle::ProposalResult;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::Head;
use crate::state::State;
use crate::watch_hub::WatchHub;

pub enum WalWrite {
    /// Appends the entries and the hard state of the `Ready` with this `number`.
    Append { number: u64, entries: Vec<Entry>, hard_state: HardState },
    /// Truncates the WAL up to this entry, which is in a durable checkpoint.
    Truncate(EntryId),
    /// Resets the WAL to continue after this entry, because a durable snapshot has replaced everything before.
    Reset(EntryId),
}

pub struct CheckpointJob {
    pub head: Head,
    pub changes: UnsavedChanges,
    /// The changes are the whole state, and replace the previous checkpoint.
    pub is_full: bool,
    /// The previous state. It is dropped on the checkpoint thread, because freeing a large one takes time.
    pub replaced: Option<Box<State>>,
}

/// A snapshot for a follower that is too far behind, with its `MsgSnapshot`.
pub struct OutgoingSnapshot {
    pub message: Message,
    pub captured: Arc<CapturedState>,
}

/// The whole state as of one entry.
pub struct CapturedState {
    pub head: Head,
    pub records: Vec<(Revision, StoredVersion)>,
}

/// A notification for waiting requests and watchers.
pub enum ClientNotification {
    /// Commands were applied. Their watch events are recorded as unread before the responses are sent, so a client that
    /// has its response can rely on the event being pending. The watch streams are woken last, because Tokio first runs
    /// the task that was woken last, and an event takes longer to deliver than a response.
    Applied {
        transactions: Vec<Transaction>,
        revision: i64,
        answers: Vec<(oneshot::Sender<ProposalResult>, ProposalResult)>,
    },
    /// A snapshot replaced the state.
    SnapshotInstalled { revision: i64 },
    /// The state is recent enough for these linearizable reads.
    Readable(Vec<oneshot::Sender<()>>),
}

impl ClientNotification {
    /// Send errors are ignored, because they mean that the client has stopped waiting.
    pub fn deliver(self, hub: &WatchHub) {
        match self {
            ClientNotification::Applied { transactions, revision, answers } => {
                let wakeups = hub.publish(&transactions, revision);
                for (sender, answer) in answers {
                    let _ = sender.send(answer);
                }
                wakeups.wake();
            }
            ClientNotification::SnapshotInstalled { revision } => hub.mark_all_unread(revision),
            ClientNotification::Readable(readers) => {
                for reader in readers {
                    let _ = reader.send(());
                }
            }
        }
    }
}

#[derive(Default)]
pub struct Effects {
    pub writes: Vec<WalWrite>,
    pub deliveries: Vec<ClientNotification>,
    pub messages: Vec<Message>,
    pub snapshots: Vec<OutgoingSnapshot>,
    /// This member is no longer the leader, so the snapshots that it is sending must be canceled.
    pub lost_leadership: bool,
    pub jobs: Vec<CheckpointJob>,
    /// The new member list, if it has changed.
    pub members: Option<Vec<pb::Member>>,
    /// This member was removed from its cluster.
    pub removed: bool,
}
