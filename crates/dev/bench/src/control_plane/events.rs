//! Reads stored Events, because upstream's recorders do not count the ones that they drop.

use anyhow::{Context, Result};
use serde::Deserialize;

use super::{Client, Counters};
use crate::api::connection::ApiRequest;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Event {
    pub involved_object: Reference,
    reason: String,
    count: Option<u64>,
    series: Option<Series>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Reference {
    pub uid: String,
}

#[derive(Deserialize)]
struct Series {
    count: Option<u64>,
}

/// Counts occurrences by reason. One Event object can stand for several.
pub fn count_by_reason(events: Vec<Event>) -> Counters {
    let mut counters = Counters::default();
    for Event { reason, count, series, .. } in events {
        *counters.0.entry(reason).or_default() += series.and_then(|series| series.count).or(count).unwrap_or(1).max(1);
    }
    counters
}

impl Client {
    pub async fn events(&self, path: &str) -> Result<Vec<Event>> {
        self.list(ApiRequest::get(path)).await.context("cannot list Events")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn repeated_events_count_in_both_api_versions() {
        let events = json!([{"reason": "A"}, {"reason": "A", "count": 3}, {"reason": "B", "series": {"count": 2}}]);
        let counted = count_by_reason(serde_json::from_value(events).expect("Events"));
        assert_eq!(json!(counted), json!({"A": 4, "B": 2}));
    }
}
