//! The API objects: the ConfigMap with the order and its rollout, and the reports in Nodes. None of them is trusted.

use std::collections::BTreeMap;
use std::net::IpAddr;

use host_setup::rest::{Api, each, has_condition};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::host::Host;
use crate::order::{Order, Signed};
use crate::report::{HostReport, Phase};
use crate::schedule::{ObservedHost, Rollout};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const CONFIG_MAP: &str = "kubeadm-fleet";
const REPORT_ANNOTATION: &str = "coxswain.io/fleet";

pub fn watch_path() -> String {
    format!("{CONFIG_MAPS}?watch=true&timeoutSeconds=1800&fieldSelector=metadata.name%3D{CONFIG_MAP}")
}

/// Returns the UID of the `kube-system` namespace, which survives a restore and a CA rotation.
pub fn cluster_id(api: &Api) -> anyhow::Result<String> {
    Ok(api.get("/api/v1/namespaces/kube-system")?["metadata"]["uid"].as_str().unwrap_or_default().to_owned())
}

/// The contents of the ConfigMap.
pub struct Published {
    pub signed: Option<Signed>,
    pub rollout: Rollout,
    resource_version: Value,
}

impl Published {
    pub fn fetch(api: &Api) -> anyhow::Result<Self> {
        let map = api.find(&format!("{CONFIG_MAPS}/{CONFIG_MAP}"))?.unwrap_or_default();
        let text = |key: &str| map["data"][key].as_str().map(str::to_owned);
        Ok(Self {
            signed: text("order").map(|order| Signed { text: order, signature: text("signature").unwrap_or_default() }),
            rollout: text("rollout").and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default(),
            resource_version: map["metadata"]["resourceVersion"].clone(),
        })
    }

    /// Fails if the ConfigMap has changed since it was fetched.
    pub fn replace(&self, api: &Api, signed: &Signed, rollout: &Rollout) -> anyhow::Result<()> {
        let data = json!({"order": signed.text, "signature": signed.signature, "rollout": json!(rollout).to_string()});
        let mut map = json!({"metadata": {"name": CONFIG_MAP}, "data": data});
        if self.resource_version.is_null() {
            return api.post(CONFIG_MAPS, &map).map(drop);
        }
        map["metadata"]["resourceVersion"] = self.resource_version.clone();
        api.put(&format!("{CONFIG_MAPS}/{CONFIG_MAP}"), &map).map(drop)
    }
}

/// Writes or removes the report in a Node, unless it is up to date.
pub fn set_report(api: &Api, node: &str, report: Option<&HostReport>) -> anyhow::Result<()> {
    let (path, text) = (format!("/api/v1/nodes/{node}"), json!(report.map(|report| json!(report).to_string())));
    if api.get(&path)?["metadata"]["annotations"][REPORT_ANNOTATION] != text {
        api.merge(&path, &json!({"metadata": {"annotations": {REPORT_ANNOTATION: text}}}))?;
    }
    Ok(())
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub name: String,
    pub control_plane: Option<IpAddr>,
    pub kubelet_version: String,
    pub not_ready_since: Option<Timestamp>,
    pub report: Option<HostReport>,
}

impl Node {
    fn of(object: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let ready = each(&object["status"]["conditions"]).find(|condition| condition["type"] == "Ready");
        let since = ready.and_then(|ready| text(&ready["lastTransitionTime"]).parse().ok());
        Self {
            name: text(&object["metadata"]["name"]),
            control_plane: None,
            kubelet_version: text(&object["status"]["nodeInfo"]["kubeletVersion"]),
            not_ready_since: (!has_condition(object, "Ready")).then(|| since.unwrap_or(Timestamp::UNIX_EPOCH)),
            report: serde_json::from_str(&text(&object["metadata"]["annotations"][REPORT_ANNOTATION])).ok(),
        }
    }

    pub fn role(&self) -> &'static str {
        if self.control_plane.is_some() { "control-plane" } else { "worker" }
    }
}

/// Lists all hosts, control planes first. A control plane is included even if its Node is missing.
pub fn nodes(host: &dyn Host, api: &Api) -> anyhow::Result<Vec<Node>> {
    let listed = api.list("/api/v1/nodes")?;
    let mut all = BTreeMap::from_iter(listed.iter().map(Node::of).map(|node| (node.name.clone(), node)));
    for (name, address) in host.api_servers(api)? {
        let missing = Node { name: name.clone(), not_ready_since: Some(Timestamp::UNIX_EPOCH), ..Node::default() };
        all.entry(name).or_insert(missing).control_plane = Some(address.ip());
    }
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by_key(|node| node.control_plane.is_none());
    Ok(all)
}

/// Returns the order's hosts, except those that have left the cluster or have opted in again since.
pub fn observe_hosts(order: &Order, nodes: &[Node]) -> Vec<ObservedHost> {
    let observe = |node: &Node| {
        let (member, report) = (order.hosts.get(&node.name)?, node.report.as_ref());
        report.is_none_or(|report| report.id == member.id).then(|| ObservedHost {
            name: node.name.clone(),
            is_control_plane: member.control_plane.is_some(),
            phase: report.filter(|report| report.sequence == order.sequence).map_or(Phase::Idle, |report| report.phase),
            is_running: report.is_some_and(|report| report.phase == Phase::Running),
            not_ready_since: node.not_ready_since,
        })
    };
    nodes.iter().filter_map(observe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_counts_only_for_its_order_and_its_host() {
        let observed = |report: Value| {
            let node = json!({"metadata": {"name": "a", "annotations": {REPORT_ANNOTATION: report.to_string()}}});
            observe_hosts(&crate::order::tests::order(), &[Node::of(&node)])
                .first()
                .map(|host| (host.phase, host.is_running))
        };
        assert_eq!(observed(json!({"id": "1", "sequence": 7, "phase": "Done", "new": 1})), Some((Phase::Done, false)));
        assert_eq!(observed(json!({"id": "1", "sequence": 6, "phase": "Running"})), Some((Phase::Idle, true)));
        assert_eq!(observed(json!({"id": "2", "sequence": 7, "phase": "Failed"})), None);
        assert_eq!(observed(json!("damaged")), Some((Phase::Idle, false)));
    }
}
