//! What is counted in the caches when somebody asks. Only the leader says it, so that sums over all managers are right.

use std::sync::{Arc, Weak};

use controllers::gauges::{self, Observed};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::informers::Caches;

#[derive(Clone, Debug, Default)]
pub struct Gauges(Arc<Mutex<Weak<Caches>>>);

impl Gauges {
    pub fn register(metrics: &daemon::metrics::Metrics) -> Self {
        let this = Self::default();
        metrics.register(|registry| registry.register_collector(Box::new(this.clone())));
        this
    }

    /// For as long as what is returned is kept.
    pub fn show(&self, caches: &Caches) -> Arc<Caches> {
        let shown = Arc::new(caches.clone());
        *self.0.lock() = Arc::downgrade(&shown);
        shown
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let Some(caches) = self.0.lock().upgrade() else { return Ok(()) };
        let observed =
            Observed { nodes: caches.nodes.list(), volumes: caches.volumes.list(), claims: caches.claims.list() };
        for gauge in gauges::ALL {
            let mut family = encoder.encode_descriptor(gauge.name, gauge.help, None, MetricType::Gauge)?;
            for (label, value) in (gauge.read)(&observed) {
                ConstGauge::new(value).encode(family.encode_family(&[(gauge.label, label)])?)?;
            }
        }
        Ok(())
    }
}
