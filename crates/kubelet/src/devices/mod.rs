//! A pod's devices: those that are counted, from device plugins, those of its ResourceClaims, and processors of its own.

pub mod claims;
pub mod counted;
pub mod cpus;

use cri::v1::{CdiDevice, ContainerConfig};
use k8s_openapi::api::core::v1::{Container, Pod};

use crate::context::Context;

/// Has all of them made ready, unless they are. The error is the reason and the message of an event.
pub async fn prepare(ctx: &Context, pod: &Pod, for_new_sandbox: bool) -> Result<(), (&'static str, String)> {
    counted::allocate(ctx, pod)
        .await
        .map_err(|why| ("FailedAllocateDevices", format!("Allocate failed due to {why}")))?;
    cpus::allocate(ctx, pod).await.map_err(|why| ("FailedAllocateDevices", format!("Allocate failed due to {why}")))?;
    let prepared = claims::prepare(ctx, pod, for_new_sandbox).await;
    prepared.map_err(|why| ("FailedPrepareDynamicResources", format!("Failed to prepare dynamic resources: {why}")))
}

/// Gives a container that is about to be made what has been made ready for it.
pub async fn equip(
    ctx: &Context,
    pod: &Pod,
    container: &Container,
    config: &mut ContainerConfig,
) -> Result<(), String> {
    cpus::equip(ctx, pod, &container.name, config);
    counted::equip(ctx, pod, container, config).await?;
    config.cdi_devices.extend(claims::devices(ctx, pod, container).into_iter().map(|name| CdiDevice { name }));
    config.cdi_devices.sort_by(|a, b| a.name.cmp(&b.name));
    config.cdi_devices.dedup();
    Ok(())
}

/// Gives back what takes no driver for that.
pub fn release(pod_dir: &std::path::Path) -> Result<(), String> {
    counted::release(pod_dir).and(cpus::release(pod_dir))
}
