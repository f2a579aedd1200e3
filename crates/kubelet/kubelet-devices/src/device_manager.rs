//! Allocates the devices of device plugins. A device belongs to a pod as long as the pod's checkpoint lists it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cri::v1::{CdiDevice, ContainerConfig, Device, KeyValue, Mount};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceHealth, ResourceStatus};
use kubelet_common::checkpoint::{self, BOOT_ID, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasLocks, HasSettings};
use kubelet_config::settings::Settings;
use podsync::devices::{DeviceRequest, requests, select_devices};
use podsync::pod as spec;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use crate::dra;
use crate::numa::hints::Hints;
use crate::numa::{self, ContainerEntry, Mask};
use crate::plugins::device_plugin::Plugin;
use crate::plugins::wire::device::{
    AllocateRequest, ContainerAllocateRequest, ContainerAllocateResponse, ContainerPreferredAllocationRequest,
    PreStartContainerRequest, PreferredAllocationRequest,
};
use crate::plugins::{HasPlugins, Plugins, call};

dependencies! {
    /// Dependencies of device allocation through device plugins.
    pub trait DeviceManagerDeps: HasLocks + HasPlugins + HasSettings {}
}

const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const CHECKPOINT_NAME: &str = "all";

/// The checkpoint of one pod's devices. After a reboot the devices may have changed, so they are allocated again.
#[derive(Serialize, Deserialize)]
struct PodDevices {
    boot: String,
    all: Vec<ContainerDevices>,
}

#[derive(Serialize, Deserialize)]
struct ContainerDevices {
    container: String,
    resource: String,
    ids: Vec<String>,
    #[serde(rename = "how")]
    allocate_response: ContainerAllocateResponse,
    /// Whether the plugin requires `PreStartContainer`. If not, the container can restart while the plugin is down.
    #[serde(rename = "is_announced")]
    requires_pre_start: bool,
}

impl Checkpoint for PodDevices {
    const FOLDER: &str = "devices";
}

fn read_allocations(settings: &Settings, pod: &Pod) -> Option<Vec<ContainerDevices>> {
    let allocations: PodDevices = checkpoint::read(&settings.pod_dir(spec::uid(pod)), CHECKPOINT_NAME)?;
    (allocations.boot == *BOOT_ID).then_some(allocations.all)
}

/// Adds the device health that device plugins and DRA drivers report to each container's status (KEP-4680).
pub fn add_device_health(settings: &Settings, plugins: &Plugins, pod: &Pod, status: &mut PodStatus) {
    let allocations = if requests(pod).is_empty() { None } else { read_allocations(settings, pod) };
    let resource_status = |allocation: &ContainerDevices| {
        let known =
            plugins.devices.get(&allocation.resource).filter(|resource| resource.plugin.is_some()).unwrap_or_default();
        let one = |id: &String| {
            let health =
                known.devices.get(id).map_or("Unknown", |is_healthy| if *is_healthy { "Healthy" } else { "Unhealthy" });
            ResourceHealth { resource_id: id.clone(), health: Some(health.into()), ..Default::default() }
        };
        ResourceStatus { name: allocation.resource.clone(), resources: Some(allocation.ids.iter().map(one).collect()) }
    };
    for container in status.container_statuses.iter_mut().chain(&mut status.init_container_statuses).flatten() {
        let own = allocations.iter().flatten().filter(|it| it.container == container.name);
        let mut own = Vec::from_iter(own.map(resource_status));
        own.extend(dra::health(settings, plugins, pod, &container.name));
        container.allocated_resources_status = Some(own).filter(|own| !own.is_empty());
    }
}

/// The device IDs of a container, by resource name.
pub(crate) fn assigned_devices(settings: &Settings, pod: &Pod, container: &str) -> Vec<(String, Vec<String>)> {
    let own =
        read_allocations(settings, pod).into_iter().flatten().filter(|allocation| allocation.container == container);
    own.map(|allocation| (allocation.resource, allocation.ids)).collect()
}

pub(crate) fn release(pod_dir: &std::path::Path) -> Result<(), String> {
    checkpoint::remove::<PodDevices>(pod_dir, CHECKPOINT_NAME)
}

/// The devices of one resource that a pod can use.
#[derive(Default)]
struct DevicePool {
    plugin: Option<Arc<Plugin>>,
    locations: BTreeMap<String, Mask>,
    free: Vec<String>,
    /// The devices of the pod's earlier init containers, which later containers can reuse.
    reusable: Vec<String>,
}

impl DevicePool {
    fn location(&self, id: &str) -> Mask {
        self.locations.get(id).copied().unwrap_or(0)
    }

    /// Returns the plugin if it is registered and has `count` devices left.
    fn check_available(&self, name: &str, count: u64) -> Result<&Plugin, String> {
        let plugin = self.plugin.as_deref().ok_or_else(|| format!("the device plugin for {name} is not registered"))?;
        let available = (self.free.len() + self.reusable.len()) as u64;
        (count <= available).then_some(plugin).ok_or_else(|| {
            format!("requested number of devices unavailable for {name}. Requested: {count}, Available: {available}")
        })
    }

    /// Returns the devices that must be used, and those from which the rest is chosen.
    fn candidates(&self, count: usize, affinity: Mask) -> (Vec<String>, Vec<String>) {
        let (near, far): (Vec<_>, Vec<_>) = self.free.iter().cloned().partition(|id| self.location(id) & affinity != 0);
        if self.reusable.len() + near.len() >= count {
            (self.reusable.clone(), near)
        } else {
            ([self.reusable.clone(), near].concat(), far)
        }
    }
}

/// The allocation of one pod's devices. Other pods wait until it is committed or dropped.
pub(crate) struct DeviceTransaction<'a> {
    requests: Vec<DeviceRequest<'a>>,
    pools: BTreeMap<&'a str, DevicePool>,
    allocations: Vec<ContainerDevices>,
    _lock: OwnedMutexGuard<()>,
}

impl<'a> DeviceTransaction<'a> {
    /// Returns `None` if the pod needs no devices or already has them.
    pub async fn begin(deps: &dyn DeviceManagerDeps, pod: &'a Pod) -> Option<Self> {
        let (mut requests, resources) = (requests(pod), &deps.plugins().devices);
        let claimed = api::extended::status(pod).map_or(&[][..], |status| &status.request_mappings);
        requests.retain(|request| claimed.iter().all(|mapping| mapping.resource_name != request.resource));
        requests.retain(|request| resources.get(request.resource).is_some());
        if requests.is_empty() || read_allocations(deps.settings(), pod).is_some() {
            return None;
        }
        let _lock = deps.locks().lock(PodDevices::FOLDER).await;
        let others = checkpoint::read_all_pods::<PodDevices>(&deps.settings().pods_dir());
        let pool = |name: &str| {
            let allocations = others.iter().filter(|of| of.boot == *BOOT_ID).flat_map(|of| &of.all);
            let taken = BTreeSet::from_iter(allocations.filter(|it| it.resource == name).flat_map(|it| &it.ids));
            let resource = resources.get(name).unwrap_or_default();
            let free = resource.devices.into_iter().filter(|(id, healthy)| *healthy && !taken.contains(id));
            let free = free.map(|(id, _)| id).collect();
            DevicePool { plugin: resource.plugin, locations: resource.locations, free, reusable: Vec::new() }
        };
        let pools = requests.iter().map(|request| (request.resource, pool(request.resource))).collect();
        Some(Self { requests, pools, allocations: Vec::new(), _lock })
    }

    /// Returns hints for each resource with devices on the NUMA nodes in `machine`. Fails if too few devices are free.
    pub fn hints(&self, entries: &[ContainerEntry<'_>], machine: Mask) -> Result<Vec<Hints>, String> {
        let mut hints = Vec::new();
        for (name, pool) in &self.pools {
            let count = numa::peak_request(entries, |container| {
                let request = self.requests.iter().find(|it| it.resource == *name && it.container == container.name);
                request.map_or(0, |request| request.count as u64)
            });
            pool.check_available(name, count)?;
            let all = Vec::from_iter(pool.locations.values().map(|location| location & machine));
            let locate = |ids: &[String]| Vec::from_iter(ids.iter().map(|id| pool.location(id) & machine));
            if count > 0 && all.iter().any(|location| *location != 0) {
                hints.push(Hints::for_cpus_or_devices(count, &all, &locate(&pool.free), &locate(&pool.reusable)));
            }
        }
        Ok(hints)
    }

    pub async fn assign_devices(&mut self, entry: ContainerEntry<'_>, affinity: Mask) -> Result<(), String> {
        for request in &self.requests {
            if request.container != entry.container.name {
                continue;
            }
            let pool = self.pools.entry(request.resource).or_default();
            let allocation = Box::pin(allocate(pool, request, affinity)).await?;
            pool.free.retain(|id| !allocation.ids.contains(id));
            pool.reusable.retain(|id| !allocation.ids.contains(id));
            pool.reusable.extend(allocation.ids.iter().filter(|_| request.is_init).cloned());
            self.allocations.push(allocation);
        }
        Ok(())
    }

    pub fn commit(self, pod_dir: &std::path::Path) -> Result<(), String> {
        checkpoint::write(pod_dir, CHECKPOINT_NAME, &PodDevices { boot: BOOT_ID.clone(), all: self.allocations })
    }
}

async fn allocate(pool: &DevicePool, request: &DeviceRequest<'_>, affinity: Mask) -> Result<ContainerDevices, String> {
    let (name, count) = (request.resource, request.count);
    let plugin = pool.check_available(name, count as u64)?;
    let (required, optional) = pool.candidates(count, affinity);
    let preferred = match (required.len() + 1..required.len() + optional.len()).contains(&count) {
        true => preferred(plugin, count, &required, &optional).await?,
        false => Vec::new(),
    };
    let ids = select_devices(count, &required, &optional, &preferred).expect("the pool has enough devices");
    let message = AllocateRequest { container_requests: vec![ContainerAllocateRequest { devices_ids: ids.clone() }] };
    let response = call(CALL_TIMEOUT, plugin.client.clone().allocate(message)).await?;
    let allocate_response =
        response.container_responses.into_iter().next().ok_or("no containers return in allocation response")?;
    Ok(ContainerDevices {
        container: request.container.to_owned(),
        resource: name.to_owned(),
        ids,
        allocate_response,
        requires_pre_start: plugin.options.pre_start_required,
    })
}

async fn preferred(plugin: &Plugin, count: usize, spare: &[String], free: &[String]) -> Result<Vec<String>, String> {
    if !plugin.options.get_preferred_allocation_available {
        return Ok(Vec::new());
    }
    let message = ContainerPreferredAllocationRequest {
        available_device_ids: [spare, free].concat(),
        must_include_device_ids: spare.to_vec(),
        allocation_size: i32::try_from(count).unwrap_or(i32::MAX),
    };
    let message = PreferredAllocationRequest { container_requests: vec![message] };
    let response = call(CALL_TIMEOUT, plugin.client.clone().get_preferred_allocation(message)).await?;
    Ok(response.container_responses.into_iter().next().unwrap_or_default().device_ids)
}

pub(crate) async fn configure_container(
    settings: &Settings,
    plugins: &Plugins,
    pod: &Pod,
    container: &Container,
    config: &mut ContainerConfig,
) -> Result<(), String> {
    for allocation in read_allocations(settings, pod).into_iter().flatten().filter(|it| it.container == container.name)
    {
        if allocation.requires_pre_start {
            let plugin = plugins.devices.get(&allocation.resource).and_then(|resource| resource.plugin);
            let plugin =
                plugin.ok_or_else(|| format!("the device plugin for {} is not registered", allocation.resource))?;
            let message = PreStartContainerRequest { devices_ids: allocation.ids };
            call(CALL_TIMEOUT, plugin.client.clone().pre_start_container(message)).await?;
        }
        apply_allocate_response(allocation.allocate_response, config);
    }
    Ok(())
}

/// Adds a plugin's `Allocate` response to a container's configuration. The pod's own settings take precedence.
fn apply_allocate_response(allocate_response: ContainerAllocateResponse, config: &mut ContainerConfig) {
    for (key, value) in BTreeMap::from_iter(allocate_response.envs) {
        if !config.envs.iter().any(|set| set.key == key) {
            config.envs.push(KeyValue { key, value: value.into_bytes() });
        }
    }
    for mount in allocate_response.mounts {
        if !config.mounts.iter().any(|there| there.container_path == mount.container_path) {
            let (container_path, host_path) = (mount.container_path, mount.host_path);
            config.mounts.push(Mount { container_path, host_path, readonly: mount.read_only, ..Mount::default() });
        }
    }
    config.devices.extend(allocate_response.devices.into_iter().map(|device| Device {
        container_path: device.container_path,
        host_path: device.host_path,
        permissions: device.permissions,
    }));
    for (key, value) in allocate_response.annotations {
        config.annotations.entry(key).or_insert(value);
    }
    config.cdi_devices.extend(allocate_response.cdi_devices.into_iter().map(|device| CdiDevice { name: device.name }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_chooses_distant_devices_only_when_aligned_ones_run_out() {
        let locations = BTreeMap::from([("a", 1), ("b", 2), ("c", 2), ("d", 0)].map(|(id, at)| (id.to_owned(), at)));
        let pool = DevicePool { free: locations.keys().cloned().collect(), locations, ..DevicePool::default() };
        for (count, affinity, expected) in [(1, 0, "/abcd"), (1, 2, "/bc"), (3, 2, "bc/ad")] {
            let (required, optional) = pool.candidates(count, affinity);
            assert_eq!(format!("{}/{}", required.concat(), optional.concat()), expected);
        }
    }
}
