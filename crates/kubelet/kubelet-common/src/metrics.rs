//! The kubelet's own metrics, with upstream's names and histogram buckets.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;

const DEFAULT_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const POD_START_BUCKETS: [f64; 25] = [
    0.5, 1., 2., 3., 4., 5., 6., 8., 10., 20., 30., 45., 60., 120., 180., 240., 300., 360., 480., 600., 900., 1200.,
    1800., 2700., 3600.,
];
const STORAGE_BUCKETS: [f64; 13] = [0.1, 0.25, 0.5, 1., 2.5, 5., 10., 15., 25., 50., 120., 300., 600.];

/// The counters named `volume_manager_selinux_*_total`.
const SELINUX_COUNTERS: [(&str, &str); 7] = [
    ("container_errors", "Number of volume setups refused for an invalid SELinux label"),
    ("container_warnings", "Number of volumes set up despite an invalid SELinux label"),
    ("pod_context_mismatch_errors", "Number of volume setups refused because containers have different labels"),
    ("pod_context_mismatch_warnings", "Number of volumes set up although containers have different labels"),
    ("volume_context_mismatch_errors", "Number of volume setups refused because pods have different labels"),
    ("volume_context_mismatch_warnings", "Number of volumes set up although pods have different labels"),
    ("volumes_admitted", "Number of volumes whose SELinux label is suitable as a mount option"),
];

type Labels = Vec<(&'static str, String)>;
type SingleLabelFamily<M> = Family<[(&'static str, &'static str); 1], M>;

/// A counter that upstream names without `_total`. It is exported both with and without the suffix.
#[derive(Clone, Debug, Default)]
struct UnsuffixedCounter(Counter);

impl TypedMetric for UnsuffixedCounter {
    const TYPE: MetricType = MetricType::Counter;
}

impl EncodeMetric for UnsuffixedCounter {
    fn encode(&self, mut encoder: MetricEncoder) -> std::fmt::Result {
        encoder.encode_counter::<NoLabelSet, _, u64>(&self.0.get(), None)?;
        encoder.encode_gauge(&self.0.get().cast_signed())
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// Process-wide metrics, for code that has no access to a [`Metrics`].
#[derive(Clone, Default)]
struct GlobalMetrics {
    client_renewals_failed: UnsuffixedCounter,
    server_renewals_failed: UnsuffixedCounter,
    selinux: [Family<Labels, Counter>; SELINUX_COUNTERS.len()],
    image_volumes_requested: Counter,
    image_volumes_mounted: Counter,
    image_volumes_failed: Counter,
    user_namespaced_pods: Counter,
    user_namespaced_pod_errors: Counter,
    orphaned_local_volumes: Gauge,
    deleted_local_volumes: Gauge,
    deleted_local_volume_bytes: Gauge,
    local_volume_used: Family<Labels, Gauge>,
    local_volume_requested: Family<Labels, Gauge>,
}

static GLOBAL: LazyLock<GlobalMetrics> = LazyLock::new(GlobalMetrics::default);
static CGROUP_OPERATIONS: LazyLock<SingleLabelFamily<Histogram>> =
    LazyLock::new(|| SingleLabelFamily::new_with_constructor(|| Histogram::new(DEFAULT_BUCKETS)));
static STORAGE_OPERATIONS: LazyLock<Family<[(&str, &str); 4], Histogram>> =
    LazyLock::new(|| Family::new_with_constructor(|| Histogram::new(STORAGE_BUCKETS)));

impl GlobalMetrics {
    fn register(self, registry: &mut Registry) {
        registry.register(
            "storage_operation_duration_seconds",
            "Duration in seconds of volume operations",
            STORAGE_OPERATIONS.clone(),
        );
        for ((name, help), family) in SELINUX_COUNTERS.into_iter().zip(self.selinux) {
            registry.register(format!("volume_manager_selinux_{name}"), help, family);
        }
        let registry = registry.sub_registry_with_prefix("kubelet");
        registry.register(
            "certificate_manager_client_expiration_renew_errors",
            "Number of failed renewals of the client certificate",
            self.client_renewals_failed,
        );
        registry.register(
            "server_expiration_renew_errors",
            "Number of failed renewals of the serving certificate",
            self.server_renewals_failed,
        );
        registry.register(
            "cgroup_manager_duration_seconds",
            "Duration in seconds of cgroup operations by type",
            CGROUP_OPERATIONS.clone(),
        );
        registry.register(
            "orphaned_local_volumes",
            "Number of default-class volume directories whose PersistentVolume no longer exists",
            self.orphaned_local_volumes,
        );
        registry.register(
            "deleted_local_volumes",
            "Number of deleted volumes of the built-in classes that can still be brought back",
            self.deleted_local_volumes,
        );
        registry.register(
            "deleted_local_volume_bytes",
            "Bytes that the deleted volumes of the built-in classes occupy until they are purged",
            self.deleted_local_volume_bytes,
        );
        registry.register(
            "local_volume_used_bytes",
            "Bytes that the files of a default-class volume occupy",
            self.local_volume_used,
        );
        registry.register(
            "local_volume_requested_bytes",
            "Bytes that the PVC of a default-class volume requests, which is not enforced",
            self.local_volume_requested,
        );
        for (name, help, counter) in [
            ("image_volume_requested", "Number of attempts to set up an image volume", self.image_volumes_requested),
            ("image_volume_mounted_succeed", "Number of image volumes that were set up", self.image_volumes_mounted),
            ("image_volume_mounted_errors", "Number of failures to set up an image volume", self.image_volumes_failed),
            (
                "started_user_namespaced_pods",
                "Number of attempts to start a pod in a user namespace",
                self.user_namespaced_pods,
            ),
            (
                "started_user_namespaced_pods_errors",
                "Number of failures to start a pod in a user namespace",
                self.user_namespaced_pod_errors,
            ),
        ] {
            registry.register(name, help, counter);
        }
    }
}

/// Sets the number of default-class volume directories that have no PersistentVolume.
pub fn set_orphaned_local_volumes(count: usize) {
    GLOBAL.orphaned_local_volumes.set(count.try_into().unwrap_or(i64::MAX));
}

/// Sets the number and the total size of the deleted volumes that can still be brought back.
pub fn set_deleted_local_volumes(count: usize, bytes: u64) {
    GLOBAL.deleted_local_volumes.set(count.try_into().unwrap_or(i64::MAX));
    GLOBAL.deleted_local_volume_bytes.set(bytes.try_into().unwrap_or(i64::MAX));
}

/// Sets the used and the requested bytes of a default-class volume, or removes them. `claim` is `NAMESPACE/NAME`.
pub fn set_local_volume_usage(claim: &str, bytes: Option<[u64; 2]>) {
    let Some((namespace, name)) = claim.split_once('/') else { return };
    let labels = vec![("namespace", namespace.to_owned()), ("persistentvolumeclaim", name.to_owned())];
    for (index, family) in [&GLOBAL.local_volume_used, &GLOBAL.local_volume_requested].into_iter().enumerate() {
        match bytes {
            Some(bytes) => drop(family.get_or_create(&labels).set(bytes[index].try_into().unwrap_or(i64::MAX))),
            None => drop(family.remove(&labels)),
        }
    }
}

/// Counts a failed renewal of the serving or the client certificate.
pub fn certificate_renewal_failed(is_server: bool) {
    let counter = if is_server { &GLOBAL.server_renewals_failed } else { &GLOBAL.client_renewals_failed };
    counter.0.inc();
}

/// Counts an attempt to start the sandbox and first containers of a pod with `hostUsers: false`.
pub fn user_namespaced_pod_started(has_succeeded: bool) {
    GLOBAL.user_namespaced_pods.inc();
    GLOBAL.user_namespaced_pod_errors.inc_by((!has_succeeded).into());
}

/// Records the duration of a cgroup operation: `create`, `update` or `destroy`.
pub fn record_cgroup_operation(operation: &'static str, duration: Duration) {
    CGROUP_OPERATIONS.get_or_create(&[("operation_type", operation)]).observe(duration.as_secs_f64());
}

/// Increments `volume_manager_selinux_NAME_total`.
pub fn selinux(name: &str, access_mode: &str, plugin: Option<&str>) {
    let mut labels = vec![("access_mode", access_mode.to_owned())];
    labels.extend(plugin.map(|plugin| ("volume_plugin", plugin.to_owned())));
    if let Some(index) = SELINUX_COUNTERS.iter().position(|(known, _)| *known == name) {
        GLOBAL.selinux[index].get_or_create(&labels).inc();
    }
}

/// Records an attempt to mount a volume of `plugin`, such as `kubernetes.io/secret`.
pub fn record_volume_mount(plugin: &'static str, has_succeeded: bool, duration: Duration) {
    let status = if has_succeeded { "success" } else { "fail-unknown" };
    let labels =
        [("migrated", "false"), ("operation_name", "volume_mount"), ("status", status), ("volume_plugin", plugin)];
    STORAGE_OPERATIONS.get_or_create(&labels).observe(duration.as_secs_f64());
    if plugin == "kubernetes.io/image" {
        GLOBAL.image_volumes_requested.inc();
        GLOBAL.image_volumes_mounted.inc_by(has_succeeded.into());
        GLOBAL.image_volumes_failed.inc_by((!has_succeeded).into());
    }
}

#[derive(Clone)]
pub struct Metrics {
    pub pod_start_durations: Histogram,
    pub relist_durations: Histogram,
    pod_worker_durations: SingleLabelFamily<Histogram>,
    runtime_operations: SingleLabelFamily<Counter>,
    runtime_operation_errors: SingleLabelFamily<Counter>,
    runtime_operation_durations: SingleLabelFamily<Histogram>,
    evictions: SingleLabelFamily<UnsuffixedCounter>,
    terminations: Family<[(&'static str, String); 3], Counter>,
    relist_intervals: Histogram,
    last_relist: Arc<Mutex<Option<Instant>>>,
}

impl Metrics {
    pub fn new(registry: &mut Registry) -> Self {
        let all = Self {
            pod_start_durations: Histogram::new(POD_START_BUCKETS),
            relist_durations: Histogram::new(DEFAULT_BUCKETS),
            pod_worker_durations: SingleLabelFamily::new_with_constructor(|| Histogram::new(DEFAULT_BUCKETS)),
            runtime_operations: SingleLabelFamily::default(),
            runtime_operation_errors: SingleLabelFamily::default(),
            runtime_operation_durations: SingleLabelFamily::new_with_constructor(|| {
                Histogram::new(exponential_buckets(0.005, 2.5, 14))
            }),
            evictions: SingleLabelFamily::default(),
            terminations: Family::default(),
            // The extra buckets are needed because relists are 30 s apart when the runtime sends container events.
            relist_intervals: Histogram::new(DEFAULT_BUCKETS.into_iter().chain([30.0, 35.0, 60.0])),
            last_relist: Arc::default(),
        };
        GLOBAL.clone().register(registry);
        let (registry, it) = (registry.sub_registry_with_prefix("kubelet"), all.clone());
        registry.register(
            "pod_start_duration_seconds",
            "Duration in seconds from the kubelet first seeing a pod to the pod running",
            it.pod_start_durations,
        );
        registry.register(
            "pleg_relist_duration_seconds",
            "Duration in seconds of relisting sandboxes and containers from the container runtime",
            it.relist_durations,
        );
        registry.register(
            "pod_worker_duration_seconds",
            "Duration in seconds of syncing a pod (sync) or starting its containers (create)",
            it.pod_worker_durations,
        );
        registry.register(
            "runtime_operations",
            "Number of container runtime operations by type",
            it.runtime_operations,
        );
        registry.register(
            "runtime_operations_errors",
            "Number of failed container runtime operations by type",
            it.runtime_operation_errors,
        );
        registry.register(
            "runtime_operations_duration_seconds",
            "Duration in seconds of container runtime operations by type",
            it.runtime_operation_durations,
        );
        registry.register("evictions", "Number of pod evictions by eviction signal", it.evictions);
        registry.register("terminated_containers", "Number of container terminations", it.terminations);
        registry.register("pleg_relist_interval_seconds", "Seconds between relists", it.relist_intervals);
        all
    }

    pub async fn time_pod_worker<T>(&self, operation: &'static str, work: impl Future<Output = T>) -> T {
        let (started, done) = (Instant::now(), work.await);
        let seconds = started.elapsed().as_secs_f64();
        self.pod_worker_durations.get_or_create(&[("operation_type", operation)]).observe(seconds);
        done
    }

    pub fn record_eviction(&self, signal: &'static str) {
        self.evictions.get_or_create(&[("eviction_signal", signal)]).0.inc();
    }

    /// Counts a container termination.
    pub fn record_termination(&self, container_type: &str, exit_code: i32, reason: &str) {
        let labels = [
            ("container_type", container_type.to_owned()),
            ("exit_code", exit_code.to_string()),
            ("reason", reason.to_owned()),
        ];
        self.terminations.get_or_create(&labels).inc();
    }

    /// Records a relist that has just ended.
    pub fn record_relist(&self, started: Instant) {
        self.relist_durations.observe(started.elapsed().as_secs_f64());
        if let Some(last) = self.last_relist.lock().replace(started) {
            self.relist_intervals.observe(started.duration_since(last).as_secs_f64());
        }
    }
}

impl cri::Observer for Metrics {
    fn record_call(&self, call: &'static str, duration: Duration, has_failed: bool) {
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
        self.runtime_operations.get_or_create(&labels).inc();
        self.runtime_operation_errors.get_or_create(&labels).inc_by(has_failed.into());
        self.runtime_operation_durations.get_or_create(&labels).observe(duration.as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_have_the_names_that_alerts_use() {
        let registry = daemon::metrics::Metrics::default();
        registry.register(Metrics::new).record_eviction("pid.available");
        certificate_renewal_failed(true);
        let text = registry.encode();
        for expected in [
            r#"kubelet_evictions{eviction_signal="pid.available"} 1"#,
            r#"kubelet_evictions_total{eviction_signal="pid.available"} 1"#,
            "kubelet_server_expiration_renew_errors 1",
            "kubelet_certificate_manager_client_expiration_renew_errors 0",
        ] {
            assert!(text.lines().any(|line| line == expected), "no {expected} in {text}");
        }
    }
}
