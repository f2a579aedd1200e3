//! How long the kubelet's own work takes, under upstream's names and with its buckets.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

const USUAL: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const STARTS: [f64; 25] = [
    0.5, 1., 2., 3., 4., 5., 6., 8., 10., 20., 30., 45., 60., 120., 180., 240., 300., 360., 480., 600., 900., 1200.,
    1800., 2700., 3600.,
];

type By<M> = Family<[(&'static str, &'static str); 1], M>;

#[derive(Clone)]
pub struct Metrics {
    pub starts: Histogram,
    pub relists: Histogram,
    steps: By<Histogram>,
    calls: By<Counter>,
    failed_calls: By<Counter>,
    call_durations: By<Histogram>,
    evictions: By<Counter>,
}

impl Metrics {
    pub fn new(registry: &mut Registry) -> Self {
        let all = Self {
            starts: Histogram::new(STARTS),
            relists: Histogram::new(USUAL),
            steps: By::new_with_constructor(|| Histogram::new(USUAL)),
            calls: By::default(),
            failed_calls: By::default(),
            call_durations: By::new_with_constructor(|| Histogram::new(exponential_buckets(0.005, 2.5, 14))),
            evictions: By::default(),
        };
        let (registry, it) = (registry.sub_registry_with_prefix("kubelet"), all.clone());
        registry.register(
            "pod_start_duration_seconds",
            "Duration in seconds from the kubelet first seeing a pod to the pod running",
            it.starts,
        );
        registry.register(
            "pleg_relist_duration_seconds",
            "Duration in seconds of relisting sandboxes and containers from the container runtime",
            it.relists,
        );
        registry.register(
            "pod_worker_duration_seconds",
            "Duration in seconds of syncing a pod (sync) or starting its containers (create)",
            it.steps,
        );
        registry.register("runtime_operations", "Number of container runtime operations by type", it.calls);
        registry.register(
            "runtime_operations_errors",
            "Number of failed container runtime operations by type",
            it.failed_calls,
        );
        registry.register(
            "runtime_operations_duration_seconds",
            "Duration in seconds of container runtime operations by type",
            it.call_durations,
        );
        registry.register("evictions", "Number of pod evictions by eviction signal", it.evictions);
        all
    }

    pub async fn step<T>(&self, operation: &'static str, work: impl Future<Output = T>) -> T {
        let (began, done) = (std::time::Instant::now(), work.await);
        self.steps.get_or_create(&[("operation_type", operation)]).observe(began.elapsed().as_secs_f64());
        done
    }

    pub fn evicted(&self, signal: &'static str) {
        self.evictions.get_or_create(&[("eviction_signal", signal)]).inc();
    }
}

impl cri::Observer for Metrics {
    fn called(&self, call: &'static str, took: Duration, has_failed: bool) {
        let call = match call {
            "run_pod_sandbox" => "run_podsandbox",
            "stop_pod_sandbox" => "stop_podsandbox",
            "remove_pod_sandbox" => "remove_podsandbox",
            "pod_sandbox_status" => "podsandbox_status",
            "list_pod_sandbox" => "list_podsandbox",
            "update_container_resources" => "update_container",
            same => same,
        };
        let labels = [("operation_type", call)];
        self.calls.get_or_create(&labels).inc();
        self.failed_calls.get_or_create(&labels).inc_by(has_failed.into());
        self.call_durations.get_or_create(&labels).observe(took.as_secs_f64());
    }
}
