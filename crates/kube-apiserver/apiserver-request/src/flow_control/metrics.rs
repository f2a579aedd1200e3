//! Metrics of API Priority and Fairness: dispatched, queued and rejected requests.

use std::time::Instant;

use api::table::Text;
use apiserver_model::metrics::{Counters, GaugeGuard, Gauges, Histograms, bool_label, family, histograms};
use prometheus_client::registry::Registry;

const LABELS: [&str; 2] = ["priority_level", "flow_schema"];
const WAIT_BUCKETS: &[f64] = &[0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0];

/// The priority level and the FlowSchema of a request.
pub struct FlowLabels {
    pub priority_level: String,
    pub flow_schema: String,
}

impl FlowLabels {
    fn values(&self) -> [Text; 2] {
        [self.priority_level.clone().into(), self.flow_schema.clone().into()]
    }

    fn values_with(&self, third: Text) -> [Text; 3] {
        let [level, schema] = self.values();
        [level, schema, third]
    }
}

pub struct FlowMetrics {
    dispatched: Counters<2>,
    rejected: Counters<3>,
    queued: Gauges<2>,
    executing: Gauges<2>,
    seats: Gauges<2>,
    waited: Histograms<3>,
}

impl FlowMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let name = |what: &str| format!("apiserver_flowcontrol_{what}");
        let and = |third| [LABELS[0], LABELS[1], third];
        let help = "Time in seconds that requests waited in an API Priority and Fairness queue";
        Self {
            dispatched: family(
                r,
                &name("dispatched_requests"),
                "Number of requests dispatched by flow control",
                LABELS,
            ),
            rejected: family(
                r,
                &name("rejected_requests"),
                "Number of requests rejected by flow control",
                and("reason"),
            ),
            queued: family(r, &name("current_inqueue_requests"), "Number of requests in flow control queues", LABELS),
            executing: family(r, &name("current_executing_requests"), "Number of requests currently executing", LABELS),
            seats: family(r, &name("current_executing_seats"), "Number of seats used by executing requests", LABELS),
            waited: histograms(r, &name("request_wait_duration_seconds"), help, and("execute"), WAIT_BUCKETS),
        }
    }

    pub(crate) fn dispatched(&self, labels: &FlowLabels) {
        self.dispatched.of(labels.values()).inc();
    }

    pub fn rejected(&self, labels: &FlowLabels, reason: &str) {
        self.rejected.of(labels.values_with(reason.to_owned().into())).inc();
    }

    pub fn queued(&self, labels: &FlowLabels) -> GaugeGuard {
        GaugeGuard::new(self.queued.of(labels.values()))
    }

    pub(crate) fn executing(&self, labels: &FlowLabels, seats: usize) -> [GaugeGuard; 2] {
        let seats = GaugeGuard::with_count(self.seats.of(labels.values()), i64::try_from(seats).unwrap_or(i64::MAX));
        [GaugeGuard::new(self.executing.of(labels.values())), seats]
    }

    pub fn record_wait(&self, labels: &FlowLabels, execute: bool, since: Instant) {
        self.waited.of(labels.values_with(bool_label(execute))).observe(since.elapsed().as_secs_f64());
    }
}
