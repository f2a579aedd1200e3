//! Test helpers that build objects and summarize plans as short lines.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::plan::{Op, Plan, Verb};

pub fn object<K: DeserializeOwned>(value: Value) -> K {
    serde_json::from_value(value).expect("the right shape")
}

pub fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).expect("in range")
}

/// Returns a pod of `owner` that has had this phase and readiness since second 0.
pub fn pod(name: &str, owner: &str, labels: Value, phase: &str, ready: bool) -> Arc<Pod> {
    let status = if ready { "True" } else { "False" };
    Arc::new(object(json!({
        "metadata": {
            "name": name, "namespace": "ns", "uid": format!("uid-{name}"), "labels": labels,
            "creationTimestamp": "1970-01-01T00:00:00Z",
            "ownerReferences": [{"apiVersion": "v1", "kind": "X", "name": owner, "uid": owner, "controller": true}],
        },
        "spec": {"containers": [], "nodeName": "node"},
        "status": {
            "phase": phase,
            "conditions": [{"type": "Ready", "status": status, "lastTransitionTime": "1970-01-01T00:00:00Z"}],
        },
    })))
}

/// Returns the object of a create or an update.
pub fn written<K: DeserializeOwned>(op: &Op) -> K {
    let (Verb::Create(value) | Verb::Update { object: value, .. }) = &op.verb else { panic!("no object: {op:?}") };
    object(value.clone())
}

/// The writes of a plan, without those of status.
pub fn writes(plan: &Plan) -> Vec<String> {
    plan.ops.iter().filter(|op| !line(op).ends_with("/status")).map(line).collect()
}

pub fn line(op: &Op) -> String {
    let target = format!("{}/{}", op.target.kind.plural, op.target.name);
    match &op.verb {
        Verb::Create(object) => {
            let prefix = object["metadata"]["generateName"].as_str().filter(|_| op.target.name.is_empty());
            format!("create {target}{}", prefix.unwrap_or_default())
        }
        Verb::Update { object, subresource } => {
            let scale = object["spec"]["replicas"].as_i64().filter(|_| subresource.is_none());
            let scale = scale.map(|count| format!(" replicas={count}")).unwrap_or_default();
            format!("update {target}{scale}{}", subresource.map(|sub| format!("/{sub}")).unwrap_or_default())
        }
        Verb::Patch { subresource, .. } => {
            format!("patch {target}{}", subresource.map(|sub| format!("/{sub}")).unwrap_or_default())
        }
        Verb::Delete { .. } => format!("delete {target}"),
    }
}

/// The status a plan writes.
pub fn status(plan: &Plan) -> Option<Value> {
    plan.ops.iter().find_map(|op| match &op.verb {
        Verb::Update { object, subresource: Some("status") } => Some(object["status"].clone()),
        _ => None,
    })
}

/// Returns the plan's events, including those that are emitted when a write succeeds.
pub fn event_lines(plan: &Plan) -> Vec<String> {
    let with_writes = plan.ops.iter().filter_map(|op| op.events.success.as_ref());
    plan.events.iter().chain(with_writes).map(|event| format!("{}: {}", event.reason, event.message)).collect()
}

pub fn pod_with_message(owner: &str, phase: &str, message: &str, created: i64) -> Arc<Pod> {
    let mut pod = Pod::clone(&pod("set-0", owner, json!({"a": "b"}), phase, false));
    pod.metadata.creation_timestamp = Some(crate::meta::time(at(created)));
    pod.status.get_or_insert_default().message = Some(message.into());
    Arc::new(pod)
}

pub fn rejected(created: i64) -> Arc<Pod> {
    pod_with_message("u", "Failed", "Pod was rejected: Pod was rejected as the node is shutting down.", created)
}

pub fn workload<K: serde::de::DeserializeOwned>(selector: serde_json::Value) -> K {
    object(json!({
        "metadata": {"name": "set", "namespace": "ns", "uid": "u"},
        "spec": {"replicas": 1, "selector": selector,
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": []}}},
    }))
}
