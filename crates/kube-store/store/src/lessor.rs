//! Tracks lease deadlines in the leader's memory. A renewal writes no log entry, but an expiry does.
//!
//! A deposed leader must not renew a lease, because its successor may already have revoked it. etcd 3.5.13 and later
//! contact a quorum for every renewal. Here, a quorum's confirmation is reused for a third of the election timeout,
//! counted from when it was requested. This is safe because:
//!
//! - No other leader can be elected in that time. Members refuse to vote for one election timeout after hearing from
//!   a leader, and for half of one after starting, when they have forgotten the leader.
//! - A membership change invalidates the confirmation, because it changes the quorum: [`Lessor::invalidate_confirmations`].
//! - A leadership transfer bypasses the refusal to vote, so it disables reuse for the term: [`Lessor::disable_confirmation_reuse`].
//! - The confirmation is not reused while committed entries, which may revoke the lease, are unapplied:
//!   [`Lessor::set_has_unapplied`].
//!
//! The argument assumes that the leader's clock keeps running. See "Lease renewal" in `docs/design/store.md`.

use std::time::{Duration, Instant};

use mvcc::{Expiry, Leases};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The most leases that are revoked in one round. The rest follow in the next.
const MAX_REVOKED_PER_ROUND: usize = 500;
/// How long to wait before a revocation that failed is tried again.
pub const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalResult {
    Renewed,
    Expired,
    /// This member is not the leader.
    NotLeader,
}

#[derive(Debug)]
pub struct Lessor {
    origin: Instant,
    /// The simulated clock, if one is set.
    #[cfg(test)]
    simulated_ms: std::sync::OnceLock<std::sync::atomic::AtomicU64>,
    leading: Mutex<Option<LeaderState>>,
    changed: Notify,
}

/// The lease state that only the leader has.
#[derive(Debug)]
struct LeaderState {
    expiry: Expiry,
    /// Confirmations that were requested before this time are ignored.
    confirmable_from_ms: u64,
    /// No other member can become the leader, and revoke a lease, before this time.
    confirmed_until_ms: u64,
    /// Whether some committed entries are not applied here yet, although other members may have applied and answered
    /// them.
    behind: bool,
}

impl Default for Lessor {
    fn default() -> Lessor {
        Lessor {
            origin: Instant::now(),
            #[cfg(test)]
            simulated_ms: std::sync::OnceLock::new(),
            leading: Mutex::new(None),
            changed: Notify::new(),
        }
    }
}

impl Lessor {
    /// Sets the simulated clock, which replaces the real one from then on.
    #[cfg(test)]
    pub fn set_now_ms(&self, now: u64) {
        self.simulated_ms.get_or_init(Default::default).store(now, std::sync::atomic::Ordering::Relaxed);
    }

    pub fn now_ms(&self) -> u64 {
        #[cfg(test)]
        if let Some(now) = self.simulated_ms.get() {
            return now.load(std::sync::atomic::Ordering::Relaxed);
        }
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Starts tracking deadlines when this member becomes the leader. Every lease gets its full TTL.
    pub fn promote(&self, leases: &Leases) {
        let now = self.now_ms();
        let expiry = Expiry::for_new_leader(leases, now);
        *self.leading.lock() =
            Some(LeaderState { expiry, confirmable_from_ms: now, confirmed_until_ms: 0, behind: true });
        self.changed.notify_one();
    }

    /// Stops tracking deadlines when this member is no longer the leader.
    pub fn demote(&self) {
        *self.leading.lock() = None;
    }

    /// Records that a quorum confirmed this leader in response to a request made at `requested_ms`.
    pub fn confirm_leadership(&self, requested_ms: u64, window_ms: u64) {
        if let Some(leading) =
            self.leading.lock().as_mut().filter(|leading| leading.confirmable_from_ms <= requested_ms)
        {
            leading.confirmed_until_ms = leading.confirmed_until_ms.max(requested_ms + window_ms);
        }
    }

    /// Records whether this member has committed entries that it has not applied, as when its disk is the slowest. Must
    /// be called before any other member learns the commit index from this one.
    pub fn set_has_unapplied(&self, behind: bool) {
        if let Some(leading) = self.leading.lock().as_mut() {
            leading.behind = behind;
        }
    }

    /// Invalidates all confirmations requested so far. Called for a membership change.
    pub fn invalidate_confirmations(&self) {
        self.ignore_confirmations_before(self.now_ms() + 1);
    }

    /// Disables the reuse of confirmations for this term. The target of a leadership transfer may win at any time.
    pub fn disable_confirmation_reuse(&self) {
        self.ignore_confirmations_before(u64::MAX);
    }

    fn ignore_confirmations_before(&self, from: u64) {
        if let Some(leading) = self.leading.lock().as_mut() {
            (leading.confirmable_from_ms, leading.confirmed_until_ms) = (leading.confirmable_from_ms.max(from), 0);
        }
    }

    /// Returns the lease IDs, ordered by deadline. A follower knows no deadlines, and orders by TTL.
    pub fn ids_by_expiry(&self, leases: &Leases) -> Vec<i64> {
        let leading = self.leading.lock();
        let deadline = |id| leading.as_ref().and_then(|leading| leading.expiry.deadline_ms(id));
        let mut sorted: Vec<_> = leases.iter().map(|(id, lease)| (deadline(id), lease.ttl_seconds, id)).collect();
        sorted.sort_unstable();
        sorted.into_iter().map(|(_, _, id)| id).collect()
    }

    /// Sets the deadline of a lease that was granted or renewed.
    pub fn renew(&self, id: i64, ttl_seconds: i64) {
        let now = self.now_ms();
        if let Some(LeaderState { expiry, .. }) = self.leading.lock().as_mut() {
            let before = expiry.next_deadline_ms();
            expiry.renew(id, ttl_seconds, now);
            // Only an earlier deadline needs a wake-up, because `wait_for_expired` checks again after each sleep.
            if before.is_none_or(|before| expiry.next_deadline_ms() < Some(before)) {
                self.changed.notify_one();
            }
        }
    }

    /// Renews a lease for a keep-alive request. An expired lease is about to be revoked, and cannot be renewed.
    pub fn keep_alive(&self, id: i64, ttl_seconds: i64) -> RenewalResult {
        let now = self.now_ms();
        match self.leading.lock().as_mut() {
            Some(leading) => leading.keep_alive(id, ttl_seconds, now),
            None => RenewalResult::NotLeader,
        }
    }

    /// Like [`Lessor::keep_alive`], if a confirmation can be reused. Otherwise returns `None`, and the caller must
    /// contact a quorum. The caller must hold the state's lock, so that no entry is applied meanwhile.
    pub fn keep_alive_if_confirmed(&self, id: i64, ttl_seconds: i64) -> Option<RenewalResult> {
        // Read the clock after taking the lock, so that a pause in between cannot make an outdated confirmation look
        // valid.
        let mut leading = self.leading.lock();
        let now = self.now_ms();
        let leading = leading.as_mut().filter(|leading| now < leading.confirmed_until_ms && !leading.behind)?;
        Some(leading.keep_alive(id, ttl_seconds, now))
    }

    pub fn on_revoked(&self, id: i64) {
        if let Some(leading) = self.leading.lock().as_mut() {
            leading.expiry.remove(id);
        }
    }

    pub fn remaining_seconds(&self, id: i64) -> Option<i64> {
        let now = self.now_ms();
        self.leading.lock().as_ref()?.expiry.remaining_seconds(id, now)
    }

    /// Returns the expired leases, or none if this member is not the leader.
    pub fn expired_now(&self) -> Vec<i64> {
        let now = self.now_ms();
        let leading = self.leading.lock();
        leading.as_ref().map(|leading| leading.expiry.expired(now, MAX_REVOKED_PER_ROUND)).unwrap_or_default()
    }

    /// Returns the expired leases once there are any. They are returned again until they are revoked.
    pub async fn wait_for_expired(&self) -> Vec<i64> {
        loop {
            let changed = self.changed.notified();
            let expired = self.expired_now();
            if !expired.is_empty() {
                return expired;
            }
            let next = self.leading.lock().as_ref().and_then(|leading| leading.expiry.next_deadline_ms());
            match next {
                None => changed.await,
                Some(deadline) => {
                    let wait = Duration::from_millis(deadline.saturating_sub(self.now_ms()));
                    tokio::select! { () = changed => {}, () = tokio::time::sleep(wait) => {} }
                }
            }
        }
    }
}

impl LeaderState {
    fn keep_alive(&mut self, id: i64, ttl_seconds: i64, now: u64) -> RenewalResult {
        if self.expiry.is_expired(id, now) {
            return RenewalResult::Expired;
        }
        // The deadline only moves later, so no wake-up is needed.
        self.expiry.renew(id, ttl_seconds, now);
        RenewalResult::Renewed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_lease_is_not_renewed() {
        let lessor = Lessor::default();
        assert_eq!(lessor.keep_alive(1, 60), RenewalResult::NotLeader);
        lessor.promote(&Leases::default());
        lessor.renew(1, 60);
        assert_eq!(lessor.keep_alive(1, 0), RenewalResult::Renewed);
        assert_eq!(lessor.keep_alive(1, 60), RenewalResult::Expired);
    }

    #[test]
    fn leases_are_listed_in_order_of_expiry() {
        let mut leases = Leases::default();
        for (id, ttl_seconds) in [(7, 9000), (8, 300), (9, 5000)] {
            leases.grant(id, ttl_seconds).expect("a new one");
        }
        let lessor = Lessor::default();
        assert_eq!(lessor.ids_by_expiry(&leases), [8, 9, 7]);
        lessor.promote(&leases);
        lessor.renew(8, 6000);
        assert_eq!(lessor.ids_by_expiry(&leases), [9, 8, 7]);
    }

    #[test]
    fn a_leadership_confirmation_is_reused_for_a_limited_time() {
        let lessor = Lessor::default();
        let check = |now: u64, sure: bool| {
            lessor.set_now_ms(now);
            assert_eq!(lessor.keep_alive_if_confirmed(1, 60), sure.then_some(RenewalResult::Renewed), "at {now} ms");
        };
        lessor.set_now_ms(100);
        lessor.confirm_leadership(100, 50);
        check(100, false);
        lessor.promote(&Leases::default());
        lessor.renew(1, 60);
        lessor.set_has_unapplied(false);
        check(100, false);
        lessor.confirm_leadership(99, 50);
        check(100, false);
        lessor.confirm_leadership(110, 50);
        check(120, true);
        lessor.confirm_leadership(105, 50);
        check(158, true);
        lessor.set_has_unapplied(true);
        check(158, false);
        lessor.set_has_unapplied(false);
        check(159, true);
        check(160, false);
        lessor.confirm_leadership(160, 50);
        lessor.invalidate_confirmations();
        lessor.confirm_leadership(160, 50);
        check(160, false);
        lessor.confirm_leadership(161, 50);
        check(170, true);
        lessor.disable_confirmation_reuse();
        lessor.confirm_leadership(180, 50);
        check(180, false);
        lessor.demote();
        check(180, false);
    }
}
