//! Allocates everything that a pod gets exclusively: device plugin devices, ResourceClaims, CPUs and pinned memory.

use cri::v1::{CdiDevice, ContainerConfig};
use k8s_openapi::api::core::v1::{Container, Pod};
use kubelet_common::dependencies;

use crate::dra::{self, DraDeps};
use crate::topology_manager::{self, AFFINITY_ERROR, SMT_ERROR, TopologyDeps};
use crate::{cpu_manager, device_manager, memory_manager};

dependencies! {
    /// Dependencies of the allocation of all of a pod's devices.
    pub trait AllocationDeps: DraDeps + TopologyDeps {}
}

/// Allocates and prepares whatever the pod does not have yet. The error is the reason and message of an event.
pub async fn prepare(
    deps: &dyn AllocationDeps,
    pod: &Pod,
    for_new_sandbox: bool,
) -> Result<(), (&'static str, String)> {
    topology_manager::allocate(deps, pod, for_new_sandbox).await?;
    let prepared = dra::prepare(deps, pod, for_new_sandbox).await;
    prepared.map_err(|why| ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {why}")))
}

/// Returns whether a reason from [`prepare`] fails the pod. Other errors are retried.
pub fn is_rejection(reason: &str) -> bool {
    [AFFINITY_ERROR, SMT_ERROR].contains(&reason)
}

/// Adds a container's allocated CPUs, memory and devices to its CRI configuration.
pub async fn configure_container(
    deps: &dyn AllocationDeps,
    pod: &Pod,
    container: &Container,
    config: &mut ContainerConfig,
) -> Result<(), String> {
    cpu_manager::configure_container(deps.settings(), deps.cpu_manager(), pod, &container.name, config);
    memory_manager::configure_container(deps.settings(), pod, &container.name, config);
    device_manager::configure_container(deps.settings(), deps.plugins(), pod, container, config).await?;
    config.cdi_devices.extend(dra::devices(deps.settings(), pod, container).into_iter().map(|name| CdiDevice { name }));
    config.cdi_devices.sort_by(|a, b| a.name.cmp(&b.name));
    config.cdi_devices.dedup();
    Ok(())
}

/// Releases the allocations that need no driver call, which are all but ResourceClaims.
pub fn release(pod_dir: &std::path::Path) -> Result<(), String> {
    device_manager::release(pod_dir).and(cpu_manager::release(pod_dir)).and(memory_manager::release(pod_dir))
}
