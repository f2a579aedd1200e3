//! Serves `/stats/summary`, `/metrics`, `/metrics/resource`, `/metrics/cadvisor` and `/metrics/probes`.
//! <https://kubernetes.io/docs/reference/instrumentation/metrics/>

use std::collections::BTreeMap;
use std::fmt::Write;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use daemon::exposition::negotiate;
use daemon::health::Health;
use futures::{StreamExt as _, stream};
use http::{HeaderMap, Response, StatusCode};
use kubelet_node::certificates::Role;
use kubelet_node::pressure;
use kubelet_pods::entry::PodEntry;
use kubelet_pods::manager::Pods;
use kubelet_volumes::disk::Disk;
use kubelet_volumes::{pvc, volume_manager};
use nix::sys::stat::{major, minor};
use podsync::resources::{CPU_PERIOD, Limits};
use podsync::{State, pod as spec};

use crate::body::{Body, content_response, json, text};
use crate::stats::cgroup::{self, CgroupCounters, DiskIo, Pressure, Swap};
use crate::stats::kernel::{self, Interface, Throttling};
use crate::stats::{self, ContainerSample, RunningPod, StatsDeps, summary, volumes};

/// A metric's name, its help text, and the function that reads its value.
type Metric<T> = (&'static str, &'static str, fn(&T) -> Option<f64>);

/// cAdvisor's container metrics. The first three are also in `/metrics/resource`.
const CONTAINER_METRICS: [Metric<ContainerSample>; 7] = [
    ("container_cpu_usage_seconds_total", "Cumulative CPU time consumed by the container in seconds", cpu_seconds),
    ("container_memory_working_set_bytes", "Memory working set of the container in bytes", working_set),
    ("container_start_time_seconds", "Start time of the container in seconds since the Unix epoch", |it| {
        Some(it.container.started_at()?.as_second() as f64)
    }),
    ("container_memory_usage_bytes", "Memory usage of the container in bytes, including page cache", |it| {
        Some(it.memory().usage_bytes?.value as f64)
    }),
    ("container_memory_rss", "Anonymous memory (RSS) of the container in bytes", |it| {
        Some(it.memory().rss_bytes?.value as f64)
    }),
    ("container_fs_usage_bytes", "Bytes used by the container's writable layer", |it| {
        Some(it.stats.writable_layer.as_ref()?.used_bytes?.value as f64)
    }),
    ("container_fs_inodes_used", "Number of inodes used by the container's writable layer", |it| {
        Some(it.stats.writable_layer.as_ref()?.inodes_used?.value as f64)
    }),
];

const POD_METRICS: [Metric<RunningPod>; 2] = [
    ("pod_cpu_usage_seconds_total", "Cumulative CPU time consumed by the pod's running containers in seconds", |it| {
        it.containers.iter().filter_map(cpu_seconds).reduce(|sum, one| sum + one)
    }),
    ("pod_memory_working_set_bytes", "Memory working set of the pod in bytes", |it| Some(it.working_set? as f64)),
];

const THROTTLING_METRICS: [Metric<Throttling>; 3] = [
    ("container_cpu_cfs_periods_total", "Number of elapsed CPU limit enforcement periods", |it| Some(it.periods)),
    ("container_cpu_cfs_throttled_periods_total", "Number of periods in which the container was CPU throttled", |it| {
        Some(it.throttled_periods)
    }),
    ("container_cpu_cfs_throttled_seconds_total", "Total time the container was CPU throttled in seconds", |it| {
        Some(it.seconds)
    }),
];

/// Metrics of the resources that were applied to a container.
const LIMIT_METRICS: [Metric<Limits>; 4] = [
    ("container_spec_cpu_shares", "CPU shares of the container", |it| Some(it.cpu_shares as f64)),
    ("container_spec_cpu_period", "CPU CFS period of the container in microseconds", |it| {
        Some(if it.cpu_period > 0 { it.cpu_period } else { CPU_PERIOD } as f64)
    }),
    ("container_spec_cpu_quota", "CPU quota of the container in microseconds per period", |it| {
        (it.cpu_quota > 0).then_some(it.cpu_quota as f64)
    }),
    ("container_spec_memory_limit_bytes", "Memory limit of the container in bytes, or 0 if unlimited", |it| {
        Some(it.memory_bytes as f64)
    }),
];

/// Metrics from a container's memory cgroup, whose counters have different names in v1 and v2.
const MEMORY_METRICS: [Metric<String>; 3] = [
    ("container_memory_mapped_file", "Memory-mapped files of the container in bytes", |it| {
        kernel::cgroup_field(it, "total_mapped_file").or(kernel::cgroup_field(it, "file_mapped"))
    }),
    ("container_memory_cache", "Page cache memory of the container in bytes", |it| {
        kernel::cgroup_field(it, "total_cache").or(kernel::cgroup_field(it, "file"))
    }),
    ("container_oom_events_total", "Number of OOM-killed processes in the container", |it| {
        kernel::cgroup_field(it, "oom_kill")
    }),
];

const CGROUP_METRICS: [Metric<CgroupCounters>; 4] = [
    ("container_cpu_user_seconds_total", "Cumulative user CPU time of the container in seconds", |it| it.user_seconds),
    ("container_cpu_system_seconds_total", "Cumulative system CPU time of the container in seconds", |it| {
        it.system_seconds
    }),
    ("container_memory_max_usage_bytes", "Highest memory usage of the container in bytes", |it| it.peak_memory_bytes),
    ("container_threads", "Number of threads in the container", |it| it.threads),
];

const SWAP_METRICS: [Metric<Swap>; 2] = [
    ("container_swap_usage_bytes", "Swap used by the container in bytes", |it| Some(it.usage as f64)),
    ("container_swap_limit_bytes", "Swap limit of the container in bytes", |it| Some(it.limit? as f64)),
];

const DISK_IO_METRICS: [Metric<DiskIo>; 4] = [
    ("container_fs_reads_total", "Number of completed reads", |it| Some(it.reads as f64)),
    ("container_fs_writes_total", "Number of completed writes", |it| Some(it.writes as f64)),
    ("container_fs_reads_bytes_total", "Bytes read", |it| Some(it.read_bytes as f64)),
    ("container_fs_writes_bytes_total", "Bytes written", |it| Some(it.written_bytes as f64)),
];

const NETWORK_METRICS: [Metric<Interface>; 8] = [
    ("container_network_receive_bytes_total", "Bytes received", |it| Some(it.rx_bytes as f64)),
    ("container_network_receive_packets_total", "Packets received", |it| Some(it.rx_packets as f64)),
    ("container_network_receive_errors_total", "Errors while receiving", |it| Some(it.rx_errors as f64)),
    ("container_network_receive_packets_dropped_total", "Packets dropped while receiving", |it| {
        Some(it.rx_dropped as f64)
    }),
    ("container_network_transmit_bytes_total", "Bytes transmitted", |it| Some(it.tx_bytes as f64)),
    ("container_network_transmit_packets_total", "Packets transmitted", |it| Some(it.tx_packets as f64)),
    ("container_network_transmit_errors_total", "Errors while transmitting", |it| Some(it.tx_errors as f64)),
    ("container_network_transmit_packets_dropped_total", "Packets dropped while transmitting", |it| {
        Some(it.tx_dropped as f64)
    }),
];

const NODE_DISK_METRICS: [Metric<Disk>; 4] = [
    ("container_fs_limit_bytes", "Capacity of the file system in bytes", |it| Some(it.capacity_bytes as f64)),
    ("container_fs_usage_bytes", "Used bytes of the file system", |it| Some(it.used_bytes as f64)),
    ("container_fs_inodes_total", "Number of inodes of the file system", |it| Some(it.inodes as f64)),
    ("container_fs_inodes_free", "Number of free inodes of the file system", |it| Some(it.inodes_free as f64)),
];

const PVC_METRICS: [Metric<Disk>; 6] = [
    ("kubelet_volume_stats_capacity_bytes", "Capacity of the volume in bytes", |it| Some(it.capacity_bytes as f64)),
    ("kubelet_volume_stats_available_bytes", "Available bytes in the volume", |it| Some(it.available_bytes as f64)),
    ("kubelet_volume_stats_used_bytes", "Used bytes in the volume", |it| Some(it.used_bytes as f64)),
    ("kubelet_volume_stats_inodes", "Maximum number of inodes in the volume", |it| Some(it.inodes as f64)),
    ("kubelet_volume_stats_inodes_free", "Number of free inodes in the volume", |it| Some(it.inodes_free as f64)),
    ("kubelet_volume_stats_inodes_used", "Number of used inodes in the volume", |it| Some(it.inodes_used as f64)),
];

fn cpu_seconds(of: &ContainerSample) -> Option<f64> {
    Some(of.cpu().usage_core_nano_seconds?.value as f64 / 1e9)
}

fn working_set(of: &ContainerSample) -> Option<f64> {
    Some(of.memory().working_set_bytes?.value as f64)
}

/// The text of each family of a response in the Prometheus text format, by its name.
#[derive(Default)]
struct MetricsPage(BTreeMap<String, String>);

impl MetricsPage {
    /// Adds samples to a family, which keeps its first help text.
    fn family(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (String, f64)>) {
        let kind = if name.ends_with("_total") && name != "container_fs_inodes_total" { "counter" } else { "gauge" };
        let header = || format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        let text = self.0.entry(name.to_owned()).or_insert_with(header);
        for (labels, value) in samples {
            let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{name}{labels} {value}");
        }
    }

    fn single(&mut self, name: &str, help: &str, value: f64) {
        self.family(name, help, [(String::new(), value)]);
    }

    /// Adds one family per metric, with a sample for each labelled item.
    fn add_families<T>(&mut self, metrics: &[Metric<T>], of: &[(String, impl std::borrow::Borrow<T>)]) {
        for (name, help, read) in metrics {
            self.family(name, help, of.iter().filter_map(|(labels, it)| Some((labels.clone(), read(it.borrow())?))));
        }
    }

    /// Responds in the format that the request's `Accept` header selects.
    fn respond(self, headers: &HeaderMap) -> Response<Body> {
        respond_with_metrics(headers, self.0.into_values().collect())
    }
}

fn respond_with_metrics(headers: &HeaderMap, text: String) -> Response<Body> {
    let (status, content_type, content) = negotiate(headers, (StatusCode::OK, daemon::metrics::CONTENT_TYPE, text));
    content_response(status, content_type, content)
}

fn pod_labels(pod: &RunningPod) -> String {
    format!("namespace={:?},pod={:?}", spec::namespace(&pod.pod), spec::name(&pod.pod))
}

fn container_labels(pod: &RunningPod, sample: &ContainerSample) -> String {
    format!("container={:?},{}", sample.container.name, pod_labels(pod))
}

fn containers(running: &[RunningPod]) -> impl Iterator<Item = (&RunningPod, &ContainerSample)> {
    running.iter().flat_map(|pod| pod.containers.iter().map(move |sample| (pod, sample)))
}

/// Serves container statistics: `summary` as JSON, or the `resource` or `cadvisor` metrics in the negotiated format.
pub(crate) async fn serve_usage(
    headers: &HeaderMap,
    deps: &Arc<dyn StatsDeps>,
    pods: &Pods,
    name: &str,
    query: &str,
) -> Response<Body> {
    let running = match stats::running_pods(deps.cri(), deps.cgroups(), pods).await {
        Ok(running) => running,
        Err(error) if name == "resource" => {
            tracing::warn!(%error, "failed to get container stats for resource metrics");
            return resource_metrics(&**deps, &[], true).respond(headers);
        }
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    let is_full = !query.split('&').any(|pair| pair == "only_cpu_and_memory=true");
    match name {
        "summary" => json(&summary::summary(deps, &running, is_full).await),
        "resource" => resource_metrics(&**deps, &running, false).respond(headers),
        _ => cadvisor_metrics(&**deps, &running).respond(headers),
    }
}

fn add_swap(page: &mut MetricsPage, deps: &dyn StatsDeps, running: &[RunningPod]) {
    let (node, mut pods, mut containers) = (Swap::of_node(), Vec::new(), Vec::new());
    for pod in running {
        let swaps = pod.swap(deps, node);
        pods.push((pod_labels(pod), swaps.iter().map(|(_, swap)| swap.usage).sum::<u64>() as f64));
        containers.extend(swaps.into_iter().map(|(sample, swap)| (container_labels(pod, sample), swap)));
    }
    page.add_families(&SWAP_METRICS, &containers);
    page.family("pod_swap_usage_bytes", "Swap used by the pod's containers in bytes", pods);
    page.single("node_swap_usage_bytes", "Swap used by the node in bytes", node.usage as f64);
}

fn resource_metrics(deps: &dyn StatsDeps, running: &[RunningPod], has_failed: bool) -> MetricsPage {
    let mut page = MetricsPage::default();
    page.single("resource_scrape_error", "1 if container stats could not be read, otherwise 0", has_failed.into());
    add_swap(&mut page, deps, running);
    let samples = containers(running).map(|(pod, sample)| (container_labels(pod, sample), sample));
    page.add_families(&CONTAINER_METRICS[..3], &Vec::from_iter(samples));
    page.add_families(&POD_METRICS, &Vec::from_iter(running.iter().map(|pod| (pod_labels(pod), pod))));
    let memory = pressure::memory().map_or(0, |level| level.capacity.saturating_sub(level.available));
    page.single(
        "node_cpu_usage_seconds_total",
        "Cumulative CPU time consumed by the node in seconds",
        kernel::host_cpu_time().0 as f64 / 1e9,
    );
    page.single("node_memory_working_set_bytes", "Memory working set of the node in bytes", memory as f64);
    page
}

/// Builds `/metrics/cadvisor`. As in cAdvisor, network series belong to the sandbox, and containers have non-empty
/// `container`, `image` and `name` labels, by which dashboards select them.
fn cadvisor_metrics(deps: &dyn StatsDeps, running: &[RunningPod]) -> MetricsPage {
    let mut page = MetricsPage::default();
    let labels = |pod: &RunningPod, it: &ContainerSample| {
        let (id, parent) = (&it.container.id, deps.cgroups().parent(&pod.pod));
        format!("{},image={},name={id:?},id=\"{parent}/{id}\"", container_labels(pod, it), quoted(&it.container.image))
    };
    page.add_families(&CONTAINER_METRICS, &Vec::from_iter(containers(running).map(|(pod, it)| (labels(pod, it), it))));
    let now = jiff::Timestamp::now().as_second() as f64;
    let seen = containers(running).map(|(pod, it)| (labels(pod, it), now));
    page.family("container_last_seen", "Time of this scrape in seconds since the Unix epoch", seen);
    let throttled = containers(running).filter_map(|(pod, it)| Some((labels(pod, it), pod.throttling(deps, it)?)));
    page.add_families(&THROTTLING_METRICS, &Vec::from_iter(throttled));
    let limits = containers(running).filter_map(|(pod, it)| {
        Some((labels(pod, it), podsync::resize::limits_of_resources(it.container.resources.as_ref()?)))
    });
    let limits = limits.map(|(labels, limits)| (labels, deps.cgroups().apply_quota_settings(limits)));
    page.add_families(&LIMIT_METRICS, &Vec::from_iter(limits));
    page.add_families(
        &MEMORY_METRICS,
        &Vec::from_iter(containers(running).map(|(pod, it)| (labels(pod, it), pod.memory_counters(deps, it)))),
    );
    add_cgroup_counters(&mut page, deps, running, &labels);
    let mut interfaces = Vec::new();
    for (pod, network) in running.iter().filter_map(|pod| Some((pod, pod.network(deps)?))) {
        let id = pod.sandbox.as_ref().map_or("", |sandbox| &sandbox.id);
        let parent = deps.cgroups().parent(&pod.pod);
        let labels = format!("container=\"\",{},image=\"pause\",name={id:?},id=\"{parent}/{id}\"", pod_labels(pod));
        interfaces
            .extend(network.interfaces.into_iter().map(|it| (format!("{labels},interface={}", quoted(&it.name)), it)));
    }
    page.add_families(&NETWORK_METRICS, &interfaces);
    add_node_series(&mut page, &deps.settings().root_dir, now);
    let cores = deps.machine().capacity.get("cpu").map_or(0, podsync::quantity::value);
    page.single("machine_cpu_cores", "Number of logical CPU cores of the node", cores as f64);
    page.single("machine_memory_bytes", "Memory capacity of the node in bytes", deps.machine().memory_bytes as f64);
    page
}

/// Adds the series of the root cgroup, from which dashboards read the usage of the whole node.
fn add_node_series(page: &mut MetricsPage, root_dir: &Path, now: f64) {
    const LABELS: &str = r#"container="",namespace="",pod="",image="",name="",id="/""#;
    let (memory, (busy, booted)) = (summary::node_memory(jiff::Timestamp::now()), kernel::host_cpu_time());
    for (name, value) in [
        ("container_cpu_usage_seconds_total", Some(busy as f64 / 1e9)),
        ("container_memory_working_set_bytes", memory["workingSetBytes"].as_f64()),
        ("container_memory_usage_bytes", memory["usageBytes"].as_f64()),
        ("container_memory_rss", memory["rssBytes"].as_f64()),
        ("container_start_time_seconds", booted.map(|time| time.as_second() as f64)),
        ("container_last_seen", Some(now)),
    ] {
        page.family(name, "", value.map(|value| (LABELS.to_owned(), value)));
    }
    let interfaces = kernel::Network::of_process("self").into_iter().flat_map(|network| network.interfaces);
    let interfaces = interfaces.map(|it| (format!("{LABELS},interface={}", quoted(&it.name)), it));
    page.add_families(&NETWORK_METRICS, &Vec::from_iter(interfaces));
    if let (Some(disk), Ok(dir)) = (Disk::at(root_dir), root_dir.metadata()) {
        let number = format!("{}:{}", major(dir.dev()), minor(dir.dev()));
        let labels = format!("{LABELS},device={:?}", cgroup::device_path(&number).unwrap_or(number));
        page.add_families(&NODE_DISK_METRICS, &[(labels, disk)]);
    }
}

/// Adds cAdvisor's swap, CPU, thread, block I/O and PSI metrics.
fn add_cgroup_counters(
    page: &mut MetricsPage,
    deps: &dyn StatsDeps,
    running: &[RunningPod],
    labels: &dyn Fn(&RunningPod, &ContainerSample) -> String,
) {
    let (node, mut swaps, mut disks) = (Swap::of_node(), Vec::new(), Vec::new());
    for pod in running {
        swaps.extend(pod.swap(deps, node).into_iter().map(|(it, swap)| (labels(pod, it), swap.usage as f64)));
    }
    page.family("container_memory_swap", "Swap used by the container in bytes", swaps);
    let totals = containers(running).map(|(pod, it)| {
        let read = |controller: &str, file: &str| deps.cgroups().read(&pod.pod, &it.container.id, controller, file);
        (labels(pod, it), CgroupCounters::of_cgroup(&read))
    });
    page.add_families(&CGROUP_METRICS, &Vec::from_iter(totals));
    for (pod, it) in containers(running) {
        for (number, io) in DiskIo::of_cgroup(&|file| deps.cgroups().read(&pod.pod, &it.container.id, "blkio", file)) {
            let device = cgroup::device_path(&number).unwrap_or(number);
            disks.push((format!("{},device={device:?}", labels(pod, it)), io));
        }
    }
    page.add_families(&DISK_IO_METRICS, &disks);
    for resource in Pressure::RESOURCES {
        let (mut waiting, mut stalled) = (Vec::new(), Vec::new());
        for (pod, it) in containers(running) {
            let Some(Pressure { some, full }) = pod.pressure(deps, it, resource) else { continue };
            waiting.push((labels(pod, it), some.total as f64 / 1e6));
            stalled.push((labels(pod, it), full.total as f64 / 1e6));
        }
        for (state, tasks, samples) in [("waiting", "some", waiting), ("stalled", "all", stalled)] {
            let help = format!("Seconds in which {tasks} tasks of the container waited for {resource}");
            page.family(&format!("container_pressure_{resource}_{state}_seconds_total"), &help, samples);
        }
    }
}

/// Counts the volumes that pods need and those that are mounted, by their labels.
fn volume_counts(deps: &dyn StatsDeps, entries: &[Arc<PodEntry>]) -> BTreeMap<String, f64> {
    let mut counts = BTreeMap::new();
    for entry in entries {
        let pod = entry.desired().pod;
        let is_needed = !spec::is_terminal(&pod);
        for (name, plugin) in volume_manager::volume_plugins(&pod, &deps.settings().pod_dir(&entry.uid)) {
            let is_mounted = entry.volumes.lock().as_ref().is_some_and(|all| all.path(name).is_some());
            for (state, is_counted) in [("desired_state_of_world", is_needed), ("actual_state_of_world", is_mounted)] {
                *counts.entry(format!("plugin_name={plugin:?},state={state:?}")).or_default() += f64::from(is_counted);
            }
        }
    }
    counts
}

/// Quotes and escapes a label value that a pod's author controls.
fn quoted(value: &str) -> String {
    format!("\"{}\"", daemon::metrics::escaped(value))
}

/// Serves `/metrics`: the daemon's registry, and metrics of its pods, certificates and volumes.
pub(crate) async fn kubelet_metrics(
    headers: &HeaderMap,
    deps: &Arc<dyn StatsDeps>,
    pods: &Pods,
    health: &Health,
) -> Response<Body> {
    let (mut own, entries) = (MetricsPage::default(), pods.all());
    let runtimes = Vec::from_iter(entries.iter().map(|entry| entry.view().runtime.clone()));
    own.family(
        "kubelet_node_name",
        "Name of the node, in the node label. The value is always 1",
        [(format!("node={:?}", deps.settings().node_name), 1.0)],
    );
    let pods = runtimes.iter().filter(|runtime| runtime.sandboxes.iter().any(|sandbox| sandbox.ready)).count();
    own.single("kubelet_running_pods", "Number of pods with a running sandbox", pods as f64);
    for (role, name) in [(Role::Server, "server"), (Role::Client, "client")] {
        if let Some(expiry) = role.expiry(deps.settings()) {
            let left = expiry.duration_since(jiff::Timestamp::now()).as_secs();
            own.single(
                &format!("kubelet_certificate_manager_{name}_ttl_seconds"),
                "Seconds until the kubelet certificate expires",
                left as f64,
            );
        }
    }
    let mut states = BTreeMap::new();
    for container in runtimes.iter().flat_map(|runtime| &runtime.containers) {
        let state = match container.state {
            State::Created => "created",
            State::Running { .. } => "running",
            State::Exited(_) => "exited",
            State::Unknown => "unknown",
        };
        *states.entry(format!("container_state={state:?}")).or_default() += 1.0;
    }
    own.family("kubelet_running_containers", "Number of containers by state", states);
    own.family("volume_manager_total_volumes", "Number of pod volumes by state", volume_counts(&**deps, &entries));
    let volumes = Vec::from_iter(entries.iter().map(|entry| volumes::of(deps, entry, pvc::is_pvc)));
    let volumes = stream::iter(volumes).buffer_unordered(stats::CONCURRENT_PODS).concat().await;
    // Several pods can use one PVC, which is reported once.
    let claims = BTreeMap::from_iter(volumes.into_iter().filter_map(|volume| {
        let claim = volume.claim?;
        Some((format!("namespace={:?},persistentvolumeclaim={:?}", claim.namespace, claim.name), volume.disk))
    }));
    own.add_families(&PVC_METRICS, &Vec::from_iter(claims));
    respond_with_metrics(headers, own.0.into_values().chain([health.metrics().encode()]).collect())
}

/// Serves `/metrics/probes`.
pub(crate) fn probe_metrics(headers: &HeaderMap, pods: &Pods) -> Response<Body> {
    let (mut page, mut samples) = (MetricsPage::default(), Vec::new());
    for entry in pods.all() {
        let (pod, uid) = (entry.desired().pod, &entry.uid);
        let (namespace, name) = (spec::namespace(&pod), spec::name(&pod));
        for ((container, kind, result), count) in entry.probe_counts.lock().iter() {
            let labels = format!("container={container:?},namespace={namespace:?},pod={name:?},pod_uid={uid:?}");
            samples.push((format!("{labels},probe_type={kind:?},result={result:?}"), *count as f64));
        }
    }
    page.family("prober_probe_total", "Number of liveness, readiness and startup probes by result", samples);
    page.respond(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_has_series_in_the_families_of_containers() {
        let mut page = MetricsPage::default();
        page.family("container_last_seen", "Help", [(r#"id="/a""#.to_owned(), 1.0)]);
        add_node_series(&mut page, "/".as_ref(), 2.0);
        let seen = Vec::from_iter(page.0["container_last_seen"].lines());
        assert!(matches!(seen[..], ["# HELP container_last_seen Help", _, _, node] if node.ends_with(r#"id="/"} 2"#)));
        for name in ["cpu_usage_seconds_total", "memory_working_set_bytes", "fs_limit_bytes"] {
            assert!(page.0[&format!("container_{name}")].contains(r#"id="/""#), "{name}");
        }
    }
}
