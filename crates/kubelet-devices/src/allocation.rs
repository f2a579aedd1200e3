//! A pod's devices: those that are counted, from device plugins, those of its ResourceClaims, and processors of its own.

use cri::v1::{CdiDevice, ContainerConfig};
use k8s_openapi::api::core::v1::{Container, Pod};
use kubelet_common::dependencies;

use crate::cpu_manager::{self, CpuManagerDeps};
use crate::device_manager::{self, DeviceManagerDeps};
use crate::dra::{self, DraDeps};

dependencies! {
    /// Dependencies of the allocation of all of a pod's devices.
    pub trait AllocationDeps: CpuManagerDeps + DeviceManagerDeps + DraDeps {}
}

/// Has all of them made ready, unless they are. The error is the reason and the message of an event.
pub async fn prepare(
    deps: &dyn AllocationDeps,
    pod: &Pod,
    for_new_sandbox: bool,
) -> Result<(), (&'static str, String)> {
    device_manager::allocate(deps, pod)
        .await
        .map_err(|why| ("FailedAllocateDevices", format!("Allocate failed due to {why}")))?;
    cpu_manager::allocate(deps, pod)
        .await
        .map_err(|why| ("FailedAllocateDevices", format!("Allocate failed due to {why}")))?;
    let prepared = dra::prepare(deps, pod, for_new_sandbox).await;
    prepared.map_err(|why| ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {why}")))
}

/// Gives a container that is about to be made what has been made ready for it.
pub async fn equip(
    deps: &dyn AllocationDeps,
    pod: &Pod,
    container: &Container,
    config: &mut ContainerConfig,
) -> Result<(), String> {
    cpu_manager::equip(deps.settings(), deps.cpu_manager(), pod, &container.name, config);
    device_manager::equip(deps.settings(), deps.plugins(), pod, container, config).await?;
    config.cdi_devices.extend(dra::devices(deps.settings(), pod, container).into_iter().map(|name| CdiDevice { name }));
    config.cdi_devices.sort_by(|a, b| a.name.cmp(&b.name));
    config.cdi_devices.dedup();
    Ok(())
}

/// Gives back what takes no driver for that.
pub fn release(pod_dir: &std::path::Path) -> Result<(), String> {
    device_manager::release(pod_dir).and(cpu_manager::release(pod_dir))
}
