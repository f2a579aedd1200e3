//! Records the controllers' samples in Prometheus metrics: one family for each of [`controllers::metrics::ALL`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use client::{Change, Key};
use controllers::metrics::{ALL, Buckets, CRON_SKEW, Sample};
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::{MetricType, TypedMetric};

use crate::informers::{Object, Source};

/// Limits on label values. In each metric, at most one label has values that users control. Values beyond these limits
/// become [`OVERFLOW_LABEL_VALUE`], so that totals, and sums by the other labels, stay correct.
const MAX_LABEL_VALUES: usize = 1000;
const MAX_LABEL_BYTES: usize = 256;
const OVERFLOW_LABEL_VALUE: &str = "_overflow";

type Labels = Vec<(&'static str, String)>;
/// The values that each label of a metric has had.
type LabelValues = Mutex<HashMap<&'static str, HashSet<String>>>;

#[derive(Clone)]
struct HistogramBuckets(Buckets);

impl MetricConstructor<Histogram> for HistogramBuckets {
    fn new_metric(&self) -> Histogram {
        match self.0 {
            Buckets::Exponential(first, factor, count) => Histogram::new(exponential_buckets(first, factor, count)),
            Buckets::Listed(bounds) => Histogram::new(bounds.iter().copied()),
        }
    }
}

/// A counter whose upstream name lacks `_total`. It wraps a gauge, because the encoder adds that suffix to counters.
#[derive(Debug, Default)]
struct UnsuffixedCounter(Gauge<f64, AtomicU64>);

impl TypedMetric for UnsuffixedCounter {
    const TYPE: MetricType = MetricType::Counter;
}

impl EncodeMetric for UnsuffixedCounter {
    fn encode(&self, encoder: MetricEncoder<'_>) -> std::fmt::Result {
        self.0.encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[derive(Clone)]
enum MetricFamily {
    Counter(Family<Labels, Counter<f64, AtomicU64>>),
    Sum(Family<Labels, UnsuffixedCounter>),
    Histogram(Family<Labels, Histogram, HistogramBuckets>),
}

#[derive(Clone)]
pub struct SampleRecorder {
    families: Arc<HashMap<&'static str, (MetricFamily, LabelValues)>>,
    is_muted: Arc<AtomicBool>,
}

impl SampleRecorder {
    pub fn register(metrics: &daemon::metrics::Metrics) -> Self {
        let all = ALL.iter().map(|metric| {
            let kept = match metric.buckets {
                Some(buckets) => MetricFamily::Histogram(Family::new_with_constructor(HistogramBuckets(buckets))),
                None if metric.name.ends_with("_total") => MetricFamily::Counter(Family::default()),
                None => MetricFamily::Sum(Family::default()),
            };
            // This stable metric has no labels, so upstream exports it before the first sample.
            if let MetricFamily::Histogram(family) = &kept
                && metric.name == CRON_SKEW.name
            {
                drop(family.get_or_create(&Labels::new()));
            }
            metrics.register(|registry| match kept.clone() {
                MetricFamily::Sum(family) => registry.register(metric.name, metric.help, family),
                MetricFamily::Counter(family) => {
                    registry.register(metric.name.trim_end_matches("_total"), metric.help, family)
                }
                MetricFamily::Histogram(family) => registry.register(metric.name, metric.help, family),
            });
            (metric.name, (kept, Mutex::default()))
        });
        Self { families: Arc::new(all.collect()), is_muted: Arc::default() }
    }

    /// A standby drops its samples. It sees the same changes as the leader, so sums over all instances would count them
    /// twice.
    pub fn mute(&self, is_muted: bool) {
        self.is_muted.store(is_muted, Ordering::Relaxed);
    }

    /// On each change of an object, records the samples that `count` returns for its old and new state.
    pub fn record_on_change<K: Object>(
        &self,
        source: &mut Source<K>,
        count: impl Fn(Option<&K>, Option<&K>) -> Vec<Sample> + Send + Sync + 'static,
    ) {
        let this = self.clone();
        source.on_change(move |change| {
            let (old, new) = match change {
                Change::Added(new) => (None, Some(&**new)),
                Change::Updated { old, new } => (Some(&**old), Some(&**new)),
                Change::Deleted(old) => (Some(&**old), None),
            };
            count(old, new).iter().for_each(|sample| this.record(sample));
        });
    }

    /// Measures an operation of another component, which lasts while `pending` returns a sample for the object. The
    /// sample is recorded if the object then `is_done`.
    pub fn time_operation<K: Object>(
        &self,
        source: &mut Source<K>,
        pending: fn(&K) -> Option<Sample>,
        is_done: fn(Option<&K>) -> bool,
    ) {
        let started = Mutex::new(HashMap::new());
        self.record_on_change(source, move |old, new| {
            let Some(key) = new.or(old).map(Key::of) else { return Vec::new() };
            if let Some(sample) = new.and_then(pending) {
                started.lock().entry(key).or_insert((Instant::now(), sample));
                return Vec::new();
            }
            let ended = started.lock().remove(&key).filter(|_| is_done(new));
            Vec::from_iter(ended.map(|(since, sample)| Sample { value: since.elapsed().as_secs_f64(), ..sample }))
        });
    }

    pub fn record(&self, sample: &Sample) {
        if self.is_muted.load(Ordering::Relaxed) {
            return;
        }
        let (kept, values) = &self.families[sample.metric.name];
        let mut values = values.lock();
        let labels = Labels::from_iter(sample.labels.iter().map(|(name, value)| {
            let known = values.entry(name).or_default();
            let has_room = known.len() < MAX_LABEL_VALUES && value.len() <= MAX_LABEL_BYTES;
            let is_kept = known.contains(value) || has_room && known.insert(value.clone());
            (*name, if is_kept { value } else { OVERFLOW_LABEL_VALUE }.to_owned())
        }));
        match kept {
            MetricFamily::Counter(family) => drop(family.get_or_create(&labels).inc_by(sample.value)),
            MetricFamily::Sum(family) => drop(family.get_or_create(&labels).0.inc_by(sample.value)),
            MetricFamily::Histogram(family) => family.get_or_create(&labels).observe(sample.value),
        }
    }
}

#[cfg(test)]
mod tests {
    use controllers::metrics::SLICE_CHANGES;

    use super::*;

    #[test]
    fn samples_are_shown_under_their_names() {
        let registry = daemon::metrics::Metrics::default();
        let samples = SampleRecorder::register(&registry);
        assert!(registry.encode().contains("cronjob_controller_job_creation_skew_duration_seconds_count"));
        let change = SLICE_CHANGES.of(1).with("operation", "create");
        [change.clone(), change, CRON_SKEW.of(3)].iter().for_each(|sample| samples.record(sample));
        let shown = registry.encode();
        assert!(shown.contains("endpoint_slice_controller_changes{operation=\"create\"} 2"), "{shown}");
        assert!(
            shown.contains("cronjob_controller_job_creation_skew_duration_seconds_bucket{le=\"4.0\"} 1"),
            "{shown}"
        );
    }

    #[test]
    fn a_counter_without_a_suffix_is_typed_and_its_labels_are_escaped_once() {
        let registry = daemon::metrics::Metrics::default();
        SampleRecorder::register(&registry).record(&SLICE_CHANGES.of(1).with("chosen", "a\"b"));
        let text = registry.encode();
        assert!(text.contains(r#"endpoint_slice_controller_changes{chosen="a\"b"} 1"#), "{text}");
        assert!(text.contains("# TYPE endpoint_slice_controller_changes counter"), "{text}");
    }

    #[test]
    fn labels_that_tenants_choose_are_bounded_without_losing_samples() {
        let registry = daemon::metrics::Metrics::default();
        let samples = SampleRecorder::register(&registry);
        for name in ["long".repeat(100)].into_iter().chain((0..2 * MAX_LABEL_VALUES).map(|n| n.to_string())) {
            samples.record(&SLICE_CHANGES.of(1).with("chosen", &name).with("operation", "create"));
        }
        let text = registry.encode();
        assert!(text.matches("chosen=").count() == MAX_LABEL_VALUES + 1 && !text.contains("longlong"));
        assert!(text.contains(r#"{chosen="_overflow",operation="create"} 1001"#), "{text}");
    }
}
