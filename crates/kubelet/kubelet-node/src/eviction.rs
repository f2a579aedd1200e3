//! Ends pods when the node runs out of memory, disk or process ids: one after the other, until it has enough again.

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
use podsync::eviction::{Crossed, Signal};
use podsync::victim::{self, ContainerUsage, Usage};
use podsync::{Reason, labels, pod as spec};

use crate::image_gc::{self, ImageGcDeps};
use crate::pressure::{self, Consumers, PressureDeps};

dependencies! {
    /// Dependencies of the eviction manager.
    pub trait EvictionDeps: ImageGcDeps + PressureDeps + HasApi + HasMetrics {}
}

/// Upstream's.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long the next pod is spared while this one ends.
const PATIENCE: Duration = Duration::from_secs(30);
/// A runtime removes files after it has answered.
const SETTLE: Duration = Duration::from_secs(2);
/// containerd measures layers every ten seconds: who has just filled the disk may seem to have nothing.
const MEASURING: Duration = Duration::from_secs(15);
/// What pods get whose node is below a hard threshold.
const HARD_GRACE_SECONDS: i64 = 1;

pub async fn run(deps: Arc<dyn EvictionDeps>, pods: Arc<Pods>) {
    let work = async {
        let mut short = BTreeMap::<Signal, SystemTime>::new();
        loop {
            disk_reserve::hold(&deps.settings().root_dir);
            tokio::time::sleep(INTERVAL).await;
            if !pods.sources_are_ready() {
                continue;
            }
            let (_, mut all) = pressure::look(&*deps).await;
            all.dedup_by_key(|crossed| crossed.signal);
            short.retain(|signal, _| all.iter().any(|crossed| crossed.signal == *signal));
            // A shortage that no eviction can relieve may last, and must not hide the others.
            for crossed in all {
                let since = *short.entry(crossed.signal).or_insert_with(SystemTime::now);
                if relieve(&*deps, &pods, crossed, since).await {
                    break;
                }
            }
        }
    };
    // Apart, for a pod decides how long it takes to count its files.
    let limits = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if pods.sources_are_ready() && deps.settings().config.local_storage_capacity_isolation {
                hold_to_limits(&*deps, &pods).await;
            }
        }
    };
    let volumes = async {
        let Some(client) = deps.api() else { return std::future::pending().await };
        Box::pin(Monitor::new(deps.settings(), client, deps.events()).run(&VolumeEvictor(&*deps, &pods))).await;
    };
    tokio::select! { () = work => {}, () = limits => {}, () = volumes => {} }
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

/// Pods that wrote more to the node's disk than they may, whether it is full or not.
async fn hold_to_limits(deps: &dyn EvictionDeps, pods: &Pods) {
    let mut limited = pods.active_except("");
    limited.retain(|pod| disk_limits::has_any(pod) && podsync::victim::may_end(pod));
    if limited.is_empty() {
        return;
    }
    // What an instance wrote that has ended is kept for the kubelet's sake, and the pod cannot remove it.
    let runs = |uid: &str, id: &str| {
        pods.get(uid).is_some_and(|entry| entry.view().runtime.containers.iter().any(|c| c.id == id && c.may_run()))
    };
    let stats = container_stats(deps.cri(), runs).await.unwrap_or_default();
    for pod in limited {
        let uid = spec::uid(&pod);
        let mut usage = DiskUsage {
            volumes: sizes_in(deps.settings().pod_dir(uid).join("volumes/kubernetes.io~empty-dir")).await,
            containers: sizes_in(sandbox::log_dir(deps.settings(), &pod)).await,
        };
        // No container has such a name: it counts for the pod alone.
        let hosts = deps.settings().pod_dir(uid).join("etc-hosts").metadata();
        usage.containers.insert("/etc/hosts".to_owned(), hosts.map_or(0, |found| found.blocks() * 512));
        for (container, last_words) in sizes_in(deps.settings().pod_dir(uid).join("containers")).await {
            *usage.containers.entry(container).or_default() += last_words;
        }
        for container in stats.get(uid).into_iter().flat_map(|usage| &usage.containers) {
            *usage.containers.entry(container.name.clone()).or_default() += container.disk;
        }
        if let Some((reason, entry)) = disk_limits::exceeded(&pod, &usage).zip(pods.get(uid))
            && entry.eviction().is_none()
        {
            deps.events().pod(&pod, Type::Warning, &reason.reason, &reason.message);
            entry.evict(reason, HARD_GRACE_SECONDS);
        }
    }
}

/// Returns whether a pod was evicted.
async fn relieve(deps: &dyn EvictionDeps, pods: &Pods, mut crossed: Crossed, since: SystemTime) -> bool {
    let mut goal = crossed.threshold;
    let resource = crossed.signal.resource();
    let text = format!("Attempting to reclaim {resource}");
    tracing::warn!(resource, crossed.available, crossed.threshold, "eviction threshold met");
    deps.events().node(&deps.settings().node_name, Type::Warning, "EvictionThresholdMet", &text);
    let consumers = Consumers::find(deps.settings(), deps.cri(), crossed.signal).await;
    if !matches!(crossed.signal, Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable | Signal::PidAvailable) {
        let has_cleared = clear_ended(deps, pods).await;
        if (consumers.images && image_gc::collect(deps, pods, u64::MAX).await > 0) || has_cleared {
            tokio::time::sleep(SETTLE).await;
        }
        let (_, all) = pressure::look(deps).await;
        let Some(still) = all.iter().find(|still| still.signal == crossed.signal) else { return false };
        crossed = *still;
        if consumers.volumes && consumers.images {
            // The disk has both nodefs and imagefs thresholds, and the pressure lasts until neither is crossed.
            let same = all.iter().filter(|other| other.signal.resource() == resource && other.soft == crossed.soft);
            goal = same.map(|other| other.threshold).fold(goal, u64::max);
        }
        if consumers.layers && !crossed.soft && layers_are_yet_to_be_measured(deps.cri(), since).await {
            return false;
        }
    }
    let used = usage(deps, pods, crossed.signal, consumers).await;
    let Some((pod, usage)) = victim::choose(&Crossed { threshold: goal, ..crossed }, &used) else {
        tracing::warn!(resource, "eviction threshold met, but no pod's eviction would help");
        return false;
    };
    let most = deps.settings().config.eviction_max_pod_grace_period;
    let grace = if crossed.soft { spec::grace_period(pod).min(most).max(0) } else { HARD_GRACE_SECONDS };
    evict(deps, pods, pod, crossed.signal, victim::reason(&crossed, pod, usage), grace).await;
    true
}

async fn layers_are_yet_to_be_measured(cri: &cri::Client, since: SystemTime) -> bool {
    let stats = cri.list_container_stats(ListContainerStatsRequest::default()).await.unwrap_or_default();
    let mut times = stats.stats.iter().filter_map(|one| Some(one.writable_layer.as_ref()?.timestamp.unsigned_abs()));
    since.elapsed().is_ok_and(|waited| waited < MEASURING)
        && times.any(|nanos| SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos) < since)
}

/// Removes the containers and logs of pods whose end the API server knows of. Whether there were any.
async fn clear_ended(deps: &dyn EvictionDeps, pods: &Pods) -> bool {
    let mut has_cleared = false;
    for entry in pods.all() {
        let (pod, runtime) = (entry.desired().pod, entry.view().runtime);
        if spec::is_terminal(&pod) && !runtime.any_running() && !runtime.containers.is_empty() {
            housekeeping::remove_remains(deps.settings(), deps.cri(), deps.cgroups(), &pod, &runtime).await;
            entry.wake();
            has_cleared = true;
        }
    }
    has_cleared
}

async fn evict(deps: &dyn EvictionDeps, pods: &Pods, pod: &Pod, signal: Signal, reason: Reason, grace: i64) {
    let Some(entry) = pods.get(spec::uid(pod)) else { return };
    deps.events().pod(pod, Type::Warning, &reason.reason, &reason.message);
    deps.metrics().evicted(signal.name());
    entry.evict(reason, grace);
    let ended = async {
        while pods.get(&entry.uid).is_some_and(|entry| entry.view().runtime.any_running()) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    // One that takes longer is not waited for: the node cannot.
    let _ = tokio::time::timeout(PATIENCE, ended).await;
}

/// By the uid of the pod; of the containers that count, by that and their id.
async fn container_stats(cri: &cri::Client, counts: impl Fn(&str, &str) -> bool) -> Option<BTreeMap<String, Usage>> {
    let stats = cri.list_container_stats(ListContainerStatsRequest::default()).await;
    let stats = stats.inspect_err(|error| tracing::warn!(%error, "failed to get container stats for eviction")).ok()?;
    let mut by_pod: BTreeMap<String, Usage> = BTreeMap::new();
    for one in stats.stats {
        let label = |name: &str| one.attributes.as_ref().and_then(|a| a.labels.get(name)).cloned().unwrap_or_default();
        if !one.attributes.as_ref().is_some_and(|of| counts(&label(labels::POD_UID), &of.id)) {
            continue;
        }
        let container = of_container(label(labels::CONTAINER_NAME), &one);
        let usage = by_pod.entry(label(labels::POD_UID)).or_default();
        usage.memory += container.memory;
        usage.disk += container.disk;
        usage.inodes += one.writable_layer.as_ref().and_then(|layer| layer.inodes_used).map_or(0, |used| used.value);
        usage.containers.push(container);
    }
    Some(by_pod)
}

/// Disks are looked through only when one is full.
async fn usage(deps: &dyn EvictionDeps, pods: &Pods, signal: Signal, consumers: Consumers) -> Vec<(Arc<Pod>, Usage)> {
    let by_pod = match container_stats(deps.cri(), |_, _| consumers.layers).await {
        // Any pod would be as good as the one that has the memory.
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
            Signal::PidAvailable => usage.pids = deps.cgroups().pids(&pod),
            _ if !consumers.volumes => {}
            _ => {
                for dir in [deps.settings().pod_dir(uid), sandbox::log_dir(deps.settings(), &pod)] {
                    let used = tokio::task::spawn_blocking(move || disk::below(&dir)).await.unwrap_or_default();
                    usage.disk += used.bytes;
                    usage.inodes += used.inodes;
                }
            }
        }
        all.push((pod, usage));
    }
    all
}

/// What each directory in `dir` takes, by name. A thread of its own looks, as there may be many files.
async fn sizes_in(dir: PathBuf) -> BTreeMap<String, u64> {
    let measure = move || {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries
            .map(|entry| (entry.file_name().to_string_lossy().into_owned(), disk::below(&entry.path()).bytes))
            .collect()
    };
    tokio::task::spawn_blocking(measure).await.unwrap_or_default()
}

fn of_container(name: String, stats: &ContainerStats) -> ContainerUsage {
    let memory = stats.memory.as_ref().and_then(|m| m.working_set_bytes.as_ref()).map_or(0, |v| v.value);
    let disk = stats.writable_layer.as_ref().and_then(|w| w.used_bytes.as_ref()).map_or(0, |v| v.value);
    ContainerUsage { name, memory, disk }
}
