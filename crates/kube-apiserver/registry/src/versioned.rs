//! Rules that apply from some Kubernetes version on, and that need no typed object.

use api::ErrorList;
use api::field::{Error, Path};
use features::{Features, Version};
use serde_json::Value;

/// Adds the errors that a kind's typed rules do not report, because 1.36 accepts the object.
pub(crate) fn validate(features: Features, kind: &str, new: &Value, old: Option<&Value>, errors: &mut ErrorList) {
    let Some(spec) = template_spec(kind).filter(|_| features.version() >= Version::V1_37) else { return };
    // An object from before this rule can still be updated.
    if old.is_some_and(|old| images_without_reference(old, spec).next().is_some()) {
        return;
    }
    for index in images_without_reference(new, spec) {
        errors.push(Error::required(&Path::new(spec).child("volumes").index(index).child("image.reference"), ""));
    }
}

/// Returns the path of the pod spec in a kind's pod template.
fn template_spec(kind: &str) -> Option<&'static str> {
    match kind {
        "DaemonSet" | "Deployment" | "Job" | "ReplicaSet" | "ReplicationController" | "StatefulSet" => {
            Some("spec.template.spec")
        }
        "CronJob" => Some("spec.jobTemplate.spec.template.spec"),
        "PodTemplate" => Some("template.spec"),
        _ => None,
    }
}

/// Returns the indexes of the image volumes that name no image.
fn images_without_reference<'a>(object: &'a Value, spec: &str) -> impl Iterator<Item = usize> + use<'a> {
    let spec = spec.split('.').fold(object, |value, field| &value[field]);
    let is_empty = |image: &Value| image.is_object() && image["reference"].as_str().is_none_or(str::is_empty);
    let volumes = spec["volumes"].as_array().into_iter().flatten().enumerate();
    volumes.filter(move |(_, volume)| is_empty(&volume["image"])).map(|(index, _)| index)
}

/// Restores the DRA fields that a write of a pod's status omits, from 1.37 on. Returns whether it restored any.
///
/// Clients that are older than these fields drop them, and the kubelet cannot terminate the pod without them.
pub(crate) fn keep_claim_statuses(features: Features, new: &mut Value, old: &Value) -> bool {
    if features.version() < Version::V1_37 {
        return false;
    }
    let mut is_changed = false;
    for field in ["resourceClaimStatuses", "extendedResourceClaimStatus"] {
        if let (Some(stored), Some(status)) = (old["status"].get(field), new["status"].as_object_mut())
            && status.get(field).is_none_or(Value::is_null)
        {
            status.insert(field.to_owned(), stored.clone());
            is_changed = true;
        }
    }
    is_changed
}
