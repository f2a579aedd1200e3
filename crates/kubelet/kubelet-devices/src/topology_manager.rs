//! Allocates a pod's devices, CPUs and memory together, on the NUMA nodes that `topologyManagerPolicy` selects.

use anyhow::{Context as _, ensure};
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::dependencies;
use kubelet_config::resource_managers::{MemoryPolicy, TopologyOptions, TopologyPolicy, TopologyScope};
use kubelet_config::settings::Settings;
use podsync::pod as spec;

use crate::cpu_manager::{self, CpuManagerDeps};
use crate::device_manager::{self, DeviceManagerDeps};
use crate::memory_manager;
use crate::metrics::Metrics;
use crate::numa::hints::{self, Hints};
use crate::numa::{self, ContainerEntry, Machine, Mask, sysfs};
use crate::plugins::Plugins;

dependencies! {
    /// Dependencies of NUMA-aligned allocation.
    pub trait TopologyDeps: CpuManagerDeps + DeviceManagerDeps {}
}

pub(crate) const AFFINITY_ERROR: &str = "TopologyAffinityError";
pub(crate) const SMT_ERROR: &str = "SMTAlignmentError";
/// The number is limited because topology hints enumerate all subsets of the NUMA nodes.
const MAX_NUMA_NODES: usize = 16;

/// An event reason and message.
type Failure = (&'static str, String);

/// Reads the NUMA nodes if a policy needs them, and returns an empty plugin registry for this machine.
///
/// Fails if the machine has too many NUMA nodes, or `reservedMemory` does not match it.
pub fn discover_topology(settings: &Settings) -> anyhow::Result<Plugins> {
    let config = &settings.config;
    let aligns = config.topology_manager_policy != TopologyPolicy::None;
    if !aligns && config.memory_manager_policy == MemoryPolicy::None {
        return Ok(Plugins::default());
    }
    let (nodes, options) = (sysfs::read(), TopologyOptions::parse(&config.topology_manager_policy_options)?);
    ensure!(
        nodes.len() <= MAX_NUMA_NODES && nodes.keys().all(|id| *id < Mask::BITS),
        "topologyManagerPolicy and memoryManagerPolicy support at most {MAX_NUMA_NODES} NUMA nodes, with IDs below 64"
    );
    ensure!(
        !aligns || nodes.len() <= options.max_numa_nodes,
        "topologyManagerPolicy: this machine has {} NUMA nodes; raise the option max-allowable-numa-nodes",
        nodes.len()
    );
    let numa = Machine {
        nodes: numa::union(nodes.keys().copied().map(numa::node_mask)),
        memory: memory_manager::capacity(settings, &nodes).context("reservedMemory")?,
        distances: nodes
            .into_iter()
            .filter(|_| options.prefer_closest)
            .map(|(id, node)| (id, node.distances))
            .collect(),
    };
    Ok(Plugins { numa, ..Plugins::default() })
}

fn retryable_failure(why: String) -> Failure {
    ("FailedAllocateDevices", format!("Allocate failed due to {why}"))
}

/// The resources that a pod still needs. They are locked in this order.
struct PendingAllocation<'a> {
    devices: Option<device_manager::DeviceTransaction<'a>>,
    cpus: Option<cpu_manager::CpuTransaction<'a>>,
    memory: Option<memory_manager::MemoryTransaction<'a>>,
}

impl PendingAllocation<'_> {
    fn hints(&self, entries: &[ContainerEntry<'_>], machine: &Machine) -> Result<Vec<Hints>, String> {
        let mut all = self.devices.as_ref().map_or(Ok(Vec::new()), |devices| devices.hints(entries, machine.nodes))?;
        all.extend(self.cpus.as_ref().map_or(Ok(None), |cpus| cpus.hints(entries))?);
        all.extend(self.memory.as_ref().map(|memory| memory.hints(entries)).transpose()?);
        Ok(all)
    }

    fn choose_affinity(
        &self,
        entries: &[ContainerEntry<'_>],
        policy: TopologyPolicy,
        machine: &Machine,
    ) -> Result<Mask, Failure> {
        hints::merge(policy, &self.hints(entries, machine).map_err(retryable_failure)?, &|mask| machine.distance(mask))
            .ok_or_else(|| (AFFINITY_ERROR, "Resources cannot be allocated with Topology locality".to_owned()))
    }

    async fn take(&mut self, entry: ContainerEntry<'_>, affinity: Mask, metrics: &Metrics) -> Result<(), String> {
        if let Some(cpus) = self.cpus.as_mut().filter(|_| cpu_manager::exclusive_cpu_count(entry.container) > 0) {
            metrics.cpu.count(cpus.assign_cpus(entry, affinity))?;
        }
        if let Some(memory) = &mut self.memory {
            metrics.memory.count(memory.assign_memory(entry, affinity))?;
        }
        if let Some(devices) = &mut self.devices {
            devices.assign_devices(entry, affinity).await?;
        }
        Ok(())
    }

    fn commit(self, pod_dir: &std::path::Path) -> Result<(), String> {
        self.cpus.map_or(Ok(()), |cpus| cpus.commit(pod_dir))?;
        self.memory.map_or(Ok(()), |memory| memory.commit(pod_dir))?;
        self.devices.map_or(Ok(()), |devices| devices.commit(pod_dir))
    }
}

/// The NUMA nodes of the CPUs and memory that the containers already have. Unlike devices, these survive a reboot.
fn pinned_numa_nodes(deps: &dyn TopologyDeps, pod: &Pod, entries: &[ContainerEntry<'_>]) -> Mask {
    numa::union(entries.iter().flat_map(|entry| {
        let name = &entry.container.name;
        let cpus = deps.cpu_manager().zip(cpu_manager::exclusive_cpus(deps.settings(), spec::uid(pod), name));
        let memory = memory_manager::assigned_memory(deps.settings(), pod, name).map(|block| block.nodes);
        cpus.into_iter().flat_map(|(manager, cpus)| manager.numa_nodes(&cpus)).chain(memory)
    }))
}

/// Allocates everything that the pod lacks, or nothing. A pod with a running sandbox is never rejected.
pub(crate) async fn allocate(deps: &dyn TopologyDeps, pod: &Pod, for_new_sandbox: bool) -> Result<(), Failure> {
    let (settings, machine, metrics) = (deps.settings(), &deps.plugins().numa, &deps.plugins().metrics);
    let mut pending = PendingAllocation {
        devices: device_manager::DeviceTransaction::begin(deps, pod).await,
        cpus: cpu_manager::CpuTransaction::begin(deps, pod).await,
        memory: memory_manager::MemoryTransaction::begin(settings, deps.locks(), &machine.memory, pod).await,
    };
    if let PendingAllocation { devices: None, cpus: None, memory: None } = pending {
        return Ok(());
    }
    let (entries, policy) = (numa::containers_in_start_order(pod), settings.config.topology_manager_policy);
    if let Some(cpus) = pending.cpus.as_ref().filter(|_| for_new_sandbox) {
        cpus.check_full_cores(&entries).or_else(|why| metrics.cpu.count(Err((SMT_ERROR, why))))?;
    }
    let group_size = match settings.config.topology_manager_scope {
        TopologyScope::Container => 1,
        TopologyScope::Pod => usize::MAX,
    };
    for group in entries.chunks(group_size) {
        let affinity = match (policy, pinned_numa_nodes(deps, pod, group)) {
            (TopologyPolicy::None, _) => 0,
            (_, 0) if for_new_sandbox => metrics.topology.count(pending.choose_affinity(group, policy, machine))?,
            (_, 0) => pending.choose_affinity(group, TopologyPolicy::BestEffort, machine)?,
            (_, nodes) => nodes,
        };
        for entry in group {
            pending.take(*entry, affinity, metrics).await.map_err(retryable_failure)?;
        }
    }
    pending.commit(&settings.pod_dir(spec::uid(pod))).map_err(retryable_failure)?;
    cpu_manager::reconcile(deps).await;
    Ok(())
}
