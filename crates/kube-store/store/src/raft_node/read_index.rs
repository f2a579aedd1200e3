//! Linearizable reads with Raft's ReadIndex protocol, like etcd's `linearizableReadLoop`.
//!
//! A read is *queued* until a request can be sent, *requested* until the leader has confirmed its leadership with a
//! quorum and returned its commit index, and *confirmed* until the local state has reached that index. All queued reads
//! share one request.

use std::collections::HashMap;

use raft::{Raft, ReadState, StateRole, Storage};
use tokio::sync::oneshot;

use super::entry::decode_request_id;

/// A request without a response after this many ticks is considered lost and is sent again.
const RETRY_TICKS: u64 = 5;

type Reader = oneshot::Sender<()>;

/// Reads that share one ReadIndex request.
pub struct Batch {
    /// When the request was made, by the lessor's clock. The leadership was confirmed after this time.
    pub requested_ms: u64,
    pub readers: Vec<Reader>,
}

#[derive(Default)]
pub struct ReadIndexQueue {
    queued: Vec<Reader>,
    /// The unanswered requests by ID, each with the tick at which it was sent.
    requested: HashMap<u64, (u64, Batch)>,
    /// The answered requests, each with the log index that must be applied before its reads run.
    confirmed: Vec<(u64, Batch)>,
}

impl ReadIndexQueue {
    pub fn push(&mut self, reader: Reader) {
        self.queued.push(reader);
    }

    /// Whether reads are queued and Raft would accept a request. It drops requests while there is no leader, and while
    /// a new leader has committed nothing in its term and so does not know the commit index.
    pub fn can_request(&self, raft: &Raft<impl Storage>) -> bool {
        let is_new_leader = || raft.state == StateRole::Leader && !raft.commit_to_current_term();
        !self.queued.is_empty() && raft.leader_id != raft::INVALID_ID && !is_new_leader()
    }

    /// Assigns all queued reads to the request `id`, which the caller passes to Raft.
    pub fn on_requested(&mut self, id: u64, tick: u64, now_ms: u64) {
        let batch = Batch { requested_ms: now_ms, readers: std::mem::take(&mut self.queued) };
        self.requested.insert(id, (tick, batch));
    }

    pub fn requests_in_flight(&self) -> usize {
        self.requested.len()
    }

    /// Handles Raft's response to a request. A response to a request that was already retried is ignored.
    pub fn on_response(&mut self, response: &ReadState) {
        if let Some((_, batch)) = decode_request_id(&response.request_ctx).and_then(|id| self.requested.remove(&id)) {
            self.confirmed.push((response.index, batch));
        }
    }

    pub fn has_confirmed(&self) -> bool {
        !self.confirmed.is_empty()
    }

    /// Removes the reads that a state at index `applied` can serve, and returns them with their latest request time.
    pub fn take_readable(&mut self, applied: u64) -> Option<Batch> {
        let (readable, waiting): (Vec<_>, Vec<_>) = self.confirmed.drain(..).partition(|(index, _)| *index <= applied);
        self.confirmed = waiting;
        let requested_ms = readable.iter().map(|(_, batch)| batch.requested_ms).max()?;
        Some(Batch { requested_ms, readers: readable.into_iter().flat_map(|(_, batch)| batch.readers).collect() })
    }

    /// Drops canceled reads and queues those of lost requests again.
    pub fn on_tick(&mut self, now: u64) {
        let cutoff = now.saturating_sub(RETRY_TICKS);
        self.queued.retain(|reader| !reader.is_closed());
        for (_, (_, batch)) in self.requested.extract_if(|_, (tick, _)| *tick < cutoff) {
            self.queued.extend(batch.readers.into_iter().filter(|reader| !reader.is_closed()));
        }
    }

    /// Queues all requested reads again, because the previous leader will not respond.
    pub fn on_leader_changed(&mut self) {
        for (_, (_, batch)) in self.requested.drain() {
            self.queued.extend(batch.readers);
        }
    }

    /// Fails the reads that still need a leader, by closing their channels.
    pub fn fail_unconfirmed(&mut self) {
        self.queued.clear();
        self.requested.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_node::entry::encode_request_id;
    use crate::raft_node::fixtures::leader;

    fn read(reads: &mut ReadIndexQueue) -> oneshot::Receiver<()> {
        let (reader, readable) = oneshot::channel();
        reads.push(reader);
        readable
    }

    fn respond(reads: &mut ReadIndexQueue, id: u64, index: u64) {
        reads.on_response(&ReadState { index, request_ctx: encode_request_id(id) });
    }

    fn readable(reads: &mut ReadIndexQueue, applied: u64) -> Option<(u64, usize)> {
        reads.take_readable(applied).map(|batch| (batch.requested_ms, batch.readers.len()))
    }

    #[test]
    fn a_read_waits_for_its_index_and_does_not_join_an_earlier_request() {
        let mut reads = ReadIndexQueue::default();
        let _early = [read(&mut reads), read(&mut reads)];
        reads.on_requested(1, 0, 100);
        let _late = read(&mut reads);
        respond(&mut reads, 1, 7);
        assert_eq!(readable(&mut reads, 6), None);
        assert_eq!(readable(&mut reads, 7), Some((100, 2)));
    }

    #[test]
    fn a_lost_request_is_retried_without_canceled_reads() {
        let mut reads = ReadIndexQueue::default();
        let _waiting = read(&mut reads);
        drop(read(&mut reads));
        reads.on_requested(1, 0, 100);
        reads.on_tick(RETRY_TICKS);
        assert_eq!(reads.requests_in_flight(), 1);
        reads.on_tick(RETRY_TICKS + 1);
        reads.on_requested(2, RETRY_TICKS + 1, 700);
        respond(&mut reads, 1, 7);
        assert_eq!(readable(&mut reads, 7), None);
        respond(&mut reads, 2, 7);
        assert_eq!(readable(&mut reads, 7), Some((700, 1)));
    }

    #[test]
    fn a_new_leader_must_commit_an_entry_first() {
        let (mut reads, mut raft) = (ReadIndexQueue::default(), leader());
        let _waiting = read(&mut reads);
        assert!(!reads.can_request(&raft));
        raft.raft_log.commit_to(1);
        assert!(reads.can_request(&raft));
    }
}
