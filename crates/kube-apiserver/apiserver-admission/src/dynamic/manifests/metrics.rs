//! Upstream's metrics for loading admission manifests.

use std::sync::atomic::AtomicU64;

use apiserver_model::identity;
use apiserver_model::metrics::{Counters, MetricFamily, family, sha256};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::config::PluginName;

pub(crate) struct ReloadMetrics {
    server: String,
    reloads: Counters<3>,
    last_reload: MetricFamily<3, Gauge<f64, AtomicU64>>,
    hashes: Family<[(&'static str, String); 3], Gauge>,
}

impl ReloadMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let name = |end| format!("apiserver_manifest_admission_config_controller_{end}");
        let (labels, hashes) = (["apiserver_id_hash", "plugin", "status"], Family::default());
        registry.register(name("last_config_info"), "Hash of the admission manifests in use", hashes.clone());
        Self {
            server: sha256(identity::own_name().as_bytes()),
            reloads: family(registry, &name("automatic_reloads"), "Number of loads of admission manifests", labels),
            last_reload: family(
                registry,
                &name("automatic_reload_last_timestamp_seconds"),
                "Unix time of the last load of admission manifests",
                labels,
            ),
            hashes,
        }
    }

    /// Records that the manifests with `hash` have replaced those with `previous`.
    pub fn succeeded(&self, plugin: PluginName, previous: &str, hash: &str) {
        let labels = |hash: &str| {
            [("apiserver_id_hash", &*self.server), ("hash", hash), ("plugin", plugin.as_str())]
                .map(|(name, value)| (name, value.to_owned()))
        };
        self.hashes.remove(&labels(previous));
        self.hashes.get_or_create(&labels(hash)).set(1);
        self.record(plugin, "success");
    }

    pub fn failed(&self, plugin: PluginName) {
        self.record(plugin, "failure");
    }

    fn record(&self, plugin: PluginName, status: &'static str) {
        let values = || [self.server.clone().into(), plugin.as_str().into(), status.into()];
        self.last_reload.of(values()).set(jiff::Timestamp::now().as_duration().as_secs_f64());
        self.reloads.of(values()).inc();
    }
}
