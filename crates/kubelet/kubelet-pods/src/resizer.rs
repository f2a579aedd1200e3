//! Resizes running containers in place.

use std::time::Duration;

use client::recorder::Type;
use cri::v1::{ContainerStatsRequest, UpdateContainerResourcesRequest};
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasCri, HasEvents, HasSettings};
use kubelet_devices::cpu_manager::{self, HasCpuManager};
use kubelet_runtime::cgroups::{HasCgroups, NO_QUOTA};
use podsync::{PodCgroup, Resize};

dependencies! {
    /// Dependencies of in-place resizes.
    pub trait ResizerDeps: HasCgroups + HasCpuManager + HasCri + HasEvents + HasSettings {}
}

/// The delay before a failed resize is retried.
pub const RETRY: Duration = Duration::from_secs(5);

/// The checkpoint of a resized container, by name. The runtime remembers only the resources that it was created with.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct ResizeCheckpoint {
    pub id: String,
    pub resources: ResourceRequirements,
    /// Whether an update to other resources has begun and is not known to have finished.
    #[serde(default)]
    pub is_changing: bool,
}

impl Checkpoint for ResizeCheckpoint {
    const FOLDER: &str = "resized";
}

/// Applies the resizes. Returns those that succeeded, the pod's cgroup settings if they were applied, and the first
/// error.
///
/// The pod's cgroup limits those of its containers, so it grows before them and shrinks after them.
pub async fn run(
    deps: &dyn ResizerDeps,
    pod: &Pod,
    mut resizes: Vec<Resize>,
) -> (Vec<Resize>, Option<PodCgroup>, Option<String>) {
    // This can fail while the pod's cgroup has to shrink. It is repeated afterwards.
    let _ = deps.cgroups().create_pod(pod).await;
    // Memory is freed before it is given to other containers.
    resizes.sort_by_key(|resize| !resize.shrinks_memory);
    let mut done = Vec::new();
    let mut failure = None;
    for resize in resizes {
        match resize_container(deps, pod, &resize).await {
            Ok(()) => done.push(resize),
            Err(message) => {
                tracing::warn!(message, container = resize.id, "failed to resize container");
                deps.events().container(pod, &resize.name, Type::Warning, "ResizeError", &message);
                failure = failure.or(Some(message));
            }
        }
    }
    let pod_cgroup_result = deps.cgroups().create_pod(pod).await;
    if let Err(error) = &pod_cgroup_result {
        tracing::warn!(error = format!("{error:#}"), pod = podsync::pod::uid(pod), "failed to resize pod cgroup");
        deps.events().pod(pod, Type::Warning, "ResizeError", &format!("{error:#}"));
        failure = failure.or_else(|| Some(format!("{error:#}")));
    }
    (done, pod_cgroup_result.ok().map(|()| PodCgroup::of(pod)), failure)
}

async fn resize_container(deps: &dyn ResizerDeps, pod: &Pod, resize: &Resize) -> Result<(), String> {
    if resize.shrinks_memory {
        check_memory_limit(deps.cri(), resize).await?;
    }
    let mut limits = resize.limits;
    if deps.cpu_manager().is_some()
        && cpu_manager::exclusive_cpus(deps.settings(), podsync::pod::uid(pod), &resize.name).is_some()
    {
        limits.cpu_quota = NO_QUOTA;
    }
    let container = podsync::pod::container(pod, &resize.name).unwrap_or_default();
    let linux = deps.cgroups().container_resources(pod, &container, limits);
    let request = UpdateContainerResourcesRequest { container_id: resize.id.clone(), linux: Some(linux) };
    let write_checkpoint = |resources: &ResourceRequirements, is_changing| {
        let record = ResizeCheckpoint { id: resize.id.clone(), resources: resources.clone(), is_changing };
        checkpoint::write(&deps.settings().pod_dir(podsync::pod::uid(pod)), &resize.name, &record)
    };
    write_checkpoint(&resize.before, true)?;
    deps.cri().update_container_resources(request).await.map_err(|error| error.to_string())?;
    write_checkpoint(&resize.resources, false)
}

/// Fails if the container uses more memory than its new limit, because the kernel would kill it.
async fn check_memory_limit(cri: &cri::Client, resize: &Resize) -> Result<(), String> {
    let request = ContainerStatsRequest { container_id: resize.id.clone() };
    let stats = cri.container_stats(request).await.map_err(|error| error.to_string())?.stats;
    let used = stats.and_then(|s| s.memory).and_then(|m| m.working_set_bytes).map_or(0, |bytes| bytes.value);
    if i64::try_from(used).unwrap_or(i64::MAX) < resize.limits.memory_bytes {
        return Ok(());
    }
    let limit = resize.limits.memory_bytes;
    Err(format!("attempting to set container memory limit ({limit}) below current usage ({used})"))
}
