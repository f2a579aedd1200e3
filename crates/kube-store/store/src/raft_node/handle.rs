//! The interface through which the services reach the Raft thread.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::input::{Input, Progress};
use crate::error::RequestError;
use crate::pb::kvraft::command::Op;
use crate::state::Outcome;

/// The most proposals in flight. Further ones are rejected, as in etcd.
const MAX_PROPOSALS: usize = 5_000;
/// As in etcd, a request times out after this duration plus two election timeouts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_ELECTIONS: u32 = 2;

pub type ProposalResult = Result<Outcome, RequestError>;

pub struct Proposal {
    pub op: Op,
    /// If set, the command is proposed only while this member is the leader of this term.
    pub required_term: Option<u64>,
    pub answer: oneshot::Sender<ProposalResult>,
    /// Held until the proposal is answered.
    pub _permit: OwnedSemaphorePermit,
}

#[derive(Clone)]
pub struct Handle {
    inputs: UnboundedSender<Input>,
    permits: Arc<Semaphore>,
    /// Whether the Raft thread of a sole member is blocked on syncing the WAL. The state then includes every
    /// acknowledged write, so reads need not wait for that thread.
    pub(super) syncing: Arc<RwLock<bool>>,
    /// How long a request may take.
    pub request_timeout: Duration,
}

impl Handle {
    pub(super) fn new(inputs: UnboundedSender<Input>, election_timeout: Duration) -> Handle {
        let request_timeout = REQUEST_TIMEOUT.saturating_add(election_timeout.saturating_mul(REQUEST_ELECTIONS));
        Handle { inputs, permits: Arc::new(Semaphore::new(MAX_PROPOSALS)), syncing: Arc::default(), request_timeout }
    }

    /// Proposes a command, and returns the result of applying it.
    pub async fn propose(&self, op: Op) -> ProposalResult {
        self.propose_in_term(None, op).await
    }

    /// Like [`Handle::propose`], but fails unless this member is the leader of `term`. The command is never forwarded.
    pub async fn propose_as_leader(&self, term: u64, op: Op) -> ProposalResult {
        self.propose_in_term(Some(term), op).await
    }

    async fn propose_in_term(&self, required_term: Option<u64>, op: Op) -> ProposalResult {
        let permits = self.permits.clone();
        let permit = permits.try_acquire_owned().map_err(|_| RequestError::TooManyRequests)?;
        let (answer, answered) = oneshot::channel();
        self.send(Input::Propose(Proposal { op, required_term, answer, _permit: permit }))?;
        self.wait(answered).await?
    }

    /// Returns when the local state includes every write that was acknowledged before this call. It does not wait for
    /// writes that are queued for the disk.
    pub async fn read_index(&self) -> Result<(), RequestError> {
        let (ready, is_ready) = oneshot::channel();
        {
            // The read is sent under the lock, so that the Raft thread sees it before deciding to block on a WAL sync.
            let syncing = self.syncing.read();
            if *syncing {
                return Ok(());
            }
            self.send(Input::Read(ready))?;
        }
        self.wait(is_ready).await
    }

    /// Writes a checkpoint of the current state, and truncates the WAL.
    pub async fn checkpoint(&self) -> Result<(), RequestError> {
        let (done, is_done) = oneshot::channel();
        self.send(Input::Checkpoint(done))?;
        is_done.await.map_err(|_| RequestError::Stopped)
    }

    /// Starts a leadership transfer to another voter. The result is visible only in the status.
    pub fn transfer_leader(&self, to: u64) -> Result<(), RequestError> {
        self.send(Input::TransferLeader(to))
    }

    /// Announces a shutdown, so that requests in flight fail early if there is no leader.
    pub fn drain(&self) -> Result<(), RequestError> {
        self.send(Input::Drain)
    }

    /// Returns a peer's replication progress, if this member is the leader and knows the peer.
    pub async fn peer_progress(&self, id: u64) -> Result<Option<Progress>, RequestError> {
        let (answer, answered) = oneshot::channel();
        self.send(Input::Progress(id, answer))?;
        answered.await.map_err(|_| RequestError::Stopped)
    }

    fn send(&self, input: Input) -> Result<(), RequestError> {
        self.inputs.send(input).map_err(|_| RequestError::Stopped)
    }

    async fn wait<T>(&self, answer: oneshot::Receiver<T>) -> Result<T, RequestError> {
        let answer = tokio::time::timeout(self.request_timeout, answer).await;
        answer.map_err(|_| RequestError::TimedOut)?.map_err(|_| RequestError::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_does_not_wait_for_a_syncing_raft_thread() {
        let (inputs, queue) = tokio::sync::mpsc::unbounded_channel();
        let handle = Handle::new(inputs, Duration::from_secs(1));
        *handle.syncing.write() = true;
        assert_eq!((handle.read_index().await, queue.len()), (Ok(()), 0));
    }

    /// With a long election timeout, requests must wait longer too.
    #[test]
    fn a_request_may_take_two_elections_more() {
        let timeout = |election| Handle::new(tokio::sync::mpsc::unbounded_channel().0, election).request_timeout;
        assert_eq!(timeout(Duration::from_secs(1)), Duration::from_secs(7));
        assert_eq!(timeout(Duration::from_secs(10)), Duration::from_secs(25));
    }
}
