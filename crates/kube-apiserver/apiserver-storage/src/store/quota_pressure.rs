//! Compacts ahead of schedule while heavy writing would otherwise fill the store's quota with old revisions.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// A step is this many bytes of writes, as seen by the watch. The store's size is checked after each step.
const STEP_BYTES: usize = 32 << 20;
/// This many of the newest steps are never compacted early, so that other API servers and paginated lists can continue.
const KEPT_STEPS: usize = 4;
/// Revisions younger than this are not compacted early, unless three quarters of the quota are in use.
const KEPT_TIME: Duration = Duration::from_secs(60);
/// Removing two steps for each new one shrinks the store without a long pause.
const COMPACTED_STEPS: usize = 2;
/// The most that one early compaction removes, until three quarters of the quota are in use.
const MAX_REVISIONS: u64 = 20_000;
const MAX_STEPS: usize = 256;
/// etcd's default, for versions before 3.6, which do not report their quota.
const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;

/// Tracks how much has been written up to which revision.
#[derive(Default)]
pub(super) struct QuotaPressure {
    steps: Mutex<WriteCheckpoints>,
    pub step_completed: Notify,
}

#[derive(Default)]
struct WriteCheckpoints {
    /// The last revision of each step, oldest first.
    completed: VecDeque<(u64, Instant)>,
    bytes: usize,
}

impl QuotaPressure {
    pub fn record_write(&self, revision: u64, bytes: usize) {
        let mut steps = self.steps.lock();
        steps.bytes += bytes;
        if steps.bytes >= STEP_BYTES {
            steps.bytes = 0;
            if steps.completed.len() == MAX_STEPS {
                steps.completed.pop_front();
            }
            steps.completed.push_back((revision, Instant::now()));
            self.step_completed.notify_one();
        }
    }

    pub fn record_compaction(&self, revision: u64) {
        self.steps.lock().completed.retain(|(step, _)| *step > revision);
    }

    /// Returns the revision to compact to, if more than half of the quota is in use.
    pub fn compaction_target(&self, used_bytes: i64, quota_bytes: i64, now: Instant) -> Option<u64> {
        let quota_bytes = quota_or_default(quota_bytes);
        let completed = &self.steps.lock().completed;
        let mut old = completed.iter().take(completed.len().saturating_sub(KEPT_STEPS).min(COMPACTED_STEPS));
        let (revision, _) = old.rfind(|(_, time)| *time + KEPT_TIME <= now || is_urgent(used_bytes, quota_bytes))?;
        (quota_bytes > 0 && used_bytes > quota_bytes / 2).then_some(*revision)
    }
}

/// Limits an early compaction from `oldest` to `target`. A server's first step includes all history before its start.
pub(super) fn limit_compaction(oldest: u64, target: u64, used_bytes: i64, quota_bytes: i64) -> u64 {
    if is_urgent(used_bytes, quota_or_default(quota_bytes)) { target } else { target.min(oldest + MAX_REVISIONS) }
}

fn is_urgent(used_bytes: i64, quota_bytes: i64) -> bool {
    used_bytes > quota_bytes / 4 * 3
}

fn quota_or_default(quota_bytes: i64) -> i64 {
    if quota_bytes == 0 { DEFAULT_QUOTA_BYTES } else { quota_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_history_is_removed_at_once_only_near_the_quota() {
        assert_eq!([75, 76].map(|used| limit_compaction(1_000, 700_000, used, 100)), [21_000, 700_000]);
        assert_eq!(limit_compaction(1_000, 700_000, 1 << 30, 0), 21_000);
        assert_eq!(limit_compaction(1_000, 5_000, 51, 100), 5_000);
    }

    #[test]
    fn a_half_full_store_loses_its_oldest_history_in_steps() {
        let pressure = QuotaPressure::default();
        (1..=70).for_each(|revision| pressure.record_write(revision, STEP_BYTES.div_ceil(10)));
        let now = Instant::now();
        assert_eq!(pressure.compaction_target(70, 100, now), None);
        for (used, quota, expected) in
            [(50, 100, None), (51, 100, Some(20)), (51, 0, None), (3 << 29, 0, Some(20)), (3 << 29, -1, None)]
        {
            assert_eq!(pressure.compaction_target(used, quota, now + KEPT_TIME), expected, "{used} of {quota}");
        }
        pressure.record_compaction(20);
        assert_eq!(pressure.compaction_target(99, 100, now), Some(30));
        pressure.record_compaction(30);
        assert_eq!(pressure.compaction_target(99, 100, now), None);
    }
}
