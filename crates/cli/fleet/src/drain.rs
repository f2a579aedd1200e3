//! Drains a host's own Node through the Eviction API, which a kubelet's credentials allow.

use anyhow::{bail, ensure};
use host_setup::rest::{Api, each};
use serde_json::{Value, json};

const MAX_NAMED: usize = 5;

pub fn is_cordoned(api: &Api, node: &str) -> anyhow::Result<bool> {
    Ok(api.get(&format!("/api/v1/nodes/{node}"))?["spec"]["unschedulable"] == true)
}

pub fn set_cordoned(api: &Api, node: &str, is_cordoned: bool) -> anyhow::Result<()> {
    api.merge(&format!("/api/v1/nodes/{node}"), &json!({"spec": {"unschedulable": is_cordoned}})).map(drop)
}

/// Requests the eviction of the node's pods. Succeeds only when none is left, so call it repeatedly.
pub fn evict(api: &Api, node: &str) -> anyhow::Result<()> {
    let pods = api.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"))?;
    let (pods, mut refusal) = (pods_to_evict(&pods)?, None);
    for pod in pods.iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) {
        let (namespace, name) = key(pod);
        let eviction = json!({
            "apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"namespace": namespace, "name": name},
            "deleteOptions": {"preconditions": {"uid": pod["metadata"]["uid"]}},
        });
        refusal =
            api.post(&format!("/api/v1/namespaces/{namespace}/pods/{name}/eviction"), &eviction).err().or(refusal);
    }
    match refusal {
        Some(error) => Err(error),
        None if pods.is_empty() => Ok(()),
        None => bail!("waiting for pods to terminate: {}", names(&pods)),
    }
}

fn key(pod: &Value) -> (&str, &str) {
    let text = |field: &str| pod["metadata"][field].as_str().unwrap_or_default();
    (text("namespace"), text("name"))
}

fn names(pods: &[&Value]) -> String {
    let names = pods.iter().take(MAX_NAMED).map(|pod| key(pod)).map(|(namespace, name)| format!("{namespace}/{name}"));
    Vec::from_iter(names).join(", ")
}

/// Selects pods as `kubectl drain --ignore-daemonsets --delete-emptydir-data` does, but keeps finished pods.
fn pods_to_evict(pods: &[Value]) -> anyhow::Result<Vec<&Value>> {
    fn controller(pod: &Value) -> Option<&str> {
        each(&pod["metadata"]["ownerReferences"]).find(|owner| owner["controller"] == true)?["kind"].as_str()
    }
    // The Node controls the mirrors of static pods.
    let stays = |pod: &Value| {
        matches!(controller(pod), Some("DaemonSet" | "Node"))
            || matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
    };
    let evicted = Vec::from_iter(pods.iter().filter(|pod| !stays(pod)));
    let unmanaged = Vec::from_iter(evicted.iter().copied().filter(|pod| controller(pod).is_none()));
    ensure!(unmanaged.is_empty(), "no controller would recreate these pods, so delete them: {}", names(&unmanaged));
    Ok(evicted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_pods_that_move_elsewhere_are_evicted() -> anyhow::Result<()> {
        let pod = |kind: &str, phase: &str| {
            let owners = [json!({"kind": kind, "controller": kind != "bare"})];
            json!({"metadata": {"namespace": "a", "name": kind, "ownerReferences": owners}, "status": {"phase": phase}})
        };
        let mut pods = Vec::from(["ReplicaSet", "DaemonSet", "Node"].map(|kind| pod(kind, "Running")));
        pods.extend([pod("Job", "Failed"), pod("bare", "Succeeded")]);
        assert_eq!(names(&pods_to_evict(&pods)?), "a/ReplicaSet");
        pods.push(pod("bare", "Running"));
        assert!(pods_to_evict(&pods).is_err_and(|error| error.to_string().ends_with("a/bare")));
        Ok(())
    }
}
