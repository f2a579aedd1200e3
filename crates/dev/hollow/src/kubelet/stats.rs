//! The counters and settings that benchmarks read.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use daemon::CancellationToken;
use daemon::health::{self, Health};
use prometheus_client::metrics::gauge::Gauge;
use serde_json::{Value, json};

use crate::flags::Flags;

/// The differences from real nodes that no flag removes.
const LEFT_OUT: [&str; 7] = [
    "kube-proxy and the network plugin, with their watches",
    "time to start and stop containers, failures, restarts, readiness gates and warning Events",
    "persistent volumes, ResourceClaims, static pods and certificate rotation",
    "requests to the kubelet's API, with their TokenReviews and SubjectAccessReviews",
    "the image list in the node status, and protobuf for registering Nodes and CSINodes",
    "gzip, list pagination, HTTP/2 pings and client-side rate limits",
    "closing idle watches of ConfigMaps and Secrets that no volume mounts",
];

macro_rules! stats {
    ($($name:ident: $help:literal,)*) => {
        #[derive(Default)]
        pub struct Stats {
            $(#[doc = $help] pub $name: Gauge,)*
        }

        impl Stats {
            fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, &Gauge)> {
                [$((stringify!($name), $help, &self.$name),)*].into_iter()
            }
        }
    };
}

stats! {
    registered_nodes: "Nodes that have registered",
    connected_nodes: "Nodes with an open connection",
    healthy_nodes: "Nodes whose last Lease renewal succeeded and that have no broken watch",
    wanted_watches: "Watches that should be open",
    open_watches: "Watches that are open and synced",
    pods: "Pods on the nodes",
    connections: "Completed TLS handshakes",
    connection_failures: "Failed attempts to connect",
    requests: "Requests sent, including retries",
    failed_requests: "Requests that were lost, or had an error status other than 401, 403, 404, 409, 410 and 429",
    denied_requests: "Responses with status 401 or 403",
    throttled_requests: "Responses with status 429",
    received_bytes: "Bytes of response bodies",
    lists: "Completed first lists, streaming or not",
    relists: "Completed later lists",
    watch_resumes: "Watches reopened without a list",
    watch_events: "Watch events, except bookmarks and initial events",
    initial_events: "Objects received in lists, streaming or not",
    bookmarks: "Watch bookmarks",
    events_recorded: "Events recorded",
    events_written: "Events stored by the API server",
    events_dropped: "Events discarded",
    lease_renewals: "Successful Lease writes",
    lease_failures: "Failed attempts to renew a Lease",
    node_status_updates: "Node status patches",
    node_ready_repairs: "Times that a node was marked as not ready and reported that it is",
    token_requests: "ServiceAccount tokens issued",
    pod_status_updates: "Pod status patches",
    pod_deletes: "Final pod deletions",
}

pub static STATS: LazyLock<Stats> = LazyLock::new(Stats::default);

/// The number of Lease renewals by their latency, in milliseconds rounded up. Ten seconds or more count as ten.
static RENEWAL_LATENCIES: Mutex<BTreeMap<u128, i64>> = Mutex::new(BTreeMap::new());

pub fn count_renewal(latency: Duration) {
    STATS.lease_renewals.inc();
    *RENEWAL_LATENCIES
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .entry(latency.as_micros().div_ceil(1000).min(10_000))
        .or_default() += 1;
}

/// Adds one to a gauge until it is dropped.
pub struct GaugeGuard(&'static Gauge);

impl GaugeGuard {
    pub fn new(gauge: &'static Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Counts a node in `healthy_nodes` from when its last [`UnhealthyGuard`] is dropped until it gets another.
#[derive(Default)]
pub struct NodeHealth {
    unmet: Cell<u32>,
    counted: Cell<Option<GaugeGuard>>,
}

/// Marks a node as unhealthy until it is dropped, for example while a watch is broken.
pub struct UnhealthyGuard(Rc<NodeHealth>);

impl NodeHealth {
    pub fn mark_unhealthy(self: &Rc<Self>) -> UnhealthyGuard {
        self.unmet.update(|count| count + 1);
        self.counted.set(None);
        UnhealthyGuard(self.clone())
    }

    pub fn is_healthy(&self) -> bool {
        self.unmet.get() == 0
    }
}

impl Drop for UnhealthyGuard {
    fn drop(&mut self) {
        self.0.unmet.update(|count| count - 1);
        self.0.counted.set(self.0.is_healthy().then(|| GaugeGuard::new(&STATS.healthy_nodes)));
    }
}

/// Counts a failure, and returns whether to log it. Thousands of nodes fail at once.
pub fn count_failure(counter: &Gauge) -> bool {
    (counter.inc() + 1).unsigned_abs().is_power_of_two()
}

/// Logs the settings, and serves them with the counters if `--stats-address` is set.
pub async fn serve(flags: &Flags, token: CancellationToken) -> anyhow::Result<()> {
    let kubelet = &flags.kubelet;
    let settings = json!({
        "service_watch_percent": kubelet.service_watch_percent, "object_watch_percent": kubelet.object_watch_percent,
        "token_requests": kubelet.token_requests, "kubelet_events": kubelet.kubelet_events,
        "watch_list": kubelet.watch_list, "node_status_seconds": flags.node_status_seconds(),
        "renew_seconds": flags.renew_seconds,
    });
    tracing::info!(%settings, "starting separately connected nodes");
    let Some(address) = kubelet.stats_address else { return Ok(()) };
    let pages = Health::new();
    for (name, help, gauge) in STATS.all() {
        pages.metrics().register(|registry| registry.register(format!("hollow_{name}"), help, gauge.clone()));
    }
    pages.add_page("/stats", move || {
        let mut counters = Value::from_iter(STATS.all().map(|(name, _, gauge)| (name, gauge.get())));
        for (ms, count) in RENEWAL_LATENCIES.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            counters[format!("lease_renewals_ms_{ms}")] = (*count).into();
        }
        ("application/json", json!({"settings": settings, "left_out": LEFT_OUT, "counters": counters}).to_string())
    });
    tokio::spawn(health::serve(health::bind(address).await?, None, pages, token));
    Ok(())
}
