//! Node-pressure eviction: evicts pods one at a time while the node is low on memory, disk space or PIDs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use client::recorder::Type;
use cri::v1::{ContainerStats, ListContainerStatsRequest};
use futures::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::dependencies;
use kubelet_common::deps::{HasApi, HasMetrics};
use kubelet_pods::housekeeping;
use kubelet_pods::manager::Pods;
use kubelet_runtime::{disk_reserve, sandbox};
use kubelet_volumes::{Evictor, Monitor, disk};
use podsync::disk_limits::{self, DiskUsage};
use podsync::eviction::{CrossedThreshold, Signal};
use podsync::victim::{self, ContainerUsage, Usage};
use podsync::{Reason, labels, pod as spec};

use crate::image_gc::{self, ImageGcDeps};
use crate::pressure::{self, DiskConsumers, PressureDeps};

dependencies! {
    /// Dependencies of the eviction manager.
    pub trait EvictionDeps: ImageGcDeps + PressureDeps + HasApi + HasMetrics {}
}

/// How often the eviction signals are checked, as upstream.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait for an evicted pod to stop before the next eviction.
const POD_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The wait after removing images or containers, because a runtime deletes their files after it has responded.
const IMAGE_REMOVAL_DELAY: Duration = Duration::from_secs(2);
/// How long to wait for fresh statistics of writable layers. containerd updates them every ten seconds, so the
/// container that has just filled the disk may still appear to use nothing.
const LAYER_STATS_TIMEOUT: Duration = Duration::from_secs(15);
/// The grace period of an eviction for a hard threshold.
const HARD_GRACE_SECONDS: i64 = 1;

pub async fn run(deps: Arc<dyn EvictionDeps>, pods: Arc<Pods>) {
    let work = async {
        let mut crossed_since = BTreeMap::<Signal, SystemTime>::new();
        loop {
            disk_reserve::ensure(&deps.settings().root_dir);
            tokio::time::sleep(INTERVAL).await;
            if !pods.sources_are_ready() {
                continue;
            }
            let (_, mut all) = pressure::observe(&*deps).await;
            all.dedup_by_key(|crossed| crossed.signal);
            crossed_since.retain(|signal, _| all.iter().any(|crossed| crossed.signal == *signal));
            // If no pod can be evicted for one signal, try the next, so that a lasting shortage hides no other.
            for crossed in all {
                let since = *crossed_since.entry(crossed.signal).or_insert_with(SystemTime::now);
                if reclaim(&*deps, &pods, crossed, since).await {
                    break;
                }
            }
        }
    };
    // This is a separate loop, because a pod with many files can make the measurement slow.
    let limits = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if pods.sources_are_ready() && deps.settings().config.local_storage_capacity_isolation {
                enforce_storage_limits(&*deps, &pods).await;
            }
        }
    };
    let volumes = async {
        let Some(client) = deps.api() else { return std::future::pending().await };
        Box::pin(Monitor::new(deps.settings(), client, deps.events()).run(&VolumeEvictor(&*deps, &pods))).await;
    };
    let deleted = Box::pin(kubelet_volumes::purge_deleted_volumes(deps.settings(), deps.cri(), deps.events()));
    tokio::select! { () = work => {}, () = limits => {}, () = volumes => {}, () = deleted => {} }
}

struct VolumeEvictor<'a>(&'a dyn EvictionDeps, &'a Pods);

impl Evictor for VolumeEvictor<'_> {
    fn pods(&self) -> Vec<Arc<Pod>> {
        self.1.active_except("")
    }

    async fn evict(&self, pods: &[Arc<Pod>], reason: &Reason) {
        let signal = Signal::NodefsAvailable;
        join_all(pods.iter().map(|pod| evict(self.0, self.1, pod, signal, reason.clone(), HARD_GRACE_SECONDS))).await;
    }
}

/// Evicts the pods that exceed their ephemeral storage limits, even if the disk is not full.
async fn enforce_storage_limits(deps: &dyn EvictionDeps, pods: &Pods) {
    let mut limited = pods.admitted_specs();
    limited.retain(|pod| disk_limits::has_limits(pod) && podsync::victim::is_evictable(pod));
    if limited.is_empty() {
        return;
    }
    // The writable layer of an exited instance does not count, because the kubelet keeps it and the pod cannot remove
    // it.
    let runs = |uid: &str, id: &str| {
        pods.get(uid).is_some_and(|entry| entry.view().runtime.containers.iter().any(|c| c.id == id && c.may_run()))
    };
    let stats = container_stats(deps.cri(), runs).await.unwrap_or_default();
    for pod in limited {
        let uid = spec::uid(&pod);
        let mut usage = DiskUsage {
            volumes: subdirectory_sizes(deps.settings().pod_dir(uid).join("volumes/kubernetes.io~empty-dir")).await,
            containers: subdirectory_sizes(sandbox::log_dir(deps.settings(), &pod)).await,
        };
        // The hosts file is listed under a name that no container can have, so it counts only toward the pod's total.
        let hosts = deps.settings().pod_dir(uid).join("etc-hosts").metadata();
        usage.containers.insert("/etc/hosts".to_owned(), hosts.map_or(0, |found| found.blocks() * 512));
        for (container, bytes) in subdirectory_sizes(deps.settings().pod_dir(uid).join("containers")).await {
            *usage.containers.entry(container).or_default() += bytes;
        }
        for container in stats.get(uid).into_iter().flat_map(|usage| &usage.containers) {
            *usage.containers.entry(container.name.clone()).or_default() += container.disk;
        }
        if let Some((reason, entry)) = disk_limits::eviction_reason(&pod, &usage).zip(pods.get(uid))
            && entry.eviction().is_none()
        {
            deps.events().pod(&pod, Type::Warning, &reason.reason, &reason.message);
            entry.evict(reason, HARD_GRACE_SECONDS);
        }
    }
}

/// Returns whether a pod was evicted.
async fn reclaim(deps: &dyn EvictionDeps, pods: &Pods, mut crossed: CrossedThreshold, since: SystemTime) -> bool {
    let mut goal = crossed.threshold;
    let resource = crossed.signal.resource();
    let text = format!("Attempting to reclaim {resource}");
    tracing::warn!(resource, crossed.available, crossed.threshold, "eviction threshold met");
    deps.events().record_for_node(&deps.settings().node_name, Type::Warning, "EvictionThresholdMet", &text);
    let consumers = DiskConsumers::find(deps.settings(), deps.cri(), crossed.signal).await;
    if !matches!(crossed.signal, Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable | Signal::PidAvailable) {
        let has_cleared = remove_terminated_pods(deps, pods).await;
        if (consumers.images && image_gc::collect(deps, pods, u64::MAX).await > 0) || has_cleared {
            tokio::time::sleep(IMAGE_REMOVAL_DELAY).await;
        }
        let (_, all) = pressure::observe(deps).await;
        let Some(still) = all.iter().find(|still| still.signal == crossed.signal) else { return false };
        crossed = *still;
        if consumers.volumes && consumers.images {
            // The disk has both nodefs and imagefs thresholds, and the pressure lasts until neither is crossed.
            let same = all.iter().filter(|other| other.signal.resource() == resource && other.soft == crossed.soft);
            goal = same.map(|other| other.threshold).fold(goal, u64::max);
        }
        if consumers.layers && !crossed.soft && are_layer_stats_outdated(deps.cri(), since).await {
            return false;
        }
    }
    let used = pod_usage(deps, pods, crossed.signal, consumers).await;
    let Some((pod, usage)) = victim::select_victim(&CrossedThreshold { threshold: goal, ..crossed }, &used) else {
        tracing::warn!(resource, "eviction threshold met, but no pod's eviction would help");
        return false;
    };
    let max_grace = deps.settings().config.eviction_max_pod_grace_period;
    let grace = if crossed.soft { spec::grace_period(pod).min(max_grace).max(0) } else { HARD_GRACE_SECONDS };
    evict(deps, pods, pod, crossed.signal, victim::reason(&crossed, pod, usage), grace).await;
    true
}

async fn are_layer_stats_outdated(cri: &cri::Client, since: SystemTime) -> bool {
    let stats = cri.list_container_stats(ListContainerStatsRequest::default()).await.unwrap_or_default();
    let mut times = stats.stats.iter().filter_map(|one| Some(one.writable_layer.as_ref()?.timestamp.unsigned_abs()));
    since.elapsed().is_ok_and(|waited| waited < LAYER_STATS_TIMEOUT)
        && times.any(|nanos| SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos) < since)
}

/// Removes the containers and logs of pods whose terminal phase is stored in the API. Returns whether there were any.
async fn remove_terminated_pods(deps: &dyn EvictionDeps, pods: &Pods) -> bool {
    let mut has_cleared = false;
    for entry in pods.all() {
        let (pod, runtime) = (entry.desired().pod, entry.view().runtime.clone());
        if spec::is_terminal(&pod) && !runtime.any_running() && !runtime.containers.is_empty() {
            housekeeping::remove_runtime_state(deps.settings(), deps.cri(), deps.cgroups(), &pod, &runtime).await;
            entry.wake();
            has_cleared = true;
        }
    }
    has_cleared
}

async fn evict(deps: &dyn EvictionDeps, pods: &Pods, pod: &Pod, signal: Signal, reason: Reason, grace: i64) {
    let Some(entry) = pods.get(spec::uid(pod)) else { return };
    deps.events().pod(pod, Type::Warning, &reason.reason, &reason.message);
    deps.metrics().record_eviction(signal.name());
    entry.evict(reason, grace);
    let ended = async {
        while pods.get(&entry.uid).is_some_and(|entry| entry.view().runtime.any_running()) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    // The wait is limited, because the node may need another eviction.
    let _ = tokio::time::timeout(POD_STOP_TIMEOUT, ended).await;
}

/// Returns the usage of each pod by UID. `include` selects containers by their pod UID and container ID.
async fn container_stats(cri: &cri::Client, include: impl Fn(&str, &str) -> bool) -> Option<BTreeMap<String, Usage>> {
    let stats = cri.list_container_stats(ListContainerStatsRequest::default()).await;
    let stats = stats.inspect_err(|error| tracing::warn!(%error, "failed to get container stats for eviction")).ok()?;
    let mut by_pod: BTreeMap<String, Usage> = BTreeMap::new();
    for one in stats.stats {
        let label = |name: &str| one.attributes.as_ref().and_then(|a| a.labels.get(name)).cloned().unwrap_or_default();
        if !one.attributes.as_ref().is_some_and(|of| include(&label(labels::POD_UID), &of.id)) {
            continue;
        }
        let container = container_usage(label(labels::CONTAINER_NAME), &one);
        let usage = by_pod.entry(label(labels::POD_UID)).or_default();
        usage.memory += container.memory;
        usage.disk += container.disk;
        usage.inodes += one.writable_layer.as_ref().and_then(|layer| layer.inodes_used).map_or(0, |used| used.value);
        usage.containers.push(container);
    }
    Some(by_pod)
}

/// Returns each active pod with its usage. Directories are walked only for a disk signal.
async fn pod_usage(
    deps: &dyn EvictionDeps,
    pods: &Pods,
    signal: Signal,
    consumers: DiskConsumers,
) -> Vec<(Arc<Pod>, Usage)> {
    let by_pod = match container_stats(deps.cri(), |_, _| consumers.layers).await {
        // Without statistics the victim would be arbitrary, so no pod is evicted.
        None if signal.resource() == "memory" => return Vec::new(),
        known => known.unwrap_or_default(),
    };
    let mut all = Vec::new();
    for pod in pods.active_except("") {
        let uid = spec::uid(&pod);
        let mut usage = by_pod.get(uid).cloned().unwrap_or_default();
        match signal {
            Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable => {
                usage.memory = deps.cgroups().working_set(&pod).unwrap_or(usage.memory);
            }
            Signal::PidAvailable => usage.pids = deps.cgroups().process_count(&pod),
            _ if !consumers.volumes => {}
            _ => {
                for dir in [deps.settings().pod_dir(uid), sandbox::log_dir(deps.settings(), &pod)] {
                    let used = tokio::task::spawn_blocking(move || disk::usage_below(&dir)).await.unwrap_or_default();
                    usage.disk += used.bytes;
                    usage.inodes += used.inodes;
                }
            }
        }
        all.push((pod, usage));
    }
    all
}

/// Returns the size of each subdirectory by name. It runs on a blocking thread, because there may be many files.
async fn subdirectory_sizes(dir: PathBuf) -> BTreeMap<String, u64> {
    let measure = move || {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries
            .map(|entry| (entry.file_name().to_string_lossy().into_owned(), disk::usage_below(&entry.path()).bytes))
            .collect()
    };
    tokio::task::spawn_blocking(measure).await.unwrap_or_default()
}

fn container_usage(name: String, stats: &ContainerStats) -> ContainerUsage {
    let memory = stats.memory.as_ref().and_then(|m| m.working_set_bytes.as_ref()).map_or(0, |v| v.value);
    let disk = stats.writable_layer.as_ref().and_then(|w| w.used_bytes.as_ref()).map_or(0, |v| v.value);
    ContainerUsage { name, memory, disk }
}
