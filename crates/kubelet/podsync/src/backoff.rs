//! Exponential back-off per key, which resets after ten minutes without a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

const RESET_AFTER: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy)]
struct Entry {
    delay: Duration,
    /// When the delay was last raised.
    updated: Timestamp,
}

/// Crash-loop and image-pull back-off both start at 10 s and end at 5 min.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    ceiling: Duration,
    entries: BTreeMap<String, Entry>,
}

impl Default for Backoff {
    fn default() -> Backoff {
        Backoff { initial: Duration::from_secs(10), ceiling: Duration::from_secs(300), entries: BTreeMap::new() }
    }
}

fn add(instant: Timestamp, duration: Duration) -> Timestamp {
    instant + SignedDuration::try_from(duration).unwrap_or(SignedDuration::MAX)
}

impl Backoff {
    pub fn up_to(ceiling: Duration) -> Backoff {
        let usual = Backoff::default();
        Backoff { initial: usual.initial.min(ceiling), ceiling, ..usual }
    }

    /// Returns the key's entry, unless its last failure was more than [`RESET_AFTER`] before `event`.
    fn entry(&self, key: &str, event: Timestamp) -> Option<&Entry> {
        let entry = self.entries.get(key)?;
        (event <= add(entry.updated, RESET_AFTER)).then_some(entry)
    }

    /// Returns the time of the next retry, or `None` if it need not wait. `event` is the time of the failure.
    pub fn until(&self, key: &str, event: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let due = add(event, self.entry(key, event)?.delay);
        (now < due).then_some(due)
    }

    /// Like [`Backoff::until`], but counts from when the delay was last raised. For failures that have no timestamp.
    pub fn until_since_update(&self, key: &str, now: Timestamp) -> Option<Timestamp> {
        let entry = self.entry(key, now)?;
        let due = add(entry.updated, entry.delay);
        (now < due).then_some(due)
    }

    pub fn delay(&self, key: &str) -> Duration {
        self.entries.get(key).map_or(Duration::ZERO, |entry| entry.delay)
    }

    /// Doubles the delay, or sets the initial one.
    pub fn next(&mut self, key: &str, event: Timestamp, now: Timestamp) {
        let delay = self.entry(key, event).map_or(self.initial, |entry| (entry.delay * 2).min(self.ceiling));
        self.entries.insert(key.to_owned(), Entry { delay, updated: now });
    }

    /// Removes expired entries, for callers that never reset their keys.
    pub fn forget_old(&mut self, now: Timestamp) {
        self.entries.retain(|_, entry| now <= add(entry.updated, RESET_AFTER));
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
    fn doubles_to_its_ceiling() {
        let mut backoff = Backoff::default();
        let mut delays = Vec::new();
        for now in 0..7 {
            assert_eq!(backoff.until("c", at(now), at(now)).is_some(), now != 0);
            backoff.next("c", at(now), at(now));
            delays.push(backoff.delay("c").as_secs());
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
    }

    #[test]
    fn is_counted_from_the_crash_and_forgotten_after_ten_minutes() {
        let mut backoff = Backoff::default();
        backoff.next("c", at(0), at(0));
        assert_eq!(backoff.until("c", at(5), at(6)), Some(at(15)));
        assert_eq!(backoff.until("c", at(5), at(15)), None);
        assert_eq!(backoff.until("c", at(601), at(602)), None, "a run of ten minutes clears the slate");
        backoff.next("c", at(601), at(602));
        assert_eq!(backoff.delay("c").as_secs(), 10);
    }
}
