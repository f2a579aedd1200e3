//! Validates a ResourceSlice: its devices, their nodes, and the counters that they consume.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::NodeSelector;
use k8s_openapi::api::resource::v1::{Counter, CounterSet, Device, ResourcePool, ResourceSliceSpec};

use super::{Error, ErrorList, Path, bounded_set, description, names};
use crate::validation::{check_name, immutable, names as common, selector, shown};

const MAX_DEVICES: usize = 128;
/// The limit on devices if any of them has taints or consumes counters.
const MAX_DEVICES_WITH_ADVANCED_FEATURES: usize = 64;
const MAX_COUNTER_SETS: usize = 8;
const MAX_COUNTERS: usize = 32;

pub fn spec(new: &ResourceSliceSpec, old: Option<&ResourceSliceSpec>, path: &Path, errs: &mut ErrorList) {
    names::driver(&new.driver, &path.child("driver"), errs);
    pool(&new.pool, &path.child("pool"), errs);
    if let Some(old) = old {
        immutable(&new.pool.name, &old.pool.name, &path.child("pool").child("name"), errs);
        immutable(&new.driver, &old.driver, &path.child("driver"), errs);
        immutable(&new.node_name, &old.node_name, &path.child("nodeName"), errs);
    }
    let selection = NodeSelection {
        node_name: new.node_name.as_deref(),
        node_selector: new.node_selector.as_ref(),
        all_nodes: new.all_nodes,
        per_device: new.per_device_node_selection,
    };
    let none = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let several = format!("{none}, but multiple fields are set");
    selection.check("must be either unset or set to a non-empty string", [none, &several], path, errs);
    if new.shared_counters.is_some() && new.devices.is_some() {
        errs.push(Error::invalid(path, "", "only one of `sharedCounters` or `devices` is allowed"));
    }
    devices(new, old, &path.child("devices"), errs);
    let at = path.child("sharedCounters");
    bounded_set(&new.shared_counters, MAX_COUNTER_SETS, |set| set.name.as_str(), &at, errs, counter_set);
}

fn pool(pool: &ResourcePool, path: &Path, errs: &mut ErrorList) {
    names::pool(&pool.name, &path.child("name"), errs);
    if pool.resource_slice_count <= 0 {
        let detail = "must be greater than zero";
        errs.push(Error::invalid(&path.child("resourceSliceCount"), pool.resource_slice_count, detail));
    }
    if pool.generation < 0 {
        let detail = "must be greater than or equal to zero";
        errs.push(Error::invalid(&path.child("generation"), pool.generation, detail));
    }
}

/// Unchanged devices are not validated again, because the rules may have changed since they were written.
fn devices(new: &ResourceSliceSpec, old: Option<&ResourceSliceSpec>, path: &Path, errs: &mut ErrorList) {
    let changed = old.is_none_or(|old| old.devices != new.devices);
    if changed {
        let uses_advanced_features = |device: &Device| {
            let some = |count: Option<usize>| count.is_some_and(|count| count > 0);
            some(device.taints.as_ref().map(Vec::len)) || some(device.consumes_counters.as_ref().map(Vec::len))
        };
        let any = new.devices.iter().flatten().any(uses_advanced_features);
        let max = if any { MAX_DEVICES_WITH_ADVANCED_FEATURES } else { MAX_DEVICES };
        bounded_set(&new.devices, max, |device| device.name.as_str(), path, errs, description::device);
    }
    if changed || old.is_some_and(|old| old.per_device_node_selection != new.per_device_node_selection) {
        let is_per_device = new.per_device_node_selection == Some(true);
        for (at, device) in new.devices.iter().flatten().enumerate() {
            description::node_selection(device, is_per_device, &path.index(at), errs);
        }
    }
}

fn counter_set(set: &CounterSet, path: &Path, errs: &mut ErrorList) {
    counter_names(&set.name, "name", &set.counters, path, errs);
}

/// Validates the name of a counter set, which is in `field`, and the names of its counters.
pub(crate) fn counter_names(
    set: &str,
    field: &str,
    counters: &BTreeMap<String, Counter>,
    path: &Path,
    errs: &mut ErrorList,
) {
    let (named, path) = (path.child(field), path.child("counters"));
    if set.is_empty() {
        errs.push(Error::required(&named, ""));
    } else {
        names::label(set, &named, errs);
    }
    if counters.is_empty() {
        errs.push(Error::required(&path, ""));
    } else if counters.len() > MAX_COUNTERS {
        errs.push(Error::too_many(&path, counters.len(), MAX_COUNTERS));
    } else {
        counters.keys().for_each(|name| names::label(name, &path, errs));
    }
}

/// The fields that select the nodes from which devices can be used. Exactly one must be set.
pub(crate) struct NodeSelection<'a> {
    pub node_name: Option<&'a str>,
    pub node_selector: Option<&'a NodeSelector>,
    pub all_nodes: Option<bool>,
    pub per_device: Option<bool>,
}

impl NodeSelection<'_> {
    pub fn check(&self, empty_name_detail: &str, [none, several]: [&str; 2], path: &Path, errs: &mut ErrorList) {
        let mut set = Vec::new();
        if let Some(name) = self.node_name {
            let at = path.child("nodeName");
            if name.is_empty() {
                errs.push(Error::invalid(&at, name, empty_name_detail));
            } else {
                set.push("`nodeName`");
                check_name(name, common::dns_subdomain, &at, errs);
            }
        }
        if let Some(nodes) = self.node_selector {
            set.push("`nodeSelector`");
            require_single_term(nodes, &path.child("nodeSelector"), errs);
        }
        for (flag, field) in [(self.all_nodes, "allNodes"), (self.per_device, "perDeviceNodeSelection")] {
            match flag {
                Some(true) => set.push(if field == "allNodes" { "`allNodes`" } else { "`perDeviceNodeSelection`" }),
                Some(false) => {
                    errs.push(Error::invalid(&path.child(field), false, "must be either unset or set to true"));
                }
                None => {}
            }
        }
        match set.len() {
            0 => errs.push(Error::required(path, none)),
            1 => {}
            _ => errs.push(Error::invalid(path, format!("{{{}}}", set.join(", ")), several)),
        }
    }
}

/// A node selector must have one term, so that the selectors of several slices can be combined.
fn require_single_term(nodes: &NodeSelector, path: &Path, errs: &mut ErrorList) {
    selector::node_selector(nodes, path, errs);
    if nodes.node_selector_terms.len() != 1 {
        let detail = "must have exactly one node selector term";
        errs.push(shown::invalid(&path.child("nodeSelectorTerms"), &nodes.node_selector_terms, detail));
    }
}
