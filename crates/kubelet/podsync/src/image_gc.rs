//! Selects the images to remove when the disk fills up, least recently used first.
//! <https://kubernetes.io/docs/concepts/architecture/garbage-collection/#container-image-garbage-collection>

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

#[derive(Debug, Clone)]
pub struct Image {
    pub id: String,
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy)]
pub struct AgeLimits {
    /// Images that were first seen more recently are kept.
    pub minimum: Duration,
    /// Images that are unused for longer are removed regardless of disk usage. Zero disables this.
    pub maximum: Duration,
}

/// When each image was first seen and last used. It is not persisted, so the times start again at a kubelet restart.
#[derive(Debug, Clone, Default)]
pub struct ImageRecords {
    first_observed_at: Option<Timestamp>,
    images: BTreeMap<String, ImageTimes>,
}

#[derive(Debug, Clone, Copy)]
struct ImageTimes {
    first_seen: Timestamp,
    used: Option<Timestamp>,
}

impl ImageRecords {
    /// Records which images exist and which are in use.
    pub fn observe(&mut self, images: &[Image], in_use: &BTreeSet<String>, now: Timestamp) {
        self.first_observed_at.get_or_insert(now);
        self.images.retain(|id, _| images.iter().any(|image| image.id == *id));
        for image in images {
            let times = self.images.entry(image.id.clone()).or_insert(ImageTimes { first_seen: now, used: None });
            if in_use.contains(&image.id) {
                times.used = Some(now);
            }
        }
    }

    /// Returns the images to remove, in order, to free `wanted` bytes. Images in use at the last observation are kept.
    pub fn choose<'a>(&self, images: &'a [Image], wanted: u64, ages: AgeLimits, now: Timestamp) -> Vec<&'a Image> {
        let older = |since: Timestamp, age: Duration| {
            now.duration_since(since) >= SignedDuration::try_from(age).unwrap_or(SignedDuration::MAX)
        };
        let known = images.iter().filter_map(|image| Some((self.images.get(&image.id)?, image)));
        let mut unused: Vec<_> = known.filter(|(times, _)| times.used != Some(now)).collect();
        unused.sort_by_key(|(times, _)| (times.used, times.first_seen));
        let mut freed = 0;
        let mut chosen = Vec::new();
        for (times, image) in unused {
            let expired = !ages.maximum.is_zero() && older(times.used.unwrap_or(times.first_seen), ages.maximum);
            // Images that existed at startup count as old. Otherwise a kubelet that starts on a full disk would evict
            // pods instead of removing images.
            let is_old = self.first_observed_at == Some(times.first_seen) || older(times.first_seen, ages.minimum);
            if expired || (freed < wanted && is_old) {
                freed += image.bytes;
                chosen.push(image);
            }
        }
        chosen
    }
}

/// Returns the bytes to free to get down to `low` percent usage, if usage is above `high` percent.
pub fn bytes_to_free(capacity: u64, available: u64, high: u8, low: u8) -> u64 {
    let share = |percent: u8| capacity / 100 * u64::from(percent);
    let used = capacity.saturating_sub(available);
    if high >= 100 || used < share(high) { 0 } else { used.saturating_sub(share(low)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_unused_goes_first() {
        let at = |minute: i64| Timestamp::from_second(minute * 60).expect("in range");
        let images = ["a", "b", "c", "young"].map(|id| Image { id: id.into(), bytes: 10 });
        let used = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect::<BTreeSet<_>>();
        let mut ledger = ImageRecords::default();
        ledger.observe(&images[..3], &used(&["a", "c"]), at(0));
        ledger.observe(&images[..3], &used(&["a"]), at(10));
        ledger.observe(&images, &used(&["a"]), at(20));
        let check = |wanted: u64, maximum: u64, expected: &[&str]| {
            let ages = AgeLimits { minimum: Duration::from_secs(120), maximum: Duration::from_secs(maximum * 60) };
            let first_seen: Vec<_> =
                ledger.choose(&images, wanted, ages, at(20)).iter().map(|i| i.id.as_str()).collect();
            assert_eq!(first_seen, expected, "{wanted} {maximum}");
        };
        check(0, 0, &[]);
        check(1, 0, &["b"]);
        check(11, 0, &["b", "c"]);
        check(u64::MAX, 0, &["b", "c"]);
        check(0, 15, &["b", "c"]);
        check(0, 30, &[]);
    }

    #[test]
    fn images_found_at_startup_have_no_minimum_age() {
        let (images, mut ledger, now) =
            ([Image { id: "a".into(), bytes: 1 }], ImageRecords::default(), Timestamp::UNIX_EPOCH);
        ledger.observe(&images, &BTreeSet::new(), now);
        let ages = AgeLimits { minimum: Duration::from_secs(120), maximum: Duration::from_secs(600) };
        assert_eq!([0, 1].map(|wanted| ledger.choose(&images, wanted, ages, now).len()), [0, 1]);
    }

    #[test]
    fn bytes_to_free_follow_the_thresholds() {
        assert_eq!(bytes_to_free(1000, 160, 85, 80), 0);
        assert_eq!(bytes_to_free(1000, 140, 85, 80), 60);
        assert_eq!(bytes_to_free(1000, 0, 100, 80), 0, "turned off");
    }
}
