//! Exponential back-off per key, which resets after ten minutes without a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

const RESET_AFTER: Duration = Duration::from_secs(600);
/// A failure that is further in the future than this happened before the clock was set back, and delays nothing.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
struct Entry {
    delay: Duration,
    /// When the delay was last raised.
    updated: Timestamp,
}

/// The delay of each key. By default it starts at 10 s and doubles up to 5 min, for crash loops and image pulls.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max_delay: Duration,
    entries: BTreeMap<String, Entry>,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff { initial: Duration::from_secs(10), max_delay: Duration::from_secs(300), entries: BTreeMap::new() }
    }
}

fn add_duration(instant: Timestamp, duration: Duration) -> Timestamp {
    instant + SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

impl Backoff {
    pub fn with_max_delay(max_delay: Duration) -> Backoff {
        let default = Backoff::default();
        Backoff { initial: default.initial.min(max_delay), max_delay, ..default }
    }

    /// Returns the key's entry, unless its last failure was more than [`RESET_AFTER`] before `failed_at`.
    fn entry(&self, key: &str, failed_at: Timestamp) -> Option<&Entry> {
        let entry = self.entries.get(key)?;
        (failed_at <= add_duration(entry.updated, RESET_AFTER)).then_some(entry)
    }

    /// Returns the time of the next retry, or `None` if it need not wait. `failed_at` is the time of the failure.
    pub fn retry_at(&self, key: &str, failed_at: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let due = add_duration(failed_at, self.entry(key, failed_at)?.delay);
        (now < due && failed_at <= add_duration(now, MAX_CLOCK_STEP)).then_some(due)
    }

    /// Like [`Backoff::retry_at`], but counts from when the delay was last raised. For failures that have no timestamp.
    pub fn retry_at_since_update(&self, key: &str, now: Timestamp) -> Option<Timestamp> {
        self.retry_at(key, self.entry(key, now)?.updated, now)
    }

    pub fn delay(&self, key: &str) -> Duration {
        self.entries.get(key).map_or(Duration::ZERO, |entry| entry.delay)
    }

    /// Doubles the delay, or sets the initial one.
    pub fn increase(&mut self, key: &str, failed_at: Timestamp, now: Timestamp) {
        let delay = self.entry(key, failed_at).map_or(self.initial, |entry| (entry.delay * 2).min(self.max_delay));
        self.entries.insert(key.to_owned(), Entry { delay, updated: now });
    }

    /// Removes expired entries, for callers that never reset their keys.
    pub fn remove_expired(&mut self, now: Timestamp) {
        self.entries.retain(|_, entry| now <= add_duration(entry.updated, RESET_AFTER));
    }

    pub fn reset(&mut self, key: &str) {
        self.entries.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    #[test]
    fn a_clock_that_is_set_back_does_not_prolong_a_delay() {
        let mut backoff = Backoff::default();
        backoff.increase("c", at(3600), at(3600));
        assert_eq!(backoff.retry_at("c", at(3600), at(3599)), Some(at(3610)));
        assert_eq!((backoff.retry_at("c", at(3600), at(0)), backoff.retry_at_since_update("c", at(0))), (None, None));
    }

    #[test]
    fn the_delay_doubles_up_to_the_maximum() {
        let mut backoff = Backoff::default();
        let mut delays = Vec::new();
        for now in 0..7 {
            assert_eq!(backoff.retry_at("c", at(now), at(now)).is_some(), now != 0);
            backoff.increase("c", at(now), at(now));
            delays.push(backoff.delay("c").as_secs());
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
    }

    #[test]
    fn is_counted_from_the_crash_and_forgotten_after_ten_minutes() {
        let mut backoff = Backoff::default();
        backoff.increase("c", at(0), at(0));
        assert_eq!(backoff.retry_at("c", at(5), at(6)), Some(at(15)));
        assert_eq!(backoff.retry_at("c", at(5), at(15)), None);
        assert_eq!(backoff.retry_at("c", at(601), at(602)), None, "a run of ten minutes clears the slate");
        backoff.increase("c", at(601), at(602));
        assert_eq!(backoff.delay("c").as_secs(), 10);
    }
}
