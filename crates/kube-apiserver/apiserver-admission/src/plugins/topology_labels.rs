//! PodTopologyLabels: copies a node's zone and region labels to its pods, which can read them through the downward API
//! without access to Nodes.

use api::ApiError;
use apiserver_storage::listers::Listers;
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

const LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];

/// Labels a pod that is created with `spec.nodeName` set.
pub async fn admit(a: &Attributes<'_>, pod: &mut Value) -> Result<(), ApiError> {
    if !a.is(Operation::Create, "pods") {
        return Ok(());
    }
    let node = pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned();
    if node.is_empty() { Ok(()) } else { label(a.listers, &node, pod).await }
}

/// Labels a Binding, whose labels are copied to its pod.
pub async fn admit_binding(listers: &dyn Listers, binding: &mut Value) -> Result<(), ApiError> {
    let target = binding["target"].clone();
    match target["name"].as_str().filter(|_| target["kind"] == "Node") {
        Some(node) => label(listers, node, binding).await,
        None => Ok(()),
    }
}

async fn label(listers: &dyn Listers, node: &str, object: &mut Value) -> Result<(), ApiError> {
    let nodes = listers.cached("minions");
    // Wait for the cache only if the node is missing. Nodes are written constantly, and waiting would slow scheduling.
    if nodes.get(node).is_none() {
        listers.caches().wait_for_own_writes(nodes).await?;
    }
    let Some(node) = nodes.get(node) else { return Ok(()) };
    for (key, value) in LABELS.iter().filter_map(|key| Some((key, node.label(key)?))) {
        object["metadata"]["labels"][key] = value.into();
    }
    Ok(())
}
