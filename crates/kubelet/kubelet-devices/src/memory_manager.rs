//! Pins the memory and huge pages of Guaranteed pods to NUMA nodes, under `memoryManagerPolicy: Static`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, ensure};
use cri::v1::ContainerConfig;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_config::resource_managers::MemoryPolicy;
use kubelet_config::settings::Settings;
use podsync::eviction::Signal;
use podsync::qos::{self, Qos};
use podsync::resize::ResizeRequest;
use podsync::resources::HUGE_PAGES;
use podsync::{Reason, cpus, pod as spec, quantity};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use crate::numa::hints::Hints;
use crate::numa::memory::{Amounts, Capacity, MEMORY, MemoryBlock, Pool};
use crate::numa::sysfs::Node;
use crate::numa::{self, ContainerEntry, Mask};

const CHECKPOINT_NAME: &str = "all";
const INSUFFICIENT_MEMORY: &str = "no NUMA nodes with enough memory available";

#[derive(Deserialize, Serialize)]
struct PodMemory(Vec<MemoryBlock>);

impl Checkpoint for PodMemory {
    const FOLDER: &str = "memory";
}

fn read_checkpoint(settings: &Settings, pod: &Pod) -> Option<PodMemory> {
    checkpoint::read(&settings.pod_dir(spec::uid(pod)), CHECKPOINT_NAME)
}

fn is_enabled(settings: &Settings) -> bool {
    settings.config.memory_manager_policy == MemoryPolicy::Static
}

/// As upstream, pods with pod-level resources are not pinned.
fn needs_pinning(settings: &Settings, pod: &Pod) -> bool {
    let pod_level = pod.spec.iter().flat_map(|spec| &spec.resources);
    is_enabled(settings)
        && qos::class(pod) == Qos::Guaranteed
        && pod_level.flat_map(|resources| resources.requests.iter().chain(&resources.limits)).all(BTreeMap::is_empty)
}

/// Returns each NUMA node's memory minus `reservedMemory`, or nothing under the `None` policy. The reservations must
/// add up to the difference between the node's capacity and its allocatable memory.
pub(crate) fn capacity(settings: &Settings, nodes: &BTreeMap<u32, Node>) -> anyhow::Result<Capacity> {
    if !is_enabled(settings) {
        return Ok(Capacity::new());
    }
    let config = &settings.config;
    let bytes = |text: &String| quantity::value(&Quantity(text.clone())).unsigned_abs();
    let mut capacity: Capacity = nodes.iter().map(|(id, node)| (*id, node.memory.clone())).collect();
    let threshold =
        settings.eviction.hard_threshold(Signal::MemoryAvailable, capacity.values().flat_map(Amounts::values).sum());
    let daemons = [&config.kube_reserved, &config.system_reserved].into_iter().filter_map(|list| list.get(MEMORY));
    let expected = daemons.map(bytes).fold(threshold, u64::saturating_add);
    let mut total = 0;
    for reservation in &config.reserved_memory {
        let id = reservation.numa_node;
        let node = capacity.get_mut(&id).with_context(|| format!("NUMA node {id} does not exist on this machine"))?;
        for (name, text) in &reservation.limits {
            ensure!(name == MEMORY, "{name} cannot be reserved, because node allocatable includes all huge pages");
            let left = node.entry(name.clone()).or_default();
            *left = left.checked_sub(bytes(text)).with_context(|| format!("NUMA node {id} has less than {text}"))?;
            total += bytes(text);
        }
    }
    ensure!(
        total == expected && total > 0,
        "the total of {total} bytes must be positive and equal the {expected} bytes of memory in kubeReserved, \
         systemReserved and evictionHard"
    );
    Ok(capacity)
}

/// Returns a container's memory and huge page requests. A missing request defaults to the limit.
fn request(container: &Container) -> Amounts {
    let lists = container.resources.iter().flat_map(|resources| resources.limits.iter().chain(&resources.requests));
    let memory = lists.flatten().filter(|(name, _)| *name == MEMORY || name.starts_with(HUGE_PAGES));
    memory.map(|(name, amount)| (name.clone(), quantity::value(amount).unsigned_abs())).collect()
}

/// Returns the reason to refuse a resize that would change pinned memory.
pub fn check_resize(settings: &Settings, resize_request: &ResizeRequest) -> Option<Reason> {
    let requests =
        |pod: &Pod| Vec::from_iter(numa::containers_in_start_order(pod).iter().map(|entry| request(entry.container)));
    let message = r#"Resize is infeasible for Guaranteed Pods alongside Memory Manager policy "Static""#;
    (needs_pinning(settings, &resize_request.allocated)
        && requests(&resize_request.allocated) != requests(&resize_request.desired))
    .then(|| Reason::new("Infeasible", message))
}

pub(crate) fn assigned_memory(settings: &Settings, pod: &Pod, container: &str) -> Option<MemoryBlock> {
    let blocks = is_enabled(settings).then(|| read_checkpoint(settings, pod))??.0;
    blocks.into_iter().find(|block| block.container == container)
}

pub(crate) fn configure_container(settings: &Settings, pod: &Pod, container: &str, config: &mut ContainerConfig) {
    let resources = config.linux.as_mut().and_then(|linux| linux.resources.as_mut());
    if let Some((block, resources)) = assigned_memory(settings, pod, container).zip(resources) {
        resources.cpuset_mems = cpus::format(&numa::nodes(block.nodes).collect());
    }
}

pub(crate) fn release(pod_dir: &Path) -> Result<(), String> {
    checkpoint::remove::<PodMemory>(pod_dir, CHECKPOINT_NAME)
}

/// The allocation of one pod's memory. Other pods wait until it is committed or dropped.
pub(crate) struct MemoryTransaction<'a> {
    pool: Pool<'a>,
    _lock: OwnedMutexGuard<()>,
}

impl<'a> MemoryTransaction<'a> {
    /// Returns `None` if the pod needs no pinned memory or already has it.
    pub async fn begin(settings: &Settings, locks: &KeyedMutex, capacity: &'a Capacity, pod: &Pod) -> Option<Self> {
        if !needs_pinning(settings, pod) || read_checkpoint(settings, pod).is_some() {
            return None;
        }
        let _lock = locks.lock(PodMemory::FOLDER).await;
        let others =
            checkpoint::read_all_pods::<PodMemory>(&settings.pods_dir()).into_iter().map(|blocks| blocks.0).collect();
        Some(Self { pool: Pool { capacity, others, own: Vec::new() }, _lock })
    }

    /// Fails if the whole machine has too little free memory.
    pub fn hints(&self, entries: &[ContainerEntry<'_>]) -> Result<Hints, String> {
        let names: BTreeSet<_> = entries.iter().flat_map(|entry| request(entry.container).into_keys()).collect();
        let peak = |name: &str| numa::peak_request(entries, |container| request(container).remove(name).unwrap_or(0));
        let total = names.iter().map(|name| (name.clone(), peak(name))).collect();
        self.pool.has_room(&total, Mask::MAX).then(|| self.pool.hints(&total)).ok_or(INSUFFICIENT_MEMORY.to_owned())
    }

    pub fn assign_memory(&mut self, entry: ContainerEntry<'_>, affinity: Mask) -> Result<(), String> {
        let amounts = request(entry.container);
        let nodes = self.pool.choose_numa_nodes(&amounts, affinity).ok_or(INSUFFICIENT_MEMORY)?;
        self.pool.own.push(MemoryBlock {
            container: entry.container.name.clone(),
            nodes,
            amounts,
            is_init: entry.is_init,
        });
        Ok(())
    }

    pub fn commit(self, pod_dir: &Path) -> Result<(), String> {
        checkpoint::write(pod_dir, CHECKPOINT_NAME, &PodMemory(self.pool.own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_memory_must_match_the_machine_and_node_allocatable() {
        let node = |id| (id, Node { cpus: [].into(), memory: [(MEMORY.into(), 100)].into(), distances: [].into() });
        let left = |reserved: &str| {
            let line = format!(
                "kubelet --fail-swap-on=false --memory-manager-policy=Static --kube-reserved=memory=10
                 --eviction-hard=memory.available<10% --reserved-memory={reserved}"
            );
            let settings = Settings::load(&clap::Parser::parse_from(line.split_whitespace())).expect("valid flags");
            capacity(&settings, &[node(0), node(1)].into()).map(|left| [left[&0][MEMORY], left[&1][MEMORY]])
        };
        assert_eq!(left("0:memory=25;1:memory=5").ok(), Some([75, 95]));
        for (reserved, expected) in
            [("", "equal the 30 bytes"), ("2:memory=30", "does not exist"), ("0:memory=101", "has less than")]
        {
            assert!(left(reserved).is_err_and(|error| error.to_string().contains(expected)), "{reserved}");
        }
    }
}
