//! Detects a slow or stalled local disk. Raft does not wait for the disk, so unwritten data would otherwise accumulate
//! in memory without limit.

use std::collections::VecDeque;

use super::clock::Clock;

/// The WAL is stalled after this many election timeouts without a completed write. If the leader blocked on its disk,
/// as etcd's does, the followers would have replaced it by then.
const WAL_STALL_ELECTION_TIMEOUTS: u64 = 2;
/// For how many election timeouts checkpoints may lag behind writes before the leader steps down. This is longer than
/// for the WAL, because the other members may be just as slow.
const CHECKPOINT_LAG_ELECTION_TIMEOUTS: u64 = 10;

#[derive(Default)]
pub struct DiskMonitor {
    /// The `Ready` number and size of each WAL write in flight.
    in_flight: VecDeque<(u64, u64)>,
    in_flight_bytes: u64,
    /// The tick at which the WAL last completed a write, or received one while idle.
    wal_progress_at: u64,
    /// The last tick at which checkpoints kept up with writes.
    checkpoints_ok_at: u64,
}

impl DiskMonitor {
    pub fn on_submitted(&mut self, number: u64, bytes: u64, now: u64) {
        if self.in_flight.is_empty() {
            self.wal_progress_at = now;
        }
        self.in_flight.push_back((number, bytes));
        self.in_flight_bytes += bytes;
    }

    pub fn on_synced(&mut self, number: u64, now: u64) {
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(of, _)| *of <= number) {
            self.in_flight_bytes -= bytes;
        }
        self.wal_progress_at = now;
    }

    /// The size of the entries that wait to be written and synced.
    pub fn backlog_bytes(&self) -> u64 {
        self.in_flight_bytes
    }

    /// Called on every tick. Returns whether the disk is too slow for this member to remain the leader.
    pub fn check_too_slow(&mut self, clock: &Clock, checkpoints_behind: bool) -> bool {
        let now = clock.now();
        if !checkpoints_behind {
            self.checkpoints_ok_at = now;
        }
        now - self.checkpoints_ok_at >= clock.election_timeouts(CHECKPOINT_LAG_ELECTION_TIMEOUTS)
            || self.is_stalled(now, clock.election_timeouts(WAL_STALL_ELECTION_TIMEOUTS))
    }

    /// Records that a leadership transfer was started because of [`DiskMonitor::check_too_slow`].
    pub fn on_leadership_transfer(&mut self, now: u64) {
        self.checkpoints_ok_at = now;
        tracing::warn!("transferring Raft leadership because this member's disk is stalled or too slow");
    }

    fn is_stalled(&self, now: u64, timeout: u64) -> bool {
        !self.in_flight.is_empty() && now.saturating_sub(self.wal_progress_at) >= timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wal_is_stalled_when_no_write_completes() {
        let mut disk = DiskMonitor::default();
        assert!(!disk.is_stalled(100, 20), "there is nothing to write");
        disk.on_submitted(1, 10, 100);
        disk.on_submitted(2, 10, 119);
        assert!(!disk.is_stalled(119, 20) && disk.is_stalled(120, 20));
        disk.on_synced(1, 120);
        assert!(!disk.is_stalled(139, 20) && disk.is_stalled(140, 20), "a completed write restarts the timeout");
        disk.on_synced(2, 150);
        assert!(!disk.is_stalled(200, 20));
    }

    #[test]
    fn the_backlog_counts_unsynced_writes() {
        let mut disk = DiskMonitor::default();
        disk.on_submitted(1, 100, 0);
        disk.on_submitted(2, 1, 0);
        assert_eq!(disk.backlog_bytes(), 101);
        disk.on_synced(1, 1);
        assert_eq!(disk.backlog_bytes(), 1);
    }

    #[test]
    fn checkpoints_may_be_behind_for_ten_election_timeouts() {
        let (mut disk, mut clock) = (DiskMonitor::default(), Clock::new(10));
        for tick in 1..=100 {
            clock.tick(1);
            assert_eq!(disk.check_too_slow(&clock, true), tick == 100);
        }
        disk.on_leadership_transfer(clock.now());
        assert!(!disk.check_too_slow(&clock, true));
    }
}
