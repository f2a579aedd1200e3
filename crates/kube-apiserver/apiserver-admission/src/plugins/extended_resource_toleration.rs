//! ExtendedResourceToleration: lets nodes with GPUs or other devices be reserved by a taint named after the resource.

use std::collections::BTreeSet;

use api::ApiError;
use apiserver_model::object::{items, push};
use registry::validation::resources::is_extended;
use serde_json::{Value, json};

use crate::plugin::Attributes;

/// Adds a toleration for each extended resource that a pod requests.
pub async fn admit(a: &Attributes<'_>, pod: &mut Value) -> Result<(), ApiError> {
    let Some(spec) = pod.get_mut("spec").filter(|_| a.writes_pod()) else { return Ok(()) };
    let containers = items(&spec["containers"]).chain(items(&spec["initContainers"]));
    let requests = containers.filter_map(|container| container["resources"]["requests"].as_object()).flatten();
    for name in BTreeSet::from_iter(requests.map(|(name, _)| name).filter(|name| is_extended(name)).cloned()) {
        let wanted = json!({"key": name, "operator": "Exists", "effect": "NoSchedule"});
        if !items(&spec["tolerations"]).any(|toleration| *toleration == wanted) {
            push(&mut spec["tolerations"], wanted);
        }
    }
    Ok(())
}
