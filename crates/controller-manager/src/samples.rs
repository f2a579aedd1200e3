//! Where the samples of the single controllers end: one family for each of [`controllers::metrics::ALL`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use controllers::metrics::{ALL, Sample};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

type Labels = Vec<(&'static str, String)>;

#[derive(Clone)]
struct Buckets((f64, f64, u16));

impl MetricConstructor<Histogram> for Buckets {
    fn new_metric(&self) -> Histogram {
        let (first, factor, count) = self.0;
        Histogram::new(exponential_buckets(first, factor, count))
    }
}

#[derive(Clone)]
enum Kept {
    Counter(Family<Labels, Counter<f64, AtomicU64>>),
    /// A counter whose name upstream does not end in `_total`, as the format would have it.
    Sum(Family<Labels, Gauge<f64, AtomicU64>>),
    Histogram(Family<Labels, Histogram, Buckets>),
}

#[derive(Clone)]
pub struct Samples(Arc<HashMap<&'static str, Kept>>);

impl Samples {
    pub fn register(metrics: &daemon::metrics::Metrics) -> Self {
        let all = ALL.iter().map(|metric| {
            let kept = match metric.buckets {
                Some(buckets) => Kept::Histogram(Family::new_with_constructor(Buckets(buckets))),
                None if metric.name.ends_with("_total") => Kept::Counter(Family::default()),
                None => Kept::Sum(Family::default()),
            };
            metrics.register(|registry| match kept.clone() {
                Kept::Sum(family) => registry.register(metric.name, metric.help, family),
                Kept::Counter(family) => registry.register(metric.name.trim_end_matches("_total"), metric.help, family),
                Kept::Histogram(family) => registry.register(metric.name, metric.help, family),
            });
            (metric.name, kept)
        });
        Self(Arc::new(all.collect()))
    }

    pub fn take(&self, sample: &Sample) {
        match &self.0[sample.metric.name] {
            Kept::Counter(family) => drop(family.get_or_create(&sample.labels).inc_by(sample.value)),
            Kept::Sum(family) => drop(family.get_or_create(&sample.labels).inc_by(sample.value)),
            Kept::Histogram(family) => family.get_or_create(&sample.labels).observe(sample.value),
        }
    }
}

#[cfg(test)]
mod tests {
    use controllers::metrics::{CRON_SKEW, SLICE_CHANGES};

    use super::*;

    #[test]
    fn samples_are_shown_under_their_names() {
        let registry = daemon::metrics::Metrics::default();
        let samples = Samples::register(&registry);
        let change = SLICE_CHANGES.of(1).with("operation", "create");
        [change.clone(), change, CRON_SKEW.of(3)].iter().for_each(|sample| samples.take(sample));
        let shown = registry.encode();
        assert!(shown.contains("endpoint_slice_controller_changes{operation=\"create\"} 2"), "{shown}");
        assert!(
            shown.contains("cronjob_controller_job_creation_skew_duration_seconds_bucket{le=\"4.0\"} 1"),
            "{shown}"
        );
    }
}
