//! Dynamic resource allocation (KEP-4381): published devices, ResourceClaims and their allocations.
//!
//! Invariants: `in_use` is derived from the allocations in `claims`, including assumed ones, and `pools_by_node` counts
//! the slices in `pools`. An allocation is assumed from the decision until its write completes. A ResourceClaim without
//! a UID is one that the scheduler is creating. It stays only while it has an assumed allocation, or until the real
//! object arrives.

mod allocator;
mod capacity;
mod extended;
mod pool;
mod recorded;
mod steps;
mod subrequest;
mod taint_rules;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use api::devices::{allocation, results};
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceClass, ResourceClaim, ResourceSlice};

use crate::key::Key;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
pub(crate) use allocator::{LIMIT_ERROR, allocate};
use capacity::Amounts;
pub use extended::extended_status;
use pool::{Pool, PoolId};
pub use schema::cel::STACK_BYTES;
pub use steps::{BINDING_TIMEOUT, ClaimStep, release_shared_claim, steps_before_binding};
pub(crate) use steps::{PodClaims, release_terminating_claim};
pub(crate) use subrequest::PendingClaim;
use subrequest::{Class, Subrequest};

/// The node name under which pools that are not local to one node are indexed.
const ANY_NODE: &str = "";

#[derive(Clone, Debug, Default, serde::Deserialize, serde::Serialize)]
#[serde(from = "recorded::Objects", into = "recorded::Objects")]
pub struct Devices {
    claims: HashMap<Key, Claim>,
    classes: HashMap<Box<str>, Arc<Class>>,
    pools: HashMap<PoolId, Pool>,
    /// Each node's pools, with the number of their slices that name the node.
    pools_by_node: HashMap<Box<str>, BTreeMap<PoolId, usize>>,
    in_use: HashMap<PoolId, HashMap<Box<str>, Vec<DeviceShare>>>,
    taint_rules: BTreeMap<Box<str>, taint_rules::TaintRule>,
}

#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub object: Arc<ResourceClaim>,
    assumed: Option<Arc<AllocationResult>>,
    /// The alternatives of each request, compiled when a pod first needs them.
    subrequests: Arc<OnceLock<Result<Vec<Vec<Subrequest>>, String>>>,
}

/// One ResourceClaim's allocation of a device.
#[derive(Clone, Debug)]
struct DeviceShare {
    claim: Key,
    /// The consumed capacity, or `None` for the whole device.
    amounts: Option<Amounts>,
}

impl Claim {
    fn new(object: Arc<ResourceClaim>) -> Self {
        Self { object, assumed: None, subrequests: Arc::default() }
    }

    fn is_owned_by(&self, pod: &PodInfo) -> bool {
        let mut owners = self.object.metadata.owner_references.iter().flatten();
        owners.any(|owner| owner.controller == Some(true) && *owner.uid == *pod.uid)
    }

    /// Whether `other` is the same object, or the created form of this one.
    fn is_same_object(&self, other: &ResourceClaim) -> bool {
        let own = &self.object;
        own.metadata.uid == other.metadata.uid || (own.metadata.uid.is_none() && own.spec == other.spec)
    }

    pub fn allocation(&self) -> Option<&AllocationResult> {
        allocation(&self.object).or(self.assumed.as_deref())
    }
}

impl Devices {
    pub(crate) fn claim(&self, namespace: &str, name: &str) -> Option<&Claim> {
        self.claims.get(&(namespace.into(), name.into()))
    }

    #[cfg(test)]
    pub(crate) fn has_allocations(&self) -> bool {
        !self.in_use.is_empty()
    }

    /// Whether `claim` is still the newest known version.
    pub fn is_current(&self, key: &Key, claim: &Arc<ResourceClaim>) -> bool {
        self.claims.get(key).is_some_and(|known| Arc::ptr_eq(&known.object, claim))
    }

    /// Stores or deletes a ResourceClaim, ignoring outdated versions. Returns whether devices became free.
    pub fn set_claim(&mut self, key: &Key, observed: Option<Arc<ResourceClaim>>) -> bool {
        let known = self.claims.get(key).zip(observed.as_ref());
        let known = known.filter(|(known, observed)| known.is_same_object(observed));
        let next = match known {
            Some((known, observed)) if version(observed) < version(&known.object) => return false,
            Some((known, observed)) => Some(Claim { object: observed.clone(), ..known.clone() }),
            None => observed.map(Claim::new),
        };
        self.replace_claim(key, next)
    }

    /// Sets or clears the allocation that is assumed while a ResourceClaim is being written. Returns whether devices
    /// became free.
    pub fn assume(&mut self, key: &Key, of: &Arc<ResourceClaim>, assumed: Option<Arc<AllocationResult>>) -> bool {
        let is_new = of.metadata.uid.is_none();
        let next = match self.claims.get(key) {
            Some(known) if is_new || known.is_same_object(of) => Claim { assumed, ..known.clone() },
            None if is_new => Claim { assumed, ..Claim::new(of.clone()) },
            _ => return false,
        };
        self.replace_claim(key, Some(next).filter(|next| next.object.metadata.uid.is_some() || next.assumed.is_some()))
    }

    /// Like [`Devices::set_claim`], for the response to a write. It does not bring back a ResourceClaim that was
    /// deleted meanwhile.
    pub fn set_written_claim(&mut self, key: &Key, response: Option<Arc<ResourceClaim>>) -> bool {
        let is_known =
            |response: &Arc<ResourceClaim>| self.claims.get(key).is_some_and(|known| known.is_same_object(response));
        response.filter(is_known).is_some_and(|response| self.set_claim(key, Some(response)))
    }

    fn replace_claim(&mut self, key: &Key, next: Option<Claim>) -> bool {
        let before = self.claims.remove(key);
        let (had, has) = (before.as_ref().and_then(Claim::allocation), next.as_ref().and_then(Claim::allocation));
        had.into_iter().for_each(|had| self.mark_free(key, had));
        has.into_iter().for_each(|has| self.mark_allocated(key, has));
        let freed = had.is_some() && had.map(results) != has.map(results);
        self.claims.extend(next.map(|next| (key.clone(), next)));
        freed
    }

    /// Marks the allocated devices as in use. Admin access does not count.
    fn mark_allocated(&mut self, claim: &Key, allocation: &AllocationResult) {
        for result in results(allocation).iter().filter(|result| result.admin_access != Some(true)) {
            let amounts = result.share_id.as_ref().map(|_| capacity::parse_amounts(result.consumed_capacity.as_ref()));
            let pool = self.in_use.entry(PoolId::new(&result.driver, &result.pool)).or_default();
            pool.entry(result.device.as_str().into()).or_default().push(DeviceShare { claim: claim.clone(), amounts });
        }
    }

    fn mark_free(&mut self, claim: &Key, allocation: &AllocationResult) {
        for result in results(allocation) {
            let id = PoolId::new(&result.driver, &result.pool);
            let Some(pool) = self.in_use.get_mut(&id) else { continue };
            let Some(shares) = pool.get_mut(&*result.device) else { continue };
            shares.retain(|share| share.claim != *claim);
            if shares.is_empty() {
                pool.remove(&*result.device);
            }
            if pool.is_empty() {
                self.in_use.remove(&id);
            }
        }
    }

    fn shares(&self, pool: &PoolId, device: &str) -> &[DeviceShare] {
        self.in_use.get(pool).and_then(|pool| pool.get(device)).map_or(&[], Vec::as_slice)
    }

    pub fn set_class(&mut self, name: &str, class: Option<&DeviceClass>) {
        match class {
            Some(class) => drop(self.classes.insert(name.into(), Arc::new(Class::new(class)))),
            None => drop(self.classes.remove(name)),
        }
    }

    /// Replaces the `old` version of a ResourceSlice with the `new` one.
    pub fn set_slice(&mut self, old: Option<&ResourceSlice>, new: Option<&Arc<ResourceSlice>>) {
        if let Some(old) = old {
            let id = PoolId::of(old);
            let Some(pool) = self.pools.get_mut(&id) else { return self.set_slice(None, new) };
            pool.remove(old);
            if pool.is_empty() {
                self.pools.remove(&id);
            }
            self.update_node_index(old, false);
        }
        if let Some(new) = new {
            self.pools.entry(PoolId::of(new)).or_default().insert(new.clone());
            self.update_node_index(new, true);
        }
    }

    fn update_node_index(&mut self, slice: &ResourceSlice, is_added: bool) {
        let (node, id) = (slice.spec.node_name.as_deref().unwrap_or(ANY_NODE), PoolId::of(slice));
        let pools = self.pools_by_node.entry(node.into()).or_default();
        let slices = pools.entry(id.clone()).or_default();
        *slices = if is_added { *slices + 1 } else { slices.saturating_sub(1) };
        if *slices == 0 {
            pools.remove(&id);
        }
        if pools.is_empty() {
            self.pools_by_node.remove(node);
        }
    }

    /// Returns the pools that may have devices for a node, sorted by name.
    fn pools_for_node(&self, node: &NodeInfo) -> BTreeMap<&PoolId, &Pool> {
        let ids = [&*node.name, ANY_NODE]
            .into_iter()
            .filter_map(|name| self.pools_by_node.get(name))
            .flat_map(BTreeMap::keys);
        ids.filter_map(|id| self.pools.get_key_value(id)).collect()
    }
}

fn version(claim: &ResourceClaim) -> u64 {
    claim.metadata.resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or_default()
}
