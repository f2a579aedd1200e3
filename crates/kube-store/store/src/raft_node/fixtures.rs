//! Values shared by the unit tests of this module's components.

use std::sync::Arc;

use raft::Raft;
use raft::storage::MemStorage;
use tokio::sync::{Semaphore, oneshot};

use super::handle::{Proposal, ProposalResult};
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;

/// Member 1 as the leader of members 1 to 3 in term 1. Its log has one entry.
pub fn leader() -> Raft<MemStorage> {
    let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut raft = Raft::new(&raft::Config::new(1), storage, &logger).expect("a valid configuration");
    raft.become_candidate();
    raft.become_leader();
    raft
}

pub fn put_op(key: &'static str) -> Op {
    Op::Put(pb::PutRequest { key: key.into(), ..pb::PutRequest::default() })
}

pub fn proposal(op: Op) -> (Proposal, oneshot::Receiver<ProposalResult>) {
    proposal_in_term(None, op)
}

pub fn proposal_in_term(required_term: Option<u64>, op: Op) -> (Proposal, oneshot::Receiver<ProposalResult>) {
    let (answer, answered) = oneshot::channel();
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("one is free");
    (Proposal { op, required_term, answer, _permit: permit }, answered)
}
