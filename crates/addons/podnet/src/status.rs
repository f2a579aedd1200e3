//! The node's condition `NetworkUnavailable`: set to False once its pods can be reached.
//!
//! Its reason tells other nodes whether this one blocks reused pod addresses. Older releases replace any reason but
//! their own, so a rollback withdraws the report.

use k8s_openapi::api::core::v1::{Node, NodeCondition};
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

const CONDITION: &str = "NetworkUnavailable";
const REASON: &str = "RouteCreated";
const MESSAGE: &str = "kube-podnet created routes";
const ISOLATION_REASON: &str = "PodIsolationEnabled";

fn condition(node: &Node) -> Option<&NodeCondition> {
    node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == CONDITION)
}

fn has_reason(node: &Node, reason: &str) -> bool {
    condition(node).is_some_and(|condition| condition.status == "False" && condition.reason.as_deref() == Some(reason))
}

/// Returns whether the node reports that its pod network is set up.
pub(crate) fn reports_network(node: &Node) -> bool {
    condition(node).is_some_and(|condition| condition.status == "False")
}

/// Returns whether the node reports that it blocks an address that the API shows for several of its pods. This is a
/// condition's reason because older releases overwrite that. An annotation would survive a rollback.
pub(crate) fn reports_isolation(node: &Node) -> bool {
    has_reason(node, ISOLATION_REASON)
}

/// Returns the status patch, or `None` if the condition is up to date.
fn condition_patch(node: &Node, reason: &str, now: jiff::Timestamp) -> Option<Value> {
    if has_reason(node, reason) {
        return None;
    }
    let transition = match condition(node) {
        Some(condition) if condition.status == "False" => json!(condition.last_transition_time),
        _ => json!(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now)),
    };
    Some(json!({"status": {"conditions": [{
        "type": CONDITION,
        "status": "False",
        "reason": reason,
        "message": MESSAGE,
        "lastHeartbeatTime": k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now),
        "lastTransitionTime": transition,
    }]}}))
}

/// Updates the condition if it differs.
pub(crate) async fn update_condition(nodes: &Api<Node>, node: &Node, isolates: bool) -> Result<(), kube::Error> {
    let reason = if isolates { ISOLATION_REASON } else { REASON };
    let Some(patch) = condition_patch(node, reason, jiff::Timestamp::now()) else { return Ok(()) };
    let name = node.metadata.name.as_deref().unwrap_or_default();
    nodes.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_is_written_once_and_keeps_its_transition() {
        let check = |conditions: Value, transition: Option<&str>| {
            let node = serde_json::from_value(json!({"metadata": {}, "status": {"conditions": conditions}}));
            let patch =
                condition_patch(&node.expect("a Node"), REASON, "2026-01-02T03:04:05Z".parse().expect("a time"));
            let written = patch.map(|patch| patch["status"]["conditions"][0]["lastTransitionTime"].clone());
            assert_eq!(written, transition.map(Value::from));
        };
        let condition = |status: &str, reason: &str| {
            json!([{"type": CONDITION, "status": status, "reason": reason,
                    "lastTransitionTime": "2025-01-01T00:00:00Z"}])
        };
        check(json!([]), Some("2026-01-02T03:04:05Z"));
        check(condition("True", "NoRouteCreated"), Some("2026-01-02T03:04:05Z"));
        check(condition("False", "Other"), Some("2025-01-01T00:00:00Z"));
        check(condition("False", REASON), None);
    }
}
