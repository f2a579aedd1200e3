//! Computes gauges from the informer caches on each scrape. Only the leader exports them, so that sums over all
//! instances are correct.

use std::sync::{Arc, Weak};

use controllers::gauges::{self, ObservedState};
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::flags::Flags;
use crate::informers::Caches;

#[derive(Clone, Debug)]
pub struct Gauges {
    caches: Arc<Mutex<Weak<Caches>>>,
    flags: Arc<Flags>,
}

impl Gauges {
    pub fn register(metrics: &daemon::metrics::Metrics, flags: Arc<Flags>) -> Self {
        let this = Self { caches: Arc::default(), flags };
        metrics.register(|registry| registry.register_collector(Box::new(this.clone())));
        this
    }

    /// Exports the gauges until the returned value is dropped.
    pub fn export(&self, caches: &Caches) -> Arc<Caches> {
        let exported = Arc::new(caches.clone());
        *self.caches.lock() = Arc::downgrade(&exported);
        exported
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let Some(caches) = self.caches.lock().upgrade() else { return Ok(()) };
        let running = crate::controllers::names()
            .into_iter()
            .filter(|(name, alias)| self.flags.enables(name, alias) && !self.flags.is_gated_off(name));
        let observed = ObservedState {
            nodes: caches.nodes.list(),
            volumes: caches.volumes.list(),
            claims: caches.claims.list(),
            attachments: caches.attachments.list(),
            device_claims: caches.device_claims.list(),
            services: caches.services.list(),
            slices: caches.endpoint_slices.list(),
            stateful_sets: caches.stateful_sets.list(),
            autoscalers: caches.autoscalers.list(),
            pools: self.flags.pools.clone(),
            max_endpoints: self.flags.max_endpoints_per_slice.into(),
            running: running.map(|(_, alias)| alias).collect(),
        };
        for gauge in gauges::ALL {
            let mut family = encoder.encode_descriptor(gauge.name, gauge.help, None, MetricType::Gauge)?;
            for (values, value) in (gauge.read)(&observed) {
                let labels = Vec::from_iter(gauge.labels.iter().copied().zip(values));
                ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
