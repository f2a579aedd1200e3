//! Metrics of the resource managers and the pod resources API.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// Counts attempts, and those that failed.
#[derive(Default)]
pub(crate) struct AttemptCounters {
    pub requests: Counter,
    pub errors: Counter,
}

impl AttemptCounters {
    pub fn count<T, E>(&self, result: Result<T, E>) -> Result<T, E> {
        self.requests.inc();
        self.errors.inc_by(result.is_err().into());
        result
    }
}

/// Counters with upstream's names.
#[derive(Default)]
pub struct Metrics {
    pub(crate) cpu: AttemptCounters,
    pub(crate) memory: AttemptCounters,
    pub(crate) topology: AttemptCounters,
    pub(crate) pod_resources: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Metrics {
    /// Exports the counters through `registry`.
    pub fn register(&self, registry: &mut Registry) {
        for (name, subject, AttemptCounters { requests, errors }) in [
            ("cpu_manager_pinning", "exclusive CPU allocations", &self.cpu),
            ("memory_manager_pinning", "pinned memory allocations", &self.memory),
            ("topology_manager_admission", "NUMA alignments", &self.topology),
        ] {
            registry.register(format!("kubelet_{name}_requests"), format!("Number of {subject}"), requests.clone());
            registry.register(format!("kubelet_{name}_errors"), format!("Number of failed {subject}"), errors.clone());
        }
        let help = "Number of requests to the pod resources API";
        registry.register("kubelet_pod_resources_endpoint_requests", help, self.pod_resources.clone());
    }
}
