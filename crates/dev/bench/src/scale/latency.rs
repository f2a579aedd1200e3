//! Compares latencies with upstream's SLOs, as the client saw them and as the API server's histograms report them.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::Serialize;
use serde_json::{Value, json};

use crate::control_plane::metrics::{label, series};
use crate::measure::quantile;

/// Limits for the 99th percentile, in milliseconds.
const SINGLE_OBJECT_MS: u32 = 1_000;
const NAMESPACE_LIST_MS: u32 = 5_000;
const CLUSTER_LIST_MS: u32 = 30_000;
const POD_STARTUP_MS: u32 = 5_000;

/// A kind of request that the benchmark sends at a fixed rate.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProbeRequest {
    PatchDeployment,
    CreateConfigMap,
    GetDeployment,
    ListNamespacePods,
    ListNodes,
    /// From creating a pod until a watch reports it as running.
    PodStartup,
}

pub struct Request {
    pub probe: ProbeRequest,
    pub time: Range<f64>,
    pub error: Option<String>,
}

pub fn overlaps(outages: &[Range<f64>], time: &Range<f64>) -> bool {
    outages.iter().any(|outage| time.start <= outage.end && outage.start <= time.end)
}

impl ProbeRequest {
    pub const ALL: [Self; 6] = [
        Self::PatchDeployment,
        Self::CreateConfigMap,
        Self::GetDeployment,
        Self::ListNamespacePods,
        Self::ListNodes,
        Self::PodStartup,
    ];

    fn limit_ms(self) -> u32 {
        match self {
            Self::PatchDeployment | Self::CreateConfigMap | Self::GetDeployment => SINGLE_OBJECT_MS,
            Self::ListNamespacePods => NAMESPACE_LIST_MS,
            Self::ListNodes => CLUSTER_LIST_MS,
            Self::PodStartup => POD_STARTUP_MS,
        }
    }

    /// Counts the requests outside the outages that failed or reached the limit.
    pub fn count_slo_misses(self, requests: &[Request], outages: &[Range<f64>]) -> usize {
        let counted = requests.iter().filter(|request| request.probe == self && !overlaps(outages, &request.time));
        counted
            .filter(|it| it.error.is_some() || (it.time.end - it.time.start) * 1e3 >= f64::from(self.limit_ms()))
            .count()
    }

    /// Passes if there were requests outside the outages, none of them failed, and their p99 is under the limit.
    pub fn check(self, requests: &[Request], outages: &[Range<f64>]) -> Value {
        let own = requests.iter().filter(|request| request.probe == self);
        let (excluded, counted): (Vec<_>, Vec<_>) = own.partition(|request| overlaps(outages, &request.time));
        let errors: Vec<_> = counted.iter().filter_map(|request| request.error.as_ref()).collect();
        let mut ms = Vec::from_iter(counted.iter().map(|it| ((it.time.end - it.time.start) * 1e3).round() as u32));
        ms.sort_unstable();
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|part| (!ms.is_empty()).then(|| quantile(&ms, part)));
        json!({"bench": "client-latency", "request": self, "count": counted.len(), "excluded": excluded.len(),
            "errors": errors.len(), "first_error": errors.first(), "p50_ms": p50, "p99_ms": p99, "max_ms": max,
            "limit_ms": self.limit_ms(), "ok": errors.is_empty() && p99.is_some_and(|p99| p99 < self.limit_ms())})
    }
}

/// Cumulative request counts by kind of request and its limit, then by the bucket's upper bound in milliseconds.
#[derive(Default)]
pub struct Histograms(BTreeMap<(String, u32), BTreeMap<u32, f64>>);

impl Histograms {
    /// Reads the API server's metrics, which cover the requests of all daemons and nodes.
    pub fn parse(metrics: &str) -> Self {
        let mut all = Self::default();
        for (labels, count) in series(metrics, "apiserver_request_duration_seconds_bucket") {
            let [verb, resource, subresource, scope, bound] =
                ["verb", "resource", "subresource", "scope", "le"].map(|name| label(labels, name));
            let limit = match (verb, scope) {
                _ if resource.is_empty() => continue,
                ("LIST", "cluster") => CLUSTER_LIST_MS,
                ("LIST", _) => NAMESPACE_LIST_MS,
                ("GET" | "POST" | "PUT" | "PATCH" | "APPLY" | "DELETE", _) => SINGLE_OBJECT_MS,
                _ => continue,
            };
            let Ok(bound) = bound.parse::<f64>() else { continue };
            let name = format!("{verb} {resource}/{subresource}").trim_end_matches('/').to_owned();
            // The cast turns +Inf into `u32::MAX`.
            *all.0.entry((name, limit)).or_default().entry((bound * 1e3).round() as u32).or_default() += count;
        }
        all
    }

    /// Adds the requests between two scrapes of the same process.
    pub fn add_difference(&mut self, before: &Self, after: &Self) {
        for (kind, buckets) in &after.0 {
            let sums = self.0.entry(kind.clone()).or_default();
            for (bound, count) in buckets {
                let earlier = before.0.get(kind).and_then(|buckets| buckets.get(bound));
                *sums.entry(*bound).or_default() += count - earlier.unwrap_or(&0.0);
            }
        }
    }

    /// Returns a line for each kind of request, or one failed check if none was counted.
    pub fn checks(&self) -> Vec<Value> {
        let lines = self.0.iter().filter_map(|((name, limit), buckets)| {
            let total = *buckets.get(&u32::MAX).filter(|total| **total > 0.0)?;
            let (p99, _) = buckets.iter().find(|(_, count)| **count * 100.0 >= total * 99.0)?;
            Some(json!({"bench": "server-latency", "request": name, "count": total as u64,
                "p99_at_most_ms": (*p99 != u32::MAX).then_some(p99), "limit_ms": limit, "ok": p99 <= limit}))
        });
        let lines: Vec<_> = lines.collect();
        let error = "not measured: no two samples were taken outside the outages; raise --seconds";
        if lines.is_empty() {
            vec![json!({"bench": "server-latency", "count": 0, "error": error, "ok": false})]
        } else {
            lines
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outages_excuse_slow_and_failed_requests() {
        let (probe, outages) = (ProbeRequest::GetDeployment, [10.0..20.0, 50.0..60.0]);
        for (time, error, ok) in [
            (9.0..21.0, None, true),
            (19.0..25.0, Some("refused"), true),
            (21.0..22.0, None, false),
            (21.0..21.1, Some("refused"), false),
        ] {
            let fast = Request { probe, time: 0.0..0.5, error: None };
            let requests = [fast, Request { probe, time, error: error.map(String::from) }];
            assert_eq!(probe.count_slo_misses(&requests, &outages), usize::from(!ok));
            let line = probe.check(&requests, &outages);
            assert_eq!(line["ok"], ok, "{line}");
        }
        assert_eq!(probe.check(&[], &outages)["ok"], false);
    }

    #[test]
    fn histograms_count_only_requests_between_scrapes() {
        let scrape = |verb: &str, counts: [u32; 3]| {
            let line = |(le, count)| {
                format!(
                    "apiserver_request_duration_seconds_bucket{{resource=\"pods\",verb=\"{verb}\",le=\"{le}\"}} {count}\n"
                )
            };
            Histograms::parse(&["1.0", "5", "+Inf"].into_iter().zip(counts).map(line).collect::<String>())
        };
        for (verb, after, p99, ok) in [
            ("GET", [99, 150, 150], Some(1_000), true),
            ("GET", [98, 150, 150], Some(5_000), false),
            ("LIST", [98, 150, 150], Some(5_000), true),
            ("LIST", [0, 50, 150], None, false),
            ("WATCH", [99, 150, 150], None, false),
        ] {
            let mut sum = Histograms::default();
            sum.add_difference(&scrape(verb, [0, 50, 50]), &scrape(verb, after));
            let line = &sum.checks()[0];
            assert_eq!((line["p99_at_most_ms"].as_u64(), line["ok"].as_bool()), (p99, Some(ok)), "{line}");
        }
    }
}
