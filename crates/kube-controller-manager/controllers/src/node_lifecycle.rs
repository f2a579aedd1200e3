//! Node lifecycle: marks nodes without heartbeats as unreachable, and maintains the taints for node conditions.
//!
//! A heartbeat is a Lease renewal or an update of the Ready condition. Its time is when this controller saw the change,
//! by its own clock. Clock skew therefore does not matter, and a restart of the controller gives every node a full
//! grace period.

pub mod lease_checks;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod, Taint};
use serde_json::{Value, json};

use crate::eviction_rate::{EvictionPermit, ZoneNodeCounts};
use crate::meta::{Meta, time};
use crate::metrics::NODE_EVICTIONS;
use crate::plan::{Op, PatchType, Plan, Target, normal, reference, warning};
use crate::pods;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// The conditions that become Unknown when the kubelet stops reporting.
const KUBELET_CONDITIONS: [&str; 4] = ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"];

#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// How long a node may go without a heartbeat (`--node-monitor-grace-period`).
    pub grace: Duration,
    /// `--node-startup-grace-period`, for nodes whose kubelet never reported
    pub startup_grace: Duration,
}

impl Config {
    /// Returns how long this node may go without a heartbeat.
    pub fn grace_of(&self, node: &Node) -> Duration {
        let has_reported = ready_condition(node).is_some_and(|ready| ready.last_heartbeat_time.is_some());
        if has_reported { self.grace } else { self.startup_grace }
    }
}

/// A node's last heartbeat timestamps, and when this controller saw them change.
#[derive(Clone, Debug, PartialEq)]
pub struct Heartbeat {
    timestamps: (Option<Timestamp>, Option<Timestamp>),
    pub seen: Timestamp,
}

impl Heartbeat {
    /// Records a Lease renewal that was observed at `seen` and did not cause a sync.
    pub fn record_renewal(&mut self, renew_time: Timestamp, seen: Timestamp) {
        (self.timestamps.1, self.seen) = (Some(renew_time), seen);
    }
}

pub struct Observed<'a> {
    pub node: &'a Node,
    pub lease: Option<&'a Lease>,
    /// Pods bound to this node.
    pub pods: &'a [Arc<Pod>],
    /// Whether the node may get a NoExecute taint if it is not ready.
    pub permit: EvictionPermit,
}

/// The caller keeps `heartbeat` per node, starting with `None`. An expired grace period counts only if `is_confirmed`:
/// see [`lease_checks`].
pub fn plan(
    observed: &Observed,
    heartbeat: &mut Option<Heartbeat>,
    config: &Config,
    is_confirmed: bool,
    now: Timestamp,
) -> Plan {
    let mut plan = Plan::default();
    let last_heartbeat = record_heartbeat(observed, heartbeat, &mut plan, now);
    let mut node = observed.node.clone();
    let deadline = last_heartbeat.checked_add(config.grace_of(&node)).unwrap_or(Timestamp::MAX);
    if deadline > now {
        plan.requeue_at(deadline, now);
    } else if is_confirmed {
        mark_unknown(&mut node, now);
    }
    // Write the Node once per sync. The resulting watch event triggers the next.
    if !write_conditions(observed, &node, &mut plan) {
        write_taints(observed, &node, now, &mut plan);
    }
    // A kubelet that reports Ready=False is running, and updates its pods' readiness itself.
    if ready_condition(&node).is_some_and(|ready| ready.status == "Unknown") {
        let first = plan.ops.len();
        for pod in observed.pods.iter().filter(|pod| pods::is_ready(pod) && !pods::is_terminal(pod)) {
            mark_not_ready(pod, now, &mut plan);
        }
        plan.ops[first..].iter_mut().for_each(|op| op.is_independent = true);
    }
    plan
}

/// Returns the Event for a deleted node.
pub fn plan_deleted_node(name: &str) -> Plan {
    let mut node = Node::default();
    node.metadata.name = Some(name.to_owned());
    let message = format!("Node {name} event: Removing Node {name} from Controller");
    Plan { events: vec![normal(&reference(&node), "RemovingNode", message)], ..Plan::default() }
}

/// Records a changed heartbeat, and returns when the last one was seen.
fn record_heartbeat(
    observed: &Observed,
    heartbeat: &mut Option<Heartbeat>,
    plan: &mut Plan,
    now: Timestamp,
) -> Timestamp {
    let reported = ready_condition(observed.node).and_then(|ready| ready.last_heartbeat_time.as_ref()).map(|at| at.0);
    let renewed = observed.lease.and_then(|lease| lease.spec.as_ref()?.renew_time.as_ref()).map(|at| at.0);
    let timestamps = (reported, renewed);
    match heartbeat {
        Some(old) if old.timestamps == timestamps => old.seen,
        known => {
            if known.is_none() {
                let name = observed.node.name();
                let message = format!("Node {name} event: Registered Node {name} in Controller");
                plan.events.push(normal(&reference(observed.node), "RegisteredNode", message));
            }
            *known = Some(Heartbeat { timestamps, seen: now });
            now
        }
    }
}

fn find_condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

pub fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    find_condition(node, "Ready")
}

pub fn is_ready(node: &Node) -> bool {
    ready_condition(node).is_some_and(|ready| ready.status == "True")
}

/// Returns the index keys under which a node is counted for zone health, or none if it has the `exclude-disruption`
/// label.
pub fn zone_health_keys(node: &Node) -> Vec<String> {
    let state = if is_ready(node) { "ready" } else { "unready" };
    node.label(EXCLUDE_DISRUPTION)
        .map_or_else(|| vec![state.into(), format!("{state} {}", zone_of(node))], |_| Vec::new())
}

/// Returns a zone's node counts, given the number of nodes under each of the [`zone_health_keys`]. Returns `None` if no
/// node in the cluster is ready.
pub fn zone_counts(count: impl Fn(&str) -> usize, zone: &str) -> Option<ZoneNodeCounts> {
    (count("ready") > 0).then(|| ZoneNodeCounts {
        ready: count(&format!("ready {zone}")),
        not_ready: count(&format!("unready {zone}")),
    })
}

/// Whether the node waits for its NoExecute taint. A node that has never reported gets none, and must not use up the
/// rate limit.
pub fn needs_eviction_permit(node: &Node) -> bool {
    ready_condition(node).is_some_and(|ready| ready.status != "True") && !has_eviction_taint(node)
}

/// Whether the node already has the not-ready or unreachable NoExecute taint.
fn has_eviction_taint(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.effect == "NoExecute" && matches!(taint.key.as_str(), NOT_READY | UNREACHABLE))
}

fn mark_unknown(node: &mut Node, now: Timestamp) {
    let created = node.metadata.creation_timestamp.clone();
    let conditions = node.status.get_or_insert_default().conditions.get_or_insert_default();
    for kind in KUBELET_CONDITIONS {
        match conditions.iter_mut().find(|condition| condition.type_ == kind) {
            Some(condition) if condition.status == "Unknown" => {}
            Some(condition) => {
                condition.status = "Unknown".into();
                condition.reason = Some("NodeStatusUnknown".into());
                condition.message = Some("Kubelet stopped posting node status.".into());
                condition.last_transition_time = Some(time(now));
            }
            None => conditions.push(NodeCondition {
                type_: kind.into(),
                status: "Unknown".into(),
                reason: Some("NodeStatusNeverUpdated".into()),
                message: Some("Kubelet never posted node status.".into()),
                last_heartbeat_time: created.clone(),
                last_transition_time: Some(time(now)),
            }),
        }
    }
}

fn write_conditions(observed: &Observed, node: &Node, plan: &mut Plan) -> bool {
    if node.status == observed.node.status {
        return false;
    }
    let mut op = Op::update_status(node);
    if is_ready(observed.node) {
        let message = format!("Node {} status is now: NodeNotReady", node.name());
        op = op.on_success(normal(&reference(node), "NodeNotReady", message));
    }
    plan.push(op);
    true
}

/// Returns the keys and effects of the taints that the node's conditions require.
fn wanted_taints(node: &Node, no_execute: bool) -> Vec<(&'static str, &'static str)> {
    let mut taints = Vec::new();
    let problems = [
        ("Ready", "False", NOT_READY),
        ("Ready", "Unknown", UNREACHABLE),
        ("MemoryPressure", "True", "node.kubernetes.io/memory-pressure"),
        ("DiskPressure", "True", "node.kubernetes.io/disk-pressure"),
        ("PIDPressure", "True", "node.kubernetes.io/pid-pressure"),
        ("NetworkUnavailable", "True", "node.kubernetes.io/network-unavailable"),
    ];
    for (kind, status, key) in problems {
        if find_condition(node, kind).is_some_and(|condition| condition.status == status) {
            taints.push((key, "NoSchedule"));
            if kind == "Ready" && no_execute {
                taints.push((key, "NoExecute"));
            }
        }
    }
    if node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)) {
        taints.push((UNSCHEDULABLE, "NoSchedule"));
    }
    taints
}

fn is_managed_taint(taint: &Taint) -> bool {
    let by_condition = ["memory-pressure", "disk-pressure", "pid-pressure", "network-unavailable", "unschedulable"];
    let suffix = taint.key.strip_prefix("node.kubernetes.io/").unwrap_or_default();
    match taint.effect.as_str() {
        "NoSchedule" => matches!(suffix, "not-ready" | "unreachable") || by_condition.contains(&suffix),
        "NoExecute" => matches!(suffix, "not-ready" | "unreachable"),
        _ => false,
    }
}

fn write_taints(observed: &Observed, node: &Node, now: Timestamp, plan: &mut Plan) {
    let is_tainted = has_eviction_taint(observed.node);
    let wanted = wanted_taints(
        node,
        observed.permit == EvictionPermit::Now || is_tainted && observed.permit != EvictionPermit::AllNodesUnready,
    );
    if let (EvictionPermit::Later(Some(wait)), false, false) = (observed.permit, is_ready(node), is_tainted) {
        plan.requeue(wait);
    }
    let current: Vec<Taint> =
        observed.node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).cloned().collect();
    let matches = |taint: &Taint, (key, effect): (&str, &str)| taint.key == key && taint.effect == effect;
    // A kubelet that never reported keeps the taints it registered with.
    let stays =
        |taint: &Taint| !is_managed_taint(taint) || (ready_condition(node).is_none() && taint.key != UNSCHEDULABLE);
    let mut taints: Vec<Taint> = current
        .iter()
        .filter(|taint| stays(taint) || wanted.iter().any(|wanted| matches(taint, *wanted)))
        .cloned()
        .collect();
    for (key, effect) in wanted {
        if !taints.iter().any(|taint| matches(taint, (key, effect))) {
            let time_added = Some(time(now));
            taints.push(Taint { key: key.into(), effect: effect.into(), value: None, time_added });
        }
    }
    if taints != current {
        let is_new = !is_tainted && taints.iter().any(|taint| is_managed_taint(taint) && taint.effect == "NoExecute");
        let eviction = is_new.then(|| NODE_EVICTIONS.of(1).with("zone", &zone_of(node)));
        let taints = if taints.is_empty() { Value::Null } else { json!(taints) };
        // The patch replaces the whole list of taints, so it has a resourceVersion precondition.
        let patch = json!({
            "metadata": {"uid": node.meta().uid, "resourceVersion": node.meta().resource_version},
            "spec": {"taints": taints},
        });
        plan.push(Op::patch(Target::of(node), PatchType::Merge, patch).tolerate_denial().with_samples(eviction));
    }
}

/// Returns `region:zone`, or an empty string for a node with neither. The beta labels take precedence, as upstream.
pub fn zone_of(node: &Node) -> String {
    let label = |domain: &str, part: &str| node.label(&format!("{domain}.kubernetes.io/{part}"));
    let either = |part| label("failure-domain.beta", part).or_else(|| label("topology", part));
    match ["region", "zone"].map(either).map(Option::unwrap_or_default) {
        ["", ""] => String::new(),
        [region, zone] => format!("{region}:{zone}"),
    }
}

fn mark_not_ready(pod: &Pod, now: Timestamp, plan: &mut Plan) {
    let patch = json!({
        "metadata": {"uid": pod.meta().uid},
        "status": {"conditions": [{"type": "Ready", "status": "False", "lastTransitionTime": time(now)}]},
    });
    let event = warning(&reference(pod), "NodeNotReady", "Node is not ready");
    plan.push(Op::patch_status(Target::of(pod), PatchType::Strategic, patch).on_success(event));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, line, object};

    const CONFIG: Config = Config { grace: Duration::from_secs(50), startup_grace: Duration::from_secs(60) };

    fn node(ready: &str, taints: serde_json::Value) -> Node {
        object(json!({
            "metadata": {"name": "n", "uid": "u", "resourceVersion": "1"},
            "spec": {"taints": taints},
            "status": {"conditions": [{"type": "Ready", "status": ready, "lastHeartbeatTime": "1970-01-01T00:00:00Z"}]},
        }))
    }

    fn check(node: &Node, heard: i64, permit: EvictionPermit, expected: &[&str]) {
        let timestamps = (Some(at(0)), None);
        let mut heartbeat = Some(Heartbeat { timestamps, seen: at(heard) });
        let pods = [crate::testing::pod("p", "o", json!({}), "Running", true)];
        let observed = Observed { node, lease: None, pods: &pods, permit };
        let plan = plan(&observed, &mut heartbeat, &CONFIG, true, at(1000));
        assert_eq!(plan.ops.iter().map(line).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_unreachable_node_and_its_pods_are_marked() {
        check(&node("True", json!([])), 990, EvictionPermit::Now, &[]);
        check(&node("True", json!([])), 950, EvictionPermit::Now, &["update nodes/n/status", "patch pods/p/status"]);
    }

    #[test]
    fn an_unconfirmed_timeout_changes_nothing() {
        let mut heartbeat = Some(Heartbeat { timestamps: (Some(at(0)), None), seen: at(0) });
        let observed = Observed { node: &node("True", json!([])), lease: None, pods: &[], permit: EvictionPermit::Now };
        assert!(plan(&observed, &mut heartbeat, &CONFIG, false, at(1000)).ops.is_empty());
    }

    #[test]
    fn taints_follow_the_conditions() {
        let taint = |key: &str, effect: &str| json!({"key": key, "effect": effect});
        let both = json!([taint(NOT_READY, "NoSchedule"), taint(NOT_READY, "NoExecute")]);
        check(&node("True", json!([])), 999, EvictionPermit::Now, &[]);
        check(&node("True", both.clone()), 999, EvictionPermit::Now, &["patch nodes/n"]);
        check(&node("False", both.clone()), 999, EvictionPermit::Now, &[]);
        check(&node("False", json!([])), 999, EvictionPermit::Now, &["patch nodes/n"]);
        // If no node is ready, no pods are evicted, so the NoExecute taint is removed.
        check(&node("False", both), 999, EvictionPermit::AllNodesUnready, &["patch nodes/n"]);
        check(&node("True", json!([taint("mine", "NoExecute")])), 999, EvictionPermit::Now, &[]);
    }

    #[test]
    fn the_no_execute_taint_waits_for_the_eviction_permit() {
        let taint = |key: &str, effect: &str| json!({"key": key, "effect": effect});
        let (both, one) = (
            json!([taint(NOT_READY, "NoSchedule"), taint(NOT_READY, "NoExecute")]),
            json!([taint(NOT_READY, "NoSchedule")]),
        );
        let later = EvictionPermit::Later(Some(Duration::from_secs(9)));
        check(&node("False", one.clone()), 999, later, &[]);
        check(&node("False", one), 999, EvictionPermit::Now, &["patch nodes/n"]);
        // A node that already has the NoExecute taint keeps it.
        check(&node("False", both), 999, later, &[]);
    }

    #[test]
    fn a_terminating_node_is_still_monitored() {
        let mut node = node("True", json!([]));
        node.metadata.deletion_timestamp = Some(time(at(1)));
        check(&node, 950, EvictionPermit::Now, &["update nodes/n/status", "patch pods/p/status"]);
    }

    #[test]
    fn an_excluded_node_does_not_count_for_its_zone() {
        let count = |nodes: &[(&str, &str)]| {
            let labelled = |(ready, label): &(&str, &str)| {
                let mut node = node(ready, json!([]));
                node.metadata.labels = Some([((*label).to_owned(), String::new())].into());
                Arc::new(node)
            };
            let all = Vec::from_iter(nodes.iter().flat_map(|node| zone_health_keys(&labelled(node))));
            zone_counts(|heading| all.iter().filter(|one| *one == heading).count(), "")
                .map(|zone| (zone.ready, zone.not_ready))
        };
        assert_eq!(count(&[("True", "x"), ("Unknown", "x"), ("Unknown", EXCLUDE_DISRUPTION)]), Some((1, 1)));
        assert_eq!(count(&[("True", EXCLUDE_DISRUPTION), ("Unknown", "x")]), None);
    }

    #[test]
    fn a_node_that_never_reported_can_be_cordoned() {
        let mut new: Node = object(
            json!({"metadata": {"name": "n"}, "spec": {"taints": [{"key": NOT_READY, "effect": "NoSchedule"}]}}),
        );
        check(&new, 0, EvictionPermit::Now, &[]);
        new.spec.get_or_insert_default().unschedulable = Some(true);
        check(&new, 0, EvictionPermit::Now, &["patch nodes/n"]);
    }

    #[test]
    fn a_node_that_never_reported_uses_no_eviction_permit() {
        assert!(needs_eviction_permit(&node("Unknown", json!([]))));
        assert!(!needs_eviction_permit(&Node::default()));
    }

    #[test]
    fn the_older_labels_name_zones_too() {
        let labels = json!({"topology.kubernetes.io/region": "r", "failure-domain.beta.kubernetes.io/zone": "z"});
        assert_eq!(zone_of(&object(json!({"metadata": {"labels": labels}}))), "r:z");
    }

    #[test]
    fn denied_taints_keep_no_pod_ready() {
        let not_ready = node("Unknown", json!([]));
        let observed = Observed { node: &not_ready, lease: None, pods: &[], permit: EvictionPermit::Now };
        assert!(plan(&observed, &mut None, &CONFIG, true, at(0)).ops[0].denied_is_ok);
    }
}
