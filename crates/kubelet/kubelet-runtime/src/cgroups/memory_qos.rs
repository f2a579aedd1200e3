//! Applies a [`Policy`] to the cgroups of pods and their ancestors. The runtime applies it to containers.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{Container, Pod};
use kubelet_config::fields::Driver;
use parking_lot::Mutex;
use podsync::memory_qos::{CgroupValues, Policy};

use super::files::Hierarchy;
use super::{BURSTABLE, Cgroups, GUARANTEED, driver_path, slices};

pub(super) struct MemoryQos {
    policy: Policy,
    /// The node's allocatable memory in bytes.
    allocatable: i64,
    /// The values that `kubepods` and the Burstable cgroup need. While this is `None`, the pods are not known yet, and
    /// nothing is written.
    wanted: Mutex<Option<[CgroupValues; 2]>>,
    applied: Mutex<Option<[CgroupValues; 2]>>,
}

impl Cgroups {
    /// Manages `memory.min`, `memory.low` and `memory.high`, unless the node has cgroups v1. The default policy resets
    /// them. `allocatable` is the node's allocatable memory in bytes.
    #[must_use]
    pub fn with_memory_qos(self, policy: Policy, allocatable: i64) -> Self {
        let state = MemoryQos { policy, allocatable, wanted: Mutex::default(), applied: Mutex::default() };
        Self { memory_qos: matches!(self.hierarchy, Hierarchy::V2).then_some(state), ..self }
    }

    /// Returns the policy, if this kubelet manages the files of memory QoS.
    pub fn memory_qos(&self) -> Option<Policy> {
        self.memory_qos.as_ref().map(|state| state.policy)
    }

    /// Returns a container's memory QoS files for CRI's `unified` field. `limit` is 0 if it has none.
    pub fn memory_qos_files(&self, pod: &Pod, container: &Container, limit: i64) -> HashMap<String, String> {
        let values = self.memory_qos.iter().map(|it| it.policy.container_values(pod, container, limit, it.allocatable));
        values.flat_map(CgroupValues::files).map(|(file, value)| (file.to_owned(), value)).collect()
    }

    /// Updates the memory QoS files of a pod's cgroup, which must have been created.
    ///
    /// Fails if the kernel or systemd refuses the values.
    pub async fn apply_memory_qos(&self, pod: &Pod) -> anyhow::Result<()> {
        let Some(state) = &self.memory_qos else { return Ok(()) };
        self.set_memory_values(&self.pod_path(pod), state.policy.pod_values(pod)).await
    }

    pub(super) fn count_memory_requests(&self, pods: &[Arc<Pod>]) {
        if let Some(state) = &self.memory_qos {
            *state.wanted.lock() = Some(state.policy.qos_cgroup_values(pods.iter().map(AsRef::as_ref)));
        }
    }

    /// Writes the values of `kubepods` and the Burstable cgroup if they have changed, and always at the first sync.
    pub(super) async fn sync_ancestor_protection(&self, is_first_sync: bool) -> anyhow::Result<()> {
        let Some(state) = &self.memory_qos else { return Ok(()) };
        let (wanted, applied) = (*state.wanted.lock(), state.applied.lock().take());
        if is_first_sync || wanted != applied {
            for (class, values) in [GUARANTEED, BURSTABLE].into_iter().zip(wanted.into_iter().flatten()) {
                self.set_memory_values(&self.qos_path(class), values).await?;
            }
        }
        *state.applied.lock() = wanted;
        Ok(())
    }

    async fn set_memory_values(&self, group: &str, values: CgroupValues) -> anyhow::Result<()> {
        let driver = *self.driver.lock();
        let path = driver_path(driver, group);
        match driver {
            _ if !self.per_qos => Ok(()),
            // systemd would overwrite the files when it reloads.
            Driver::Systemd => Box::pin(slices::set_memory_values(&path, values)).await,
            Driver::Cgroupfs => values.files().into_iter().try_for_each(|(name, value)| {
                let file = self.hierarchy.file("memory", &path, name);
                std::fs::write(&file, value).with_context(|| format!("failed to write cgroup file {}", file.display()))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use kubelet_config::fields::KubeletConfiguration;
    use podsync::resources::Limits;

    use super::*;

    #[tokio::test]
    async fn only_a_managed_cgroups_v2_node_sends_the_files_to_the_runtime() {
        let high = |hierarchy, policy: Option<Policy>| {
            let cri = cri::Client::new("/absent.sock").expect("a socket path");
            let mut cgroups = Cgroups { hierarchy, ..Cgroups::new(&KubeletConfiguration::default(), cri, 1000, 1000) };
            if let Some(policy) = policy {
                cgroups = cgroups.with_memory_qos(policy, 1000);
            }
            cgroups
                .container_resources(&Pod::default(), &Container::default(), Limits::default())
                .unified
                .remove("memory.high")
        };
        let throttling = Policy { throttling_factor: Some(0.5), ..Policy::default() };
        assert_eq!(high(Hierarchy::V2, Some(throttling)).as_deref(), Some("500"));
        assert_eq!(high(Hierarchy::V2, Some(Policy::default())).as_deref(), Some("max"));
        assert_eq!(high(Hierarchy::V2, None), None);
        assert_eq!(high(Hierarchy::V1(Vec::new()), Some(throttling)), None);
    }
}
