//! Metrics of kube-podnet.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Metric, Registry};

#[derive(Debug, Clone)]
pub struct Metrics {
    pub sync_duration: Histogram,
    pub sync_errors: Counter,
    pub routes: Gauge,
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("kubepodnet");
        Self {
            sync_duration: sync_duration(registry, "Pod network sync duration in seconds"),
            sync_errors: register_metric(registry, "sync_errors", "Number of failed pod network syncs"),
            routes: register_metric(registry, "routes", "Number of desired routes to other nodes' pod CIDRs"),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct PolicyMetrics {
    pub sync_duration: Histogram,
    pub sync_errors: Counter,
    pub writes: Counter,
    pub repairs: Counter,
    pub ingress_isolated: Gauge,
    pub egress_isolated: Gauge,
}

impl PolicyMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("kubepodnet_policy");
        let isolated = |direction| format!("Number of pods on this node isolated for {direction} by a NetworkPolicy");
        Self {
            sync_duration: sync_duration(registry, "NetworkPolicy sync duration in seconds"),
            sync_errors: register_metric(registry, "sync_errors", "Number of failed NetworkPolicy syncs"),
            writes: register_metric(registry, "writes", "Number of updates to the NetworkPolicy nftables table"),
            repairs: register_metric(registry, "repairs", "Number of external changes detected in NetworkPolicy rules"),
            ingress_isolated: register_metric(registry, "ingress_isolated_pods", &isolated("ingress")),
            egress_isolated: register_metric(registry, "egress_isolated_pods", &isolated("egress")),
        }
    }
}

fn register_metric<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

fn sync_duration(registry: &mut Registry, help: &str) -> Histogram {
    let histogram = Histogram::new(exponential_buckets(0.001, 2.0, 15));
    registry.register("sync_duration_seconds", help, histogram.clone());
    histogram
}
