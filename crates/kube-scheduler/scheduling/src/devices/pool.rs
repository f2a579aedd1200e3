//! A driver's pool: the slices of its newest generation, and their devices.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{Device, DeviceAttribute, ResourceSlice};
use schema::cel::device::DeviceBindings;

use crate::node::NodeInfo;
use crate::selector::NodeTerm;

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct PoolId {
    pub driver: Box<str>,
    pub name: Box<str>,
}

impl PoolId {
    pub fn new(driver: &str, name: &str) -> Self {
        Self { driver: driver.into(), name: name.into() }
    }

    pub fn of(slice: &ResourceSlice) -> Self {
        Self::new(&slice.spec.driver, &slice.spec.pool.name)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Pool {
    slices: BTreeMap<String, Arc<ResourceSlice>>,
    /// Computed from `slices` on first use.
    current: OnceLock<Arc<PoolGeneration>>,
}

#[derive(Debug)]
pub(super) struct PoolGeneration {
    pub slices: Vec<Arc<ResourceSlice>>,
    pub offers: Vec<PoolDevice>,
    /// Whether all slices are present and device names are unique. Otherwise, nothing is allocated from the pool.
    pub is_usable: bool,
}

/// A device, and where it can be used.
#[derive(Debug)]
pub(super) struct PoolDevice {
    slice: Arc<ResourceSlice>,
    at: usize,
    terms: Option<Box<[NodeTerm]>>,
    cel_input: OnceLock<DeviceBindings>,
}

impl Pool {
    pub fn insert(&mut self, slice: Arc<ResourceSlice>) {
        self.current.take();
        self.slices.insert(slice.metadata.name.clone().unwrap_or_default(), slice);
    }

    pub fn remove(&mut self, slice: &ResourceSlice) {
        self.current.take();
        self.slices.remove(slice.metadata.name.as_deref().unwrap_or_default());
    }

    /// Returns the slices of all generations.
    pub fn slices(&self) -> impl Iterator<Item = &Arc<ResourceSlice>> {
        self.slices.values()
    }

    pub fn is_empty(&self) -> bool {
        self.slices.is_empty()
    }

    pub fn current(&self) -> &PoolGeneration {
        self.current.get_or_init(|| {
            let newest = self.slices.values().map(|slice| slice.spec.pool.generation).max();
            let slices = self.slices.values().filter(|slice| Some(slice.spec.pool.generation) == newest);
            let slices: Vec<_> = slices.cloned().collect();
            let offers: Vec<PoolDevice> = slices.iter().flat_map(PoolDevice::all).collect();
            let mut names = HashSet::new();
            let is_usable = slices.iter().all(|slice| slice.spec.pool.resource_slice_count == slices.len() as i64)
                && offers.iter().all(|offer| names.insert(&offer.device().name));
            Arc::new(PoolGeneration { slices, offers, is_usable })
        })
    }
}

impl PoolDevice {
    fn all(slice: &Arc<ResourceSlice>) -> impl Iterator<Item = PoolDevice> {
        (0..slice.spec.devices.as_ref().map_or(0, Vec::len)).map(|at| {
            let mut offer = PoolDevice { slice: slice.clone(), at, terms: None, cel_input: OnceLock::new() };
            offer.terms = offer.node_selector().map(|of| of.node_selector_terms.iter().map(NodeTerm::new).collect());
            offer
        })
    }

    pub fn device(&self) -> &Device {
        &self.slice.spec.devices.as_deref().unwrap_or_default()[self.at]
    }

    pub fn cel_input(&self) -> &DeviceBindings {
        self.cel_input.get_or_init(|| DeviceBindings::new(&self.slice.spec.driver, self.device()))
    }

    /// Returns the device's node, which is set either on the slice or on the device.
    pub fn node_name(&self) -> Option<&str> {
        self.slice.spec.node_name.as_deref().or(self.device().node_name.as_deref())
    }

    pub fn node_selector(&self) -> Option<&NodeSelector> {
        self.slice.spec.node_selector.as_ref().or(self.device().node_selector.as_ref())
    }

    pub fn is_available_on(&self, node: &NodeInfo) -> bool {
        self.node_name().is_none_or(|name| *name == *node.name)
            && self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(&node.name, &node.labels)))
    }

    pub fn is_shared(&self) -> bool {
        self.device().allow_multiple_allocations == Some(true)
    }

    /// Looks up an attribute by its qualified name. The device may omit the domain if that is the driver's name.
    pub fn attribute(&self, name: &str) -> Option<&DeviceAttribute> {
        let all = self.device().attributes.as_ref()?;
        all.get(name).or_else(|| all.get(name.strip_prefix(&*self.slice.spec.driver)?.strip_prefix('/')?))
    }
}
