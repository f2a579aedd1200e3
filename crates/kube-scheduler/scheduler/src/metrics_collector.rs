//! Collects the metrics that are computed from the scheduler's state at scrape time.

use std::fmt;
use std::sync::{Arc, Weak};

use daemon::metrics::Metrics as Registry;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::scheduler::Shared;

/// Registers `scheduler_cache_size` and `scheduler_unschedulable_pods`, which each scrape reads from `shared`.
pub fn register(registry: &Registry, shared: &Arc<Shared>) {
    registry.register(|r| r.register_collector(Box::new(StateCollector(Arc::downgrade(shared)))));
}

#[derive(Debug)]
struct StateCollector(Weak<Shared>);

impl Collector for StateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(shared) = self.0.upgrade() else { return Ok(()) };
        let core = shared.core.lock();
        let ((nodes, pods, assumed), unschedulable) = (core.cache_sizes(), core.unschedulable_counts());
        drop(core);
        let help = "Number of nodes, pods, and assumed (bound) pods in the scheduler cache.";
        let mut family = encoder.encode_descriptor("scheduler_cache_size", help, None, MetricType::Gauge)?;
        for (kind, count) in [("nodes", nodes), ("pods", pods), ("assumed_pods", assumed)] {
            ConstGauge::new(count as i64).encode(family.encode_family(&[("type", kind)])?)?;
        }
        let help = "The number of unschedulable pods broken down by plugin name.";
        let mut family = encoder.encode_descriptor("scheduler_unschedulable_pods", help, None, MetricType::Gauge)?;
        for ((plugin, profile), count) in &unschedulable {
            ConstGauge::new(*count).encode(family.encode_family(&[("plugin", *plugin), ("profile", &**profile)])?)?;
        }
        Ok(())
    }
}
