//! The defaults of a pod's `spec.resources` while the `PodLevelResourcesFixDefaulting` gate is on.
//!
//! They are applied after admission, so they count injected containers, and only to a create or a resize. The defaults
//! of 1.36 do not change the result, so a server whose gate is off can still update the pod.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Error, Value};

use crate::amounts::Amounts;
use crate::defaults::fill_list;
use crate::{defaults, pod_amounts};

/// Fills in the pod-level requests and limits from those of the containers. Returns whether the pod uses them.
///
/// # Errors
/// Fails if `spec` is not a pod spec.
pub fn apply_defaults(pod: &mut Value) -> Result<bool, Error> {
    if !is_used(pod) {
        return Ok(false);
    }
    let mut spec: PodSpec = crate::decode::from_value(&pod["spec"])?;
    defaults::pod_spec::apply_pod_only_defaults(&mut spec);
    let containers = pod_amounts::of_containers(&spec);
    let all = || spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let limits_of_each = Vec::from_iter(all().map(|c| pod_amounts::of_requirements(c.resources.as_ref()).limits));
    let pod_level = spec.resources.get_or_insert_default();

    let requested = containers.requests.filter(|name, _| matches!(name, "cpu" | "memory"));
    fill_list(&mut pod_level.requests, Some(&requested.into()));
    let requests = Amounts::of(Some(pod_level.requests.get_or_insert_default()));
    // A resource is limited only if every container limits it, and never below the pod's request.
    let mut limits = containers.limits.filter(|name, _| {
        requests.get(name).is_some() && limits_of_each.iter().all(|limits| limits.get(name).is_some())
    });
    limits.max_with(&requests.filter(|name, _| limits.get(name).is_some()));
    fill_list(&mut pod_level.limits, Some(&limits.into()));
    pod["spec"]["resources"] = codec::to_value(pod_level)?;
    Ok(true)
}

const LISTS: [&str; 2] = ["requests", "limits"];

fn is_used(pod: &Value) -> bool {
    LISTS.iter().any(|list| pod["spec"]["resources"][list].as_object().is_some_and(|list| !list.is_empty()))
}

/// Removes the entries that the defaults of 1.36 added to `sent`, the pod's earlier `spec.resources`.
pub(crate) fn undo_defaults(pod: &mut Value, sent: &Value) {
    let Some(resources) = pod.pointer_mut("/spec/resources").and_then(Value::as_object_mut) else { return };
    for list in LISTS {
        let Some(entries) = resources.get_mut(list).and_then(Value::as_object_mut) else { continue };
        entries.retain(|name, _| sent[list].get(name).is_some());
        if entries.is_empty() {
            resources.remove(list);
        }
    }
}

/// Restores `spec.resources` if an update omits it, as older clients do. Returns whether it did.
pub fn keep_if_omitted(new: &mut Value, old: &Value) -> bool {
    let stored = old["spec"].get("resources").filter(|_| new["spec"].is_object() && new["spec"]["resources"].is_null());
    stored.map(|stored| new["spec"]["resources"] = stored.clone()).is_some()
}
