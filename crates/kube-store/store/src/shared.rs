//! The state that the Raft thread, the services and the HTTP endpoints share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::RwLock;
use raft::{Raft, Storage};
use tokio::sync::watch;

use crate::authenticator::Authenticator;
use crate::disk_reserve::DiskReserveMonitor;
use crate::error::RequestError;
use crate::lessor::{Lessor, RenewalResult};
use crate::metrics::Metrics;
use crate::pb::etcdserverpb as pb;
use crate::state::State;
use crate::watch_hub::WatchHub;

pub struct SharedState {
    pub cluster_id: u64,
    pub member_id: u64,
    pub state: RwLock<State>,
    pub hub: WatchHub,
    pub lessor: Lessor,
    pub authenticator: Authenticator,
    pub status: Status,
    pub metrics: Arc<Metrics>,
    pub reserves: DiskReserveMonitor,
    /// Whether there has been no leader for so long that streams which require one must fail.
    pub leaderless: watch::Sender<bool>,
}

impl SharedState {
    pub fn new(member_id: u64, state: State, authenticator: Authenticator) -> SharedState {
        authenticator.reset_to(&state.auth);
        SharedState {
            authenticator,
            cluster_id: state.cluster_id,
            member_id,
            hub: WatchHub::new(state.kv.revision()),
            lessor: Lessor::default(),
            status: Status::default(),
            metrics: Arc::default(),
            reserves: DiskReserveMonitor::default(),
            leaderless: watch::Sender::default(),
            state: RwLock::new(state),
        }
    }

    /// Whether a write of this size must be refused for lack of disk space. Only a single-member cluster refuses
    /// writes. In a larger one, a member must store whatever the others commit, so it exits instead and its clients
    /// fail over.
    pub fn is_disk_full(&self, bytes: usize) -> bool {
        let is_sole_member = self.state.read().members.len() == 1;
        is_sole_member && self.reserves.are_exhausted(bytes)
    }

    pub fn is_leader(&self) -> bool {
        self.status.leader() == self.member_id
    }

    pub fn header(&self, revision: i64) -> pb::ResponseHeader {
        let (cluster_id, member_id) = (self.cluster_id, self.member_id);
        pb::ResponseHeader { cluster_id, member_id, revision, raft_term: self.status.term() }
    }

    /// Fills in a header that has only the revision.
    pub fn fill_header(&self, header: &mut Option<pb::ResponseHeader>) {
        *header = Some(self.header(header.as_ref().map_or(0, |h| h.revision)));
    }

    pub fn current_header(&self) -> Option<pb::ResponseHeader> {
        Some(self.header(self.state.read().kv.revision()))
    }

    /// Renews a lease without contacting a quorum and returns its TTL. Returns `None` if the lease is unknown or this
    /// member's leadership was not confirmed recently.
    pub fn renew_if_confirmed(&self, id: i64) -> Option<Result<i64, RequestError>> {
        let state = self.state.read();
        let ttl = state.kv.leases().get(id)?.ttl_seconds;
        self.lessor.keep_alive_if_confirmed(id, ttl).map(|kept| renewal_to_ttl(kept, ttl))
    }

    /// Renews a lease and returns its TTL, or 0 if it does not exist. The caller must have completed a ReadIndex
    /// request, so that the state includes every earlier revocation.
    pub fn renew_locally(&self, id: i64) -> Result<i64, RequestError> {
        let ttl = self.state.read().kv.leases().get(id).map_or(0, |lease| lease.ttl_seconds);
        if ttl == 0 {
            return Ok(0);
        }
        renewal_to_ttl(self.lessor.keep_alive(id, ttl), ttl)
    }
}

fn renewal_to_ttl(kept: RenewalResult, ttl: i64) -> Result<i64, RequestError> {
    match kept {
        RenewalResult::Renewed => Ok(ttl),
        RenewalResult::Expired => Err(RequestError::TimedOut),
        RenewalResult::NotLeader => Err(RequestError::NotLeader),
    }
}

/// The status of the Raft node, as of its last iteration.
#[derive(Debug, Default)]
pub struct Status {
    term: AtomicU64,
    leader: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    pending: AtomicUsize,
    leader_changes: AtomicU64,
    voter: AtomicBool,
    /// This member was permanently removed from the cluster.
    removed: AtomicBool,
    /// This member is the only member and the leader, and has applied all committed entries.
    can_skip_read_index: AtomicBool,
    failed: AtomicBool,
    /// Proposals are paused until a checkpoint finishes.
    writes_paused: AtomicBool,
    /// The linearizable read of the last health check failed.
    unreadable: AtomicBool,
}

impl Status {
    pub fn set_raft(&self, raft: &Raft<impl Storage>) {
        self.term.store(raft.term, Ordering::Relaxed);
        self.leader.store(raft.leader_id, Ordering::Relaxed);
        self.voter.store(raft.promotable(), Ordering::Relaxed);
        self.committed.store(raft.raft_log.committed, Ordering::Relaxed);
        self.applied.store(raft.raft_log.applied, Ordering::Relaxed);
    }

    pub fn is_voter(&self) -> bool {
        self.voter.load(Ordering::Relaxed)
    }

    pub fn set_removed(&self) {
        self.removed.store(true, Ordering::Relaxed);
    }

    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    pub fn set_can_skip_read_index(&self, can_skip_read_index: bool) {
        self.can_skip_read_index.store(can_skip_read_index, Ordering::Release);
    }

    /// Returns whether a local read is linearizable without a ReadIndex request.
    pub fn can_skip_read_index(&self) -> bool {
        self.can_skip_read_index.load(Ordering::Acquire)
    }

    pub fn set_pending(&self, pending: usize) {
        self.pending.store(pending, Ordering::Relaxed);
    }

    pub fn leader_changed(&self) {
        self.leader_changes.fetch_add(1, Ordering::Relaxed);
    }

    pub fn set_failed(&self) {
        self.failed.store(true, Ordering::Relaxed);
    }

    /// Returns whether the value changed.
    pub fn set_writes_paused(&self, writes_paused: bool) -> bool {
        self.writes_paused.swap(writes_paused, Ordering::Relaxed) != writes_paused
    }

    pub fn are_writes_paused(&self) -> bool {
        self.writes_paused.load(Ordering::Relaxed)
    }

    #[cfg(test)]
    pub fn set_leader(&self, id: u64) {
        self.leader.store(id, Ordering::Relaxed);
    }

    pub fn set_readable(&self, readable: bool) {
        self.unreadable.store(!readable, Ordering::Relaxed);
    }

    pub fn is_readable(&self) -> bool {
        !self.unreadable.load(Ordering::Relaxed)
    }

    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    pub fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }

    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Relaxed)
    }

    pub fn pending(&self) -> usize {
        self.pending.load(Ordering::Relaxed)
    }

    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    pub fn failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }
}
