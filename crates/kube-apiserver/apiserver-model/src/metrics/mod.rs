//! Labelled metric families, from which each layer builds its metrics.

mod client;
mod files;
pub mod validation;

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use api::table::Text;
use parking_lot::RwLock;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, LabelSetEncoder, MetricEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::MetricConstructor;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;

pub use self::client::{record_client_request, register_client_requests};
pub use self::files::{EncryptionMetrics, ReloadMetrics, sha256};

/// A metric family with `N` labels. Finding a series by constant label values does not allocate.
pub struct MetricFamily<const N: usize, M, C = fn() -> M> {
    names: [&'static str; N],
    series: Series<N, M>,
    constructor: C,
}

/// Takes the place of the library's `Family`, which cannot list its series to remove some.
#[derive(Debug)]
struct Series<const N: usize, M>(Arc<RwLock<HashMap<Labels<N>, M>>>);

impl<const N: usize, M: EncodeMetric + TypedMetric> EncodeMetric for Series<N, M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        self.0.read().iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }

    fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Labels<const N: usize>([(&'static str, Text); N]);

// One write updates about thirty series, and the default hashing is slow for many short strings.
impl<const N: usize> Hash for Labels<N> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let mut values = ahash::AHasher::default();
        self.0.iter().for_each(|(_, value)| values.write(value.as_bytes()));
        state.write_u64(values.finish());
    }
}

impl<const N: usize> EncodeLabelSet for Labels<N> {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> std::fmt::Result {
        self.0.encode(encoder)
    }
}

pub type Counters<const N: usize> = MetricFamily<N, Counter>;

pub type Gauges<const N: usize> = MetricFamily<N, Gauge>;

pub type Histograms<const N: usize> = MetricFamily<N, Histogram, Buckets>;

impl<const N: usize, M: Clone, C: MetricConstructor<M>> MetricFamily<N, M, C> {
    pub fn clear(&self) {
        self.series.0.write().clear();
    }

    /// Removes the series whose `group` and `resource` labels `is_gone` selects.
    pub fn remove_resources(&self, is_gone: &dyn Fn(&str, &str) -> bool) {
        let [group, resource] = ["group", "resource"].map(|label| self.names.iter().position(|name| *name == label));
        let Some((group, resource)) = group.zip(resource) else { return };
        let mut series = self.series.0.write();
        series.retain(|labels, _| !is_gone(&labels.0[group].1, &labels.0[resource].1));
        series.shrink_to_fit();
    }

    /// Returns the series with these label values, creating it if necessary.
    pub fn of(&self, values: [Text; N]) -> M {
        let mut names = self.names.into_iter();
        let labels = Labels(values.map(|value| (names.next().unwrap_or_default(), value)));
        let known = self.series.0.read().get(&labels).cloned();
        known.unwrap_or_else(|| {
            self.series.0.write().entry(labels).or_insert_with(|| self.constructor.new_metric()).clone()
        })
    }
}

/// The upper bounds of a histogram's buckets.
#[derive(Clone, Copy, Debug)]
pub struct Buckets(&'static [f64]);

impl MetricConstructor<Histogram> for Buckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(self.0.iter().copied())
    }
}

/// Registers a family of counters or gauges. The exposition adds `_total` to the name of a counter.
pub fn family<const N: usize, M>(
    registry: &mut Registry,
    name: &str,
    help: &str,
    names: [&'static str; N],
) -> MetricFamily<N, M>
where
    M: Default + prometheus_client::registry::Metric + TypedMetric,
{
    let series = Series(Arc::default());
    registry.register(name, help, Series(series.0.clone()));
    MetricFamily { names, series, constructor: M::default }
}

pub fn histograms<const N: usize>(
    registry: &mut Registry,
    name: &str,
    help: &str,
    names: [&'static str; N],
    buckets: &'static [f64],
) -> Histograms<N> {
    let series = Series(Arc::default());
    registry.register(name, help, Series(series.0.clone()));
    MetricFamily { names, series, constructor: Buckets(buckets) }
}

pub fn bool_label(value: bool) -> Text {
    if value { "true" } else { "false" }.into()
}

/// Adds to a gauge until it is dropped.
pub struct GaugeGuard(Gauge, i64);

impl GaugeGuard {
    /// Increments the gauge until the guard is dropped.
    pub fn new(level: Gauge) -> Self {
        Self::with_count(level, 1)
    }

    /// Adds `count` to the gauge until the guard is dropped.
    pub fn with_count(level: Gauge, count: i64) -> Self {
        level.inc_by(count);
        Self(level, count)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec_by(self.1);
    }
}
