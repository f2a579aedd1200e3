//! The state of one pod that its worker, its source and the kubelet API share.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, LazyLock, Weak};

use daemon::CancellationToken;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_volumes::usage_cache::UsageCache;
use kubelet_volumes::volume::Volumes;
use parking_lot::Mutex;
use podsync::pod::has_terminal_phase;
use podsync::resize::Allocation;
use podsync::{PodRuntime, ProbeResults, Reason};
use tokio::sync::{Notify, Semaphore, watch};

use crate::checkpoint_writer::CheckpointWriter;
use crate::sandbox_record::SandboxTracker;

/// The pod conditions that only the kubelet writes.
pub(crate) const OWN_CONDITIONS: [&str; 7] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    "PodResizePending",
    "PodResizeInProgress",
];

/// The limit on concurrent log readers per pod. Each uses two open files and some buffers.
const MAX_LOG_READERS: usize = 256;

static POD_CHANGES: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Returns a receiver that is notified when a pod is added or forgotten, or its [`PodEntry::pod`] may have changed.
pub fn changes() -> watch::Receiver<()> {
    POD_CHANGES.subscribe()
}

pub(crate) fn notify_change() {
    POD_CHANGES.send_replace(());
}

/// The latest version of the pod from its source: the API server or a static pod file.
#[derive(Debug, Clone)]
pub struct DesiredPod {
    pub pod: Arc<Pod>,
    /// Whether the source no longer has the pod.
    pub removed: bool,
    /// The mirror pod of a static pod.
    pub mirror: Option<Arc<Pod>>,
}

/// The result of the worker's last sync.
#[derive(Debug, Clone, Default)]
pub struct SyncResult {
    pub runtime: PodRuntime,
    pub status: Option<PodStatus>,
}

pub struct PodEntry {
    pub uid: String,
    desired: Mutex<DesiredPod>,
    /// The probe results by container ID.
    pub probes: Mutex<BTreeMap<String, ProbeResults>>,
    /// The number of probes by container, probe type and result.
    pub probe_counts: Mutex<BTreeMap<(String, &'static str, &'static str), u64>>,
    /// Counts the beginnings and ends of the pauses for backups, so it is odd during one.
    pub(crate) pause_edges: AtomicU64,
    view: Mutex<Arc<SyncResult>>,
    /// Cancelled after the worker's first sync. Until then only the pod's initial status is known.
    first_sync: CancellationToken,
    /// The last status that the API server accepted, and the pod's resource version after that write.
    pub written: Mutex<Option<(PodStatus, u64)>>,
    /// Held during a status write, so that a newer status cannot overtake an older one.
    pub(crate) status_write: tokio::sync::Mutex<()>,
    pub(crate) checkpoints: Arc<CheckpointWriter>,
    pub(crate) sandbox: SandboxTracker,
    /// The pod's volumes, while they are set up.
    pub volumes: Mutex<Option<Volumes>>,
    pub usage_cache: UsageCache,
    pub log_readers: Arc<Semaphore>,
    /// Whether the pod was admitted. `None` until admission has run.
    pub is_admitted: Mutex<Option<bool>>,
    /// The pod's allocated resources. They change only under the admission lock, and only after they are checkpointed.
    pub allocation: Mutex<Allocation>,
    /// The reason and the grace period in seconds, if the pod is being evicted.
    eviction: Mutex<Option<(Reason, i64)>>,
    /// The pods that preempted this one and wait for it to stop, by UID.
    preemptors: Mutex<BTreeMap<String, Weak<PodEntry>>>,
    wake: Notify,
    updated: Notify,
}

impl PodEntry {
    pub fn new(pod: Arc<Pod>) -> PodEntry {
        let probes = Mutex::new(initial_probe_results(pod.status.as_ref()));
        let mut reported = Allocation::from_status_or_spec(&pod).apply_to(Pod::clone(&pod));
        podsync::resources::inherit_pod_limits(&mut reported);
        let allocation = Mutex::new(Allocation::of(&reported));
        let view = SyncResult { status: pod.status.clone(), ..SyncResult::default() };
        let checkpoints = Arc::<CheckpointWriter>::default();
        PodEntry {
            uid: podsync::pod::uid(&pod).to_owned(),
            is_admitted: Mutex::new(pod.status.as_ref().and_then(|current| current.start_time.as_ref()).map(|_| true)),
            desired: Mutex::new(DesiredPod { pod, removed: false, mirror: None }),
            probes,
            probe_counts: Mutex::default(),
            pause_edges: AtomicU64::default(),
            view: Mutex::new(Arc::new(view)),
            first_sync: CancellationToken::new(),
            written: Mutex::default(),
            status_write: tokio::sync::Mutex::default(),
            sandbox: SandboxTracker::new(checkpoints.clone()),
            checkpoints,
            volumes: Mutex::default(),
            usage_cache: UsageCache::default(),
            log_readers: Arc::new(Semaphore::new(MAX_LOG_READERS)),
            allocation,
            eviction: Mutex::default(),
            preemptors: Mutex::default(),
            wake: Notify::new(),
            updated: Notify::new(),
        }
    }

    pub fn desired(&self) -> DesiredPod {
        self.desired.lock().clone()
    }

    pub fn update(&self, change: impl FnOnce(&mut DesiredPod)) {
        change(&mut self.desired.lock());
        self.notify_update();
        notify_change();
    }

    pub fn evict(&self, reason: Reason, grace_seconds: i64) {
        *self.eviction.lock() = Some((reason, grace_seconds));
        self.wake();
    }

    /// Applies a checkpointed status. It is used if the pod has no other, or if it is terminal and the API server's is
    /// not.
    pub(crate) fn restore_status(&self, status: PodStatus) {
        self.probes.lock().extend(initial_probe_results(Some(&status)));
        let mut view = self.view.lock();
        let current = &mut Arc::make_mut(&mut view).status;
        if current.as_ref().is_none_or(|current| has_terminal_phase(&status) && !has_terminal_phase(current)) {
            *current = Some(status);
        }
    }

    pub fn eviction(&self) -> Option<(Reason, i64)> {
        self.eviction.lock().clone()
    }

    pub fn wake(&self) {
        self.wake.notify_one();
    }

    pub async fn wait_for_wake(&self) {
        self.wake.notified().await;
    }

    /// Wakes the worker for a change that needs no new query to the runtime, such as the kubelet's own status write.
    pub(crate) fn notify_update(&self) {
        self.updated.notify_one();
    }

    pub async fn wait_for_update(&self) {
        self.updated.notified().await;
    }

    pub fn view(&self) -> Arc<SyncResult> {
        self.view.lock().clone()
    }

    /// Waits until the worker has read the pod's state from the runtime for the first time.
    pub async fn wait_for_first_sync(&self) {
        self.first_sync.cancelled().await;
    }

    pub(crate) fn set_sync_result(&self, view: SyncResult) {
        let is_running = view.runtime.any_running();
        *self.view.lock() = Arc::new(view);
        self.first_sync.cancel();
        notify_change();
        if !is_running {
            let preemptors = std::mem::take(&mut *self.preemptors.lock());
            preemptors.values().filter_map(Weak::upgrade).for_each(|preemptor| preemptor.wake());
        }
    }

    /// Returns whether a container of this pod runs, or its state is not known yet. `preemptor` is woken once none
    /// runs.
    pub fn blocks_preemptor(&self, preemptor: &Arc<PodEntry>) -> bool {
        self.preemptors.lock().insert(preemptor.uid.clone(), Arc::downgrade(preemptor));
        !self.first_sync.is_cancelled() || self.view.lock().runtime.any_running()
    }

    /// Returns [`PodEntry::pod`] with its allocated resources, so a resize counts only once it is admitted.
    pub(crate) fn allocated_pod(&self) -> Pod {
        let pod = self.pod();
        self.allocation.lock().apply_to(pod)
    }

    /// Like [`PodEntry::allocated_pod`] for callers that ignore the status, so most pods need no copy. Returns `None` if
    /// the pod has terminated.
    pub(crate) fn active_spec(&self) -> Option<Arc<Pod>> {
        let pod = self.desired().pod;
        if podsync::pod::is_terminal(&pod) || self.view.lock().status.as_ref().is_some_and(has_terminal_phase) {
            return None;
        }
        let has_pod_limits = pod.spec.as_ref().is_some_and(|spec| spec.resources.is_some());
        let is_allocated = !has_pod_limits && *self.allocation.lock() == Allocation::of(&pod);
        Some(if is_allocated { pod } else { Arc::new(self.allocated_pod()) })
    }

    /// Returns the source's pod with the kubelet's own status, and with pod-level limits copied to its containers.
    pub fn pod(&self) -> Pod {
        let mut pod = Pod::clone(&self.desired.lock().pod);
        podsync::resources::inherit_pod_limits(&mut pod);
        let Some(mut own) = self.view.lock().status.clone() else { return pod };
        let stored = pod.status.take().unwrap_or_default();
        if has_terminal_phase(&stored) && !has_terminal_phase(&own) {
            // A terminal phase is final, even if another client set it.
            own = PodStatus { phase: stored.phase, reason: stored.reason, message: stored.message, ..own };
        }
        let mut foreign = stored.conditions.unwrap_or_default();
        let conditions = own.conditions.get_or_insert_default();
        foreign.retain(|condition| conditions.iter().all(|known| known.type_ != condition.type_));
        // Other controllers own the remaining conditions, such as readiness gates.
        conditions.extend(foreign.into_iter().filter(|c| !OWN_CONDITIONS.contains(&c.type_.as_str())));
        own.resource_claim_statuses = stored.resource_claim_statuses;
        own.extended_resource_claim_status = stored.extended_resource_claim_status;
        pod.status = Some(own);
        pod
    }
}

/// Marks the startup probe of each started container as passed, so that it is not repeated after a kubelet restart.
fn initial_probe_results(status: Option<&PodStatus>) -> BTreeMap<String, ProbeResults> {
    let all =
        [status.and_then(|s| s.init_container_statuses.as_ref()), status.and_then(|s| s.container_statuses.as_ref())];
    let started = all.into_iter().flatten().flatten().filter(|s| s.started == Some(true));
    let id = |id: &str| id.rsplit_once("://").map_or(id, |(_, id)| id).to_owned();
    let passed = ProbeResults { startup: Some(podsync::Outcome::Success), ..ProbeResults::default() };
    started.filter_map(|s| Some((id(s.container_id.as_deref()?), passed))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_not_duplicated() {
        let pod = serde_json::json!({"metadata": {}, "status": {"conditions": [{"type": "gate", "status": "True"}]}});
        let entry = PodEntry::new(Arc::new(serde_json::from_value(pod).expect("a pod")));
        assert_eq!(entry.pod().status, entry.desired().pod.status);
    }

    #[test]
    fn a_victim_blocks_its_preemptor_until_its_first_sync() {
        let [victim, preemptor] = [(); 2].map(|()| Arc::new(PodEntry::new(Arc::default())));
        assert!(victim.blocks_preemptor(&preemptor));
        victim.set_sync_result(SyncResult::default());
        assert!(!victim.blocks_preemptor(&preemptor));
    }

    #[test]
    fn a_resize_counts_once_it_is_admitted() {
        let cpu = |cpu: &str| serde_json::json!({"requests": {"cpu": cpu}});
        let asking = |asked: &str| -> Arc<Pod> {
            let current = serde_json::json!({"name": "c", "image": "", "imageID": "", "ready": true, "restartCount": 0, "resources": cpu("100m")});
            let spec = serde_json::json!({"containers": [{"name": "c", "resources": cpu(asked)}]});
            let pod = serde_json::json!({"metadata": {}, "spec": spec, "status": {"containerStatuses": [current]}});
            Arc::new(serde_json::from_value(pod).expect("a pod"))
        };
        let entry = PodEntry::new(asking("1500m"));
        let taken = || podsync::resources::pod_request_milli(&entry.allocated_pod(), "cpu");
        assert_eq!(taken(), 100);
        *entry.allocation.lock() = Allocation::of(&entry.pod());
        entry.update(|desired| desired.pod = asking("3"));
        assert_eq!(taken(), 1500);
    }

    #[test]
    fn inherited_limits_are_allocated_although_the_status_omits_them() {
        let spec = serde_json::json!({"containers": [{"name": "c"}], "resources": {"limits": {"cpu": "1"}}});
        let pod = serde_json::json!({"spec": spec, "status": {"containerStatuses": [{"name": "c", "resources": {}}]}});
        let entry = PodEntry::new(Arc::new(serde_json::from_value(pod).expect("a pod")));
        assert_eq!(entry.allocated_pod(), entry.pod());
    }
}
