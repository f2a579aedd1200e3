//! The inputs of the Raft member: client requests, peer messages and completed I/O.

use raft::prelude::Message;
use raftlog::EntryId;
use tokio::sync::{OwnedMutexGuard, oneshot};

use super::handle::Proposal;
use crate::state::State;

pub enum Input {
    Propose(Proposal),
    /// A linearizable read. The sender is notified when the local state is current enough.
    Read(oneshot::Sender<()>),
    /// A request for a checkpoint. The sender is notified when one is durable.
    Checkpoint(oneshot::Sender<()>),
    /// Raft messages from peers.
    Messages(Vec<Message>),
    /// A completely received snapshot, with its `MsgSnapshot`.
    Snapshot(Message, ReceivedSnapshot),
    Unreachable(u64),
    /// The result of sending a snapshot to member `to` as the leader of `term`.
    SnapshotSent {
        to: u64,
        term: u64,
        arrived: bool,
    },
    TransferLeader(u64),
    /// A query for the replication progress of the member with this ID.
    Progress(u64, oneshot::Sender<Option<Progress>>),
    /// The WAL has synced the writes of every `Ready` up to this number.
    Persisted {
        number: u64,
    },
    /// The checkpoint at this entry is durable.
    Checkpointed(EntryId),
    /// Writing the WAL or a checkpoint failed.
    Failed(anyhow::Error),
    /// The server accepts no new requests and is finishing the current ones.
    Drain,
    Stop,
}

impl Input {
    /// Approximately how many bytes this input adds to the log.
    pub fn log_bytes(&self) -> usize {
        match self {
            Input::Propose(proposal) => proposal.op.encoded_len(),
            Input::Messages(messages) => messages.iter().flat_map(|m| &m.entries).map(|e| e.data.len()).sum(),
            _ => 0,
        }
    }
}

/// The data of a completely received snapshot.
pub struct ReceivedSnapshot {
    pub state: Box<State>,
    /// Blocks the receipt of another snapshot until this one is durable or discarded.
    pub receive_lock: Option<OwnedMutexGuard<()>>,
}

impl From<State> for ReceivedSnapshot {
    fn from(state: State) -> ReceivedSnapshot {
        ReceivedSnapshot { state: Box::new(state), receive_lock: None }
    }
}

/// The last log index of a peer, as known to the leader, and that of the leader.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    pub matched: u64,
    pub leader: u64,
}
