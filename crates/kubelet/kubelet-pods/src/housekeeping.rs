//! Removes the containers, volumes and files of orphaned pods, such as those deleted while the kubelet was down.
//!
//! Nothing is removed until every pod source has synced.

use std::collections::{BTreeSet, HashSet};

use cri::v1::{PodSandbox, RemoveContainerRequest, RemovePodSandboxRequest, StopPodSandboxRequest};
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::dependencies;
use kubelet_common::deps::HasObjects;
use kubelet_common::fs::ignore_not_found;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_config::settings::Settings;
use kubelet_devices::cpu_manager::{self, CpuManagerDeps};
use kubelet_runtime::cgroups::{Cgroups, HasCgroups};
use kubelet_runtime::{logs, sandbox};
use kubelet_volumes::volume_manager::{self, CleanupDeps};
use podsync::labels;

use crate::container::config::termination_file;
use crate::manager::Pods;
use crate::pod_state;
use crate::references::references;
use crate::runtime_status::{list_containers, list_sandboxes};

dependencies! {
    /// Dependencies of orphaned pod cleanup.
    pub trait HousekeepingDeps: CleanupDeps + CpuManagerDeps + HasCgroups + HasObjects {}
}

/// Caps the grace period of an orphaned container, because other cleanup waits for it.
const ORPHAN_GRACE_SECONDS: i64 = 30;

/// Removes the containers and sandboxes that the plan lists, with their logs and termination messages.
pub(crate) async fn collect_garbage(
    settings: &Settings,
    cri: &cri::Client,
    pod: &Pod,
    runtime: &podsync::PodRuntime,
    plan: &podsync::Plan,
) {
    for container in runtime.containers.iter().filter(|container| plan.remove_containers.contains(&container.id)) {
        let (name, instance) = (&container.name, container.restart_count);
        remove_container(cri, &container.id).await;
        logs::remove(&sandbox::log_dir(settings, pod).join(name), instance);
        let _ = std::fs::remove_file(termination_file(&settings.pod_dir(podsync::pod::uid(pod)), name, instance));
    }
    for id in &plan.remove_sandboxes {
        remove_sandbox(cri, id).await;
    }
}

/// Removes all orphans. `running` are the UIDs of the pods that the runtime had before this call.
pub(crate) async fn remove_orphans(deps: &dyn HousekeepingDeps, pods: &Pods, running: impl Iterator<Item = &String>) {
    let dirs = std::fs::read_dir(deps.settings().pods_dir()).into_iter().flatten().flatten();
    let found = dirs.map(|entry| entry.file_name().to_string_lossy().into_owned()).chain(running.cloned());
    let orphans: BTreeSet<String> = found.filter(|uid| pods.get(uid).is_none()).collect();
    // Orphans are removed concurrently, so that one whose driver hangs does not delay releasing the others' devices and
    // CPUs.
    let removals =
        orphans.iter().map(|uid| async move { (!remove_orphan(deps, pods, uid).await).then_some(uid.as_str()) });
    let stuck = futures::future::join_all(removals).await;
    if !orphans.is_empty() {
        cpu_manager::reconcile(deps).await;
        pods.retry_non_running();
    }
    let gone = |uid: &str| pods.get(uid).is_none() && !stuck.contains(&Some(uid));
    pod_state::remove_stale_terminations(deps.settings(), gone);
    for uid in deps.cgroups().pod_uids().iter().filter(|uid| gone(uid)) {
        deps.cgroups().remove_pod(uid).await;
    }
    for entry in std::fs::read_dir(&deps.settings().config.pod_logs_dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.rsplit('_').next().is_some_and(gone) && name.matches('_').count() == 2 {
            remove_logs(&entry.path());
        }
    }
    // Unlike upstream, a ConfigMap or Secret is still requested after its last pod is gone, until this sweep.
    let used: HashSet<_> = pods.all().iter().flat_map(|entry| references(&entry.desired().pod)).collect();
    deps.objects().retain(|reference| used.contains(reference));
}

/// Removes an orphan. Returns whether its containers and sandboxes are gone.
async fn remove_orphan(deps: &dyn HousekeepingDeps, pods: &Pods, uid: &str) -> bool {
    if let Err(error) = remove_runtime(deps.cri(), deps.locks(), uid, ORPHAN_GRACE_SECONDS).await {
        tracing::warn!(%error, pod = uid, "failed to remove orphaned pod");
        return false;
    }
    // A static pod's manifest may have reappeared meanwhile, in which case the pod is no longer an orphan.
    if pods.get(uid).is_none()
        && let Err(error) = volume_manager::remove(deps, uid).await
    {
        tracing::warn!(%error, pod = uid, "failed to remove volumes of orphaned pod");
    }
    true
}

/// Stops the previous version of a static pod whose manifest changed while the kubelet was down. This does not wait for
/// the API server, which may be this very pod.
pub(crate) async fn stop_predecessors(
    cri: &cri::Client,
    locks: &KeyedMutex,
    pods: &Pods,
    pod: &Pod,
    of_static_pods: &[PodSandbox],
) -> cri::Result<()> {
    let name = [(labels::POD_NAMESPACE, podsync::pod::namespace(pod)), (labels::POD_NAME, podsync::pod::name(pod))];
    for sandbox in of_static_pods {
        let has_same_name = name.iter().all(|(key, value)| sandbox.labels.get(*key).is_some_and(|own| own == value));
        if let Some(uid) = sandbox.labels.get(labels::POD_UID).filter(|uid| has_same_name && pods.get(uid).is_none()) {
            remove_runtime(cri, locks, uid, podsync::pod::grace_period(pod)).await?;
        }
    }
    Ok(())
}

/// Stops and removes a pod's containers and sandboxes. Each container gets its own grace period, up to `grace_seconds`.
async fn remove_runtime(cri: &cri::Client, locks: &KeyedMutex, uid: &str, grace_seconds: i64) -> cri::Result<()> {
    // The lock keeps a second caller from shortening the grace period that the first has given.
    let _guard = locks.lock(uid).await;
    let containers = list_containers(cri, uid).await?;
    let unless_gone = |error: cri::Error| if error.is_not_found() { Ok(()) } else { Err(error) };
    let stops = containers.iter().map(|container| {
        let own = container.annotations.get(labels::POD_TERMINATION_GRACE_PERIOD).and_then(|text| text.parse().ok());
        cri.stop_container(&container.id, own.unwrap_or(grace_seconds).min(grace_seconds).max(1))
    });
    for (container, stopped) in containers.iter().zip(futures::future::join_all(stops).await) {
        stopped.or_else(unless_gone)?;
        remove_container(cri, &container.id).await;
    }
    for sandbox in list_sandboxes(cri, uid).await? {
        let request = StopPodSandboxRequest { pod_sandbox_id: sandbox.id.clone() };
        cri.stop_pod_sandbox(request).await.map(drop).or_else(unless_gone)?;
        remove_sandbox(cri, &sandbox.id).await;
    }
    Ok(())
}

/// Removes the containers, sandboxes, logs and cgroups of a terminated pod. Returns whether all are gone.
pub async fn remove_runtime_state(
    settings: &Settings,
    cri: &cri::Client,
    cgroups: &Cgroups,
    pod: &Pod,
    runtime: &podsync::PodRuntime,
) -> bool {
    // Logs go first, because on a full disk the runtime cannot record a removal.
    remove_logs(&sandbox::log_dir(settings, pod));
    let mut gone = true;
    for container in &runtime.containers {
        gone &= remove_container(cri, &container.id).await;
    }
    for sandbox in &runtime.sandboxes {
        gone &= remove_sandbox(cri, &sandbox.id).await;
    }
    gone && cgroups.remove_pod(podsync::pod::uid(pod)).await
}

fn remove_logs(dir: &std::path::Path) {
    if let Err(error) = ignore_not_found(std::fs::remove_dir_all(dir)) {
        tracing::warn!(%error, dir = %dir.display(), "failed to remove pod log directory");
    }
}

/// Removes a container, and returns whether it is gone.
pub(crate) async fn remove_container(cri: &cri::Client, id: &str) -> bool {
    let removed = cri.remove_container(RemoveContainerRequest { container_id: id.to_owned() }).await;
    is_gone(removed, id)
}

pub(crate) async fn remove_sandbox(cri: &cri::Client, id: &str) -> bool {
    let removed = cri.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() }).await;
    is_gone(removed, id)
}

fn is_gone<T>(removed: cri::Result<T>, id: &str) -> bool {
    match removed {
        Err(error) if !error.is_not_found() => {
            tracing::debug!(%error, id, "failed to remove container or sandbox");
            false
        }
        _ => true,
    }
}
