//! Admits or rejects pods and their resizes, and preempts pods for critical ones.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::recorder::Type;
use cri::v1::ListPodSandboxRequest;
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::checkpoint;
use kubelet_common::dependencies;
use kubelet_common::deps::{HasCri, HasEvents, HasLocks, HasMachine, HasNode, HasPressure, HasSettings, HasShutdown};
use kubelet_common::events::Events;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_config::settings::Settings;
use kubelet_devices::cpu_manager::HasCpuManager;
use kubelet_devices::memory_manager;
use kubelet_runtime::cgroups;
use podsync::admit::{PREEMPTING, admit, check_pressure, counted_pods, victims, victims_for_static_pods};
use podsync::resize::{self, Allocation, ResizeRequest};
use podsync::{PodRuntime, Reason, gated_fields, labels, pod as spec, sysctl};

use crate::entry::PodEntry;
use crate::housekeeping;
use crate::manager::{AdmissionState, Pods};

dependencies! {
    /// Dependencies of pod and resize admission.
    pub trait AdmissionDeps: HasCpuManager + HasCri + HasEvents + HasLocks + HasMachine + HasNode + HasPressure
        + HasSettings + HasShutdown {}
}

const CHECKPOINT_NAME: &str = "pod";

/// Runs admission. Returns the pods that are preempted for this one, or the reason for its rejection. A pod that
/// already has a sandbox was admitted before a kubelet restart, and is not checked again.
pub(crate) async fn admit_pod(
    deps: &dyn AdmissionDeps,
    pods: &Pods,
    pod: &Pod,
    runtime: &PodRuntime,
) -> Result<Vec<Arc<PodEntry>>, Reason> {
    let is_removed = pods.get(spec::uid(pod)).is_some_and(|entry| entry.desired().removed);
    let is_finished = is_removed || pod.metadata.deletion_timestamp.is_some() || spec::is_terminal(pod);
    let is_new = !is_finished && runtime.sandboxes.is_empty();
    if is_new
        && spec::is_static(pod)
        && let Err(error) = account_for_running_static_pods(deps.cri(), deps.locks(), pods, pod).await
    {
        tracing::warn!(%error, pod = spec::name(pod), "failed to find or stop previous instances of static pod");
    }
    let state = pods.admission_lock.lock();
    let result = if is_new { check_admission(deps, pods, pod, &state) } else { Ok(Vec::new()) };
    pods.get(spec::uid(pod)).inspect(|entry| *entry.is_admitted.lock() = Some(result.is_ok()));
    drop(state);
    // The allocation is checkpointed because a restarted kubelet may find a resized spec and an outdated status. The
    // write is not synced, so after a power loss the status is used instead.
    if result.is_ok()
        && !is_finished
        && !spec::is_static(pod)
        && let Some(entry) = pods.get(spec::uid(pod))
    {
        let (dir, allocation) = (deps.settings().pod_dir(&entry.uid), Allocation::of(pod));
        // A retry must not replace the record of a later resize.
        entry.checkpoints.write("allocation", move || match checkpoint::read::<Allocation>(&dir, CHECKPOINT_NAME) {
            Some(_) => Ok(()),
            None => checkpoint::write_unsynced(&dir, CHECKPOINT_NAME, &allocation),
        });
    }
    result
}

/// Prepares the admission of a new static pod: counts the static pods that already run as admitted, and stops earlier
/// versions of this one.
async fn account_for_running_static_pods(
    cri: &cri::Client,
    locks: &KeyedMutex,
    pods: &Pods,
    pod: &Pod,
) -> cri::Result<()> {
    let mut sandboxes = cri.list_pod_sandbox(ListPodSandboxRequest::default()).await?.items;
    sandboxes.retain(|sandbox| sandbox.annotations.get(labels::CONFIG_SOURCE).is_some_and(|source| source == "file"));
    pods.count_as_admitted(sandboxes.iter().filter_map(|sandbox| sandbox.labels.get(labels::POD_UID)));
    housekeeping::stop_predecessors(cri, locks, pods, pod, &sandboxes).await
}

fn check_admission(
    deps: &dyn AdmissionDeps,
    pods: &Pods,
    pod: &Pod,
    state: &AdmissionState,
) -> Result<Vec<Arc<PodEntry>>, Reason> {
    let (mut others, node) = (pods.competing_with_admission(pod), deps.node().get());
    if spec::is_static(pod) && !state.has_preempted_for_static {
        // Only static pods count, so that the result does not depend on how many API pods are known yet.
        others.iter_mut().for_each(|all| all.retain(|other| spec::is_static(other)));
    }
    let allocatable = &deps.machine().allocatable;
    let sysctls = &sysctl::allowed(&deps.settings().config.allowed_unsafe_sysctls, daemon::emulation::reported());
    let [admitted, waiting] = others.each_ref().map(|all| Vec::from_iter(all.iter().map(AsRef::as_ref)));
    let others = counted_pods(pod, admitted, waiting, |other, admitted| {
        admit(other, admitted.iter().copied(), allocatable, node.as_deref(), sysctls).is_ok()
            || !victims(other, admitted, allocatable).is_empty()
    });
    let victims = victims(pod, &others, allocatable);
    let survivors =
        others.iter().copied().filter(|other| victims.iter().all(|victim| spec::uid(victim) != spec::uid(other)));
    let shutdown_rejection = deps.is_shutting_down().load(Ordering::Relaxed).then(podsync::shutdown::rejection_reason);
    let rejection = shutdown_rejection.or_else(|| check_pressure(pod, &deps.pressure().lock().pressures()).err());
    if let Some(reason) = rejection.or_else(|| admit(pod, survivors, allocatable, node.as_deref(), sysctls).err()) {
        deps.events().pod(pod, Type::Warning, &reason.reason, &reason.message);
        return Err(reason);
    }
    if let Some(message) = gated_fields::describe_ignored_fields(pod, |gate| deps.settings().is_gate_enabled(gate)) {
        deps.events().pod(pod, Type::Warning, "FieldsIgnored", &message);
    }
    Ok(victims.into_iter().filter_map(|victim| preempt(deps.events(), pods, victim)).collect())
}

fn preempt(events: &Events, pods: &Pods, victim: &Pod) -> Option<Arc<PodEntry>> {
    let entry = pods.get(spec::uid(victim))?;
    let reason = Reason::new(PREEMPTING, "Preempted in order to admit critical pod");
    events.pod(victim, Type::Warning, &reason.reason, &reason.message);
    entry.evict(reason, spec::grace_period(victim));
    Some(entry)
}

/// Preempts pods for the static pods, once the API server's pods are known. Static pods are admitted without waiting
/// for the API server, which may be one of them.
pub async fn preempt_for_static_pods(deps: Arc<dyn AdmissionDeps>, pods: Arc<Pods>) {
    pods.wait_for_sources().await;
    for entry in pods.all() {
        entry.wait_for_first_sync().await;
    }
    let mut state = pods.admission_lock.lock();
    state.has_preempted_for_static = true;
    let is_staying = |pod: &&Pod| {
        let is_leaving = |entry: Arc<PodEntry>| entry.eviction().is_some() || entry.desired().removed;
        pod.metadata.deletion_timestamp.is_none() && !pods.get(spec::uid(pod)).is_none_or(is_leaving)
    };
    let active = pods.active_except("");
    let staying = active.iter().map(AsRef::as_ref).filter(is_staying);
    for victim in victims_for_static_pods(staying, &deps.machine().allocatable) {
        preempt(deps.events(), &pods, victim);
    }
}

pub(crate) fn read_allocation(settings: &Settings, uid: &str) -> Option<Allocation> {
    checkpoint::read(&settings.pod_dir(uid), CHECKPOINT_NAME)
}

/// Admits a pending resize, and returns the pod with its allocated resources. If the resize does not fit, the pod keeps
/// its old allocation and `pending_resize` is set to the reason.
pub(crate) fn apply_resize(
    deps: &dyn AdmissionDeps,
    pods: &Pods,
    entry: &PodEntry,
    pod: Arc<Pod>,
    pending_resize: &mut Option<Reason>,
) -> Arc<Pod> {
    let (before, allocated) = (pending_resize.take(), entry.allocation.lock().clone());
    if allocated == Allocation::of(&pod) {
        return pod;
    }
    let resize_request = ResizeRequest { desired: Pod::clone(&pod), allocated: allocated.apply_to(Pod::clone(&pod)) };
    if entry.view().status.as_ref().is_some_and(spec::has_terminal_phase) {
        return Arc::new(resize_request.allocated);
    }
    let Err(why) = admit_resize(deps, pods, entry, &resize_request) else { return pod };
    if before.as_ref() != Some(&why) {
        deps.events().pod(&pod, Type::Warning, &format!("Resize{}", why.reason), &why.message);
    }
    *pending_resize = Some(why);
    Arc::new(resize_request.allocated)
}

fn admit_resize(
    deps: &dyn AdmissionDeps,
    pods: &Pods,
    entry: &PodEntry,
    resize_request: &ResizeRequest,
) -> Result<(), Reason> {
    let _guard = pods.admission_lock.lock();
    let before_sync = || {
        (!pods.sources_are_ready())
            .then(|| Reason::new("Deferred", "The kubelet has not yet synced all pods on this node"))
    };
    let pinning_rejection = deps.cpu_manager().and_then(|_| resize::check_exclusive_cpus(resize_request));
    let pinning_rejection = pinning_rejection.or_else(|| memory_manager::check_resize(deps.settings(), resize_request));
    let swap_rejection =
        || podsync::swap::check_resize(resize_request).filter(|_| cgroups::allows_swap(&deps.settings().config));
    let capacity_rejection =
        || resize::check_fit(resize_request, &pods.competing_with_resize(&entry.uid), &deps.machine().allocatable);
    pinning_rejection.or_else(swap_rejection).or_else(capacity_rejection).or_else(before_sync).map_or(Ok(()), Err)?;
    let allocation = Allocation::of(&resize_request.desired);
    checkpoint::write(&deps.settings().pod_dir(&entry.uid), CHECKPOINT_NAME, &allocation)
        .map_err(|why| Reason::new("Deferred", why))?;
    *entry.allocation.lock() = allocation;
    Ok(())
}
