//! The storage objects that decide where a pod can run.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use api::volumes::{is_bound, selected_node};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::pod::PodInfo;
use crate::quantity;
use crate::selector::Selector;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Storage {
    #[serde(with = "crate::serde_pairs")]
    pub claims: HashMap<Key, Arc<PersistentVolumeClaim>>,
    pub volumes: BTreeMap<Box<str>, Arc<PersistentVolume>>,
    pub classes: HashMap<Box<str>, Arc<StorageClass>>,
    /// Each node's volume limits by driver, from its CSINode.
    pub limits: HashMap<Box<str>, BTreeMap<Box<str>, usize>>,
    /// The PV name of each VolumeAttachment, by node and attachment name.
    #[serde(default)]
    pub attachments: HashMap<Box<str>, BTreeMap<Box<str>, Box<str>>>,
    /// The drivers that report their storage capacity, which is in `capacities`.
    pub measured: HashSet<Box<str>>,
    #[serde(with = "crate::serde_pairs")]
    pub capacities: HashMap<Key, Capacity>,
}

/// Further storage state: what the VolumeLimitScaling and StorageCapacityScoring gates need, and the nodes' free space
/// for size-limited local volumes.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct CsiState {
    /// The drivers with `preventPodSchedulingIfMissing`.
    pub required: HashSet<Box<str>>,
    /// The drivers in each CSINode.
    pub installed: HashMap<Box<str>, Vec<Box<str>>>,
    /// Whether StorageCapacityScoring is on. A recorded decision is replayed with the same setting.
    pub scores_capacity: bool,
    /// The `capacity` of each CSIStorageCapacity, in bytes.
    #[serde(with = "crate::serde_pairs")]
    pub available: HashMap<Key, i64>,
    /// The free space that each node reports for size-limited local volumes.
    #[serde(default)]
    pub local_room: HashMap<Box<str>, local_volumes::limited::Report>,
}

impl CsiState {
    /// Stores the `capacity` of a CSIStorageCapacity, or deletes it for `None`.
    pub fn set_capacity(&mut self, key: Key, object: Option<&CSIStorageCapacity>) {
        match object.and_then(|object| object.capacity.as_ref()) {
            Some(capacity) => drop(self.available.insert(key, quantity::value(capacity))),
            None => drop(self.available.remove(&key)),
        }
    }

    /// Returns whether a node lacks a driver that must be installed before its volumes' pods are scheduled.
    pub(crate) fn lacks_required_driver(&self, driver: &str, node: &str) -> bool {
        self.required.contains(driver) && !self.installed.get(node).into_iter().flatten().any(|it| **it == *driver)
    }
}

/// A CSIStorageCapacity: https://kubernetes.io/docs/concepts/storage/storage-capacity/
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Capacity {
    pub class: Box<str>,
    pub nodes: Selector,
    /// The size in bytes of the largest volume that can be provisioned.
    pub largest: Option<i64>,
}

impl Capacity {
    pub fn new(of: &CSIStorageCapacity) -> Self {
        Capacity {
            class: of.storage_class_name.as_str().into(),
            nodes: Selector::new(of.node_topology.as_ref()),
            largest: of.maximum_volume_size.as_ref().or(of.capacity.as_ref()).map(quantity::value),
        }
    }
}

/// The binding state of a pod's PVCs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PvcBindingState {
    Bound,
    /// Some PVCs are unbound. Lists those of them that have no selected node yet.
    Unbound(Vec<Box<str>>),
}

impl Storage {
    pub fn claim(&self, pod: &PodInfo, name: &str) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(pod.namespace.clone(), name.into()))
    }

    pub fn claims_of(&self, pod: &PodInfo) -> PvcBindingState {
        let unbound = pod.claims.iter().filter(|name| self.claim(pod, name).is_some_and(|claim| !is_bound(claim)));
        let unbound: Vec<Box<str>> = unbound.cloned().collect();
        if unbound.is_empty() {
            return PvcBindingState::Bound;
        }
        let lacks_selected_node =
            |name: &str| self.claim(pod, name).is_some_and(|claim| selected_node(claim).is_none());
        PvcBindingState::Unbound(unbound.into_iter().filter(|name| lacks_selected_node(name)).collect())
    }
}
