//! The I/O that the Raft core requests.
//!
//! Writes and deliveries are carried out in order. Messages may be sent before the accompanying writes are durable,
//! because the core holds back those that must wait.

use std::sync::Arc;

use mvcc::{Record, Revision, Transaction, Unsaved};
use raft::prelude::{Entry, HardState, Message};
use raftlog::Mark;
use tokio::sync::oneshot;

use super::handle::Answer;
use crate::hub::Hub;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::Head;
use crate::state::State;

pub enum Write {
    /// Appends the entries and the hard state of the `Ready` with this `number`.
    Append { number: u64, entries: Vec<Entry>, hard_state: HardState },
    /// Truncates the WAL up to this entry, which is in a durable checkpoint.
    Cut(Mark),
    /// Resets the WAL to continue after this entry, because a durable snapshot has replaced everything before.
    Jump(Mark),
}

/// A checkpoint to be written.
pub struct Job {
    pub head: Head,
    pub changes: Unsaved,
    /// The changes are the whole state, and replace the previous checkpoint.
    pub whole: bool,
    /// The previous state. It is dropped on the checkpoint thread, because freeing a large one takes time.
    pub replaced: Option<Box<State>>,
}

/// A snapshot for a follower that is too far behind, with its `MsgSnapshot`.
pub struct Outgoing {
    pub message: Message,
    pub captured: Arc<CapturedState>,
}

/// The whole state as of one entry.
pub struct CapturedState {
    pub head: Head,
    pub records: Vec<(Revision, Record)>,
}

/// A notification for waiting requests and watchers.
pub enum Delivery {
    /// Commands were applied. Watches are marked before the responses are sent, so that a client with a response can
    /// rely on the marks. They are woken last, because Tokio first runs the task that was woken last, and events have
    /// further to travel than responses.
    Applied { transactions: Vec<Transaction>, revision: i64, answers: Vec<(oneshot::Sender<Answer>, Answer)> },
    /// A snapshot replaced the state.
    Jumped { revision: i64 },
    /// The state is recent enough for these linearizable reads.
    Readable(Vec<oneshot::Sender<()>>),
}

impl Delivery {
    /// Send errors are ignored, because they mean that the client has stopped waiting.
    pub fn deliver(self, hub: &Hub) {
        match self {
            Delivery::Applied { transactions, revision, answers } => {
                let wakeups = hub.publish(&transactions, revision);
                for (sender, answer) in answers {
                    let _ = sender.send(answer);
                }
                wakeups.wake();
            }
            Delivery::Jumped { revision } => hub.jump(revision),
            Delivery::Readable(readers) => {
                for reader in readers {
                    let _ = reader.send(());
                }
            }
        }
    }
}

#[derive(Default)]
pub struct Effects {
    pub writes: Vec<Write>,
    pub deliveries: Vec<Delivery>,
    pub messages: Vec<Message>,
    pub snapshots: Vec<Outgoing>,
    /// This member is no longer the leader, so the snapshots that it is sending must be canceled.
    pub deposed: bool,
    pub jobs: Vec<Job>,
    /// The new member list, if it has changed.
    pub members: Option<Vec<pb::Member>>,
    /// This member was removed from its cluster.
    pub removed: bool,
}
