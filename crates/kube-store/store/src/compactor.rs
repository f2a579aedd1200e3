//! Automatic compaction, which retains history for a period of time or for a number of revisions.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, interval};

use crate::auth::Principal;
use crate::config::Compaction;
use crate::error::RequestError;
use crate::pb::etcdserverpb::CompactionRequest;
use crate::pb::kvraft::command::Op;
use crate::raft_node::Handle;
use crate::shared::SharedState;

/// The interval of compactions in `revision` mode, as in etcd.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// In `periodic` mode, the interval of compactions is the retention, up to this limit. The revision is sampled
/// [`SAMPLES_PER_INTERVAL`] times per interval. etcd does the same.
const MAX_INTERVAL: Duration = Duration::from_secs(3_600);
const SAMPLES_PER_INTERVAL: u32 = 10;

/// Runs until dropped.
pub async fn run(mode: Compaction, shared: &SharedState, node: &Handle) {
    match mode {
        Compaction::Off => std::future::pending().await,
        Compaction::Revisions(retention) => {
            let mut ticks = interval(REVISION_INTERVAL);
            loop {
                ticks.tick().await;
                let revision = shared.state.read().kv.revision();
                let _ = compact(revision - retention, shared, node).await;
            }
        }
        Compaction::Periodic(retention) => compact_periodically(retention, shared, node).await,
    }
}

async fn compact_periodically(retention: Duration, shared: &SharedState, node: &Handle) {
    let mut ticks = interval((retention.min(MAX_INTERVAL) / SAMPLES_PER_INTERVAL).max(Duration::from_millis(1)));
    let mut samples = RevisionSamples::new(retention, Instant::now());
    loop {
        let now = ticks.tick().await;
        let newest = shared.state.read().kv.revision();
        if let Some(revision) = samples.sample_revision(now, newest)
            && compact(revision, shared, node).await
        {
            samples.compacted = now;
        }
    }
}

/// Periodic samples of the current revision, covering the retention period.
struct RevisionSamples {
    retention: Duration,
    taken: VecDeque<(Instant, i64)>,
    compacted: Instant,
}

impl RevisionSamples {
    fn new(retention: Duration, now: Instant) -> RevisionSamples {
        RevisionSamples { retention, taken: VecDeque::new(), compacted: now }
    }

    /// Records a sample. If a compaction is due, returns the newest sampled revision that is older than the retention.
    /// It stays due until `compacted` is updated.
    fn sample_revision(&mut self, now: Instant, revision: i64) -> Option<i64> {
        self.taken.push_back((now, revision));
        let is_old = |(taken, _): &(Instant, i64)| now.duration_since(*taken) >= self.retention;
        while self.taken.get(1).is_some_and(is_old) {
            self.taken.pop_front();
        }
        let (_, oldest) = *self.taken.front().filter(|oldest| is_old(oldest))?;
        (now.duration_since(self.compacted) >= self.retention.min(MAX_INTERVAL)).then_some(oldest)
    }
}

/// Returns whether the store is now compacted to `revision`. Only the leader compacts.
async fn compact(revision: i64, shared: &SharedState, node: &Handle) -> bool {
    if !shared.is_leader() {
        return false;
    }
    if revision <= shared.state.read().kv.compacted() {
        return true;
    }
    let request = CompactionRequest { revision, physical: false };
    match node.propose(Principal::Member.attach_to(Op::Compaction(request))).await {
        Ok(_) => tracing::info!(revision, "automatic compaction completed"),
        Err(RequestError::Compacted) => {}
        Err(error) => {
            tracing::warn!(revision, %error, "automatic compaction failed");
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one revision per minute on a member that becomes the leader at minute `leads_from`.
    fn compactions(keep_minutes: u64, minutes: u64, leads_from: u64) -> Vec<(u64, i64)> {
        let (begun, minute) = (Instant::now(), Duration::from_secs(60));
        let mut samples = RevisionSamples::new(minute * u32::try_from(keep_minutes).expect("few"), begun);
        let every = keep_minutes.min(60) / 10;
        let taken = (0..=minutes).filter(|m| m % every == 0).filter_map(|m| {
            let now = begun + minute * u32::try_from(m).expect("few");
            let due = samples.sample_revision(now, i64::try_from(m).expect("few"))?;
            (m >= leads_from).then(|| samples.compacted = now).map(|()| (m, due))
        });
        taken.collect()
    }

    #[test]
    fn periodic_compaction_retains_the_period_plus_at_most_one_interval() {
        assert_eq!(compactions(10, 35, 0), [(10, 0), (20, 10), (30, 20)]);
        assert_eq!(compactions(180, 400, 0), [(180, 0), (240, 60), (300, 120), (360, 180)]);
    }

    #[test]
    fn a_new_leader_runs_an_overdue_compaction() {
        assert_eq!(compactions(10, 35, 13), [(13, 3), (23, 13), (33, 23)]);
    }
}
