//! Allocates devices on one node for all ResourceClaims of a pod together, by backtracking.
//!
//! Requests and their alternatives are tried in order, and devices by the names of their pools. The first complete
//! allocation wins. The search is limited by steps instead of time, so that a decision can be replayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use api::devices::MAX_DEVICES;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, Device, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceRequestAllocationResult,
};

use super::Devices;
use super::capacity::{self, Amounts};
use super::pool::{PoolDevice, PoolGeneration, PoolId};
use super::steps::PodClaims;
use super::subrequest::{Class, PendingClaim, Subrequest};
use crate::node::NodeInfo;
use crate::seed::mix;

/// How many devices are tried for one pod on one node. That takes a few milliseconds.
const MAX_SEARCH_STEPS: usize = 20_000;
/// The maximum length of a request's `firstAvailable`.
const MAX_ALTERNATIVES: i64 = 8;
pub(crate) const LIMIT_ERROR: &str = "timed out trying to allocate devices";

/// The search steps and CEL cost that one pod has used on all nodes together. It is limited because other pods wait
/// meanwhile.
#[derive(Clone, Default)]
pub(crate) struct CostBudget(Arc<AtomicUsize>);

impl CostBudget {
    /// Enough to evaluate simple selectors on a million devices.
    const MAX_COST: usize = 20_000_000;

    pub fn charge_cost(&self, more: usize) -> Result<(), String> {
        if self.0.fetch_add(more, Ordering::Relaxed) > Self::MAX_COST { Err(LIMIT_ERROR.to_owned()) } else { Ok(()) }
    }
}

/// The devices that were chosen for a pod's unallocated ResourceClaims.
pub(crate) struct Allocation<'a> {
    wanted: &'a [PendingClaim<'a>],
    picks: Vec<PickedDevice<'a>>,
    /// The score: higher if earlier `firstAvailable` alternatives were satisfied.
    pub preference: i64,
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    id: &'a PoolId,
    pool: &'a PoolGeneration,
    offer: &'a PoolDevice,
}

/// A device, and the capacity that a request would consume.
type Choice<'a> = (Candidate<'a>, Amounts);

/// The alternative of a request that is being tried, and the index of its ResourceClaim.
#[derive(Clone, Copy)]
struct Alternative<'a> {
    claim: usize,
    subrequest: &'a Subrequest,
    class: &'a Class,
}

struct PickedDevice<'a> {
    of: Alternative<'a>,
    device: Candidate<'a>,
    amounts: Amounts,
}

struct AllocationSearch<'a> {
    devices: &'a Devices,
    /// The alternatives of each request, with the index of its ResourceClaim.
    requests: Vec<(usize, &'a [(&'a Subrequest, &'a Class)])>,
    candidates: Vec<Candidate<'a>>,
    found: Allocation<'a>,
    steps: usize,
    budget: &'a CostBudget,
}

/// Returns `Ok(None)` if the node has no suitable devices. An error is [`LIMIT_ERROR`], or an invalid claim, class or
/// pool.
pub(crate) fn allocate<'a>(
    PodClaims { devices, wanted, budget, .. }: &'a PodClaims<'a>,
    node: &NodeInfo,
) -> Result<Option<Allocation<'a>>, String> {
    let (mut candidates, mut unusable) = (Vec::new(), None);
    for (id, pool) in devices.pools_for_node(node) {
        let pool = pool.current();
        let mut near = pool.offers.iter().filter(|offer| offer.is_available_on(node)).peekable();
        if !pool.is_usable && near.peek().is_some() {
            unusable = Some((id, pool));
        }
        candidates.extend(near.filter(|_| pool.is_usable).map(|offer| Candidate { id, pool, offer }));
    }
    wanted.iter().try_for_each(|claim| check_requests(claim, unusable))?;
    // Devices with binding conditions, which delay the pod, come last.
    candidates.sort_by_key(|candidate| candidate.offer.device().binding_conditions.is_some());
    let requests = wanted
        .iter()
        .enumerate()
        .flat_map(|(at, of)| of.requests.iter().map(move |subrequests| (at, &subrequests[..])));
    let found = Allocation { wanted, picks: Vec::new(), preference: 0 };
    let mut search = AllocationSearch { devices, requests: requests.collect(), candidates, found, steps: 0, budget };
    Ok(search.satisfy_requests_from(0)?.then_some(search.found))
}

/// Rejects a claim that is too large, or that requests all devices of a node that has an `unusable` pool.
fn check_requests(wanted: &PendingClaim<'_>, unusable: Option<(&PoolId, &PoolGeneration)>) -> Result<(), String> {
    if let Some((PoolId { driver, name }, pool)) = unusable
        && let Some((subrequest, _)) =
            wanted.requests.iter().flatten().find(|(subrequest, _)| subrequest.count.is_none())
    {
        let is_complete =
            pool.slices.iter().all(|slice| slice.spec.pool.resource_slice_count == pool.slices.len() as i64);
        let state = if is_complete { "invalid" } else { "being updated" };
        let why = format!("asks for all devices, but resource pool {driver}/{name} is currently {state}");
        return Err(format!("claim {}, request {}: {why}", wanted.key(), subrequest.name));
    }
    let fewest = wanted
        .requests
        .iter()
        .filter_map(|subrequests| subrequests.iter().map(|(subrequest, _)| subrequest.count.unwrap_or(0)).min());
    check_device_count(wanted, fewest.fold(0, usize::saturating_add))
}

fn check_device_count(wanted: &PendingClaim<'_>, count: usize) -> Result<(), String> {
    if count > MAX_DEVICES {
        let why = format!("number of requested devices {count} exceeds the claim limit of {MAX_DEVICES}");
        return Err(format!("claim {}: {why}", wanted.key()));
    }
    Ok(())
}

impl<'a> AllocationSearch<'a> {
    /// Satisfies this request and all later ones. If that is impossible, returns false and leaves the picks unchanged.
    fn satisfy_requests_from(&mut self, request: usize) -> Result<bool, String> {
        let Some(&(claim, subrequests)) = self.requests.get(request) else { return Ok(true) };
        for (&(subrequest, class), preference) in subrequests.iter().zip((0..=MAX_ALTERNATIVES).rev()) {
            let of = Alternative { claim, subrequest, class };
            let mut selected = Vec::new();
            // As upstream, a selector error counts only if the devices before it do not satisfy the request.
            let selection = self.select_devices(of, &mut selected);
            let count = match subrequest.count {
                Some(count) => count,
                None => selection.clone().map(|()| selected.len())?,
            };
            if subrequests.len() == 1 {
                check_device_count(&self.found.wanted[claim], count)?;
            }
            let has = self.found.picks.iter().filter(|pick| pick.of.claim == claim).count();
            if (1..=MAX_DEVICES - has).contains(&count) && self.pick(request, of, &Vec::from_iter(&selected), count)? {
                self.found.preference += if subrequests.len() > 1 { preference } else { 0 };
                return Ok(true);
            }
            selection?;
        }
        Ok(false)
    }

    /// Collects the matching devices up to the first error. Requests for a count skip devices that are in use.
    fn select_devices(&mut self, of: Alternative<'a>, selected: &mut Vec<Choice<'a>>) -> Result<(), String> {
        self.charge_cost(self.candidates.len())?;
        for &candidate in &self.candidates {
            let is_taken = !of.subrequest.is_admin
                && !candidate.offer.is_shared()
                && self.is_used(candidate.id, candidate.offer.device());
            if !(is_taken && of.subrequest.count.is_some())
                && of.subrequest.selects(of.class, candidate.offer, self.budget)?
            {
                let amounts = capacity::consumed_capacity(&of.subrequest.capacity, candidate.offer.device());
                selected.extend(amounts.map(|amounts| (candidate, amounts)));
            }
        }
        Ok(())
    }

    fn tolerates(&self, of: Alternative<'_>, Candidate { id, offer, .. }: Candidate<'_>) -> bool {
        let device = offer.device();
        of.subrequest.tolerates(device.taints.iter().flatten().chain(self.devices.rule_taints(id, &device.name)))
    }

    /// Picks `left` of these devices, trying each combination once, and continues with the next request.
    fn pick(&mut self, request: usize, of: Alternative<'a>, from: &[&Choice<'a>], left: usize) -> Result<bool, String> {
        if left == 0 {
            return self.satisfy_requests_from(request + 1);
        }
        self.charge_cost(from.len())?;
        // Filter out unavailable devices first, to prune combinations that cannot be completed.
        let is_available = |(device, amounts): &&&Choice<'a>| {
            self.tolerates(of, *device)
                && self.is_free(of, *device, amounts)
                && self.meets_constraints(of, device.offer)
        };
        if of.subrequest.count.is_none()
            && let Some((device, amounts)) = from.iter().find(|choice| !is_available(choice))
            && self.tolerates(of, *device)
            && self.is_free(of, *device, amounts)
        {
            let device = format!("{}/{}/{}", device.id.driver, device.id.name, device.offer.device().name);
            let why = format!("cannot add device {device} because a claim constraint would not be satisfied");
            return Err(format!("claim {}, request {}: {why}", self.found.wanted[of.claim].key(), of.subrequest.name));
        }
        let available: Vec<&Choice<'a>> = from.iter().filter(is_available).copied().collect();
        for (at, (device, amounts)) in available.iter().enumerate().take((available.len() + 1).saturating_sub(left)) {
            self.found.picks.push(PickedDevice { of, device: *device, amounts: amounts.clone() });
            if self.pick(request, of, &available[at + 1..], left - 1)? {
                return Ok(true);
            }
            self.found.picks.pop();
        }
        Ok(false)
    }

    fn charge_cost(&mut self, steps: usize) -> Result<(), String> {
        self.steps += steps;
        let most = MAX_SEARCH_STEPS + self.candidates.len() * self.requests.len();
        if self.steps > most { Err(LIMIT_ERROR.to_owned()) } else { self.budget.charge_cost(steps) }
    }

    fn picks_of_device(&self, pool: &PoolId, device: &Device) -> impl Iterator<Item = &PickedDevice<'a>> + Clone {
        let picks = self.found.picks.iter();
        picks.filter(move |pick| pick.device.id == pool && pick.device.offer.device().name == device.name)
    }

    fn is_used(&self, pool: &PoolId, device: &Device) -> bool {
        !self.devices.shares(pool, &device.name).is_empty()
            || self.picks_of_device(pool, device).any(|pick| !pick.of.subrequest.is_admin)
    }

    fn is_free(&self, of: Alternative<'_>, Candidate { id, pool, offer }: Candidate<'_>, amounts: &Amounts) -> bool {
        let device = offer.device();
        let picks = self.picks_of_device(id, device);
        if !offer.is_shared() && picks.clone().any(|pick| pick.of.claim == of.claim) {
            return false;
        }
        if of.subrequest.is_admin {
            return true;
        }
        if !self.is_used(id, device) {
            return capacity::counters_allow(pool, device, |other| self.is_used(id, other));
        }
        let shares = self.devices.shares(id, &device.name);
        let picked = picks.filter(|pick| !pick.of.subrequest.is_admin).map(|pick| &pick.amounts);
        let all = shares.iter().flat_map(|share| &share.amounts).chain(picked).chain([amounts]);
        offer.is_shared() && shares.iter().all(|share| share.amounts.is_some()) && capacity::shares_fit(device, all)
    }

    /// Whether the device satisfies its ResourceClaim's constraints, given the devices picked so far.
    fn meets_constraints(&self, of: Alternative<'_>, offer: &PoolDevice) -> bool {
        let constraints = api::devices::device_claim(self.found.wanted[of.claim].claim)
            .into_iter()
            .flat_map(|of| of.constraints.iter().flatten());
        constraints.filter(|constraint| of.subrequest.is_named_in(&constraint.requests)).all(|constraint| {
            let name = constraint.match_attribute.as_ref().or(constraint.distinct_attribute.as_ref());
            let Some((name, own)) = name.and_then(|name| Some((name, offer.attribute(name)?))) else { return false };
            let picks = self.found.picks.iter();
            let mut others =
                picks.filter(|pick| pick.of.claim == of.claim && pick.of.subrequest.is_named_in(&constraint.requests));
            others.all(|pick| (pick.device.offer.attribute(name) == Some(own)) == constraint.match_attribute.is_some())
        })
    }
}

impl Allocation<'_> {
    /// Returns `status.allocation` for the ResourceClaim at this index.
    pub fn allocation(&self, claim: usize, node: &str, seed: u64) -> AllocationResult {
        let picks: Vec<&PickedDevice<'_>> = self.picks.iter().filter(|pick| pick.of.claim == claim).collect();
        let results = picks.iter().zip(1..).map(|(pick, nth)| pick.result(mix(seed) ^ mix((claim as u64) << 8 | nth)));
        let chosen = picks.chunk_by(|a, b| a.of.subrequest.name == b.of.subrequest.name);
        let chosen = Vec::from_iter(chosen.map(|alike| alike[0].of));
        let mut config = Vec::new();
        // A class's configuration is listed once for all its requests, because the list has a size limit.
        for (at, first) in chosen.iter().enumerate() {
            let has_same_class = |other: &&Alternative<'_>| std::ptr::eq(other.class, first.class);
            if !chosen[..at].iter().any(|other| has_same_class(&other)) {
                let requests =
                    Vec::from_iter(chosen.iter().filter(has_same_class).map(|of| of.subrequest.name.clone()));
                config.extend(first.class.config.iter().map(|given| DeviceAllocationConfiguration {
                    source: "FromClass".into(),
                    requests: Some(requests.clone()),
                    opaque: given.opaque.clone(),
                }));
            }
        }
        let own = api::devices::device_claim(self.wanted[claim].claim)
            .into_iter()
            .flat_map(|devices| devices.config.iter().flatten());
        let own = own.filter(|given| {
            given.requests.is_none() || picks.iter().any(|pick| pick.of.subrequest.is_named_in(&given.requests))
        });
        config.extend(own.map(|given| DeviceAllocationConfiguration {
            source: "FromClaim".into(),
            requests: given.requests.clone(),
            opaque: given.opaque.clone(),
        }));
        for entry in &mut config {
            // Without requests, an entry applies to all.
            if chosen.iter().all(|of| of.subrequest.is_named_in(&entry.requests)) {
                entry.requests = None;
            }
        }
        let devices = DeviceAllocationResult { results: Some(results.collect()), config: Some(config) };
        AllocationResult {
            devices: Some(devices),
            node_selector: node_selector_of(&picks, node),
            allocation_timestamp: None,
        }
    }
}

impl PickedDevice<'_> {
    fn result(&self, seed: u64) -> DeviceRequestAllocationResult {
        let (subrequest, device, is_shared) =
            (self.of.subrequest, self.device.offer.device(), self.device.offer.is_shared());
        let amounts = self.amounts.iter().map(|(name, amount)| (name.clone(), (*amount).into()));
        DeviceRequestAllocationResult {
            request: subrequest.name.clone(),
            driver: self.device.id.driver.to_string(),
            pool: self.device.id.name.to_string(),
            device: device.name.clone(),
            admin_access: subrequest.is_admin.then_some(true),
            tolerations: subrequest.tolerations.clone(),
            binding_conditions: device.binding_conditions.clone(),
            binding_failure_conditions: device.binding_failure_conditions.clone(),
            share_id: is_shared.then(|| share_uuid(seed)),
            consumed_capacity: is_shared.then(|| amounts.collect()),
            skip_node_operations: None,
        }
    }
}

/// Derives a version 4 UUID from the seed.
fn share_uuid(seed: u64) -> String {
    let hex = format!("{:016x}{:016x}", mix(seed), mix(!seed));
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}

/// Returns the nodes that can use all of these devices, or `None` for every node. A device's selector has a single
/// term.
fn node_selector_of(picks: &[&PickedDevice<'_>], node: &str) -> Option<NodeSelector> {
    let offers = || picks.iter().map(|pick| pick.device.offer);
    let mut all = NodeSelectorTerm::default();
    if offers().any(|offer| offer.node_name().is_some() || offer.device().binds_to_node == Some(true)) {
        let values = Some(vec![node.to_owned()]);
        all.match_fields =
            Some(vec![NodeSelectorRequirement { key: "metadata.name".into(), operator: "In".into(), values }]);
        return Some(NodeSelector { node_selector_terms: vec![all] });
    }
    for term in offers().filter_map(PoolDevice::node_selector).flat_map(|selector| &selector.node_selector_terms) {
        for (into, from) in
            [(&mut all.match_expressions, &term.match_expressions), (&mut all.match_fields, &term.match_fields)]
        {
            for requirement in from.iter().flatten() {
                let into = into.get_or_insert_default();
                if !into.contains(requirement) {
                    into.push(requirement.clone());
                }
            }
        }
    }
    (all != NodeSelectorTerm::default()).then(|| NodeSelector { node_selector_terms: vec![all] })
}
