//! The ResourceClaim writes that precede a binding, and the allocations that are assumed until those writes return.

use std::sync::Arc;

use api::devices::{allocation, results};
use k8s_openapi::api::resource::v1::ResourceClaim;
use scheduling::devices::{ClaimStep, Devices, steps_before_binding};
use scheduling::key::Key;
use scheduling::{PodInfo, Snapshot};

use crate::profiles::Profiles;

/// The next step for each ResourceClaim of a pod.
#[derive(Debug)]
pub struct ClaimWrites {
    pub pod: Arc<PodInfo>,
    pub steps: Vec<ClaimStep>,
    /// The reserved node, if every step only waits and no ResourceClaim is written.
    pub awaited_node: Option<Box<str>>,
}

/// The result of one step.
#[derive(Debug, Default)]
pub struct ClaimWriteResult {
    /// The ResourceClaim after the write, if it is known.
    pub claim: Option<Arc<ResourceClaim>>,
    pub error: Option<String>,
}

/// Returns what must still happen to the pod's ResourceClaims before it can be bound to `node`.
pub(crate) fn pending_steps(
    profiles: &Profiles,
    snapshot: &Snapshot,
    pod: &PodInfo,
    node: &str,
    seed: u64,
) -> Result<Vec<ClaimStep>, String> {
    if !profiles.allocates_devices(pod) {
        return Ok(Vec::new());
    }
    let node = snapshot.node(node).ok_or("the node no longer exists")?;
    steps_before_binding(&snapshot.devices, pod, node, seed, profiles.device_timeout(pod), jiff::Timestamp::now())
}

/// Returns the drivers of the allocated devices that have binding conditions.
pub(crate) fn drivers_with_binding_conditions(steps: &[ClaimStep]) -> impl Iterator<Item = String> {
    let devices = steps.iter().filter_map(|step| allocation(step.claim())).flat_map(results);
    devices.filter(|device| device.binding_conditions.is_some()).map(|device| device.driver.clone())
}

/// Marks the ResourceClaims as being written. Pods that share one then wait instead of sending a conflicting write.
pub(crate) fn begin_writes(devices: &mut Devices, steps: &[ClaimStep]) {
    for step in steps {
        let assumed = match step {
            ClaimStep::Allocate(_, allocation) => Some(allocation.clone()),
            ClaimStep::Reserve(claim) => allocation(claim).cloned().map(Arc::new),
            ClaimStep::Await(_) | ClaimStep::Release(_) | ClaimStep::Discard(_) => continue,
        };
        devices.assume(&key(step.claim()), step.claim(), assumed);
    }
}

/// Stores the response to a write and ends its assumption.
///
/// Returns whether devices were freed, or `None` if there was neither an assumption nor a response.
pub(crate) fn finish_write(
    devices: &mut Devices,
    key: &Key,
    step: &ClaimStep,
    response: Option<Arc<ResourceClaim>>,
) -> Option<bool> {
    match (step, response) {
        (ClaimStep::Allocate(claim, _) | ClaimStep::Reserve(claim), response) => {
            Some(devices.set_written_claim(key, response) | devices.assume(key, claim, None))
        }
        (_, None) => None,
        (_, response) => Some(devices.set_written_claim(key, response)),
    }
}

/// Assumes the new allocations among `steps` for a pod group simulation, or reverts them.
pub(crate) fn simulate_allocations(devices: &mut Devices, steps: &[ClaimStep], assumed: bool) {
    for step in steps {
        if let ClaimStep::Allocate(claim, allocation) = step {
            devices.assume(&key(claim), claim, assumed.then(|| allocation.clone()));
        }
    }
}

pub(crate) fn key(claim: &ResourceClaim) -> Key {
    let text = |field: &Option<String>| field.as_deref().unwrap_or_default().into();
    (text(&claim.metadata.namespace), text(&claim.metadata.name))
}
