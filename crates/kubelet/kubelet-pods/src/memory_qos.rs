//! Brings running pods in line with the memory QoS policy after a kubelet restart, without restarting them.
//!
//! A marker file records that a kubelet has set the cgroup files. Without a policy or the marker they are never written,
//! because an NRI plugin or another agent may own them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use cri::v1::{LinuxContainerResources, UpdateContainerResourcesRequest};
use kubelet_config::settings::Settings;
use kubelet_runtime::cgroups::Cgroups;
use podsync::memory_qos::Policy;
use podsync::resources::container_limits;

use crate::entry::PodEntry;
use crate::manager::Pods;
use crate::resizer::ResizerDeps;

const MAX_ATTEMPTS: usize = 10;
const RETRY_DELAY: Duration = Duration::from_secs(30);

fn marker_file_path(settings: &Settings) -> PathBuf {
    settings.root_dir.join("memory_qos_applied")
}

/// Makes `cgroups` enforce the policy, or reset what an earlier kubelet has enforced.
///
/// Fails if the marker cannot be created.
pub fn configure(cgroups: Cgroups, settings: &Settings, allocatable: i64) -> anyhow::Result<Cgroups> {
    let (marker, policy) = (marker_file_path(settings), settings.memory_qos);
    if policy == Policy::default() && !marker.exists() {
        return Ok(cgroups);
    }
    let cgroups = cgroups.with_memory_qos(policy, allocatable);
    if cgroups.memory_qos().is_none() {
        tracing::warn!("memoryReservationPolicy and memoryThrottlingFactor have no effect on cgroups v1");
    } else if !marker.exists() {
        std::fs::write(&marker, "").with_context(|| format!("failed to create {}", marker.display()))?;
    }
    Ok(cgroups)
}

/// Updates the pods that an earlier kubelet started, then returns.
pub async fn reconcile(deps: Arc<dyn ResizerDeps>, pods: Arc<Pods>) {
    let Some(policy) = deps.cgroups().memory_qos() else { return };
    pods.wait_for_sources().await;
    for _ in 0..MAX_ATTEMPTS {
        let Err(error) = update_all_pods(&*deps, &pods).await else {
            if policy == Policy::default() {
                // If the marker cannot be removed, the next kubelet only resets the files again.
                let _ = std::fs::remove_file(marker_file_path(deps.settings()));
            }
            return;
        };
        tracing::warn!(error = format!("{error:#}"), "failed to apply memory QoS to running pods");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn update_all_pods(deps: &dyn ResizerDeps, pods: &Pods) -> anyhow::Result<()> {
    for entry in pods.all() {
        entry.wait_for_first_sync().await;
    }
    deps.cgroups().set_burstable_shares(&pods.admitted_specs());
    deps.cgroups().sync_qos_cgroups().await?;
    let mut outcome = Ok(());
    for entry in pods.all() {
        outcome = outcome.and(update_pod(deps, &entry).await.with_context(|| format!("pod {}", entry.uid)));
    }
    outcome
}

async fn update_pod(deps: &dyn ResizerDeps, entry: &PodEntry) -> anyhow::Result<()> {
    let pod = entry.allocated_pod();
    if deps.cgroups().read_pod_file(&pod, "memory", "memory.min").is_some() {
        deps.cgroups().apply_memory_qos(&pod).await?;
    }
    for instance in entry.view().runtime.containers.iter().filter(|instance| instance.is_running()) {
        let Some(container) = podsync::pod::container(&pod, &instance.name) else { continue };
        let unified = deps.cgroups().memory_qos_files(&pod, &container, container_limits(&container).memory_bytes);
        // The runtime leaves the unset resources as they are.
        let linux = Some(LinuxContainerResources { unified, ..Default::default() });
        let request = UpdateContainerResourcesRequest { container_id: instance.id.clone(), linux };
        deps.cri().update_container_resources(request).await?;
    }
    Ok(())
}
