//! Priority: sets a pod's priority from its PriorityClass.

use api::{ApiError, meta};
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

/// The built-in classes, without which system pods could not be created.
const SYSTEM_CLASSES: [&str; 2] = ["system-cluster-critical", "system-node-critical"];
const LOWER_PRIORITY: &str = "PreemptLowerPriority";

pub async fn admit(a: &Attributes<'_>, pod: &mut Value) -> Result<(), ApiError> {
    if let Some(old) = a.old.filter(|_| a.is(Operation::Update, "pods")) {
        restore_priority_fields(pod, old);
    }
    if !a.is(Operation::Create, "pods") || !pod.get("spec").is_some_and(Value::is_object) {
        return Ok(());
    }
    a.listers.caches().wait_for_own_writes(a.listers.cached("priorityclasses")).await?;
    let given = pod["spec"].get("priorityClassName").and_then(Value::as_str).unwrap_or_default().to_owned();
    let class = if given.is_empty() { default_class(a) } else { Some(find_class(a, pod, &given)?) };
    let value = class.as_ref().and_then(|c| c["value"].as_i64()).unwrap_or(0);
    let policy = class.as_ref().and_then(|c| c["preemptionPolicy"].as_str()).unwrap_or(LOWER_PRIORITY).to_owned();
    if let (Some(class), true) = (&class, given.is_empty()) {
        pod["spec"]["priorityClassName"] = meta::name(class).into();
    }
    set_from_class(a, pod, "priority", "the integer value of priority", value.into())?;
    set_from_class(a, pod, "preemptionPolicy", "the string value of PreemptionPolicy", policy.into())
}

pub async fn validate(a: &Attributes<'_>, class: &Value) -> Result<(), ApiError> {
    let name = meta::name(class);
    let deleted = a.operation == Operation::Delete && a.kind.is("scheduling.k8s.io", "priorityclasses");
    if deleted && SYSTEM_CLASSES.contains(&name) {
        return Err(a.forbidden(name, "this is a system priority class and cannot be deleted"));
    }
    let changes = matches!(a.operation, Operation::Create | Operation::Update);
    if changes && a.kind.is("scheduling.k8s.io", "priorityclasses") && is_default(class) {
        let other = default_class(a).filter(|other| meta::name(other) != name);
        if let Some(other) = other {
            let other = meta::name(&other);
            let why = format!("PriorityClass {other} is already marked as default. Only one default can exist");
            return Err(a.forbidden(name, &why));
        }
    }
    Ok(())
}

/// Restores the fields added here, so that the pod's original manifest can replace it.
fn restore_priority_fields(pod: &mut Value, old: &Value) {
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return };
    for field in ["priority", "preemptionPolicy"] {
        if let Some(value) = old["spec"].get(field) {
            spec.entry(field).or_insert_with(|| value.clone());
        }
    }
}

/// Sets a field from the PriorityClass. Rejects a pod that already has a different value.
fn set_from_class(a: &Attributes<'_>, pod: &mut Value, field: &str, what: &str, value: Value) -> Result<(), ApiError> {
    let given = &pod["spec"][field];
    if !given.is_null() && *given != value {
        let shown = |v: &Value| v.as_str().map_or_else(|| v.to_string(), str::to_owned);
        let why = "must not be provided in pod spec; priority admission controller computed";
        let why = format!("{what} ({}) {why} {} from the given PriorityClass name", shown(given), shown(&value));
        return Err(a.forbidden(meta::name_or_prefix(pod), &why));
    }
    pod["spec"][field] = value;
    Ok(())
}

fn find_class(a: &Attributes<'_>, pod: &Value, name: &str) -> Result<Value, ApiError> {
    let found = a.listers.cached("priorityclasses").get(name).map(|c| c.value());
    found.ok_or_else(|| a.forbidden(meta::name_or_prefix(pod), &format!("no PriorityClass with name {name} was found")))
}

fn is_default(class: &Value) -> bool {
    class["globalDefault"] == Value::Bool(true)
}

/// Returns the global default PriorityClass with the lowest value.
fn default_class(a: &Attributes<'_>) -> Option<Value> {
    let classes = a.listers.cached("priorityclasses").all().into_iter().filter(|c| c.body_contains("globalDefault"));
    classes.map(|c| c.outline()).filter(is_default).min_by_key(|c| c["value"].as_i64().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use apiserver_storage::listers::StaticListers;
    use serde_json::json;

    use super::*;
    use crate::plugin::testing::create;

    fn class(name: &str, value: i64, is_default: bool) -> Value {
        json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
            "value": value, "globalDefault": is_default})
    }

    fn pod(class: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": {"priorityClassName": class}})
    }

    #[tokio::test]
    async fn a_pod_gets_the_priority_of_its_class_or_the_default() {
        let listers = StaticListers::new(&[class("high", 1000, false), class("normal", 10, true)]);
        for (requested, name, priority) in [("high", "high", 1000), ("", "normal", 10)] {
            let admitted = create(&listers, admit, validate, pod(requested)).await.expect("admitted");
            assert_eq!(admitted["spec"]["priorityClassName"], name);
            assert_eq!(admitted["spec"]["priority"], priority);
        }
        let error = create(&listers, admit, validate, pod("missing")).await.expect_err("rejected");
        assert!(error.to_string().contains("no PriorityClass with name missing was found"), "{error}");
    }

    #[tokio::test]
    async fn a_second_default_class_is_rejected() {
        let listers = StaticListers::new(&[class("normal", 10, true)]);
        create(&listers, admit, validate, class("other", 20, false)).await.expect("admitted");
        let error = create(&listers, admit, validate, class("other", 20, true)).await.expect_err("rejected");
        assert_eq!(error.code(), 403);
    }
}
