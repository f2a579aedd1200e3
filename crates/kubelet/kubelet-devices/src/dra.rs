//! Prepares the devices of ResourceClaims (KEP-4381).
//!
//! A claim is prepared for every pod that uses it, and unprepared after the last one has stopped. Containers get the
//! devices by their CDI names, so the runtime must support CDI.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::devices::{Named, allocation, entries, is_reserved_for, results};
use api::extended;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use kube::api::{Api, DeleteParams, ListParams};
use kubelet_common::checkpoint::{self, BOOT_ID, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasApi, HasLocks, HasSettings};
use kubelet_config::settings::Settings;
use podsync::pod as spec;
use serde::{Deserialize, Serialize};

use crate::plugins::dra_health::UNKNOWN;
use crate::plugins::wire::dra::{Claim, Device, NodePrepareResourcesRequest, NodeUnprepareResourcesRequest};
use crate::plugins::wire::pod_resources::{CdiDevice, ClaimResource, DynamicResource};
use crate::plugins::{BetaDraDriver, DraDriver, HasPlugins, Plugins, call};

dependencies! {
    /// Dependencies of ResourceClaim preparation.
    pub trait DraDeps: HasApi + HasLocks + HasPlugins + HasSettings {}
}

const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// How long the ResourceSlices of an unregistered driver are kept. A driver that is being upgraded returns within this
/// time.
const UNREGISTER_GRACE_PERIOD: Duration = Duration::from_secs(30);

/// The checkpoint name of the claim for extended resources, which has no entry in the pod. It is not a valid entry
/// name.
const EXTENDED_RESOURCE_CLAIM: &str = "_extended";

/// The checkpoint of a pod's claim, stored under the name of its entry in `resourceClaims`.
#[derive(Serialize, Deserialize)]
struct ClaimState {
    namespace: String,
    name: String,
    uid: String,
    drivers: BTreeSet<String>,
    /// The ID of the boot in which all drivers prepared the claim, and the devices that they returned.
    prepared: Option<(String, Vec<Device>)>,
    /// The driver of each prepared device. Older checkpoints lack this.
    #[serde(default)]
    device_drivers: Vec<String>,
}

impl Checkpoint for ClaimState {
    const FOLDER: &str = "claims";
}

impl ClaimState {
    fn request_claims(&self) -> Vec<Claim> {
        vec![Claim { namespace: self.namespace.clone(), uid: self.uid.clone(), name: self.name.clone() }]
    }

    fn devices(&self) -> Option<&[Device]> {
        self.prepared.as_ref().filter(|(boot, _)| *boot == *BOOT_ID).map(|(_, devices)| &devices[..])
    }

    /// The prepared devices of one request or of all, each with its driver.
    fn devices_for_request(&self, request: Option<&str>) -> Vec<(&str, &Device)> {
        let drivers = self.device_drivers.iter().map(String::as_str).chain(std::iter::repeat(""));
        let devices = drivers.zip(self.devices().unwrap_or_default());
        devices.filter(|(_, device)| belongs_to_request(device, request)).collect()
    }
}

/// A client for the service version that a driver supports.
enum Driver {
    V1(DraDriver),
    V1Beta1(BetaDraDriver),
}

fn driver(plugins: &Plugins, name: &str) -> Result<Driver, String> {
    let beta = || plugins.dra_v1beta1.get(name).map(Arc::unwrap_or_clone).map(Driver::V1Beta1);
    let found = plugins.dra.get(name).map(Arc::unwrap_or_clone).map(Driver::V1).or_else(beta);
    found.ok_or_else(|| format!("DRA driver {name} is not registered"))
}

/// Drivers may identify a claim by name, so a recreated claim waits until its predecessor is unprepared.
fn check_predecessor(settings: &Settings, new: &ClaimState) -> Result<(), String> {
    let is_old = |old: &ClaimState| old.namespace == new.namespace && old.name == new.name && old.uid != new.uid;
    match checkpoint::read_all_pods::<ClaimState>(&settings.pods_dir()).into_iter().find(is_old) {
        Some(ClaimState { name, uid, .. }) => Err(format!(
            "old ResourceClaim with same name {name} and different UID {uid} still exists (previous pod force-deleted?!)"
        )),
        None => Ok(()),
    }
}

/// Prepares the pod's claims. With `force`, claims that were already prepared are prepared again, because whatever
/// destroyed the pod's sandbox may have undone that without a reboot.
pub(crate) async fn prepare(deps: &dyn DraDeps, pod: &Pod, force: bool) -> Result<(), String> {
    let dir = deps.settings().pod_dir(spec::uid(pod));
    let for_extended =
        extended::status(pod).map(|status| (EXTENDED_RESOURCE_CLAIM, Named::Own(&status.resource_claim_name)));
    let all = Vec::from_iter(entries(pod).map(|(entry, named)| (&*entry.name, named)).chain(for_extended));
    for (entry, named) in all {
        if !force && checkpoint::read::<ClaimState>(&dir, entry).is_some_and(|state| state.devices().is_some()) {
            continue;
        }
        let Some(mut state) = fetch_claim(deps.api(), pod, named).await? else { continue };
        check_predecessor(deps.settings(), &state)?;
        // The checkpoint is written only once all drivers are registered, so that until then the pod can be deleted
        // without them.
        let clients = state.drivers.iter().map(|name| driver(deps.plugins(), name)).collect::<Result<Vec<_>, _>>()?;
        let _guard = deps.locks().lock(&state.uid).await;
        checkpoint::write(&dir, entry, &state)?;
        let mut devices = Vec::new();
        for (name, client) in state.drivers.iter().zip(clients) {
            let request = NodePrepareResourcesRequest { claims: state.request_claims() };
            let mut response = match client {
                Driver::V1(mut client) => call(CALL_TIMEOUT, client.node_prepare_resources(request)).await?,
                Driver::V1Beta1(mut client) => call(CALL_TIMEOUT, client.node_prepare_resources(request)).await?,
            };
            let result = response.claims.remove(&state.uid).ok_or("NodePrepareResources skipped the ResourceClaim")?;
            if !result.error.is_empty() {
                return Err(format!("NodePrepareResources failed for ResourceClaim {}: {}", state.name, result.error));
            }
            devices.extend(result.devices);
            state.device_drivers.resize(devices.len(), name.clone());
        }
        state.prepared = Some((BOOT_ID.clone(), devices));
        checkpoint::write(&dir, entry, &state)?;
    }
    Ok(())
}

async fn fetch_claim(api: Option<&kube::Client>, pod: &Pod, named: Named<'_>) -> Result<Option<ClaimState>, String> {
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
    Ok(Some(ClaimState {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        uid,
        drivers,
        prepared: None,
        device_drivers: Vec::new(),
    }))
}

/// The claims of a container, each with the name of its entry in the pod and the request that it is limited to.
fn claims_of<'a>(
    settings: &Settings,
    pod: &'a Pod,
    container: &'a Container,
) -> Vec<(&'a str, Option<&'a str>, ClaimState)> {
    let claims = container.resources.iter().flat_map(|resources| resources.claims.iter().flatten());
    let mappings = extended::status(pod).into_iter().flat_map(|status| &status.request_mappings);
    let mapped = mappings
        .filter(|to| to.container_name == container.name)
        .map(|to| (EXTENDED_RESOURCE_CLAIM, Some(&*to.request_name)));
    let read = |(entry, request)| Some((entry, request, checkpoint::read(&settings.pod_dir(spec::uid(pod)), entry)?));
    claims.map(|claim| (&*claim.name, claim.request.as_deref())).chain(mapped).filter_map(read).collect()
}

/// Returns the CDI device names of the claims, or single requests of claims, that a container uses.
pub(crate) fn devices(settings: &Settings, pod: &Pod, container: &Container) -> Vec<String> {
    let claims = claims_of(settings, pod, container);
    let devices = claims.iter().flat_map(|(_, request, state)| state.devices_for_request(*request));
    devices.flat_map(|(_, device)| device.cdi_device_ids.clone()).collect()
}

/// The entries of a container's `allocatedResourcesStatus` for its claims.
pub(crate) fn health(settings: &Settings, plugins: &Plugins, pod: &Pod, container: &str) -> Vec<ResourceStatus> {
    let containers = spec::containers(pod).iter().chain(spec::init_containers(pod));
    let claims = containers.filter(|found| found.name == container).flat_map(|found| claims_of(settings, pod, found));
    let mut statuses = Vec::new();
    for (entry, request, state) in claims.filter(|(entry, ..)| *entry != EXTENDED_RESOURCE_CLAIM) {
        let mut resources = Vec::<ResourceHealth>::new();
        for (driver, Device { pool_name, device_name, cdi_device_ids, .. }) in state.devices_for_request(request) {
            let reports = plugins.dra_health.get(driver);
            let (health, message) = reports.map_or(UNKNOWN, |reports| reports.lock().get(pool_name, device_name));
            let resource_id =
                cdi_device_ids.first().cloned().unwrap_or_else(|| format!("{driver}/{pool_name}/{device_name}"));
            if resources.iter().all(|known| known.resource_id != resource_id) {
                resources.push(ResourceHealth { resource_id, health: Some(health.to_owned()), message });
            }
        }
        let name = match request {
            None | Some("") => format!("claim:{entry}"),
            Some(request) => format!("claim:{entry}/{request}"),
        };
        statuses.extend((!resources.is_empty()).then_some(ResourceStatus { name, resources: Some(resources) }));
    }
    statuses
}

/// A container's claims for the pod resources API. As upstream, each lists the devices of all its requests.
pub(crate) fn assigned_claims(settings: &Settings, pod: &Pod, container: &Container) -> Vec<DynamicResource> {
    let resource = |(driver, device): (&str, &Device)| ClaimResource {
        cdi_devices: device.cdi_device_ids.iter().map(|name| CdiDevice { name: name.clone() }).collect(),
        driver_name: driver.to_owned(),
        pool_name: device.pool_name.clone(),
        device_name: device.device_name.clone(),
        share_id: device.share_id.clone(),
    };
    let mut seen = BTreeSet::new();
    let claims = claims_of(settings, pod, container).into_iter().filter(|(entry, ..)| seen.insert(*entry));
    Vec::from_iter(claims.map(|(.., state)| DynamicResource {
        claim_resources: state.devices_for_request(None).into_iter().map(resource).collect(),
        claim_name: state.name,
        claim_namespace: state.namespace,
    }))
}

fn belongs_to_request(device: &Device, request: Option<&str>) -> bool {
    let Some(request) = request.filter(|request| !request.is_empty()) else { return true };
    let matches_request =
        |name: &String| name == request || name.split_once('/').is_some_and(|(main, _)| main == request);
    device.request_names.is_empty() || device.request_names.iter().any(matches_request)
}

pub fn has_checkpoints(settings: &Settings, uid: &str) -> bool {
    !checkpoint::read_all::<ClaimState>(&settings.pod_dir(uid)).is_empty()
}

/// Unprepares the claims of a stopped pod, unless other pods still use them.
pub async fn release(deps: &dyn DraDeps, uid: &str) -> Result<(), String> {
    let dir = deps.settings().pod_dir(uid);
    for (entry, state) in checkpoint::read_all::<ClaimState>(&dir) {
        let _guard = deps.locks().lock(&state.uid).await;
        let users = checkpoint::read_all_pods::<ClaimState>(&deps.settings().pods_dir());
        let is_last = users.iter().filter(|other| other.uid == state.uid).count() <= 1;
        for name in state.drivers.iter().filter(|_| is_last) {
            let request = NodeUnprepareResourcesRequest { claims: state.request_claims() };
            let mut response = match driver(deps.plugins(), name)? {
                Driver::V1(mut client) => call(CALL_TIMEOUT, client.node_unprepare_resources(request)).await?,
                Driver::V1Beta1(mut client) => call(CALL_TIMEOUT, client.node_unprepare_resources(request)).await?,
            };
            let result =
                response.claims.remove(&state.uid).ok_or("NodeUnprepareResources skipped the ResourceClaim")?;
            if !result.error.is_empty() {
                return Err(format!(
                    "NodeUnprepareResources failed for ResourceClaim {}: {}",
                    state.name, result.error
                ));
            }
        }
        checkpoint::remove::<ClaimState>(&dir, &entry)?;
    }
    Ok(())
}

/// Starts or restarts the grace period of a driver that has unregistered.
pub(crate) fn driver_unregistered(deps: Arc<dyn DraDeps>, name: String) {
    deps.plugins().dra_unregistered_at.lock().insert(name.clone(), tokio::time::Instant::now());
    tokio::spawn(delete_stale_slices(deps, Some(name)));
}

/// Deletes the ResourceSlices of a driver that stays unregistered, so that no pod is scheduled for devices that cannot
/// be prepared. `None` checks all drivers, as at startup.
pub async fn delete_stale_slices(deps: Arc<dyn DraDeps>, driver: Option<String>) {
    let Some(client) = deps.api().cloned() else { return };
    let slices = Api::<ResourceSlice>::all(client);
    loop {
        tokio::time::sleep(UNREGISTER_GRACE_PERIOD).await;
        match delete_slices_of_missing_drivers(deps.settings(), deps.plugins(), &slices, driver.as_deref()).await {
            Ok(()) => return,
            Err(error) => tracing::warn!(%error, "failed to delete ResourceSlices of unregistered DRA drivers"),
        }
    }
}

async fn delete_slices_of_missing_drivers(
    settings: &Settings,
    plugins: &Plugins,
    slices: &Api<ResourceSlice>,
    only: Option<&str>,
) -> kube::Result<()> {
    let node_selector = format!("spec.nodeName={}", settings.node_name);
    let listed = slices.list(&ListParams::default().fields(&node_selector)).await?;
    let drivers: BTreeSet<&str> = listed.iter().map(|slice| &*slice.spec.driver).collect();
    plugins.dra_unregistered_at.lock().retain(|_, left| left.elapsed() < UNREGISTER_GRACE_PERIOD);
    let may_return = |name: &str| plugins.dra_unregistered_at.lock().contains_key(name);
    let is_gone =
        |name: &&str| only.is_none_or(|only| only == *name) && driver(plugins, name).is_err() && !may_return(name);
    for name in drivers.into_iter().filter(is_gone) {
        let params = ListParams::default().fields(&format!("{node_selector},spec.driver={name}"));
        slices.delete_collection(&DeleteParams::default(), &params).await?;
        tracing::info!(driver = name, "deleted ResourceSlices of unregistered DRA driver");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recreated_claim_waits_for_its_predecessor() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let flags = ["kubelet", "--fail-swap-on=false", "--root-dir", root.path().to_str().expect("UTF-8")];
        let settings = Settings::load(&clap::Parser::parse_from(flags)).expect("valid flags");
        let claim = |namespace: &str, uid: &str| ClaimState {
            namespace: namespace.into(),
            name: "gpu".into(),
            uid: uid.into(),
            drivers: BTreeSet::new(),
            prepared: None,
            device_drivers: Vec::new(),
        };
        checkpoint::write(&settings.pod_dir("deleted"), "entry", &claim("a", "1")).expect("writable");
        let check = |namespace, uid| check_predecessor(&settings, &claim(namespace, uid));
        assert_eq!((check("a", "1"), check("b", "2")), (Ok(()), Ok(())));
        assert!(check("a", "2").is_err_and(|why| why.contains("same name gpu and different UID 1 still exists")));
    }

    #[test]
    fn checkpoints_without_device_names_still_load() {
        let devices = serde_json::json!([{"request_names": [], "cdi_device_ids": ["a/b=c"]}]);
        let old = serde_json::json!({"namespace": "n", "name": "c", "uid": "u", "drivers": [], "prepared": [*BOOT_ID, devices]});
        let state: ClaimState = serde_json::from_slice(old.to_string().as_bytes()).expect("a checkpoint");
        assert_eq!(state.devices_for_request(None)[0].1.cdi_device_ids, ["a/b=c"]);
    }

    #[test]
    fn a_request_gets_the_devices_of_its_subrequests_and_the_shared_ones() {
        let of = |names: &[&str]| Device {
            request_names: names.iter().map(|&name| name.into()).collect(),
            ..Device::default()
        };
        assert!(
            belongs_to_request(&of(&["gpu/large"]), Some("gpu"))
                && belongs_to_request(&of(&[]), Some("gpu"))
                && belongs_to_request(&of(&["nic"]), None)
        );
        assert!(!belongs_to_request(&of(&["gpus"]), Some("gpu")));
    }
}
