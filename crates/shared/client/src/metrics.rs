//! client-go's metrics, for all clients of the process.

use std::sync::OnceLock;
use std::time::Instant;

use http::{Method, Request, Response};
use hyper::body::{Body, Incoming};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

const LATENCY_BUCKETS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

type Labels<const N: usize> = [(&'static str, String); N];

struct Metrics {
    requests: Family<Labels<3>, Counter>,
    duration: Family<Labels<2>, Histogram>,
    sent: Family<Labels<2>, Histogram>,
    received: Family<Labels<2>, Histogram>,
    leading: Family<Labels<1>, Gauge>,
    dropped_events: Family<Labels<1>, Counter>,
}

static METRICS: OnceLock<Metrics> = OnceLock::new();

/// Registers the metrics. Nothing is recorded before this call.
pub fn register(registry: &daemon::metrics::Metrics) {
    let bytes: fn() -> Histogram =
        || Histogram::new([64.0, 256.0, 512.0].into_iter().chain(exponential_buckets(1024.0, 4.0, 8)));
    let all = METRICS.get_or_init(|| Metrics {
        requests: Family::default(),
        duration: Family::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS)),
        sent: Family::new_with_constructor(bytes),
        received: Family::new_with_constructor(bytes),
        leading: Family::default(),
        dropped_events: Family::default(),
    });
    registry.register(|r| {
        r.register("rest_client_requests", "Number of HTTP requests sent to the API server", all.requests.clone());
        r.register("rest_client_request_duration_seconds", "API request latency in seconds", all.duration.clone());
        r.register("rest_client_request_size_bytes", "API request body size in bytes", all.sent.clone());
        r.register("rest_client_response_size_bytes", "API response size in bytes, if known", all.received.clone());
        r.register("leader_election_master_status", "1 if this process is the leader, else 0", all.leading.clone());
        r.register("coxswain_events_dropped", "Number of Events that were not written", all.dropped_events.clone());
    });
    for event_type in ["Normal", "Warning"] {
        count_dropped_events(event_type, 0);
    }
}

pub(crate) fn count_dropped_events(event_type: &str, count: u64) {
    if let Some(all) = METRICS.get() {
        all.dropped_events.get_or_create(&[("type", event_type.to_owned())]).inc_by(count);
    }
}

pub(crate) fn set_leader(lease: &str, is_leader: bool) {
    if let Some(all) = METRICS.get() {
        all.leading.get_or_create(&[("name", lease.to_owned())]).set(is_leader.into());
    }
}

pub(crate) struct InFlightRequest {
    metrics: &'static Metrics,
    host: String,
    method: Method,
    bytes: u64,
    begun: Instant,
}

impl InFlightRequest {
    pub fn begin(request: &Request<impl Body>) -> Option<Self> {
        Some(Self {
            metrics: METRICS.get()?,
            host: request.uri().authority()?.as_str().rsplit('@').next()?.to_owned(),
            method: request.method().clone(),
            bytes: request.body().size_hint().lower(),
            begun: Instant::now(),
        })
    }

    pub fn end(self, response: Option<&Response<Incoming>>) {
        let (all, labels) = (self.metrics, [("host", self.host), ("verb", self.method.as_str().to_owned())]);
        all.duration.get_or_create(&labels).observe(self.begun.elapsed().as_secs_f64());
        all.sent.get_or_create(&labels).observe(self.bytes as f64);
        if let Some(bytes) = response.and_then(|response| response.body().size_hint().exact()) {
            all.received.get_or_create(&labels).observe(bytes as f64);
        }
        let code = response.map_or_else(|| "<error>".to_owned(), |response| response.status().as_str().to_owned());
        let [host, (_, method)] = labels;
        all.requests.get_or_create(&[("code", code), host, ("method", method)]).inc();
    }
}
