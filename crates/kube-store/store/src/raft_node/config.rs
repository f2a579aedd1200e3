//! Settings of the Raft member.

use super::log_view::Retention;

const MAX_MESSAGE_BYTES: u64 = 1 << 20;
const MAX_INFLIGHT_MESSAGES: usize = 64;
/// The default of [`Config::max_applied_bytes`].
pub const MAX_APPLIED_BYTES: u64 = 4 << 20;
/// The default of [`Config::max_unsaved_bytes`].
pub const MAX_UNSAVED_BYTES: usize = 256 << 20;
/// The default of [`Config::max_waiting_bytes`].
pub const MAX_WAITING_BYTES: u64 = 256 << 20;
/// A leadership confirmation is valid for the election timeout divided by this.
const LEADER_LEASE_DIVISOR: u64 = 3;

#[derive(Debug, Clone, Copy)]
pub struct Config {
    pub member_id: u64,
    /// Entries applied between two checkpoints (`--snapshot-count`).
    pub snapshot_count: u64,
    pub election_ticks: usize,
    pub tick_ms: u64,
    /// A checkpoint is due once this many bytes have changed. If twice as many change while one is being written, the
    /// member stops accepting entries.
    pub max_unsaved_bytes: usize,
    /// Limits both the entries that are not yet applied and durable, and the writes queued for the WAL.
    pub max_waiting_bytes: u64,
    /// Limits the entries applied under one write lock, so that readers are not blocked for long.
    pub max_applied_bytes: u64,
    /// Applied entries kept in memory for slow followers. A follower that lags further gets a snapshot.
    pub retention: Retention,
}

impl Config {
    /// The raft-rs configuration for a member whose state includes the entries up to `applied`.
    pub(super) fn for_raft(&self, applied: u64) -> raft::Config {
        raft::Config {
            id: self.member_id,
            applied,
            election_tick: self.election_ticks,
            heartbeat_tick: 1,
            max_size_per_msg: MAX_MESSAGE_BYTES,
            max_inflight_msgs: MAX_INFLIGHT_MESSAGES,
            max_committed_size_per_ready: self.max_applied_bytes,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        }
    }

    /// How long a leader may renew leases after a quorum confirmed its leadership. No other leader can be elected in
    /// that time: members refuse to vote for an election timeout after a heartbeat, and for half of one after starting.
    pub(super) fn leader_lease_ms(&self) -> u64 {
        let election = u64::try_from(self.election_ticks).unwrap_or(u64::MAX);
        self.tick_ms.saturating_mul(election) / LEADER_LEASE_DIVISOR
    }
}
