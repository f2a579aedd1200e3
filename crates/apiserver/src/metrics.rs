//! What the server counts, under upstream's names, labels and buckets
//! (https://kubernetes.io/docs/reference/instrumentation/metrics/), so that dashboards and alerts for it work.

mod access;
mod admission;
mod files;
mod flows;
mod pod_security;
mod requests;
mod standing;

use std::hash::{Hash, Hasher};
use std::time::Instant;

use api::table::{Resource, Text};
use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

pub use admission::{Answered, Step};
pub use files::{Reloads, Transformations, sha256};
pub use flows::{FlowLabels, Flows};
pub use requests::Series;
pub use standing::Standing;

/// Of requests, to this server or to the store.
const SECONDS: &[f64] = &[
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];

pub struct Metrics {
    pub requests: requests::Requests,
    pub flows: Flows,
    pub access: access::Access,
    pub admission: admission::Admission,
    pub pod_security: pod_security::PodSecurity,
    store: Histograms<3>,
    store_size: Gauges<1>,
    /// As a counter it would be of one family with the gauge whose name lacks the `_total`.
    unavailable: Gauges<2>,
}

impl Metrics {
    pub fn register(registry: &daemon::metrics::Metrics) -> Self {
        registry.register(|r| Self {
            requests: requests::Requests::register(r),
            flows: Flows::register(r),
            access: access::Access::register(r),
            admission: admission::Admission::register(r),
            pod_security: pod_security::PodSecurity::register(r),
            store: histograms(
                r,
                "etcd_request_duration_seconds",
                "Latency of etcd write requests in seconds",
                ["operation", "group", "resource"],
                SECONDS,
            ),
            store_size: plain(
                r,
                "apiserver_storage_size_bytes",
                "Size of the etcd database in bytes",
                ["storage_cluster_id"],
            ),
            unavailable: plain(
                r,
                "aggregator_unavailable_apiservice_total",
                "Number of times an APIService was found unavailable",
                ["name", "reason"],
            ),
        })
    }

    pub fn stored(&self, operation: &'static str, row: &Resource, begun: Instant) {
        self.store.of([operation.into(), row.group.clone(), row.plural.clone()]).observe(begun.elapsed().as_secs_f64());
    }

    /// A store that does not say has no series.
    pub fn store_size(&self, bytes: Option<i64>) {
        match bytes {
            Some(bytes) => _ = self.store_size.of(["etcd-0".into()]).set(bytes),
            None => self.store_size.family.clear(),
        }
    }

    pub fn unavailable(&self, service: &str, reason: &'static str) {
        self.unavailable.of([service.to_owned().into(), reason.into()]).inc();
    }
}

/// A metric with `N` labels. What is built in is named by constants, so most series are found without an allocation.
struct Labelled<const N: usize, M, C = fn() -> M> {
    names: [&'static str; N],
    family: Family<Labels<N>, M, C>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Labels<const N: usize>([(&'static str, Text); N]);

// A write counts into thirty series, and a family's own hasher is slow for many short texts.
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

type Counters<const N: usize> = Labelled<N, Counter>;
type Gauges<const N: usize> = Labelled<N, Gauge>;
type Histograms<const N: usize> = Labelled<N, Histogram, Buckets>;

impl<const N: usize, M: Clone, C: MetricConstructor<M>> Labelled<N, M, C> {
    fn of(&self, values: [Text; N]) -> M {
        let mut names = self.names.into_iter();
        self.family.get_or_create(&Labels(values.map(|value| (names.next().unwrap_or_default(), value)))).clone()
    }
}

#[derive(Clone, Copy, Debug)]
struct Buckets(&'static [f64]);

impl MetricConstructor<Histogram> for Buckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(self.0.iter().copied())
    }
}

/// Counters or gauges. The exposition adds `_total` to the name of a counter.
fn plain<const N: usize, M>(registry: &mut Registry, name: &str, help: &str, names: [&'static str; N]) -> Labelled<N, M>
where
    M: Default + prometheus_client::registry::Metric + prometheus_client::metrics::TypedMetric,
{
    let family = Family::default();
    registry.register(name, help, family.clone());
    Labelled { names, family }
}

fn histograms<const N: usize>(
    registry: &mut Registry,
    name: &str,
    help: &str,
    names: [&'static str; N],
    buckets: &'static [f64],
) -> Histograms<N> {
    let family = Family::new_with_constructor(Buckets(buckets));
    registry.register(name, help, family.clone());
    Labelled { names, family }
}

fn truth(value: bool) -> Text {
    if value { "true" } else { "false" }.into()
}

/// So many more while it lives.
pub struct Counted(Gauge, i64);

impl Counted {
    fn new(level: Gauge) -> Self {
        Self::by(level, 1)
    }

    fn by(level: Gauge, count: i64) -> Self {
        level.inc_by(count);
        Self(level, count)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec_by(self.1);
    }
}
