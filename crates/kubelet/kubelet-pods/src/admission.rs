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

use crate::entry::Entry;
use crate::housekeeping;
use crate::manager::{AdmissionState, Pods};

dependencies! {
    /// Dependencies of pod and resize admission.
    pub trait AdmissionDeps: HasCpuManager + HasCri + HasEvents + HasLocks + HasMachine + HasNode + HasPressure
        + HasSettings + HasShutdown {}
}

const RECORD: &str = "pod";

/// Runs admission. Returns the pods that are preempted for this one, or the reason for its rejection. A pod that
/// already has a sandbox was admitted before a kubelet restart, and is not checked again.
pub async fn admit_pod(
    deps: &dyn AdmissionDeps,
    pods: &Pods,
    pod: &Pod,
    runtime: &PodRuntime,
) -> Result<Vec<Arc<Entry>>, Reason> {
    let is_removed = pods.get(spec::uid(pod)).is_some_and(|entry| entry.desired().removed);
    let over = is_removed || pod.metadata.deletion_timestamp.is_some() || spec::is_terminal(pod);
    let is_new = !over && runtime.sandboxes.is_empty();
    if is_new
        && spec::is_static(pod)
        && let Err(error) = account_for_running_static_pods(deps.cri(), deps.locks(), pods, pod).await
    {
        tracing::warn!(%error, pod = spec::name(pod), "failed to find or stop previous instances of static pod");
    }
    let turn = pods.admitting.lock();
    let verdict = if is_new { decide(deps, pods, pod, &turn) } else { Ok(Vec::new()) };
    pods.get(spec::uid(pod)).inspect(|entry| *entry.is_admitted.lock() = Some(verdict.is_ok()));
    drop(turn);
    // The allocation is checkpointed because a restarted kubelet may find a resized spec and an outdated status. The
    // write is not synced, so after a power loss the status is used instead.
    if verdict.is_ok()
        && !over
        && !spec::is_static(pod)
        && let Some(entry) = pods.get(spec::uid(pod))
    {
        let (dir, allocation) = (deps.settings().pod_dir(&entry.uid), Allocation::of(pod));
        // A retry must not replace the record of a later resize.
        entry.checkpoints.write("allocation", move || match checkpoint::read::<Allocation>(&dir, RECORD) {
            Some(_) => Ok(()),
            None => checkpoint::write_unsynced(&dir, RECORD, &allocation),
        });
    }
    verdict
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
    housekeeping::end_predecessors(cri, locks, pods, pod, &sandboxes).await
}

fn decide(deps: &dyn AdmissionDeps, pods: &Pods, pod: &Pod, turn: &AdmissionState) -> Result<Vec<Arc<Entry>>, Reason> {
    let (mut others, node) = (pods.competing_with_admission(pod), deps.node().get());
    if spec::is_static(pod) && !turn.has_preempted_for_static {
        // Only static pods count, so that the result does not depend on how many API pods are known yet.
        others.iter_mut().for_each(|all| all.retain(|other| spec::is_static(other)));
    }
    let allocatable = &deps.machine().allocatable;
    let sysctls = &sysctl::allowed(&deps.settings().config.allowed_unsafe_sysctls, daemon::emulation::reported());
    let [taken, waiting] = others.each_ref().map(|all| Vec::from_iter(all.iter().map(AsRef::as_ref)));
    let others = counted_pods(pod, taken, waiting, |other, beside| {
        admit(other, beside.iter().copied(), allocatable, node.as_deref(), sysctls).is_ok()
            || !victims(other, beside, allocatable).is_empty()
    });
    let victims = victims(pod, &others, allocatable);
    let staying =
        others.iter().copied().filter(|other| victims.iter().all(|victim| spec::uid(victim) != spec::uid(other)));
    let too_late = deps.is_shutting_down().load(Ordering::Relaxed).then(podsync::shutdown::refused);
    let unfit = too_late.or_else(|| check_pressure(pod, &deps.pressure().lock().pressures()).err());
    if let Some(reason) = unfit.or_else(|| admit(pod, staying, allocatable, node.as_deref(), sysctls).err()) {
        deps.events().pod(pod, Type::Warning, &reason.reason, &reason.message);
        return Err(reason);
    }
    if let Some(message) = gated_fields::ignored(pod, |gate| deps.settings().is_on(gate)) {
        deps.events().pod(pod, Type::Warning, "FieldsIgnored", &message);
    }
    Ok(victims.into_iter().filter_map(|victim| preempt(deps.events(), pods, victim)).collect())
}

fn preempt(events: &Events, pods: &Pods, victim: &Pod) -> Option<Arc<Entry>> {
    let entry = pods.get(spec::uid(victim))?;
    let reason = Reason::new(PREEMPTING, "Preempted in order to admit critical pod");
    events.pod(victim, Type::Warning, &reason.reason, &reason.message);
    entry.evict(reason, spec::grace_period(victim));
    Some(entry)
}

/// Preempts pods for the static pods, once the API server's pods are known. Static pods are admitted without waiting
/// for the API server, which may be one of them.
pub async fn preempt_for_static_pods(deps: Arc<dyn AdmissionDeps>, pods: Arc<Pods>) {
    pods.sources_become_ready().await;
    for entry in pods.all() {
        entry.seen().await;
    }
    let mut turn = pods.admitting.lock();
    turn.has_preempted_for_static = true;
    let stays = |pod: &&Pod| {
        let is_leaving = |entry: Arc<Entry>| entry.eviction().is_some() || entry.desired().removed;
        pod.metadata.deletion_timestamp.is_none() && !pods.get(spec::uid(pod)).is_none_or(is_leaving)
    };
    let active = pods.active_except("");
    for victim in victims_for_static_pods(active.iter().map(AsRef::as_ref).filter(stays), &deps.machine().allocatable) {
        preempt(deps.events(), &pods, victim);
    }
}

/// Reads a pod's checkpointed allocation.
pub fn read_allocation(settings: &Settings, uid: &str) -> Option<Allocation> {
    checkpoint::read(&settings.pod_dir(uid), RECORD)
}

/// Admits a pending resize, and returns the pod with its allocated resources. If the resize does not fit, the pod keeps
/// its old allocation and `pending_resize` is set to the reason.
pub fn apply_resize(
    deps: &dyn AdmissionDeps,
    pods: &Pods,
    entry: &Entry,
    pod: Arc<Pod>,
    pending_resize: &mut Option<Reason>,
) -> Arc<Pod> {
    let (before, promised) = (pending_resize.take(), entry.allocation.lock().clone());
    if promised == Allocation::of(&pod) {
        return pod;
    }
    let resize_request = ResizeRequest { desired: Pod::clone(&pod), allocated: promised.put_into(Pod::clone(&pod)) };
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
    entry: &Entry,
    resize_request: &ResizeRequest,
) -> Result<(), Reason> {
    let _one_at_a_time = pods.admitting.lock();
    let early = || {
        (!pods.sources_are_ready())
            .then(|| Reason::new("Deferred", "The kubelet has not yet synced all pods on this node"))
    };
    let pinned = deps.cpu_manager().and_then(|_| resize::refused_for_exclusive_cpus(resize_request));
    let pinned = pinned.or_else(|| memory_manager::refuse_resize(deps.settings(), resize_request));
    let swaps =
        || podsync::swap::refused_resize(resize_request).filter(|_| cgroups::allows_swap(&deps.settings().config));
    let lack = || resize::refused(resize_request, &pods.competing_with_resize(&entry.uid), &deps.machine().allocatable);
    pinned.or_else(swaps).or_else(lack).or_else(early).map_or(Ok(()), Err)?;
    let allocation = Allocation::of(&resize_request.desired);
    checkpoint::write(&deps.settings().pod_dir(&entry.uid), RECORD, &allocation)
        .map_err(|why| Reason::new("Deferred", why))?;
    *entry.allocation.lock() = allocation;
    Ok(())
}
