//! Drains a host's own Node through the Eviction API, which a kubelet's credentials allow, and predicts which pods
//! cannot move.

use anyhow::{bail, ensure};
use api::meta;
use api::selector::Selector;
use host_setup::rest::{Api, each, has_condition};
use serde_json::{Value, json};

const MAX_NAMED: usize = 5;
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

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

fn controller(pod: &Value) -> Option<&str> {
    each(&pod["metadata"]["ownerReferences"]).find(|owner| owner["controller"] == true)?["kind"].as_str()
}

/// Selects pods as `kubectl drain --ignore-daemonsets --delete-emptydir-data` does, but keeps finished pods.
fn is_drained(pod: &Value) -> bool {
    // The Node controls the mirrors of static pods.
    !matches!(controller(pod), Some("DaemonSet" | "Node"))
        && !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

fn pods_to_evict(pods: &[Value]) -> anyhow::Result<Vec<&Value>> {
    let evicted = Vec::from_iter(pods.iter().filter(|pod| is_drained(pod)));
    let unmanaged = Vec::from_iter(evicted.iter().copied().filter(|pod| controller(pod).is_none()));
    ensure!(unmanaged.is_empty(), "no controller would recreate these pods, so delete them: {}", names(&unmanaged));
    Ok(evicted)
}

/// Lists the node, name and reason of each pod on the selected nodes that cannot move to another node.
pub fn immovable_pods(api: &Api, is_selected: impl Fn(&str) -> bool) -> anyhow::Result<Vec<[String; 3]>> {
    let (budgets, volumes) =
        (api.list("/apis/policy/v1/poddisruptionbudgets")?, api.list("/api/v1/persistentvolumes")?);
    let mut rows = Vec::new();
    for pod in api.list_paged("/api/v1/pods") {
        let pod = pod?;
        let ((namespace, name), node) = (key(&pod), pod["spec"]["nodeName"].as_str().unwrap_or_default());
        if is_selected(node) && is_drained(&pod) {
            let reason = obstacle(&pod, &budgets, &volumes);
            rows.extend(reason.map(|reason| [node.to_owned(), format!("{namespace}/{name}"), reason]));
        }
    }
    rows.sort();
    Ok(rows)
}

fn obstacle(pod: &Value, budgets: &[Value], volumes: &[Value]) -> Option<String> {
    let namespace = &pod["metadata"]["namespace"];
    let covers = |budget: &&Value| {
        budget["metadata"]["namespace"] == *namespace
            && Selector::from_value(&budget["spec"]["selector"])
                .is_ok_and(|it| it.matches_by(|name| meta::label(pod, name)))
    };
    let is_own_and_local = |volume: &&Value| {
        let claim = &volume["spec"]["claimRef"];
        claim["namespace"] == *namespace
            && each(&pod["spec"]["volumes"]).any(|own| own["persistentVolumeClaim"]["claimName"] == claim["name"])
            && requires_host(&volume["spec"]["nodeAffinity"]["required"])
    };
    let affinity = &pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    match Vec::from_iter(budgets.iter().filter(covers))[..] {
        _ if controller(pod).is_none() => Some("blocks the drain: it has no controller".to_owned()),
        [_, _, ..] => Some("blocks the drain: it has several PodDisruptionBudgets".to_owned()),
        [budget] if budget["status"]["disruptionsAllowed"] == 0 && has_condition(pod, "Ready") => {
            Some(format!("blocks the drain: PodDisruptionBudget {} allows no disruption", meta::name(budget)))
        }
        _ if pod["spec"]["nodeSelector"][HOSTNAME_LABEL].is_string() || requires_host(affinity) => {
            Some("is down until the node is back: it selects that node".to_owned())
        }
        _ => volumes.iter().find(is_own_and_local).map(|volume| {
            let claim = volume["spec"]["claimRef"]["name"].as_str().unwrap_or_default();
            format!("is down until the node is back: PVC {claim} is stored there")
        }),
    }
}

/// Whether a NodeSelector matches only one node, by its name.
fn requires_host(selector: &Value) -> bool {
    let names_host = |it: &Value| {
        (it["key"] == HOSTNAME_LABEL || it["key"] == "metadata.name")
            && it["operator"] == "In"
            && each(&it["values"]).count() == 1
    };
    let terms = Vec::from_iter(each(&selector["nodeSelectorTerms"]));
    matches!(terms[..], [term] if each(&term["matchExpressions"]).chain(each(&term["matchFields"])).any(names_host))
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

    #[test]
    fn budgets_local_volumes_and_missing_controllers_keep_a_pod_on_its_node() {
        let mut pod = json!({
            "metadata": {"namespace": "a", "ownerReferences": [{"kind": "ReplicaSet", "controller": true}]},
            "spec": {"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let budget = |namespace: &str, allowed: u8| {
            let metadata = json!({"namespace": namespace, "name": "b"});
            json!({"metadata": metadata, "spec": {"selector": {}}, "status": {"disruptionsAllowed": allowed}})
        };
        let volume = |key: &str| {
            let terms = json!([{"matchExpressions": [{"key": key, "operator": "In", "values": ["n"]}]}]);
            let claim = json!({"namespace": "a", "name": "data"});
            json!({"spec": {"claimRef": claim, "nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}})
        };
        assert_eq!(obstacle(&pod, &[budget("a", 1), budget("other", 0)], &[volume("zone")]), None);
        let has_reason = |pod: &Value, budgets: &[Value], words: &str| {
            obstacle(pod, budgets, &[volume(HOSTNAME_LABEL)]).is_some_and(|reason| reason.contains(words))
        };
        assert!(has_reason(&pod, &[], "PVC data") && has_reason(&pod, &[budget("a", 0)], "b allows no"));
        assert!(has_reason(&pod, &[budget("a", 1), budget("a", 1)], "several"));
        pod["metadata"]["ownerReferences"].take();
        assert!(has_reason(&pod, &[], "no controller"));
    }
}
