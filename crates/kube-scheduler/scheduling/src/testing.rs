//! Builds test objects from short JSON, and fills in the fields that a valid object needs.

use serde_json::{Value, json};

use crate::node::NodeInfo;
use crate::pod::PodInfo;

pub fn pod(name: &str, mut object: Value) -> PodInfo {
    object["metadata"]["name"] = json!(name);
    object["metadata"]["uid"] = json!(name);
    if object["metadata"]["namespace"].is_null() {
        object["metadata"]["namespace"] = json!("default");
    }
    let containers = object["spec"]["containers"].as_array_mut();
    for container in containers.into_iter().flatten() {
        container["name"] = json!("c");
    }
    if object["spec"]["containers"].is_null() {
        object["spec"]["containers"] = json!([]);
    }
    PodInfo::new(&serde_json::from_value(object).expect("a pod"))
}

/// A pod that asks for milli-CPU at a priority.
pub fn sized(name: &str, milli_cpu: i64, priority: i32) -> PodInfo {
    let requests = json!({"requests": {"cpu": format!("{milli_cpu}m")}});
    pod(name, json!({"spec": {"priority": priority, "containers": [{"resources": requests}]}}))
}

pub fn node(name: &str, mut object: Value) -> NodeInfo {
    object["metadata"]["name"] = json!(name);
    if object["metadata"]["labels"]["kubernetes.io/hostname"].is_null() {
        object["metadata"]["labels"]["kubernetes.io/hostname"] = json!(name);
    }
    if object["status"]["allocatable"].is_null() {
        object["status"]["allocatable"] = json!({"cpu": "4", "memory": "8Gi", "pods": "110"});
    }
    NodeInfo::new(&serde_json::from_value(object).expect("a node"))
}

pub fn labelled(name: &str, labels: Value) -> NodeInfo {
    node(name, json!({"metadata": {"labels": labels}}))
}
