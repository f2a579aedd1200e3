//! The defaults of a pod's `spec.resources` while the `PodLevelResourcesFixDefaulting` gate is on.
//!
//! They are applied after admission, so they count injected containers, and only to a create or a resize. The defaults
//! of 1.36 do not change the result, so a server whose gate is off can still update the pod.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Error, Value};

use crate::amounts::{Amounts, ResourceList};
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
    defaults::pod_spec::pod_only(&mut spec);
    let containers = pod_amounts::of_containers(&spec);
    let all = || spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let limits_of_each = Vec::from_iter(all().map(|c| pod_amounts::of_requirements(c.resources.as_ref()).limits));
    let whole = spec.resources.get_or_insert_default();

    let requests = whole.requests.get_or_insert_default();
    fill(requests, containers.requests.filter(|name, _| matches!(name, "cpu" | "memory")));
    let requests = Amounts::of(Some(requests));
    // A resource is limited only if every container limits it, and never below the pod's request.
    let mut limits = containers.limits.filter(|name, _| {
        requests.get(name).is_some() && limits_of_each.iter().all(|limits| limits.get(name).is_some())
    });
    limits.raise(&requests.filter(|name, _| limits.get(name).is_some()));
    if !limits.is_empty() {
        fill(whole.limits.get_or_insert_default(), limits);
    }
    pod["spec"]["resources"] = codec::to_value(whole)?;
    Ok(true)
}

fn fill(list: &mut ResourceList, defaults: Amounts) {
    for (name, quantity) in ResourceList::from(defaults) {
        list.entry(name).or_insert(quantity);
    }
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

#[cfg(test)]
mod tests {
    use features::{Features, Version};
    use serde_json::json;

    use super::*;
    use crate::kinds::{strategy_for, strategy_with};
    use crate::strategy::Context;

    /// Creates a pod with one container, to which admission adds a second. Returns its pod-level resources.
    fn created(whole: Value, first: Value, injected: Value) -> Value {
        let rules = strategy_with(Features::of(Version::V1_37), "", "v1", "Pod").expect("built in");
        let container = |name, resources| json!({"name": name, "image": "i", "resources": resources});
        let spec = json!({"resources": whole, "containers": [container("a", first)]});
        let mut pod = json!({"metadata": {"name": "p"}, "spec": spec});
        rules.default(&mut pod).expect("a pod");
        pod["spec"]["containers"].as_array_mut().expect("a list").push(container("b", injected));
        rules.default(&mut pod).expect("a pod");
        let now = jiff::Timestamp::UNIX_EPOCH;
        let ctx = Context { now, namespace: "n".to_owned(), seed: 0, status: false, approval: false };
        let (errors, _) = rules.prepare_and_check_create(&mut pod, &ctx).expect("a pod");
        assert!(errors.is_empty(), "{errors}");

        let mut at_1_36 = pod.clone();
        strategy_for("", "v1", "Pod").expect("built in").default(&mut at_1_36).expect("a pod");
        assert_eq!(at_1_36["spec"], pod["spec"]);
        pod["spec"]["resources"].take()
    }

    #[test]
    fn defaults_count_injected_containers() {
        let cpu = |list: &str, amount: &str| json!({list: {"cpu": amount}});
        let both = |request: &str, limit: &str| json!({"requests": {"cpu": request}, "limits": {"cpu": limit}});
        assert_eq!(created(cpu("limits", "4000m"), cpu("requests", "1"), cpu("requests", "2")), both("3", "4"));
        assert_eq!(created(cpu("requests", "2"), both("1", "2"), both("1", "3")), both("2", "5"));
        assert_eq!(created(cpu("requests", "9"), both("1", "2"), both("1", "3")), both("9", "9"));
        assert_eq!(created(cpu("requests", "2"), both("1", "2"), json!({})), cpu("requests", "2"));
        let memory = json!({"requests": {"memory": "1Gi"}});
        assert_eq!(
            created(cpu("requests", "2"), memory, json!({})),
            json!({"requests": {"cpu": "2", "memory": "1Gi"}})
        );
        assert_eq!(created(json!({}), both("1", "2"), both("1", "3")), json!({}));
    }
}
