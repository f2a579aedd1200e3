//! Assigns exclusive CPUs under `cpuManagerPolicy: static`. All other containers share the remaining CPUs, and their
//! cpusets are updated whenever those change.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context as _, ensure};
use cri::v1::{
    ContainerConfig, ContainerState, LinuxContainerResources, ListContainersRequest, UpdateContainerResourcesRequest,
};
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::deps::{HasCri, HasLocks, HasSettings};
use kubelet_common::{accessors, dependencies};
use kubelet_config::fields::KubeletConfiguration;
use kubelet_config::resource_managers::CpuOptions;
use kubelet_config::settings::Settings;
use podsync::cpus::{self, CpuSet, Topology};
use podsync::{labels, pod as spec};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use crate::numa::cpus::Layout;
use crate::numa::hints::Hints;
use crate::numa::{self, ContainerEntry, Mask, sysfs};

dependencies! {
    /// Dependencies of exclusive CPU assignment.
    pub trait CpuManagerDeps: HasCpuManager + HasCri + HasLocks + HasSettings {}
}

const SYSFS_CPU_DIR: &str = "/sys/devices/system/cpu";
const CHECKPOINT_NAME: &str = "all";

/// A pod's exclusive CPUs, by container name.
#[derive(Serialize, Deserialize)]
struct CpuAssignments(BTreeMap<String, CpuSet>);

impl Checkpoint for CpuAssignments {
    const FOLDER: &str = "cpus";
}

pub struct CpuManager {
    layout: Layout,
    /// CPUs that are never assigned exclusively, so that the shared pool is never empty.
    reserved: CpuSet,
    /// The cpuset that was last applied to each container, by ID.
    applied: tokio::sync::Mutex<HashMap<String, CpuSet>>,
}

impl CpuManager {
    /// Returns `None` if the policy is `none`.
    pub fn new(config: &KubeletConfiguration) -> anyhow::Result<Option<Self>> {
        if config.cpu_manager_policy == "none" {
            return Ok(None);
        }
        let read = |file: String| std::fs::read_to_string(format!("{SYSFS_CPU_DIR}/{file}")).unwrap_or_default();
        let online =
            cpus::parse(&read("online".into())).with_context(|| format!("failed to read {SYSFS_CPU_DIR}/online"))?;
        let number = |cpu: u32, of: &str| read(format!("cpu{cpu}/topology/{of}")).trim().parse().ok();
        let location =
            |cpu: u32| (number(cpu, "physical_package_id").unwrap_or(0), number(cpu, "core_id").unwrap_or(cpu));
        let topology: Topology = online.iter().map(|cpu| (*cpu, location(*cpu))).collect();
        let reservations =
            [&config.kube_reserved, &config.system_reserved].into_iter().filter_map(|list| list.get("cpu"));
        let milli: i64 = reservations.map(|text| podsync::quantity::milli(&Quantity(text.clone()))).sum();
        let configured = cpus::parse(&config.reserved_system_cpus).filter(|set| !set.is_empty());
        let reserved =
            configured.or_else(|| cpus::select_cpus(usize::try_from(milli).ok()?.div_ceil(1000), &online, &topology));
        let reserved = reserved
            .filter(|set| set.is_subset(&online))
            .context("not all reserved CPUs are online; check reservedSystemCPUs, kubeReserved and systemReserved")?;
        ensure!(
            !reserved.is_empty(),
            "cpuManagerPolicy: static requires reservedSystemCPUs, or cpu in kubeReserved or systemReserved"
        );
        let options = CpuOptions::parse(&config.cpu_manager_policy_options)?;
        let mut nodes = BTreeMap::new();
        for (id, node) in sysfs::read() {
            nodes.extend(node.cpus.into_iter().map(|cpu| (cpu, numa::node_mask(id))));
        }
        let cache = |cpu: &u32| Some((*cpu, read(format!("cpu{cpu}/cache/index3/id")).trim().parse::<u64>().ok()?));
        let caches = online.iter().filter(|_| options.align_by_cache).filter_map(cache).collect();
        Ok(Some(Self {
            layout: Layout { cores: topology, nodes, caches, options },
            reserved,
            applied: Default::default(),
        }))
    }

    /// Returns the CPUs that can be assigned exclusively.
    pub(crate) fn allocatable(&self) -> CpuSet {
        self.layout.cores.keys().filter(|cpu| !self.reserved.contains(cpu)).copied().collect()
    }

    pub(crate) fn numa_nodes(&self, cpus: &CpuSet) -> Vec<Mask> {
        cpus.iter().map(|cpu| self.layout.node(*cpu)).collect()
    }

    fn shared_cpus(&self, settings: &Settings) -> CpuSet {
        let strict = self.layout.options.strict_reservation;
        shared_pool(&self.allocatable(), &self.reserved, &assigned_cpus(settings), strict)
    }

    fn free_cpus(&self, settings: &Settings) -> CpuSet {
        &self.allocatable() - &assigned_cpus(settings)
    }
}

fn assigned_cpus(settings: &Settings) -> CpuSet {
    let assignments = checkpoint::read_all_pods::<CpuAssignments>(&settings.pods_dir());
    assignments.into_iter().flat_map(|of| of.0.into_values().flatten()).collect()
}

/// Returns the CPUs that containers without exclusive CPUs share. A CPU that was assigned before it was reserved stays
/// exclusive. If nothing else is left, even strictly reserved CPUs are shared, because an empty cpuset means all CPUs.
fn shared_pool(allocatable: &CpuSet, reserved: &CpuSet, assigned: &CpuSet, strict: bool) -> CpuSet {
    let free = allocatable - assigned;
    let pool = if strict && !free.is_empty() { free } else { &free | &(reserved - assigned) };
    if pool.is_empty() { reserved.clone() } else { pool }
}

pub fn exclusive_cpus(settings: &Settings, uid: &str, container: &str) -> Option<CpuSet> {
    checkpoint::read::<CpuAssignments>(&settings.pod_dir(uid), CHECKPOINT_NAME)?.0.remove(container)
}

pub(crate) fn release(pod_dir: &std::path::Path) -> Result<(), String> {
    checkpoint::remove::<CpuAssignments>(pod_dir, CHECKPOINT_NAME)
}

/// The number of exclusive CPUs of a container in a Guaranteed pod.
pub(crate) fn exclusive_cpu_count(container: &Container) -> usize {
    cpus::integer_request(container).unwrap_or(0)
}

/// The allocation of one pod's CPUs. Other pods wait until it is committed or dropped.
pub(crate) struct CpuTransaction<'a> {
    manager: &'a CpuManager,
    free: CpuSet,
    /// The CPUs of the pod's earlier init containers, which later containers can reuse.
    reusable: CpuSet,
    assigned: BTreeMap<String, CpuSet>,
    _lock: OwnedMutexGuard<()>,
}

impl<'a> CpuTransaction<'a> {
    /// Returns `None` if the pod needs no exclusive CPUs or already has them.
    pub async fn begin(deps: &'a dyn CpuManagerDeps, pod: &Pod) -> Option<Self> {
        let manager = deps.cpu_manager().filter(|_| cpus::has_exclusive_cpus(pod))?;
        if checkpoint::read::<CpuAssignments>(&deps.settings().pod_dir(spec::uid(pod)), CHECKPOINT_NAME).is_some() {
            return None;
        }
        let _lock = deps.locks().lock(CpuAssignments::FOLDER).await;
        let free = manager.layout.usable_cpus(manager.free_cpus(deps.settings()));
        Some(Self { manager, free, reusable: CpuSet::new(), assigned: BTreeMap::new(), _lock })
    }

    /// Fails if `full-pcpus-only` is set and a container requests part of a core.
    pub(crate) fn check_full_cores(&self, entries: &[ContainerEntry<'_>]) -> Result<(), String> {
        let threads = self.manager.layout.granularity();
        let partial = entries
            .iter()
            .map(|entry| exclusive_cpu_count(entry.container))
            .find(|count| !count.is_multiple_of(threads));
        let Some(count) = partial else { return Ok(()) };
        Err(format!("SMT Alignment Error: requested {count} cpus not multiple cpus per core = {threads}"))
    }

    fn available(&self) -> usize {
        self.free.len() + self.reusable.len()
    }

    fn shortage_message(&self) -> String {
        format!("not enough cpus available to satisfy request: available={}", self.available())
    }

    /// Fails if the whole machine has too few free CPUs.
    pub fn hints(&self, entries: &[ContainerEntry<'_>]) -> Result<Option<Hints>, String> {
        let count = numa::peak_request(entries, |container| exclusive_cpu_count(container) as u64);
        if count > self.available() as u64 {
            return Err(self.shortage_message());
        }
        let all = Vec::from_iter(self.manager.layout.nodes.values().copied());
        let [free, reusable] = [&self.free, &self.reusable].map(|cpus| self.manager.numa_nodes(cpus));
        Ok((count > 0).then(|| Hints::for_cpus_or_devices(count, &all, &free, &reusable)))
    }

    pub fn assign_cpus(&mut self, entry: ContainerEntry<'_>, affinity: Mask) -> Result<(), String> {
        let Some(count) = cpus::integer_request(entry.container) else { return Ok(()) };
        let take = |count, from: &CpuSet| {
            self.manager.layout.take_with_affinity(count, from, affinity).ok_or_else(|| self.shortage_message())
        };
        let reused = take(count.min(self.reusable.len()), &self.reusable)?;
        let cpus = &reused | &take(count - reused.len(), &self.free)?;
        self.free = &self.free - &cpus;
        self.reusable = if entry.is_init { &self.reusable | &cpus } else { &self.reusable - &cpus };
        self.assigned.insert(entry.container.name.clone(), cpus);
        Ok(())
    }

    pub fn commit(self, pod_dir: &std::path::Path) -> Result<(), String> {
        checkpoint::write(pod_dir, CHECKPOINT_NAME, &CpuAssignments(self.assigned))
    }
}

pub(crate) fn configure_container(
    settings: &Settings,
    cpu_manager: Option<&CpuManager>,
    pod: &Pod,
    container: &str,
    config: &mut ContainerConfig,
) {
    let resources = config.linux.as_mut().and_then(|linux| linux.resources.as_mut());
    let Some((manager, resources)) = cpu_manager.zip(resources) else { return };
    let own = exclusive_cpus(settings, spec::uid(pod), container);
    if own.is_some() {
        // A CFS quota would needlessly throttle a container with exclusive CPUs.
        resources.cpu_quota = 0;
    }
    resources.cpuset_cpus = cpus::format(&own.unwrap_or_else(|| manager.shared_cpus(settings)));
}

/// Sets the cpuset of each running container to its exclusive CPUs or the shared pool. The next call retries failures.
pub async fn reconcile(deps: &dyn CpuManagerDeps) {
    let Some(manager) = deps.cpu_manager() else { return };
    let mut applied = manager.applied.lock().await;
    let Ok(list) = deps.cri().list_containers(ListContainersRequest::default()).await else { return };
    let (shared, before) = (manager.shared_cpus(deps.settings()), std::mem::take(&mut *applied));
    for container in list.containers.iter().filter(|container| container.state() == ContainerState::ContainerRunning) {
        let [Some(uid), Some(name)] = [labels::POD_UID, labels::CONTAINER_NAME].map(|key| container.labels.get(key))
        else {
            continue;
        };
        // A container that started before its pod got exclusive CPUs is moved to them.
        let wanted = exclusive_cpus(deps.settings(), uid, name).unwrap_or_else(|| shared.clone());
        if before.get(&container.id) != Some(&wanted) {
            let linux = Some(LinuxContainerResources { cpuset_cpus: cpus::format(&wanted), ..Default::default() });
            let request = UpdateContainerResourcesRequest { container_id: container.id.clone(), linux };
            if let Err(error) = deps.cri().update_container_resources(request).await {
                tracing::warn!(%error, container = container.id, "failed to update container cpuset");
                continue;
            }
        }
        applied.insert(container.id.clone(), wanted);
    }
}

accessors! {
    /// Provides the CPU manager, or `None` unless its policy is `static`.
    pub trait HasCpuManager { fn cpu_manager(&self) -> Option<&CpuManager>; }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newly_reserved_cpu_stays_exclusive() {
        let pool =
            |assigned: CpuSet, strict| Vec::from_iter(shared_pool(&[0, 2].into(), &[1].into(), &assigned, strict));
        assert_eq!(pool([1].into(), false), [0, 2]);
        assert_eq!(pool([2].into(), false), [0, 1]);
        assert_eq!(pool([2].into(), true), [0]);
        assert_eq!(pool([0, 2].into(), true), [1]);
    }
}
