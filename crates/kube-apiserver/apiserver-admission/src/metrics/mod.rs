//! Admission metrics: for each of the two steps, and for each plugin, webhook and policy.

pub mod pod_security;

use std::sync::OnceLock;
use std::time::Instant;

use api::table::Text;
use apiserver_model::metrics::{Counters, Gauges, Histograms, bool_label, family, histograms};
use clap::ValueEnum as _;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::config::PluginName;
use crate::operation::Operation;

const PLUGIN_BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5];
const WEBHOOK_BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
const POLICY_BUCKETS: &[f64] = &[0.000_000_5, 0.001, 0.01, 0.1, 1.0];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Admit,
    Validate,
}

#[derive(Clone, Copy, Debug)]
pub enum WebhookOutcome {
    Allowed,
    /// Denied, with this HTTP code.
    Refused(u16),
    /// The call failed. `is_ignored` says whether the write continued.
    Failed {
        is_ignored: bool,
    },
}

pub struct AdmissionMetrics {
    steps: Histograms<3>,
    plugins: Histograms<4>,
    /// Caches the series for admitted requests by plugin, step and operation, because every write updates about twenty.
    admitted_series: Vec<[[OnceLock<Histogram>; 4]; 2]>,
    webhooks: Histograms<4>,
    // These two are gauges because upstream's names lack the `_total` suffix that the encoder gives to counters.
    rejections: Gauges<5>,
    failed_open: Gauges<2>,
    checks: Counters<4>,
    check_duration: Histograms<4>,
}

impl AdmissionMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let name = |what: &str| format!("apiserver_admission_{what}_admission_duration_seconds");
        let named = ["name", "type", "operation", "rejected"];
        let error = ["name", "type", "operation", "error_type", "rejection_code"];
        let failure = ["name", "type"];
        let check = "apiserver_validating_admission_policy_check";
        let finding = ["policy", "policy_binding", "error_type", "enforcement_action"];
        let (help, took) = ("Number of failed ValidatingAdmissionPolicy checks", format!("{check}_duration_seconds"));
        Self {
            steps: histograms(
                r,
                &name("step"),
                "Admission step latency in seconds",
                ["type", "operation", "rejected"],
                PLUGIN_BUCKETS,
            ),
            plugins: histograms(r, &name("controller"), "Admission plugin latency in seconds", named, PLUGIN_BUCKETS),
            admitted_series: PluginName::value_variants().iter().map(|_| Default::default()).collect(),
            webhooks: histograms(r, &name("webhook"), "Admission webhook latency in seconds", named, WEBHOOK_BUCKETS),
            rejections: family(
                r,
                "apiserver_admission_webhook_rejection_count",
                "Number of requests rejected by an admission webhook",
                error,
            ),
            failed_open: family(
                r,
                "apiserver_admission_webhook_fail_open_count",
                "Number of admission webhook failures ignored because of failurePolicy",
                failure,
            ),
            checks: family(r, check, help, finding),
            check_duration: histograms(
                r,
                &took,
                "Latency of failed ValidatingAdmissionPolicy checks in seconds",
                finding,
                POLICY_BUCKETS,
            ),
        }
    }

    /// Runs `work` and records its latency for a plugin, or for the whole step if `plugin` is `None`.
    pub async fn measure<T, E>(
        &self,
        plugin: Option<PluginName>,
        step: Step,
        operation: Operation,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let start = Instant::now();
        let result = work.await;
        let (took, find) = (start.elapsed().as_secs_f64(), || {
            self.series(plugin.map(PluginName::as_str), step, operation, result.is_err())
        });
        match plugin.filter(|_| result.is_ok()) {
            Some(plugin) => {
                self.admitted_series[plugin as usize][step as usize][operation as usize].get_or_init(find).observe(took)
            }
            None => find().observe(took),
        }
        result
    }

    fn series(&self, plugin: Option<&'static str>, step: Step, operation: Operation, is_refused: bool) -> Histogram {
        let step = Text::from(if step == Step::Admit { "admit" } else { "validate" });
        let (operation, rejected) = (operation.name().into(), bool_label(is_refused));
        match plugin {
            Some(plugin) => self.plugins.of([plugin.into(), step, operation, rejected]),
            None => self.steps.of([step, operation, rejected]),
        }
    }

    pub fn webhook(&self, name: &str, step: Step, operation: Operation, outcome: WebhookOutcome, start: Instant) {
        let name = || Text::from(name.to_owned());
        let step = || Text::from(if step == Step::Admit { "admit" } else { "validating" });
        let refusal = match outcome {
            WebhookOutcome::Allowed => None,
            WebhookOutcome::Refused(code) => Some(("no_error", code.min(600))),
            WebhookOutcome::Failed { is_ignored: false } => Some(("calling_webhook_error", 500)),
            WebhookOutcome::Failed { is_ignored: true } => {
                self.failed_open.of([name(), step()]).inc();
                None
            }
        };
        let operation = || Text::from(operation.name());
        if let Some((error, code)) = refusal {
            self.rejections.of([name(), step(), operation(), error.into(), code.to_string().into()]).inc();
        }
        let series = self.webhooks.of([name(), step(), operation(), bool_label(refusal.is_some())]);
        series.observe(start.elapsed().as_secs_f64());
    }

    /// Counts a validation that is false or cannot be evaluated. `action` is `Deny`, `Warn` or `Audit`.
    pub(crate) fn record_policy_failure(
        &self,
        policy: &str,
        binding: &str,
        is_error: bool,
        action: &str,
        start: Instant,
    ) {
        let error = if is_error { "invalid_error" } else { "no_error" };
        let values =
            || [policy.to_owned().into(), binding.to_owned().into(), error.into(), action.to_lowercase().into()];
        self.checks.of(values()).inc();
        self.check_duration.of(values()).observe(start.elapsed().as_secs_f64());
    }
}
