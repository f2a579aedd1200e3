//! The token buckets that configure the EventRateLimit plugin.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Deserialize;

const CACHE_SIZE: usize = 4096;

#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) enum Type {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limit {
    pub(crate) r#type: Type,
    qps: NonZeroU32,
    burst: NonZeroU32,
    #[serde(default)]
    cache_size: usize,
    /// For each key, the time at which its bucket is full again.
    #[serde(skip)]
    full_at: Mutex<HashMap<String, Instant>>,
}

impl Limit {
    pub(crate) fn try_take_token(&self, key: &str, now: Instant) -> bool {
        let (mut full_at, step) = (self.full_at.lock(), Duration::from_secs(1) / self.qps.get());
        let at = full_at.get(key).map_or(now, |at| now.max(*at)) + step;
        if at > now + step * self.burst.get() {
            return false;
        }
        let room = if self.cache_size == 0 { CACHE_SIZE } else { self.cache_size };
        if full_at.insert(key.to_owned(), at).is_none() && full_at.len() > room {
            // Evict the key whose bucket is fullest, which loses the least state.
            let fullest = full_at
                .iter()
                .filter(|(other, _)| *other != key)
                .min_by_key(|(_, at)| **at)
                .map(|(key, _)| key.clone());
            fullest.and_then(|fullest| full_at.remove(&fullest));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_burst_and_then_the_rate_for_each_key() {
        let limit = json!({"type": "User", "qps": 10, "burst": 2, "cacheSize": 2});
        let (limit, start): (Limit, _) = (serde_json::from_value(limit).expect("a limit"), Instant::now());
        let asked = [("a", 0), ("a", 0), ("a", 99), ("b", 99), ("a", 100), ("a", 100), ("c", 100), ("a", 100)];
        let taken = asked.map(|(key, millis)| limit.try_take_token(key, start + Duration::from_millis(millis)));
        assert_eq!((taken, limit.full_at.lock().len()), ([true, true, false, true, true, false, true, false], 2));
    }
}
