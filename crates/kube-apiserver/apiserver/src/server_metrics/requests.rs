//! The count, latency and response size of requests.

use std::time::Duration;

use api::table::{Resource, Sub, Text};
use apiserver_model::http::info::RequestInfo;
use apiserver_model::metrics::{Counters, GaugeGuard, Gauges, Histograms, family, histograms};
use apiserver_request::request::Request;
use http::{Method, StatusCode};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use super::LATENCY_BUCKETS;

const LABELS: [&str; 7] = ["component", "group", "version", "resource", "subresource", "scope", "verb"];
const SIZE_BUCKETS: &[f64] = &[1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
/// The non-resource paths that have their own series.
const PATHS: [&str; 7] = ["/healthz", "/livez", "/readyz", "/metrics", "/version", "/openapi/v2", "/openapi/v3"];

/// The labels of a request. Unknown resources and methods get no series of their own, because clients can make them up.
pub struct RequestLabels {
    /// The label values, in the order of `LABELS`.
    values: [Text; 7],
    is_dry_run: bool,
    /// Set for a deprecated API: the release that removes it, or empty if none is planned.
    removed_release: Option<Text>,
}

impl RequestLabels {
    pub fn of(request: &Request, row: Option<&Resource>) -> Self {
        let info = &request.info;
        let subresource = |row: &Resource| match info.subresource.as_str() {
            "" => Some(""),
            name => row.subresource(name).map(Sub::name),
        };
        let Some((row, subresource)) = row.and_then(|row| Some((row, subresource(row)?))) else {
            let path = PATHS.into_iter().find(|path| info.path.starts_with(path)).unwrap_or_default();
            let values = ["", "", "", "", path, "", method(&request.method)].map(Text::from);
            return Self { values, is_dry_run: false, removed_release: None };
        };
        let [group, version, resource] = [&row.group, &row.version, &row.plural].map(Clone::clone);
        let (scope, verb) = (scope(info).into(), verb(request).into());
        Self {
            values: ["apiserver".into(), group, version, resource, subresource.into(), scope, verb],
            is_dry_run: request.query.get("dryRun") == Some("All"),
            removed_release: row.deprecated.as_deref().map(|warning| {
                let release = warning.split_once("unavailable in v").filter(|_| row.custom.is_none());
                release.map_or("", |(_, release)| release.trim_end_matches('+')).to_owned().into()
            }),
        }
    }

    fn verb(&self) -> &str {
        &self.values[6]
    }

    fn values_with<const N: usize, const ALL: usize>(&self, more: [Text; N]) -> [Text; ALL] {
        joined(self.values.clone(), more)
    }
}

fn joined<T, const N: usize, const ALL: usize>(first: [T; 7], more: [T; N]) -> [T; ALL] {
    const { assert!(7 + N == ALL) };
    let mut all = first.into_iter().chain(more);
    std::array::from_fn(|_| all.next().expect("the lengths add up"))
}

fn scope(info: &RequestInfo) -> &'static str {
    if !info.name.is_empty() || info.verb == "create" {
        "resource"
    } else if info.namespace.is_empty() {
        "cluster"
    } else {
        "namespace"
    }
}

fn verb(request: &Request) -> &'static str {
    match request.info.verb.as_str() {
        "watch" => "WATCH",
        _ if request.info.is_long_running() => "CONNECT",
        "list" => "LIST",
        "patch" if request.header("content-type").starts_with("application/apply-patch+") => "APPLY",
        _ => method(&request.method),
    }
}

fn method(method: &Method) -> &'static str {
    ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"].into_iter().find(|known| method == known).unwrap_or("other")
}

pub struct Requests {
    answered: Counters<9>,
    terminations: Counters<8>,
    duration: Histograms<8>,
    own_duration: Histograms<7>,
    sizes: Histograms<7>,
    long_running: Gauges<7>,
    inflight: Gauges<1>,
    deprecated: Gauges<5>,
}

impl Requests {
    pub(super) fn register(r: &mut Registry) -> Self {
        let (help, names) = ("Request latency in seconds, until the response starts", joined(LABELS, ["dry_run"]));
        let duration = histograms(r, "apiserver_request_duration_seconds", help, names, LATENCY_BUCKETS);
        let help = "Request latency in seconds, excluding time in flow control queues and admission webhooks";
        let own_duration = histograms(r, "apiserver_request_sli_duration_seconds", help, LABELS, &LATENCY_BUCKETS[2..]);
        let (help, names) = ("Number of requests terminated by load shedding or timeout", joined(LABELS, ["code"]));
        let terminations = family(r, "apiserver_request_terminations", help, names);
        let names = ["group", "version", "resource", "subresource", "removed_release"];
        let deprecated =
            family(r, "apiserver_requested_deprecated_apis", "Deprecated APIs that have been requested", names);
        let help = "Number of requests in flight, excluding long-running requests";
        Self {
            inflight: family(r, "apiserver_current_inflight_requests", help, ["request_kind"]),
            answered: family(
                r,
                "apiserver_request",
                "Number of API requests served",
                joined(LABELS, ["dry_run", "code"]),
            ),
            sizes: histograms(
                r,
                "apiserver_response_sizes",
                "Response size of read requests in bytes",
                LABELS,
                SIZE_BUCKETS,
            ),
            long_running: family(
                r,
                "apiserver_longrunning_requests",
                "Number of open watches, log requests and streams",
                LABELS,
            ),
            terminations,
            duration,
            own_duration,
            deprecated,
        }
    }

    pub(super) fn remove_resources(&self, is_gone: &dyn Fn(&str, &str) -> bool) {
        self.answered.remove_resources(is_gone);
        self.terminations.remove_resources(is_gone);
        self.duration.remove_resources(is_gone);
        self.own_duration.remove_resources(is_gone);
        self.sizes.remove_resources(is_gone);
        self.long_running.remove_resources(is_gone);
        self.deprecated.remove_resources(is_gone);
    }

    /// Records a finished request. `waited` is the part of `took` that was spent in flow control queues and webhooks.
    pub fn record_response(&self, series: &RequestLabels, code: StatusCode, took: Duration, waited: Duration) {
        let dry_run = || Text::from(if series.is_dry_run { "All" } else { "" });
        self.answered.of(series.values_with([dry_run(), code.as_str().to_owned().into()])).inc();
        if series.verb() != "WATCH" {
            self.duration.of(series.values_with([dry_run()])).observe(took.as_secs_f64());
            self.own_duration.of(series.values_with([])).observe(took.saturating_sub(waited).as_secs_f64());
        }
        if let Some(release) = &series.removed_release {
            let [_, group, version, resource, subresource, ..] = series.values.clone();
            self.deprecated.of([group, version, resource, subresource, release.clone()]).set(1);
        }
    }

    /// Counts a request that the server has rejected or ended to protect itself.
    pub fn terminated(&self, series: &RequestLabels, code: u16) {
        self.terminations.of(series.values_with([code.to_string().into()])).inc();
    }

    /// Returns the recorder of the response size, if the request is a read.
    pub fn size_recorder(&self, series: &RequestLabels) -> Option<ResponseSizeRecorder> {
        matches!(series.verb(), "GET" | "LIST")
            .then(|| ResponseSizeRecorder { of: self.sizes.of(series.values_with([])), bytes: 0 })
    }

    /// Counts an in-flight request until the guard is dropped. Long-running requests are counted separately.
    pub fn inflight(&self, info: &RequestInfo) -> Option<GaugeGuard> {
        let kind = if matches!(info.verb.as_str(), "get" | "list" | "head") { "readOnly" } else { "mutating" };
        (!info.is_long_running()).then(|| GaugeGuard::new(self.inflight.of([kind.into()])))
    }

    /// Counts a long-running request until the guard is dropped.
    pub fn long_running(&self, series: &RequestLabels) -> GaugeGuard {
        GaugeGuard::new(self.long_running.of(series.values_with([])))
    }
}

/// Counts the bytes of a response, and records them on drop.
pub struct ResponseSizeRecorder {
    of: Histogram,
    bytes: u64,
}

impl ResponseSizeRecorder {
    pub fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
    }
}

impl Drop for ResponseSizeRecorder {
    fn drop(&mut self) {
        self.of.observe(self.bytes as f64);
    }
}
