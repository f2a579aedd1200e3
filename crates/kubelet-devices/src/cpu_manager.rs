//! Processors that containers have to themselves, under `cpuManagerPolicy: static`. All other containers share the rest, and are
//! moved whenever that changes.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context as _, ensure};
use cri::v1::{
    ContainerConfig, ContainerState, LinuxContainerResources, ListContainersRequest, UpdateContainerResourcesRequest,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::deps::{HasCri, HasLocks, HasSettings};
use kubelet_common::{accessors, dependencies};
use kubelet_config::fields::KubeletConfiguration;
use kubelet_config::settings::Settings;
use podsync::cpus::{self, Set, Topology};
use podsync::{labels, pod as spec};
use serde::{Deserialize, Serialize};

dependencies! {
    /// Dependencies of exclusive CPU assignment.
    pub trait CpuManagerDeps: HasCpuManager + HasCri + HasLocks + HasSettings {}
}

const CPUS: &str = "/sys/devices/system/cpu";
const NAME: &str = "all";

/// By container.
#[derive(Serialize, Deserialize)]
struct CpuAssignments(BTreeMap<String, Set>);

impl Checkpoint for CpuAssignments {
    const FOLDER: &str = "cpus";
}

pub struct CpuManager {
    topology: Topology,
    /// Never anybody's own, so that there are always some to share.
    reserved: Set,
    /// What the containers have been told, by id.
    told: tokio::sync::Mutex<HashMap<String, Set>>,
}

impl CpuManager {
    /// `None`: the policy is `none`.
    pub fn new(config: &KubeletConfiguration) -> anyhow::Result<Option<Self>> {
        if config.cpu_manager_policy == "none" {
            return Ok(None);
        }
        let read = |file: String| std::fs::read_to_string(format!("{CPUS}/{file}")).unwrap_or_default();
        let online = cpus::parse(&read("online".into())).with_context(|| format!("failed to read {CPUS}/online"))?;
        let number = |cpu: u32, of: &str| read(format!("cpu{cpu}/topology/{of}")).trim().parse().ok();
        let place = |cpu: u32| (number(cpu, "physical_package_id").unwrap_or(0), number(cpu, "core_id").unwrap_or(cpu));
        let topology: Topology = online.iter().map(|cpu| (*cpu, place(*cpu))).collect();
        let kept = [&config.kube_reserved, &config.system_reserved].into_iter().filter_map(|list| list.get("cpu"));
        let milli: i64 = kept.map(|text| podsync::quantity::milli(&Quantity(text.clone()))).sum();
        let named = cpus::parse(&config.reserved_system_cpus).filter(|set| !set.is_empty());
        let reserved = named.or_else(|| cpus::take(usize::try_from(milli).ok()?.div_ceil(1000), &online, &topology));
        let reserved = reserved
            .filter(|set| set.is_subset(&online))
            .context("not all reserved CPUs are online; check reservedSystemCPUs, kubeReserved and systemReserved")?;
        ensure!(
            !reserved.is_empty(),
            "cpuManagerPolicy: static requires reservedSystemCPUs, or cpu in kubeReserved or systemReserved"
        );
        Ok(Some(Self { topology, reserved, told: Default::default() }))
    }

    fn shared(&self, settings: &Settings) -> Set {
        let given = checkpoint::of_node::<CpuAssignments>(&settings.pods_dir());
        let taken: Set = given.into_iter().flat_map(|of| of.0.into_values().flatten()).collect();
        self.topology.keys().filter(|cpu| !taken.contains(cpu) || self.reserved.contains(cpu)).copied().collect()
    }
}

pub fn own(settings: &Settings, uid: &str, container: &str) -> Option<Set> {
    checkpoint::read::<CpuAssignments>(&settings.pod_dir(uid), NAME)?.0.remove(container)
}

pub fn release(pod_dir: &std::path::Path) -> Result<(), String> {
    checkpoint::remove::<CpuAssignments>(pod_dir, NAME)
}

pub async fn allocate(deps: &dyn CpuManagerDeps, pod: &Pod) -> Result<(), String> {
    let Some(processors) = deps.cpu_manager().filter(|_| cpus::is_exclusive(pod)) else { return Ok(()) };
    let (dir, _turn) = (deps.settings().pod_dir(spec::uid(pod)), deps.locks().take(CpuAssignments::FOLDER).await);
    if checkpoint::read::<CpuAssignments>(&dir, NAME).is_none() {
        let free = &processors.shared(deps.settings()) - &processors.reserved;
        let given = cpus::assign(pod, &free, &processors.topology);
        let given =
            given.ok_or_else(|| format!("not enough cpus available to satisfy request: available={}", free.len()))?;
        checkpoint::write(&dir, NAME, &CpuAssignments(given))?;
        confine(deps).await;
    }
    Ok(())
}

pub fn equip(
    settings: &Settings,
    cpu_manager: Option<&CpuManager>,
    pod: &Pod,
    container: &str,
    config: &mut ContainerConfig,
) {
    let resources = config.linux.as_mut().and_then(|linux| linux.resources.as_mut());
    let Some((processors, resources)) = cpu_manager.zip(resources) else { return };
    let own = own(settings, spec::uid(pod), container);
    if own.is_some() {
        // A quota would only throttle who has nobody to share with.
        resources.cpu_quota = 0;
    }
    resources.cpuset_cpus = cpus::format(&own.unwrap_or_else(|| processors.shared(settings)));
}

/// Moves the containers that share to the processors that are nobody's own. What fails is tried again the next time.
pub async fn confine(deps: &dyn CpuManagerDeps) {
    let Some(processors) = deps.cpu_manager() else { return };
    let mut told = processors.told.lock().await;
    let Ok(list) = deps.cri().list_containers(ListContainersRequest::default()).await else { return };
    let (shared, before) = (processors.shared(deps.settings()), std::mem::take(&mut *told));
    for container in list.containers.iter().filter(|container| container.state() == ContainerState::ContainerRunning) {
        let [Some(uid), Some(name)] = [labels::POD_UID, labels::CONTAINER_NAME].map(|key| container.labels.get(key))
        else {
            continue;
        };
        // One that ran before its pod was given processors is moved to its own.
        let due = own(deps.settings(), uid, name).unwrap_or_else(|| shared.clone());
        if before.get(&container.id) != Some(&due) {
            let linux = Some(LinuxContainerResources { cpuset_cpus: cpus::format(&due), ..Default::default() });
            let request = UpdateContainerResourcesRequest { container_id: container.id.clone(), linux };
            if let Err(error) = deps.cri().update_container_resources(request).await {
                tracing::warn!(%error, container = container.id, "failed to update container cpuset");
                continue;
            }
        }
        told.insert(container.id.clone(), due);
    }
}

accessors! {
    /// Provides the CPU manager, or `None` unless its policy is `static`.
    pub trait HasCpuManager { fn cpu_manager(&self) -> Option<&CpuManager>; }
}
