//! What the server counts, under upstream's names.

use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use api::table::Resource;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use crate::cache::Caches;
use crate::http::info::RequestInfo;

const BUCKETS: [f64; 12] = [0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 3.0, 10.0, 60.0];

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RequestLabels {
    verb: String,
    group: String,
    version: String,
    resource: String,
    subresource: String,
    scope: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CodeLabels {
    verb: String,
    group: String,
    version: String,
    resource: String,
    subresource: String,
    scope: String,
    code: u16,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct KindLabels {
    request_kind: String,
}

/// A flow's place in the configuration of priority and fairness.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct FlowLabels {
    pub priority_level: String,
    pub flow_schema: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct RejectedLabels {
    priority_level: String,
    flow_schema: String,
    reason: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct WaitLabels {
    priority_level: String,
    flow_schema: String,
    execute: bool,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct WatcherLabels {
    verb: &'static str,
    group: String,
    version: String,
    resource: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct StoreLabels {
    operation: &'static str,
    group: String,
    resource: String,
}

/// One question to an admission webhook.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct WebhookLabels {
    pub name: String,
    pub operation: &'static str,
    pub rejected: bool,
    /// `admit` or `validating`
    pub r#type: &'static str,
}

type Seconds<Labels> = Family<Labels, Histogram, fn() -> Histogram>;
type Level = Gauge<i64, AtomicI64>;

pub struct Metrics {
    requests: Family<CodeLabels, Counter>,
    duration: Seconds<RequestLabels>,
    store: Seconds<StoreLabels>,
    inflight: Family<KindLabels, Level>,
    dispatched: Family<FlowLabels, Counter>,
    rejected: Family<RejectedLabels, Counter>,
    queued: Family<FlowLabels, Level>,
    executing: Family<FlowLabels, Level>,
    seated: Family<FlowLabels, Level>,
    waited: Seconds<WaitLabels>,
    webhooks: Seconds<WebhookLabels>,
    watchers: Family<WatcherLabels, Level>,
}

impl Metrics {
    pub fn register(registry: &daemon::metrics::Metrics) -> Self {
        let this = Self {
            requests: Family::default(),
            duration: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            store: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            inflight: Family::default(),
            dispatched: Family::default(),
            rejected: Family::default(),
            queued: Family::default(),
            executing: Family::default(),
            seated: Family::default(),
            webhooks: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            waited: Family::new_with_constructor(|| Histogram::new(BUCKETS)),
            watchers: Family::default(),
        };
        registry.register(|r| {
            // The exposition adds `_total`.
            r.register("apiserver_request", "Requests that were answered", this.requests.clone());
            r.register(
                "apiserver_request_duration_seconds",
                "How long requests took until their answers began",
                this.duration.clone(),
            );
            r.register(
                "apiserver_current_inflight_requests",
                "Requests under way that do not run long",
                this.inflight.clone(),
            );
            r.register(
                "apiserver_flowcontrol_dispatched_requests",
                "Requests that were given a seat",
                this.dispatched.clone(),
            );
            r.register(
                "apiserver_flowcontrol_rejected_requests",
                "Requests that were refused a seat",
                this.rejected.clone(),
            );
            r.register(
                "apiserver_flowcontrol_current_inqueue_requests",
                "Requests that wait for a seat",
                this.queued.clone(),
            );
            r.register(
                "apiserver_flowcontrol_current_executing_requests",
                "Requests that have a seat",
                this.executing.clone(),
            );
            r.register(
                "apiserver_flowcontrol_request_wait_duration_seconds",
                "How long requests waited for a seat",
                this.waited.clone(),
            );
            r.register(
                "apiserver_flowcontrol_current_executing_seats",
                "Seats that requests have",
                this.seated.clone(),
            );
            r.register(
                "apiserver_admission_webhook_admission_duration_seconds",
                "How long webhooks took to answer",
                this.webhooks.clone(),
            );
            r.register("apiserver_longrunning_requests", "Watches that are open", this.watchers.clone());
            r.register("etcd_request_duration_seconds", "How long writes wait for the store", this.store.clone());
        });
        this
    }

    pub fn request(&self, info: &RequestInfo, code: u16, took: Duration) {
        let scope = match (info.is_resource, info.name.is_empty(), info.namespace.is_empty()) {
            (false, _, _) => "",
            (true, false, _) => "resource",
            (true, true, false) => "namespace",
            (true, true, true) => "cluster",
        };
        let verb = match info.verb.as_str() {
            "create" => "POST".to_owned(),
            "update" => "PUT".to_owned(),
            other => other.to_ascii_uppercase(),
        };
        let labels = RequestLabels {
            verb,
            group: info.group.clone(),
            version: info.version.clone(),
            resource: info.resource.clone(),
            subresource: info.subresource.clone(),
            scope: scope.to_owned(),
        };
        if info.verb != "watch" {
            self.duration.get_or_create(&labels).observe(took.as_secs_f64());
        }
        let RequestLabels { verb, group, version, resource, subresource, scope } = labels;
        self.requests.get_or_create(&CodeLabels { verb, group, version, resource, subresource, scope, code }).inc();
    }

    pub fn stored(&self, operation: &'static str, row: &Resource, begun: Instant) {
        let labels = StoreLabels { operation, group: row.group.to_string(), resource: row.plural.to_string() };
        self.store.get_or_create(&labels).observe(begun.elapsed().as_secs_f64());
    }

    /// Counts a request for as long as the guard lives; those that run long are counted elsewhere.
    pub fn inflight(&self, info: &RequestInfo) -> Option<Counted> {
        if info.is_long_running() {
            return None;
        }
        let read = matches!(info.verb.as_str(), "get" | "list" | "head");
        let labels = KindLabels { request_kind: if read { "readOnly" } else { "mutating" }.to_owned() };
        Some(Counted::new(self.inflight.get_or_create(&labels).clone()))
    }

    pub fn dispatched(&self, labels: &FlowLabels) {
        self.dispatched.get_or_create(labels).inc();
    }

    pub fn queued(&self, labels: &FlowLabels) -> Counted {
        Counted::new(self.queued.get_or_create(labels).clone())
    }

    pub fn executing(&self, labels: &FlowLabels, seats: usize) -> [Counted; 2] {
        let seats = Counted::by(self.seated.get_or_create(labels).clone(), i64::try_from(seats).unwrap_or(i64::MAX));
        [Counted::new(self.executing.get_or_create(labels).clone()), seats]
    }

    pub fn asked_webhook(&self, labels: &WebhookLabels, since: Instant) {
        self.webhooks.get_or_create(labels).observe(since.elapsed().as_secs_f64());
    }

    pub fn waited(&self, labels: &FlowLabels, execute: bool, since: Instant) {
        let FlowLabels { priority_level, flow_schema } = labels.clone();
        self.waited
            .get_or_create(&WaitLabels { priority_level, flow_schema, execute })
            .observe(since.elapsed().as_secs_f64());
    }

    pub fn rejected(&self, labels: &FlowLabels, reason: &str) {
        let FlowLabels { priority_level, flow_schema } = labels.clone();
        self.rejected.get_or_create(&RejectedLabels { priority_level, flow_schema, reason: reason.to_owned() }).inc();
    }

    /// Counts a watcher for as long as the guard lives.
    pub fn watcher(&self, row: &Arc<Resource>) -> Counted {
        let [group, version, resource] = [&row.group, &row.version, &row.plural].map(|text| text.to_string());
        let labels = WatcherLabels { verb: "WATCH", group, version, resource };
        Counted::new(self.watchers.get_or_create(&labels).clone())
    }
}

/// How many there are of each resource, counted when somebody asks.
#[derive(Debug)]
pub struct Objects(pub Weak<Caches>);

impl Collector for Objects {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let Some(caches) = self.0.upgrade() else { return Ok(()) };
        let mut gauges =
            encoder.encode_descriptor("apiserver_resource_objects", "Stored objects.", None, MetricType::Gauge)?;
        caches.all().try_for_each(|cache| {
            let labels = [("group", &*cache.kind.row.group), ("resource", &*cache.kind.row.plural)];
            gauges.encode_family(&labels)?.encode_gauge(&i64::try_from(cache.len()).unwrap_or(i64::MAX))
        })
    }
}

/// So many more while it lives.
pub struct Counted(Level, i64);

impl Counted {
    fn new(level: Level) -> Self {
        Self::by(level, 1)
    }

    fn by(level: Level, count: i64) -> Self {
        level.inc_by(count);
        Self(level, count)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec_by(self.1);
    }
}
