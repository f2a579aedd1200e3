//! What a pod's ResourceClaims require of a node, and the writes that must precede binding.
//!
//! A pod is bound once all its ResourceClaims are observed as allocated, reserved for it and prepared. Any scheduler
//! instance can resume after any of the writes.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::devices::{MAX_CONSUMERS, consumers, is_reserved_for, results, tolerates};
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceRequestAllocationResult, ResourceClaim};

use super::allocator::CostBudget;
use super::extended::ExtendedResourceClaim;
use super::{Claim, Devices, PendingClaim, PoolId, allocate};
use crate::node::NodeInfo;
use crate::pod::{DeviceClaim, PodInfo};
use crate::selector::NodeTerm;

/// How long a driver may take to prepare devices, by default as upstream. It is checked on each scheduling attempt.
pub const BINDING_TIMEOUT: Duration = Duration::from_mins(10);
/// Limits a pod's extended resource requests, because mapping them to containers takes quadratic time for each node.
const MAX_EXTENDED_REQUESTS: usize = 128;

/// The next action for one ResourceClaim.
#[derive(Clone, Debug)]
pub enum ClaimStep {
    /// Allocate these devices and reserve the claim for the pod. A claim without a UID is created first.
    Allocate(Arc<ResourceClaim>, Arc<AllocationResult>),
    /// Reserve the already allocated claim for the pod.
    Reserve(Arc<ResourceClaim>),
    /// Wait until the claim is written, or a driver has prepared its devices (KEP-5007).
    Await(Arc<ResourceClaim>),
    /// Remove the pod's reservation, because it fits no node with these devices. Removing the last one deallocates the
    /// claim.
    Release(Arc<ResourceClaim>),
    /// Delete the claim, which was generated for the pod's extended resources on another kind of node.
    Discard(Arc<ResourceClaim>),
}

impl ClaimStep {
    pub fn claim(&self) -> &Arc<ResourceClaim> {
        let (Self::Allocate(claim, _)
        | Self::Reserve(claim)
        | Self::Await(claim)
        | Self::Release(claim)
        | Self::Discard(claim)) = self;
        claim
    }
}

/// The ResourceClaims of a pod.
pub(crate) struct PodClaims<'a> {
    pub devices: &'a Devices,
    pod: &'a PodInfo,
    extended: Option<ExtendedResourceClaim<'a>>,
    pub allocated: Vec<Allocated<'a>>,
    pub wanted: Vec<PendingClaim<'a>>,
    pub budget: CostBudget,
    /// The first allocation error on any node.
    pub error: OnceLock<String>,
    /// The unallocated ResourceClaims, in the same order as `wanted`.
    unallocated: Vec<&'a Claim>,
}

pub(crate) struct Allocated<'a> {
    claim: &'a Claim,
    /// The nodes that can use the allocated devices, or `None` for every node.
    terms: Option<Vec<NodeTerm>>,
}

impl<'a> PodClaims<'a> {
    /// An error is the reason why the pod is currently unschedulable on every node.
    pub fn new(devices: &'a Devices, pod: &'a PodInfo) -> Result<Self, String> {
        let extended = ExtendedResourceClaim::new(devices, pod);
        if extended.is_some() && pod.extended.len() > MAX_EXTENDED_REQUESTS {
            return Err(format!("pod has more than {MAX_EXTENDED_REQUESTS} extended resource requests"));
        }
        Ok(Self { extended, ..Self::from_spec(devices, pod)? })
    }

    fn from_spec(devices: &'a Devices, pod: &'a PodInfo) -> Result<Self, String> {
        let (allocated, wanted, unallocated, budget, error) = Default::default();
        let mut needs = PodClaims { devices, pod, extended: None, allocated, wanted, unallocated, budget, error };
        for (at, named) in pod.device_claims.iter().enumerate() {
            let claim = find_claim(devices, pod, named)?;
            if pod.device_claims[..at].iter().all(|earlier| earlier.name != named.name) {
                needs.add(claim)?;
            }
        }
        Ok(needs)
    }

    fn add(&mut self, claim: &'a Claim) -> Result<(), String> {
        match claim.allocation() {
            Some(allocation) => {
                self.allocated.push(Allocated { claim, terms: node_terms(self.devices, self.pod, claim, allocation) });
            }
            None => {
                self.wanted.push(PendingClaim::new(claim, self.devices)?);
                self.unallocated.push(claim);
            }
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.pod.device_claims.is_empty() && self.extended.is_none()
    }

    /// Calls `check` with these claims plus the one for extended resources that the pod would need on the node.
    pub(crate) fn for_node<T>(&self, node: &NodeInfo, check: impl FnOnce(&PodClaims<'_>) -> T) -> Result<T, String> {
        let Some(claim) = self.extended.as_ref().and_then(|extended| extended.claim(node)) else {
            return Ok(check(self));
        };
        let mut all = PodClaims { budget: self.budget.clone(), ..PodClaims::from_spec(self.devices, self.pod)? };
        all.add(&claim)?;
        Ok(check(&all))
    }

    /// Returns the step that releases the devices that an earlier attempt allocated for extended resources.
    pub(crate) fn release_extended(&self) -> Option<ClaimStep> {
        release(self.extended.as_ref()?.known.filter(|known| known.allocation().is_some())?, self.pod)
    }

    /// Returns the next step in removing the generated claim of an earlier attempt, unless it suits this node.
    fn remove_stale_extended_claim(&self, node: &NodeInfo) -> Option<ClaimStep> {
        let extended = self.extended.as_ref()?;
        let known = extended.known.filter(|_| !matches!(extended.claim(node), Some(Cow::Borrowed(_))))?;
        let is_unused = known.allocation().is_none() && known.object.metadata.deletion_timestamp.is_none();
        let otherwise = if is_unused { ClaimStep::Discard } else { ClaimStep::Await };
        Some(self.release_extended().unwrap_or_else(|| otherwise(known.object.clone())))
    }

    fn steps(&self, node: &NodeInfo, seed: u64, timeout: Duration, now: Timestamp) -> Result<Vec<ClaimStep>, String> {
        let found = allocate(self, node)?.ok_or("cannot allocate all claims")?;
        let new = self.unallocated.iter().enumerate();
        let new = new.map(|(at, claim)| {
            ClaimStep::Allocate(claim.object.clone(), found.allocation(at, &node.name, seed).into())
        });
        Ok(new.chain(self.allocated.iter().filter_map(|allocated| allocated.step(self.pod, timeout, now))).collect())
    }
}

fn find_claim<'a>(devices: &'a Devices, pod: &PodInfo, named: &DeviceClaim) -> Result<&'a Claim, String> {
    let name = named.name.as_deref().ok_or_else(|| format!("pod {:?}: ResourceClaim not created yet", pod.key()))?;
    let claim = devices.claim(&pod.namespace, name);
    let claim = claim.ok_or_else(|| format!("could not find ResourceClaim \"{}/{name}\"", pod.namespace))?;
    let object = &claim.object;
    if object.metadata.deletion_timestamp.is_some() {
        Err(format!("resourceclaim {name:?} is being deleted"))
    } else if named.is_own && !claim.is_owned_by(pod) {
        let namespace = &pod.namespace;
        Err(format!("ResourceClaim {namespace}/{name} was not created for pod {} (pod is not owner)", pod.key()))
    } else if consumers(object).len() >= MAX_CONSUMERS && !is_reserved_for(object, &pod.uid) {
        Err("resourceclaim in use".to_owned())
    } else {
        Ok(claim)
    }
}

/// Returns the nodes that can use an allocation. There are none if a device failed to prepare, or has an untolerated
/// NoExecute taint and the pod has no reservation yet.
fn node_terms(devices: &Devices, pod: &PodInfo, claim: &Claim, allocation: &AllocationResult) -> Option<Vec<NodeTerm>> {
    let is_unusable = |result: &DeviceRequestAllocationResult| {
        result.binding_failure_conditions.iter().flatten().any(|condition| is_true(&claim.object, result, condition))
            || (!is_reserved_for(&claim.object, &pod.uid) && has_no_execute_taint(devices, result))
    };
    if results(allocation).iter().any(is_unusable) {
        return Some(Vec::new());
    }
    Some(allocation.node_selector.as_ref()?.node_selector_terms.iter().map(NodeTerm::new).collect())
}

fn has_no_execute_taint(devices: &Devices, result: &DeviceRequestAllocationResult) -> bool {
    let id = PoolId::new(&result.driver, &result.pool);
    let pool = devices.pools.get(&id);
    let device =
        pool.into_iter().flat_map(|pool| &pool.current().offers).find(|offer| offer.device().name == result.device);
    let taints = device.into_iter().flat_map(|offer| offer.device().taints.iter().flatten());
    let mut taints = taints.chain(devices.rule_taints(&id, &result.device)).filter(|taint| taint.effect == "NoExecute");
    taints.any(|taint| !result.tolerations.iter().flatten().any(|toleration| tolerates(toleration, taint)))
}

/// Whether a driver reports this condition of a device as true.
fn is_true(claim: &ResourceClaim, of: &DeviceRequestAllocationResult, condition: &str) -> bool {
    let reports = claim.status.iter().flat_map(|status| status.devices.iter().flatten());
    let reports =
        reports.filter(|report| (&report.driver, &report.pool, &report.device) == (&of.driver, &of.pool, &of.device));
    reports
        .flat_map(|report| report.conditions.iter().flatten())
        .any(|reported| reported.type_ == condition && reported.status == "True")
}

impl Allocated<'_> {
    pub(crate) fn is_available_on(&self, node: &NodeInfo) -> bool {
        self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(&node.name, &node.labels)))
    }

    pub fn release(&self, pod: &PodInfo) -> Option<ClaimStep> {
        release(self.claim, pod)
    }

    fn step(&self, pod: &PodInfo, timeout: Duration, now: Timestamp) -> Option<ClaimStep> {
        let (claim, allocation) = (&self.claim.object, self.claim.allocation()?);
        let is_prepared = results(allocation).iter().all(|result| {
            result.binding_conditions.iter().flatten().all(|condition| is_true(claim, result, condition))
        });
        let age =
            allocation.allocation_timestamp.as_ref().and_then(|at| Duration::try_from(now.duration_since(at.0)).ok());
        let is_late = age.is_some_and(|age| age >= timeout);
        let wait = || ClaimStep::Await(claim.clone());
        match (is_reserved_for(claim, &pod.uid), is_prepared) {
            (true, true) => None,
            (_, false) if is_late => Some(self.release(pod).unwrap_or_else(wait)),
            (false, _) if self.claim.assumed.is_none() => Some(ClaimStep::Reserve(claim.clone())),
            _ => Some(wait()),
        }
    }
}

/// Returns a release step, unless the claim is reserved only for others or is being written.
fn release(claim: &Claim, pod: &PodInfo) -> Option<ClaimStep> {
    let may_release = consumers(&claim.object).is_empty() || is_reserved_for(&claim.object, &pod.uid);
    (may_release && claim.assumed.is_none()).then(|| ClaimStep::Release(claim.object.clone()))
}

/// Releases a terminating ResourceClaim that is reserved for the pod, which will never use it.
pub(crate) fn release_terminating_claim(devices: &Devices, pod: &PodInfo) -> Option<ClaimStep> {
    let claims = pod.device_claims.iter().filter_map(|named| devices.claim(&pod.namespace, named.name.as_deref()?));
    let held = claims.filter(|claim| is_reserved_for(&claim.object, &pod.uid));
    held.filter(|claim| claim.object.metadata.deletion_timestamp.is_some()).find_map(|claim| release(claim, pod))
}

/// Releases a ResourceClaim that is reserved for the pod and that one of `others` also needs.
pub fn release_shared_claim(devices: &Devices, pod: &PodInfo, others: &[Arc<PodInfo>]) -> Option<ClaimStep> {
    let needed = others.iter().flat_map(|other| &other.device_claims);
    let claims = needed.filter_map(|named| devices.claim(&pod.namespace, named.name.as_deref()?));
    claims.filter(|claim| is_reserved_for(&claim.object, &pod.uid)).find_map(|claim| release(claim, pod))
}

/// Returns the steps before the pod can be bound to a node that passed the filters, or an error if it does not fit
/// there. `timeout` applies to binding conditions.
pub fn steps_before_binding(
    devices: &Devices,
    pod: &PodInfo,
    node: &NodeInfo,
    seed: u64,
    timeout: Duration,
    now: Timestamp,
) -> Result<Vec<ClaimStep>, String> {
    let needs = PodClaims::new(devices, pod)?;
    match needs.remove_stale_extended_claim(node) {
        _ if needs.is_empty() => Ok(Vec::new()),
        Some(step) => Ok(vec![step]),
        None => needs.for_node(node, |all| all.steps(node, seed, timeout, now))?,
    }
}
