//! The devices of ResourceClaims (KEP-4381). Their drivers prepare a claim for every pod that comes, and undo that when the last
//! has gone; a container gets the devices by their CDI names, which its runtime must know.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::devices::{Named, allocation, entries, is_reserved_for, results};
use api::extended;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use kube::api::{Api, DeleteParams, ListParams};
use kubelet_common::checkpoint::{self, BOOT, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasApi, HasLocks, HasSettings};
use kubelet_config::settings::Settings;
use podsync::pod as spec;
use serde::{Deserialize, Serialize};

use crate::plugins::wire::dra::{Claim, Device, NodePrepareResourcesRequest, NodeUnprepareResourcesRequest};
use crate::plugins::{DraDriver, HasPlugins, Plugins, call};

dependencies! {
    /// Dependencies of ResourceClaim preparation.
    pub trait DraDeps: HasApi + HasLocks + HasPlugins + HasSettings {}
}

const ASK: Duration = Duration::from_secs(45);
/// A driver that is being replaced is back within this; its devices stay on offer meanwhile.
const ABSENCE: Duration = Duration::from_secs(30);

/// Stands for the entry of the claim for extended resources, which has none. No entry can have this name.
const EXTENDED: &str = "_extended";

/// A claim of a pod, kept by the name of its entry there.
#[derive(Serialize, Deserialize)]
struct ClaimState {
    namespace: String,
    name: String,
    uid: String,
    drivers: BTreeSet<String>,
    /// The boot in which all drivers have prepared it, and what they answered.
    prepared: Option<(String, Vec<Device>)>,
}

impl Checkpoint for ClaimState {
    const FOLDER: &str = "claims";
}

impl ClaimState {
    fn claims(&self) -> Vec<Claim> {
        vec![Claim { namespace: self.namespace.clone(), uid: self.uid.clone(), name: self.name.clone() }]
    }

    fn devices(&self) -> Option<&[Device]> {
        self.prepared.as_ref().filter(|(boot, _)| *boot == *BOOT).map(|(_, devices)| &devices[..])
    }
}

fn driver(plugins: &Plugins, name: &str) -> Result<DraDriver, String> {
    let found = plugins.dra.get(name).ok_or_else(|| format!("DRA driver {name} is not registered"))?;
    Ok(DraDriver::clone(&found))
}

/// `anew`: also what was prepared before. Whatever has ended the pod's sandbox may have undone that, under the same kernel.
pub async fn prepare(deps: &dyn DraDeps, pod: &Pod, anew: bool) -> Result<(), String> {
    let dir = deps.settings().pod_dir(spec::uid(pod));
    let for_extended = extended::status(pod).map(|status| (EXTENDED, Named::Own(&status.resource_claim_name)));
    let all = Vec::from_iter(entries(pod).map(|(entry, named)| (&*entry.name, named)).chain(for_extended));
    for (entry, named) in all {
        if !anew && checkpoint::read::<ClaimState>(&dir, entry).is_some_and(|held| held.devices().is_some()) {
            continue;
        }
        let Some(mut held) = look_up(deps.api(), pod, named).await? else { continue };
        // A pod that no driver has heard of can go without one.
        let clients = held.drivers.iter().map(|name| driver(deps.plugins(), name)).collect::<Result<Vec<_>, _>>()?;
        let _turn = deps.locks().take(&held.uid).await;
        checkpoint::write(&dir, entry, &held)?;
        let mut devices = Vec::new();
        for mut client in clients {
            let asked = NodePrepareResourcesRequest { claims: held.claims() };
            let mut answer = call(ASK, client.node_prepare_resources(asked)).await?;
            let answer = answer.claims.remove(&held.uid).ok_or("NodePrepareResources skipped the ResourceClaim")?;
            if !answer.error.is_empty() {
                return Err(format!("NodePrepareResources failed for ResourceClaim {}: {}", held.name, answer.error));
            }
            devices.extend(answer.devices);
        }
        held.prepared = Some((BOOT.clone(), devices));
        checkpoint::write(&dir, entry, &held)?;
    }
    Ok(())
}

async fn look_up(api: Option<&kube::Client>, pod: &Pod, named: Named<'_>) -> Result<Option<ClaimState>, String> {
    let name = match named {
        Named::Unneeded => return Ok(None),
        Named::NotYet => return Err("ResourceClaim not created yet".to_owned()),
        Named::Shared(name) | Named::Own(name) => name,
    };
    let (client, namespace) =
        (api.cloned().ok_or("the kubelet runs in standalone mode (no --kubeconfig)")?, spec::namespace(pod));
    let claim = Api::<ResourceClaim>::namespaced(client, namespace).get(name).await;
    let claim = claim.map_err(|error| format!("fetch ResourceClaim {name}: {error}"))?;
    let is_owned = claim.metadata.owner_references.iter().flatten().any(|owner| owner.uid == spec::uid(pod));
    if matches!(named, Named::Own(_)) && !is_owned {
        return Err(format!("ResourceClaim {namespace}/{name} was not created for pod (pod is not owner)"));
    }
    let Some(allocated) = allocation(&claim).filter(|_| is_reserved_for(&claim, spec::uid(pod))) else {
        return Err(format!("pod {} is not allowed to use ResourceClaim {name}", spec::name(pod)));
    };
    let drivers = results(allocated).iter().map(|result| result.driver.clone()).collect();
    let uid = claim.metadata.uid.clone().unwrap_or_default();
    Ok(Some(ClaimState { namespace: namespace.to_owned(), name: name.to_owned(), uid, drivers, prepared: None }))
}

/// The CDI names of what a container asks for: whole claims, or single requests of them.
pub fn devices(settings: &Settings, pod: &Pod, container: &Container) -> Vec<String> {
    let (dir, mut names) = (settings.pod_dir(spec::uid(pod)), Vec::new());
    let claims = container.resources.iter().flat_map(|resources| resources.claims.iter().flatten());
    let mappings = extended::status(pod).into_iter().flat_map(|status| &status.request_mappings);
    let mapped =
        mappings.filter(|to| to.container_name == container.name).map(|to| (EXTENDED, Some(&*to.request_name)));
    for (entry, request) in claims.map(|asked| (&*asked.name, asked.request.as_deref())).chain(mapped) {
        let Some(held) = checkpoint::read::<ClaimState>(&dir, entry) else { continue };
        let devices = held.devices().into_iter().flatten().filter(|device| serves(device, request));
        names.extend(devices.flat_map(|device| device.cdi_device_ids.clone()));
    }
    names
}

fn serves(device: &Device, request: Option<&str>) -> bool {
    let Some(request) = request.filter(|request| !request.is_empty()) else { return true };
    let is_it = |name: &String| name == request || name.split_once('/').is_some_and(|(main, _)| main == request);
    device.request_names.is_empty() || device.request_names.iter().any(is_it)
}

pub fn are_held(settings: &Settings, uid: &str) -> bool {
    !checkpoint::of_pod::<ClaimState>(&settings.pod_dir(uid)).is_empty()
}

/// Nothing of the pod runs any more.
pub async fn release(deps: &dyn DraDeps, uid: &str) -> Result<(), String> {
    let dir = deps.settings().pod_dir(uid);
    for (entry, held) in checkpoint::of_pod::<ClaimState>(&dir) {
        let _turn = deps.locks().take(&held.uid).await;
        let holders = checkpoint::of_node::<ClaimState>(&deps.settings().pods_dir());
        let is_last = holders.iter().filter(|other| other.uid == held.uid).count() <= 1;
        for name in held.drivers.iter().filter(|_| is_last) {
            let asked = NodeUnprepareResourcesRequest { claims: held.claims() };
            let mut answer = call(ASK, driver(deps.plugins(), name)?.node_unprepare_resources(asked)).await?;
            let answer = answer.claims.remove(&held.uid).ok_or("NodeUnprepareResources skipped the ResourceClaim")?;
            if !answer.error.is_empty() {
                return Err(format!("NodeUnprepareResources failed for ResourceClaim {}: {}", held.name, answer.error));
            }
        }
        checkpoint::remove::<ClaimState>(&dir, &entry)?;
    }
    Ok(())
}

/// Pods are not to be sent here for devices that nobody prepares: the ResourceSlices of a driver that stays away are deleted.
/// `None`: of all drivers, as after a start.
pub async fn withdraw_slices(deps: Arc<dyn DraDeps>, driver: Option<String>) {
    let Some(client) = deps.api().cloned() else { return };
    let slices = Api::<ResourceSlice>::all(client);
    loop {
        tokio::time::sleep(ABSENCE).await;
        match withdraw(deps.settings(), deps.plugins(), &slices, driver.as_deref()).await {
            Ok(()) => return,
            Err(error) => tracing::warn!(%error, "failed to delete ResourceSlices of unregistered DRA drivers"),
        }
    }
}

async fn withdraw(
    settings: &Settings,
    plugins: &Plugins,
    slices: &Api<ResourceSlice>,
    only: Option<&str>,
) -> kube::Result<()> {
    let here = format!("spec.nodeName={}", settings.node_name);
    let offered = slices.list(&ListParams::default().fields(&here)).await?;
    let drivers: BTreeSet<&str> = offered.iter().map(|slice| &*slice.spec.driver).collect();
    let is_gone = |name: &&str| only.is_none_or(|only| only == *name) && plugins.dra.get(name).is_none();
    for name in drivers.into_iter().filter(is_gone) {
        let its = ListParams::default().fields(&format!("{here},spec.driver={name}"));
        slices.delete_collection(&DeleteParams::default(), &its).await?;
        tracing::info!(driver = name, "deleted ResourceSlices of unregistered DRA driver");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_takes_its_alternatives_and_what_is_for_all() {
        let of = |names: &[&str]| Device {
            request_names: names.iter().map(|&name| name.into()).collect(),
            ..Device::default()
        };
        assert!(
            serves(&of(&["gpu/large"]), Some("gpu")) && serves(&of(&[]), Some("gpu")) && serves(&of(&["nic"]), None)
        );
        assert!(!serves(&of(&["gpus"]), Some("gpu")));
    }
}
