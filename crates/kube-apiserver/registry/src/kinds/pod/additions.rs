//! Decodes the fields that the default admission plugins add to a pod spec.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Error, Value};

use crate::decode::from_value;

/// Copies [`crate::Changed::PodAdditions`] from `tree`. Returns false if the whole spec has to be converted again.
pub(super) fn decode_admission_additions(spec: &mut PodSpec, tree: &Value) -> Result<bool, Error> {
    // A second conversion may reformat summed pod-level quantities, and gives unnamed pull secrets an empty name.
    if spec.resources.is_some() || items(&tree["imagePullSecrets"]).any(|secret| !secret["name"].is_string()) {
        return Ok(false);
    }
    spec.service_account = from_value(&tree["serviceAccount"])?;
    spec.service_account_name = from_value(&tree["serviceAccountName"])?;
    spec.image_pull_secrets = from_value(&tree["imagePullSecrets"])?;
    spec.priority = from_value(&tree["priority"])?;
    spec.priority_class_name = from_value(&tree["priorityClassName"])?;
    spec.preemption_policy = from_value(&tree["preemptionPolicy"])?;
    spec.tolerations = from_value(&tree["tolerations"])?;
    spec.volumes = from_value(&tree["volumes"])?;
    let init = spec.init_containers.iter_mut().flatten().zip(items(&tree["initContainers"]));
    for (container, tree) in spec.containers.iter_mut().zip(items(&tree["containers"])).chain(init) {
        container.volume_mounts = from_value(&tree["volumeMounts"])?;
    }
    Ok(true)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
