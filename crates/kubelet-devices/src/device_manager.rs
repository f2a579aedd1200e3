//! The devices of device plugins. A device is a pod's for as long as the pod's record says so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cri::v1::{CdiDevice, ContainerConfig, Device, KeyValue, Mount};
use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceHealth, ResourceStatus};
use kubelet_common::checkpoint::{self, BOOT, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasLocks, HasSettings};
use kubelet_config::settings::Settings;
use podsync::devices::{Need, choose, needs};
use podsync::pod as spec;
use serde::{Deserialize, Serialize};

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

const ASK: Duration = Duration::from_secs(30);
const NAME: &str = "all";

/// All that one pod has. After a restart of the machine devices may be others, and are asked for again.
#[derive(Serialize, Deserialize)]
struct Grants {
    boot: String,
    all: Vec<Grant>,
}

#[derive(Serialize, Deserialize)]
struct Grant {
    container: String,
    resource: String,
    ids: Vec<String>,
    how: ContainerAllocateResponse,
    /// Unless its plugin is to hear of every start, a container restarts without it.
    is_announced: bool,
}

impl Checkpoint for Grants {
    const FOLDER: &str = "devices";
}

fn granted(settings: &Settings, pod: &Pod) -> Option<Vec<Grant>> {
    let grants: Grants = checkpoint::read(&settings.pod_dir(spec::uid(pod)), NAME)?;
    (grants.boot == *BOOT).then_some(grants.all)
}

/// Adds to each container's status what the plugins say of its devices (KEP-4680).
pub fn tell_health(settings: &Settings, plugins: &Plugins, pod: &Pod, status: &mut PodStatus) {
    let grants = if needs(pod).is_empty() { None } else { granted(settings, pod) };
    let told = |grant: &Grant| {
        let known =
            plugins.devices.get(&grant.resource).filter(|resource| resource.plugin.is_some()).unwrap_or_default();
        let one = |id: &String| {
            let health =
                known.devices.get(id).map_or("Unknown", |is_well| if *is_well { "Healthy" } else { "Unhealthy" });
            ResourceHealth { resource_id: id.clone(), health: Some(health.into()), ..Default::default() }
        };
        ResourceStatus { name: grant.resource.clone(), resources: Some(grant.ids.iter().map(one).collect()) }
    };
    for container in status.container_statuses.iter_mut().chain(&mut status.init_container_statuses).flatten() {
        let own = Vec::from_iter(grants.iter().flatten().filter(|grant| grant.container == container.name).map(told));
        container.allocated_resources_status = Some(own).filter(|own| !own.is_empty());
    }
}

pub fn release(pod_dir: &std::path::Path) -> Result<(), String> {
    checkpoint::remove::<Grants>(pod_dir, NAME)
}

/// All that the pod asks for, or nothing. Resources that no plugin has ever offered are only numbers.
pub async fn allocate(deps: &dyn DeviceManagerDeps, pod: &Pod) -> Result<(), String> {
    let mut needs = needs(pod);
    let claimed = api::extended::status(pod).map_or(&[][..], |status| &status.request_mappings);
    needs.retain(|need| claimed.iter().all(|mapping| mapping.resource_name != need.resource));
    needs.retain(|need| deps.plugins().devices.get(need.resource).is_some());
    if needs.is_empty() || granted(deps.settings(), pod).is_some() {
        return Ok(());
    }
    let _turn = deps.locks().take(Grants::FOLDER).await;
    let others = checkpoint::of_node::<Grants>(&deps.settings().pods_dir()).into_iter().filter(|of| of.boot == *BOOT);
    let mut taken: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    others.flat_map(|of| of.all).for_each(|grant| taken.entry(grant.resource).or_default().extend(grant.ids));
    let (mut all, mut spare) = (Vec::new(), BTreeMap::<&str, Vec<String>>::new());
    for need in needs {
        let (taken, spare) =
            (taken.entry(need.resource.to_owned()).or_default(), spare.entry(need.resource).or_default());
        let grant = grant(deps.plugins(), &need, taken, spare).await?;
        taken.extend(grant.ids.iter().cloned());
        spare.retain(|id| !grant.ids.contains(id));
        spare.extend(grant.ids.iter().filter(|_| need.is_passing).cloned());
        all.push(grant);
    }
    checkpoint::write(&deps.settings().pod_dir(spec::uid(pod)), NAME, &Grants { boot: BOOT.clone(), all })
}

async fn grant(
    plugins: &Plugins,
    need: &Need<'_>,
    taken: &BTreeSet<String>,
    spare: &[String],
) -> Result<Grant, String> {
    let (name, count) = (need.resource, need.count);
    let resource = plugins.devices.get(name).unwrap_or_default();
    let plugin = resource.plugin.ok_or_else(|| format!("the device plugin for {name} is not registered"))?;
    let free = resource.devices.into_iter().filter(|(id, healthy)| *healthy && !taken.contains(id));
    let free: Vec<String> = free.map(|(id, _)| id).collect();
    let available = spare.len() + free.len();
    let preferred = match (spare.len() + 1..available).contains(&count) {
        true => preferred(&plugin, count, spare, &free).await?,
        false => Vec::new(),
    };
    let ids = choose(count, spare, &free, &preferred).ok_or_else(|| {
        format!("requested number of devices unavailable for {name}. Requested: {count}, Available: {available}")
    })?;
    let asked = AllocateRequest { container_requests: vec![ContainerAllocateRequest { devices_ids: ids.clone() }] };
    let answer = call(ASK, plugin.client.clone().allocate(asked)).await?;
    let how = answer.container_responses.into_iter().next().ok_or("no containers return in allocation response")?;
    Ok(Grant {
        container: need.container.to_owned(),
        resource: name.to_owned(),
        ids,
        how,
        is_announced: plugin.options.pre_start_required,
    })
}

async fn preferred(plugin: &Plugin, count: usize, spare: &[String], free: &[String]) -> Result<Vec<String>, String> {
    if !plugin.options.get_preferred_allocation_available {
        return Ok(Vec::new());
    }
    let asked = ContainerPreferredAllocationRequest {
        available_device_ids: [spare, free].concat(),
        must_include_device_ids: spare.to_vec(),
        allocation_size: i32::try_from(count).unwrap_or(i32::MAX),
    };
    let asked = PreferredAllocationRequest { container_requests: vec![asked] };
    let answer = call(ASK, plugin.client.clone().get_preferred_allocation(asked)).await?;
    Ok(answer.container_responses.into_iter().next().unwrap_or_default().device_ids)
}

pub async fn equip(
    settings: &Settings,
    plugins: &Plugins,
    pod: &Pod,
    container: &Container,
    config: &mut ContainerConfig,
) -> Result<(), String> {
    for grant in granted(settings, pod).into_iter().flatten().filter(|grant| grant.container == container.name) {
        if grant.is_announced {
            let plugin = plugins.devices.get(&grant.resource).and_then(|resource| resource.plugin);
            let plugin = plugin.ok_or_else(|| format!("the device plugin for {} is not registered", grant.resource))?;
            let asked = PreStartContainerRequest { devices_ids: grant.ids };
            call(ASK, plugin.client.clone().pre_start_container(asked)).await?;
        }
        add(grant.how, config);
    }
    Ok(())
}

/// What the pod says itself wins.
fn add(how: ContainerAllocateResponse, config: &mut ContainerConfig) {
    for (key, value) in BTreeMap::from_iter(how.envs) {
        if !config.envs.iter().any(|set| set.key == key) {
            config.envs.push(KeyValue { key, value: value.into_bytes() });
        }
    }
    for mount in how.mounts {
        if !config.mounts.iter().any(|there| there.container_path == mount.container_path) {
            let (container_path, host_path) = (mount.container_path, mount.host_path);
            config.mounts.push(Mount { container_path, host_path, readonly: mount.read_only, ..Mount::default() });
        }
    }
    config.devices.extend(how.devices.into_iter().map(|device| Device {
        container_path: device.container_path,
        host_path: device.host_path,
        permissions: device.permissions,
    }));
    for (key, value) in how.annotations {
        config.annotations.entry(key).or_insert(value);
    }
    config.cdi_devices.extend(how.cdi_devices.into_iter().map(|device| CdiDevice { name: device.name }));
}
