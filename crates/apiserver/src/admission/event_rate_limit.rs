//! EventRateLimit: so many Events a second, of all or of each namespace, user, or source and object. Each server counts its own.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use api::{ApiError, meta};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::{Attributes, Operation};

const CACHE_SIZE: usize = 4096;
/// Of a key; a client chooses them.
const MAX_PART: usize = 253;

#[derive(Clone, Copy, Debug, Deserialize)]
enum Type {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limit {
    r#type: Type,
    qps: NonZeroU32,
    burst: NonZeroU32,
    #[serde(default)]
    cache_size: usize,
    /// By key: when its whole burst is there again.
    #[serde(skip)]
    rested: Mutex<HashMap<String, Instant>>,
}

pub fn check(a: &Attributes<'_>, event: &Value) -> Result<(), ApiError> {
    let is_event = a.kind.is("", "events") || a.kind.is("events.k8s.io", "events");
    if !is_event || a.operation == Operation::Delete || a.writer.dry_run {
        return Ok(());
    }
    // All count it, also when one has refused.
    let mut verdict = Ok(());
    for limit in &a.api.config.admission.settings.event_limits {
        let key = match limit.r#type {
            Type::Server => String::new(),
            Type::Namespace => meta::namespace(event).to_owned(),
            Type::User => a.writer.user.name.clone(),
            Type::SourceAndObject => {
                let object = ["kind", "namespace", "name", "uid"].map(|field| &event["involvedObject"][field]);
                let source = ["component", "host"].map(|field| &event["source"][field]);
                source
                    .into_iter()
                    .chain(object)
                    .filter_map(Value::as_str)
                    .flat_map(|part| part.chars().take(MAX_PART))
                    .collect()
            }
        };
        if !limit.takes(&key, Instant::now()) {
            let why = format!("limit reached on type {:?} for key {key}", limit.r#type);
            verdict = verdict.and(Err(ApiError::new(429, "TooManyRequests", why)));
        }
    }
    verdict
}

impl Limit {
    fn takes(&self, key: &str, now: Instant) -> bool {
        let (mut rested, step) = (self.rested.lock(), Duration::from_secs(1) / self.qps.get());
        let at = rested.get(key).map_or(now, |at| now.max(*at)) + step;
        if at > now + step * self.burst.get() {
            return false;
        }
        let room = if self.cache_size == 0 { CACHE_SIZE } else { self.cache_size };
        if rested.insert(key.to_owned(), at).is_none() && rested.len() > room {
            // Who has been quiet for longest loses least by being forgotten.
            let quiet =
                rested.iter().filter(|(other, _)| *other != key).min_by_key(|(_, at)| **at).map(|(key, _)| key.clone());
            quiet.and_then(|quiet| rested.remove(&quiet));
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
        let (limit, begun): (Limit, _) = (serde_json::from_value(limit).expect("a limit"), Instant::now());
        let asked = [("a", 0), ("a", 0), ("a", 99), ("b", 99), ("a", 100), ("a", 100), ("c", 100), ("a", 100)];
        let taken = asked.map(|(key, millis)| limit.takes(key, begun + Duration::from_millis(millis)));
        assert_eq!((taken, limit.rested.lock().len()), ([true, true, false, true, true, false, true, false], 2));
    }
}
