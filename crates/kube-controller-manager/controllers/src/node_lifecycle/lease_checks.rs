//! Distinguishes a node that stopped renewing its Lease from a control plane that was unavailable.
//!
//! A check brings the Lease cache up to date with the store, so it lasts as long as any outage. Checks run only while a
//! node has used half of its grace period. The node counts as unreachable after a check that began past its deadline. A
//! slow check gives all nodes a new grace period to reconnect.
//!
//! An overloaded server may never answer a check. So a node also counts as unreachable if the renewals of other nodes
//! kept arriving for two grace periods without one of its own.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;

/// The bounds of the time between two checks.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(3);
/// A check that takes longer than this counts as a control plane outage. So may a longer pause between checks.
pub const OUTAGE_THRESHOLD: Duration = Duration::from_secs(5);
/// How soon after its deadline a node is synced again, to use the result of a check.
const MIN_REQUEUE_DELAY: Duration = Duration::from_millis(100);
/// After this many extensions without a heartbeat, a node gets no more, because the control plane may stay slow.
const MAX_GRACE_EXTENSIONS: usize = 10;

/// The recent checks, shared by all nodes.
#[derive(Debug, Default)]
pub struct LeaseChecks {
    is_running: bool,
    /// The start and end of the last completed check.
    last: Option<(Timestamp, Timestamp)>,
    /// No node's deadline is earlier than this.
    extended_to: Timestamp,
    /// When the nodes' grace periods were last extended, oldest first.
    extensions: VecDeque<Timestamp>,
    /// The first and last of the renewals that have arrived with gaps of less than a grace period.
    renewals: Option<(Timestamp, Timestamp)>,
}

impl LeaseChecks {
    /// Returns whether a node whose last heartbeat was `seen` has missed its deadline. Call it before reading the Lease.
    pub fn is_overdue(&self, seen: Timestamp, grace: Duration) -> bool {
        self.last.is_some_and(|(started, _)| started >= self.deadline(seen, grace))
            || self.renewals.is_some_and(|(first, last)| last >= add(seen.max(first), grace.saturating_mul(2)))
    }

    /// Records that any node's renewal arrived at `seen`. Calls may be out of order.
    pub fn record_renewal(&mut self, seen: Timestamp, grace: Duration) {
        let unbroken = self.renewals.filter(|(_, last)| seen.duration_since(*last).unsigned_abs() < grace);
        self.renewals = Some(unbroken.map_or((seen, seen), |(first, last)| (first, last.max(seen))));
    }

    /// Starts a check if one is due for a node whose last heartbeat was at `seen`. If it returns true, the caller must
    /// run the check and call [`Self::finish_check`].
    pub fn start_check_if_due(&mut self, seen: Timestamp, grace: Duration, now: Timestamp) -> bool {
        // The absolute value keeps checks going after the clock was set back.
        let is_recent = self.last.is_some_and(|(_, ended)| now.duration_since(ended).unsigned_abs() < MIN_INTERVAL);
        let is_due = !self.is_running && !is_recent && now >= add(seen, grace / 2);
        self.is_running |= is_due;
        is_due
    }

    /// Records a completed check. `grace` is `--node-monitor-grace-period`.
    pub fn finish_check(&mut self, started: Timestamp, took: Duration, grace: Duration) {
        let ended = add(started, took);
        let follows_pause = self.last.is_none_or(|(_, before)| started > add(before, OUTAGE_THRESHOLD));
        (self.is_running, self.last) = (false, Some((started, ended)));
        // Limit an earlier extension to one grace period from now, in case the clock was set back.
        self.extended_to = self.extended_to.min(add(ended, grace));
        if took > OUTAGE_THRESHOLD || follows_pause {
            // After a pause between checks, extend by less, so that a node whose checks began on time is not delayed.
            let extension = if took > OUTAGE_THRESHOLD { grace } else { grace * 2 / 5 };
            self.extended_to = self.extended_to.max(add(ended, extension));
            self.extensions.push_back(ended);
            if self.extensions.len() > MAX_GRACE_EXTENSIONS {
                self.extensions.pop_front();
            }
        }
    }

    /// Returns the delay until the next sync of a node whose last heartbeat was at `seen`.
    pub fn requeue_after(&self, seen: Timestamp, grace: Duration, now: Timestamp) -> Duration {
        let (distance, halfway) = (|time: Timestamp| time.duration_since(now).unsigned_abs(), add(seen, grace / 2));
        if now < halfway {
            return distance(halfway);
        }
        // After the deadline, the delay doubles with each retry.
        distance(self.deadline(seen, grace)).clamp(MIN_REQUEUE_DELAY, MAX_INTERVAL)
    }

    fn deadline(&self, seen: Timestamp, grace: Duration) -> Timestamp {
        let is_exhausted = self.extensions.iter().filter(|at| **at > seen).count() == MAX_GRACE_EXTENSIONS;
        if is_exhausted { add(seen, grace) } else { add(seen, grace).max(self.extended_to) }
    }
}

fn add(time: Timestamp, duration: Duration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    const GRACE: Duration = Duration::from_secs(50);

    /// Returns the second at which a node that was last seen at 0 is confirmed unreachable. The controller runs from
    /// `from`, and `seconds` maps the start of a check to its duration.
    fn confirmed_at(from: i64, seconds: fn(i64) -> i64) -> i64 {
        let (mut checks, mut now) = (LeaseChecks::default(), at(from));
        while !checks.is_overdue(at(0), GRACE) {
            assert!(now < at(1000), "never confirmed");
            let mut pause = checks.requeue_after(at(0), GRACE, now);
            if checks.start_check_if_due(at(0), GRACE, now) {
                assert!(now >= at(25) && !checks.start_check_if_due(at(0), GRACE, now));
                let took = Duration::from_secs(seconds(now.as_second()).unsigned_abs());
                checks.finish_check(now, took, GRACE);
                pause = pause.max(took);
            }
            now += pause;
        }
        now.as_second()
    }

    #[test]
    fn a_dead_node_is_noticed_on_time() {
        assert_eq!(confirmed_at(0, |_| 0), 50);
    }

    #[test]
    fn nodes_get_a_full_grace_period_after_an_outage() {
        assert_eq!(confirmed_at(0, |start| (300 - start).max(0)), 350);
        assert_eq!(confirmed_at(0, |start| if (40..49).contains(&start) { 49 - start } else { 0 }), 99);
    }

    #[test]
    fn a_controller_that_was_frozen_observes_before_it_acts() {
        assert_eq!(confirmed_at(300, |_| 0), 320);
    }

    #[test]
    fn a_control_plane_that_is_always_slow_still_notices() {
        assert_eq!(confirmed_at(0, |_| 7), 25 + 10 * 7 + 9 * 3);
    }

    #[test]
    fn renewals_of_other_nodes_replace_a_check_that_never_ends() {
        for (outage, expected) in [(0..0, 100), (20..300, 400)] {
            let mut checks = LeaseChecks::default();
            assert!(checks.start_check_if_due(at(0), GRACE, at(25)));
            let confirmed = (0..1000).step_by(10).find(|second| {
                if !outage.contains(second) {
                    checks.record_renewal(at(*second), GRACE);
                }
                checks.is_overdue(at(0), GRACE)
            });
            assert_eq!(confirmed, Some(expected));
        }
    }
}
