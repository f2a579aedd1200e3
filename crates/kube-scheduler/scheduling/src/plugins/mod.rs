//! The table of built-in plugins. Each has a file in this directory and a row in [`TABLE`].

pub mod default_binder;
pub mod default_preemption;
pub mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_declared_features;
mod node_name;
mod node_ports;
mod node_resources_balanced_allocation;
mod node_resources_fit;
mod node_unschedulable;
mod node_volume_limits;
mod pod_topology_spread;
pub mod priority_sort;
mod resource_scoring;
mod scheduling_gates;
mod taint_toleration;
#[cfg(test)]
pub(crate) mod testing;
pub mod volume_binding;
mod volume_restrictions;
mod volume_zone;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::extension_point::Point;
use crate::framework::Plugin;

/// One plugin: its points, its default weight, and how it is built from its arguments.
#[derive(Clone, Copy)]
pub struct Row {
    pub name: &'static str,
    pub points: &'static [Point],
    pub weight: i64,
    pub build: fn(&Value) -> Result<Box<dyn Plugin>, ArgsError>,
}

#[derive(Debug, thiserror::Error)]
pub enum ArgsError {
    #[error("invalid plugin arguments: {0}")]
    Parse(#[from] serde_json::Error),
    #[error("{0}")]
    Invalid(String),
}

use Point::{Bind, Filter, PostFilter, PreBind, PreEnqueue, QueueSort, Reserve, Score};

/// The plugins in the order in which they run. Cheap filters that reject many nodes come first.
#[rustfmt::skip]
pub const TABLE: &[Row] = &[
    Row { name: "SchedulingGates", points: &[PreEnqueue], weight: 0, build: |_| Ok(Box::new(scheduling_gates::SchedulingGates)) },
    Row { name: "PrioritySort", points: &[QueueSort], weight: 0, build: |_| Ok(Box::new(priority_sort::PrioritySort)) },
    Row { name: "NodeUnschedulable", points: &[Filter], weight: 0, build: |_| Ok(Box::new(node_unschedulable::NodeUnschedulable)) },
    Row { name: "NodeName", points: &[Filter], weight: 0, build: |_| Ok(Box::new(node_name::NodeName)) },
    Row { name: "TaintToleration", points: &[Filter, Score], weight: 3, build: |_| Ok(Box::new(taint_toleration::TaintToleration)) },
    Row { name: "NodeAffinity", points: &[Filter, Score], weight: 2, build: node_affinity::build },
    Row { name: "NodePorts", points: &[Filter], weight: 0, build: |_| Ok(Box::new(node_ports::NodePorts)) },
    Row { name: "NodeResourcesFit", points: &[Filter, Score], weight: 1, build: node_resources_fit::build },
    Row { name: "VolumeRestrictions", points: &[Filter], weight: 0, build: |_| Ok(Box::new(volume_restrictions::VolumeRestrictions)) },
    Row { name: "NodeVolumeLimits", points: &[Filter], weight: 0, build: |_| Ok(Box::new(node_volume_limits::NodeVolumeLimits)) },
    Row { name: volume_binding::NAME, points: &[Filter, Reserve, PreBind], weight: 0, build: |_| Ok(Box::new(volume_binding::VolumeBinding)) },
    Row { name: "VolumeZone", points: &[Filter], weight: 0, build: |_| Ok(Box::new(volume_zone::VolumeZone)) },
    Row { name: "PodTopologySpread", points: &[Filter, Score], weight: 2, build: pod_topology_spread::build },
    Row { name: "InterPodAffinity", points: &[Filter, Score], weight: 2, build: inter_pod_affinity::build },
    Row { name: dynamic_resources::NAME, points: &[PreEnqueue, Filter, PostFilter, Score, Reserve, PreBind], weight: 2, build: dynamic_resources::build },
    Row { name: "NodeDeclaredFeatures", points: &[Filter], weight: 0, build: |_| Ok(Box::new(node_declared_features::NodeDeclaredFeatures)) },
    Row { name: default_preemption::NAME, points: &[PostFilter], weight: 0, build: default_preemption::build },
    Row { name: "NodeResourcesBalancedAllocation", points: &[Score], weight: 1, build: node_resources_balanced_allocation::build },
    Row { name: "ImageLocality", points: &[Score], weight: 1, build: |_| Ok(Box::new(image_locality::ImageLocality)) },
    Row { name: default_binder::NAME, points: &[Bind], weight: 0, build: |_| Ok(Box::new(default_binder::DefaultBinder)) },
];

/// Whether this plugin's rejection can be resolved by a pod that is added, or that changes without freeing resources.
pub fn depends_on_other_pods(name: &str) -> bool {
    matches!(name, "InterPodAffinity" | "PodTopologySpread")
}

pub fn is_known(name: &str) -> bool {
    TABLE.iter().any(|row| row.name == name)
}

#[cfg(test)]
pub fn build(name: &str, args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    let row = TABLE.iter().find(|row| row.name == name);
    let row = row.ok_or_else(|| ArgsError::Invalid(format!("plugin {name:?} does not exist")))?;
    (row.build)(args)
}

/// Parses `pluginConfig[].args`, ignoring `apiVersion` and `kind`. Without arguments, returns the defaults.
fn parse_args<T: DeserializeOwned + Default>(args: &Value) -> Result<T, ArgsError> {
    let Value::Object(fields) = args else { return Ok(T::default()) };
    let fields = fields.iter().filter(|(key, _)| *key != "apiVersion" && *key != "kind");
    let fields = fields.map(|(key, value)| (key.clone(), value.clone())).collect();
    Ok(serde_json::from_value(Value::Object(fields))?)
}
