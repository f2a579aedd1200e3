//! Metrics of authentication, impersonation and authorization.

use std::time::Instant;

use apiserver_model::authz::Decision;
use apiserver_model::metrics::{Counters, Histograms, family, histograms};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

const HOUR: f64 = 3600.0;
const EXPIRY_BUCKETS_HOURS: [f64; 14] =
    [0.0, 0.5, 1.0, 2.0, 6.0, 12.0, 24.0, 48.0, 96.0, 168.0, 720.0, 2160.0, 4320.0, 8640.0];
const LATENCY_BUCKETS: &[f64] =
    &[0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192, 16.384];

pub struct AuthMetrics {
    certificates: Histogram,
    authorized: Counters<1>,
    pub impersonations: AttemptMetrics,
    /// The authorization checks made for impersonation attempts.
    pub impersonation_checks: AttemptMetrics,
}

impl AuthMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let certificates = Histogram::new(EXPIRY_BUCKETS_HOURS.map(|hours| hours * HOUR));
        let help = "Remaining lifetime in seconds of the client certificates used in requests";
        r.register("apiserver_client_certificate_expiration_seconds", help, certificates.clone());
        Self {
            certificates,
            authorized: family(r, "authorization_attempts", "Number of authorization decisions, by result", ["result"]),
            impersonations: AttemptMetrics::register(r, "attempts", "Impersonation attempts, by mode and decision"),
            impersonation_checks: AttemptMetrics::register(
                r,
                "authorization_attempts",
                "Authorization checks for impersonation, by mode and decision",
            ),
        }
    }

    pub fn record_certificate_expiry(&self, seconds_left: i64) {
        self.certificates.observe(seconds_left as f64);
    }

    pub fn record_authorization(&self, decision: &Decision) {
        let result = match decision {
            Decision { allowed: true, .. } => "allowed",
            Decision { denied: true, .. } => "denied",
            _ => "no-opinion",
        };
        self.authorized.of([result.into()]).inc();
    }
}

pub struct AttemptMetrics {
    count: Counters<2>,
    duration: Histograms<2>,
}

impl AttemptMetrics {
    fn register(r: &mut Registry, name: &str, help: &str) -> Self {
        let (name, names) = (format!("apiserver_impersonation_{name}"), ["mode", "decision"]);
        let duration = histograms(r, &format!("{name}_duration_seconds"), help, names, LATENCY_BUCKETS);
        Self { count: family(r, &name, help, names), duration }
    }

    pub fn record(&self, mode: &'static str, is_allowed: bool, start: Instant) {
        let values = || [mode.into(), if is_allowed { "allowed" } else { "denied" }.into()];
        self.count.of(values()).inc();
        self.duration.of(values()).observe(start.elapsed().as_secs_f64());
    }
}
