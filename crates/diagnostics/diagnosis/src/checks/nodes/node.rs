//! Nodes.

use serde_json::Value;

use crate::checks::nodes::disruption;
use crate::cluster::object::Object as _;
use crate::cluster::source::{LEASE, NODE, NODE_LEASES};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

/// The default duration of a node's Lease.
const MIN_HEARTBEAT_SECONDS: i64 = 40;
const MAX_CLOCK_SKEW_SECONDS: i64 = 60;
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "Find the pods that use more memory than they request. Add memory, or move pods off the node."),
    ("DiskPressure", "Free disk space or inodes on the node."),
    ("PIDPressure", "Find the pod that creates too many processes."),
    ("NetworkUnavailable", "Check the network plugin on the node."),
];

pub fn check(cx: &mut Investigation<'_>, node: &Value) {
    check_conditions(cx, node);
    check_clock(cx, node.name());
    if node.flag("/spec/unschedulable") {
        cx.note("is cordoned");
        if !cx.is_scan() || node.is_ready() {
            disruption::check_drain(cx, node);
        }
    }
}

pub fn check_conditions(cx: &mut Investigation<'_>, node: &Value) {
    check_readiness(cx, node);
    check_pressure(cx, node);
}

fn check_pressure(cx: &mut Investigation<'_>, node: &Value) {
    for (name, fix) in PRESSURES {
        if let Some(condition) = node.condition(name, "True") {
            cx.report(Cause::NodePressure, &format!("Node {} reports {name}", node.name()))
                .fact(text::condition(condition))
                .fix(fix);
        }
    }
}

/// Returns whether the node is under pressure and was reported.
pub fn report_if_under_pressure(cx: &mut Investigation<'_>, name: &str) -> bool {
    cx.optional(|cx| {
        if let Some(node) = cx.get(NODE, "", name).found() {
            cx.with_object(&node, |cx| check_pressure(cx, &node));
        }
    })
}

/// Checks the pod's node for pressure as the cause of the last finding, if `message` says that the node evicted or
/// rejected the pod.
pub fn explain_eviction(cx: &mut Investigation<'_>, name: &str, message: &str) {
    if message.contains("The node was low on resource") || message.contains("The node had condition") {
        cx.explain_last_finding(|cx| report_if_under_pressure(cx, name));
    }
}

/// Reports a pod's node if it is missing or not Ready, and returns whether it did.
pub fn report_if_not_ready(cx: &mut Investigation<'_>, name: &str) -> bool {
    match cx.get(NODE, "", name) {
        Lookup::Found(node) => cx.with_object(&node, |cx| check_readiness(cx, &node)),
        Lookup::Missing => {
            cx.report(Cause::NodeNotReady, &format!("The pod is assigned to node {name}, which does not exist"))
                .group_by(name)
                .fix("Correct spec.nodeName, or register the node again.")
                .next(text::kubectl("get", "nodes", ""));
            true
        }
        Lookup::Unchecked => false,
    }
}

fn check_readiness(cx: &mut Investigation<'_>, node: &Value) {
    let name = node.name();
    if let Some(condition) = node.condition("Ready", "False").filter(|it| lacks_network(it.text("/message"))) {
        report_no_network(cx, name, text::condition(condition));
    } else if let Some(condition) = node.condition("Ready", "False") {
        cx.report(Cause::NodeNotReady, &format!("The kubelet reports that node {name} is not Ready"))
            .fact(text::condition(condition))
            .fix("Fix the component that the condition names. The kubelet's log has details.");
    } else if !node.is_ready() {
        let lease = cx.get(LEASE, NODE_LEASES, name).found();
        let heartbeat = lease.map(|lease| text::duration(cx.age(&lease, "/spec/renewTime")));
        cx.report(Cause::NodeNotReady, &format!("Node {name} is not Ready: its kubelet is not reporting"))
            .facts(node.condition("Ready", "Unknown").map(text::condition))
            .facts(heartbeat.map(|age| format!("The last heartbeat was {age} ago")))
            .fix(&format!(
                "Check that the machine and its kubelet are running, can reach the API server, and have the right time. \
                 If it is lost, `kubeadm recover node {name}` restores its volumes elsewhere and releases its pods."
            ));
    } else {
        check_heartbeat(cx, name);
    }
}

/// A Node stays Ready until the controller manager notices that its kubelet is gone, which takes longer after a failover.
fn check_heartbeat(cx: &mut Investigation<'_>, name: &str) {
    let lease = cx.read(LEASE, NODE_LEASES, name);
    let Some(lease) = cx.or_not_examined("the heartbeats of nodes", lease).flatten() else { return };
    let age = cx.age(&lease, "/spec/renewTime");
    if age > MIN_HEARTBEAT_SECONDS.max(lease.int("/spec/leaseDurationSeconds")) {
        // The time is from the node's own clock, so this is not certain.
        cx.suspect(
            Certainty::Symptom,
            Cause::NodeNotReady,
            &format!("Node {name} is marked Ready, but sends no heartbeats"),
        )
        .group_by(name)
        .fact(format!("The last heartbeat was {} ago", text::duration(age)))
        .fix("Check that the machine and its kubelet are running, can reach the API server, and have the right time.");
    }
}

/// A kubelet dates its heartbeats by its own clock. One that is behind looks like a missing heartbeat.
fn check_clock(cx: &mut Investigation<'_>, name: &str) {
    let lease = cx.read(LEASE, NODE_LEASES, name);
    let Some(lease) = cx.or_not_examined("the heartbeats of nodes", lease).flatten() else { return };
    let ahead = -cx.age(&lease, "/spec/renewTime");
    if ahead > MAX_CLOCK_SKEW_SECONDS {
        cx.report(Cause::WrongClock, &format!("The clock of node {name} is or was ahead of the API server's"))
            .fact(format!("Its last heartbeat is dated {} in the future", text::duration(ahead)))
            .fix("Run `timedatectl set-ntp true` on the node and the control plane. If certificates stay invalid, run `kubeadm doctor` there.");
    }
}

/// Whether a message of the kubelet says that the container runtime has no CNI configuration.
pub fn lacks_network(message: &str) -> bool {
    message.contains("NetworkPluginNotReady") || message.contains("cni plugin not initialized")
}

pub fn report_no_network(cx: &mut Investigation<'_>, node: &str, evidence: String) {
    let cause = if cx.path_has_kind("Node") { Cause::NodeNotReady } else { Cause::PodSetup };
    cx.report(cause, &format!("Node {node} is not Ready, because it has no CNI network plugin"))
        .group_by("no CNI plugin")
        .fact(evidence)
        .fix("Start kube-podnet or install a CNI plugin. If one is installed, check its pod on the node.")
        .next(text::kubectl("get -A", "daemonsets", ""));
}
