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
use crate::numa::{self, Machine, Mask, Step, sysfs};
use crate::plugins::Plugins;

dependencies! {
    /// Dependencies of NUMA-aligned allocation.
    pub trait TopologyDeps: CpuManagerDeps + DeviceManagerDeps {}
}

pub(crate) const AFFINITY_ERROR: &str = "TopologyAffinityError";
pub(crate) const SMT_ERROR: &str = "SMTAlignmentError";
/// Hints enumerate all subsets of the NUMA nodes.
const MAX_NUMA_NODES: usize = 16;

/// An event reason and message.
type Failure = (&'static str, String);

/// Reads the NUMA nodes if a policy needs them, and returns an empty plugin registry for this machine.
///
/// Fails if the machine has too many NUMA nodes, or `reservedMemory` does not match it.
pub fn discover(settings: &Settings) -> anyhow::Result<Plugins> {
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
        nodes: numa::union(nodes.keys().copied().map(numa::bit)),
        memory: memory_manager::capacity(settings, &nodes).context("reservedMemory")?,
        distances: nodes
            .into_iter()
            .filter(|_| options.prefer_closest)
            .map(|(id, node)| (id, node.distances))
            .collect(),
    };
    Ok(Plugins { numa, ..Plugins::default() })
}

fn retry(why: String) -> Failure {
    ("FailedAllocateDevices", format!("Allocate failed due to {why}"))
}

/// The resources that a pod still needs. They are locked in this order.
struct Pending<'a> {
    devices: Option<device_manager::Transaction<'a>>,
    cpus: Option<cpu_manager::Transaction<'a>>,
    memory: Option<memory_manager::Transaction<'a>>,
}

impl Pending<'_> {
    fn hints(&self, steps: &[Step<'_>], machine: &Machine) -> Result<Vec<Hints>, String> {
        let mut all = self.devices.as_ref().map_or(Ok(Vec::new()), |devices| devices.hints(steps, machine.nodes))?;
        all.extend(self.cpus.as_ref().map_or(Ok(None), |cpus| cpus.hints(steps))?);
        all.extend(self.memory.as_ref().map(|memory| memory.hints(steps)).transpose()?);
        Ok(all)
    }

    fn align(&self, steps: &[Step<'_>], policy: TopologyPolicy, machine: &Machine) -> Result<Mask, Failure> {
        hints::merge(policy, &self.hints(steps, machine).map_err(retry)?, &|mask| machine.distance(mask))
            .ok_or_else(|| (AFFINITY_ERROR, "Resources cannot be allocated with Topology locality".to_owned()))
    }

    async fn take(&mut self, step: Step<'_>, affinity: Mask, metrics: &Metrics) -> Result<(), String> {
        if let Some(cpus) = self.cpus.as_mut().filter(|_| cpu_manager::count(step.container) > 0) {
            metrics.cpu.count(cpus.take(step, affinity))?;
        }
        if let Some(memory) = &mut self.memory {
            metrics.memory.count(memory.take(step, affinity))?;
        }
        if let Some(devices) = &mut self.devices {
            devices.take(step, affinity).await?;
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
fn pinned(deps: &dyn TopologyDeps, pod: &Pod, steps: &[Step<'_>]) -> Mask {
    numa::union(steps.iter().flat_map(|step| {
        let name = &step.container.name;
        let cpus = deps.cpu_manager().zip(cpu_manager::exclusive_cpus(deps.settings(), spec::uid(pod), name));
        let memory = memory_manager::assigned(deps.settings(), pod, name).map(|block| block.nodes);
        cpus.into_iter().flat_map(|(manager, cpus)| manager.locations(&cpus)).chain(memory)
    }))
}

/// Allocates everything that the pod lacks, or nothing. A pod with a running sandbox is never rejected.
pub(crate) async fn allocate(deps: &dyn TopologyDeps, pod: &Pod, for_new_sandbox: bool) -> Result<(), Failure> {
    let (settings, machine, metrics) = (deps.settings(), &deps.plugins().numa, &deps.plugins().metrics);
    let mut pending = Pending {
        devices: device_manager::Transaction::begin(deps, pod).await,
        cpus: cpu_manager::Transaction::begin(deps, pod).await,
        memory: memory_manager::Transaction::begin(settings, deps.locks(), &machine.memory, pod).await,
    };
    if let Pending { devices: None, cpus: None, memory: None } = pending {
        return Ok(());
    }
    let (steps, policy) = (numa::steps(pod), settings.config.topology_manager_policy);
    if let Some(cpus) = pending.cpus.as_ref().filter(|_| for_new_sandbox) {
        cpus.check_full_cores(&steps).or_else(|why| metrics.cpu.count(Err((SMT_ERROR, why))))?;
    }
    let group_size = match settings.config.topology_manager_scope {
        TopologyScope::Container => 1,
        TopologyScope::Pod => usize::MAX,
    };
    for group in steps.chunks(group_size) {
        let affinity = match (policy, pinned(deps, pod, group)) {
            (TopologyPolicy::None, _) => 0,
            (_, 0) if for_new_sandbox => metrics.topology.count(pending.align(group, policy, machine))?,
            (_, 0) => pending.align(group, TopologyPolicy::BestEffort, machine)?,
            (_, nodes) => nodes,
        };
        for step in group {
            pending.take(*step, affinity, metrics).await.map_err(retry)?;
        }
    }
    pending.commit(&settings.pod_dir(spec::uid(pod))).map_err(retry)?;
    cpu_manager::reconcile(deps).await;
    Ok(())
}
