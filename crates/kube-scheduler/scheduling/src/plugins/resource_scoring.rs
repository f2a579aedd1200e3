//! Resource utilization, shared by NodeResourcesFit and NodeResourcesBalancedAllocation.

use serde::Deserialize;

use super::ArgsError;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::resources::{CPU, EPHEMERAL_STORAGE, MEMORY, Resources};

const MAX_WEIGHT: i64 = 100;

/// An entry of the `resources` argument.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResourceSpec {
    pub name: String,
    #[serde(default = "default_weight", deserialize_with = "deserialize_weight")]
    pub weight: i64,
}

/// Treats 0 as the default, because Go writes 0 for an unset weight.
fn deserialize_weight<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
    i64::deserialize(deserializer).map(|weight| if weight == 0 { default_weight() } else { weight })
}

fn default_weight() -> i64 {
    1
}

pub fn default_resources() -> Vec<ResourceSpec> {
    [CPU, MEMORY].map(|name| ResourceSpec { name: name.into(), weight: 1 }).into()
}

/// Treats an empty list as the default.
pub fn or_default<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<ResourceSpec>, D::Error> {
    let given = Option::<Vec<ResourceSpec>>::deserialize(deserializer)?;
    Ok(given.filter(|list| !list.is_empty()).unwrap_or_else(default_resources))
}

pub fn validate(resources: &[ResourceSpec]) -> Result<(), ArgsError> {
    match resources.iter().find(|r| !(1..=MAX_WEIGHT).contains(&r.weight)) {
        Some(r) => {
            Err(ArgsError::Invalid(format!("resource {:?}: weight {} is not in the range [1, 100]", r.name, r.weight)))
        }
        None => Ok(()),
    }
}

/// One resource of a node. `requested` includes the incoming pod.
pub struct Usage {
    pub requested: i64,
    /// The requests without the incoming pod.
    pub used: i64,
    pub allocatable: i64,
    pub weight: i64,
}

/// Returns the usage of each resource that the node has. Extended resources that the pod does not request are omitted.
pub fn usages<'a>(
    resources: &'a [ResourceSpec],
    node: &'a NodeInfo,
    used: &'a Resources,
    wanted: &'a Resources,
) -> impl Iterator<Item = Usage> + 'a {
    resources.iter().filter_map(move |resource| {
        let name = resource.name.as_str();
        let allocatable = node.allocatable.get(name);
        let (used, wanted) = (used.get(name), wanted.get(name));
        let native = matches!(name, CPU | MEMORY | EPHEMERAL_STORAGE);
        let counts = allocatable > 0 && (native || wanted > 0);
        counts.then(|| Usage { requested: used.saturating_add(wanted), used, allocatable, weight: resource.weight })
    })
}

pub fn has_no_requests(pod: &PodInfo, resources: &[ResourceSpec]) -> bool {
    resources.iter().all(|r| pod.requests.exact.get(&r.name) == 0)
}
