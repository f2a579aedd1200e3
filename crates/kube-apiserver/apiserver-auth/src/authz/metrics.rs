//! Metrics of each authorizer in the chain.

use std::time::Duration;

use apiserver_model::metrics::{Counters, Histograms, family, histograms};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

const BUCKETS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

pub(crate) struct ChainMetrics {
    decisions: Counters<3>,
    calls: Counters<2>,
    durations: Histograms<2>,
    failed_open: Counters<2>,
    exclusions: Counters<2>,
    condition_errors: Counters<2>,
}

impl ChainMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let name = |end| format!("apiserver_authorization_{end}");
        let (by_result, by_type) = (["name", "result"], ["name", "type"]);
        let mut counters = |end, help, labels| family(r, &name(end), help, labels);
        Self {
            calls: counters("webhook_evaluations", "Number of calls to authorization webhooks", by_result),
            failed_open: counters("webhook_evaluations_fail_open", "Failed calls treated as no opinion", by_result),
            exclusions: counters("match_condition_exclusions", "Requests that matchConditions excluded", by_type),
            condition_errors: counters("match_condition_evaluation_errors", "Errors in matchConditions", by_type),
            decisions: family(r, &name("decisions"), "Final decisions, by authorizer", ["decision", "name", "type"]),
            durations: histograms(r, &name("webhook_duration_seconds"), "Webhook call latency", by_result, BUCKETS),
        }
    }

    pub fn decisions(&self, decision: &'static str, name: &str, mode: &str) -> Counter {
        self.decisions.of([decision.into(), name.to_owned().into(), mode.to_owned().into()])
    }

    pub fn record_webhook_call(&self, name: &str, result: &'static str, latency: Duration, failed_open: bool) {
        let labels = || [name.to_owned().into(), result.into()];
        self.calls.of(labels()).inc();
        self.durations.of(labels()).observe(latency.as_secs_f64());
        if failed_open {
            self.failed_open.of(labels()).inc();
        }
    }

    pub(crate) fn record_condition_mismatch(&self, name: &str, is_error: bool) {
        let family = if is_error { &self.condition_errors } else { &self.exclusions };
        family.of([name.to_owned().into(), "Webhook".into()]).inc();
    }
}
