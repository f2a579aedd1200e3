//! Pods, checked in the order in which they start.

use serde_json::Value;

use crate::checks::containers::{container, running};
use crate::checks::nodes::{node, node_setup};
use crate::checks::pods::{flapping, pending};
use crate::checks::storage::volume;
use crate::cluster::health::{has_run, is_healthy};
use crate::cluster::object::{Object as _, containers, statuses};
use crate::cluster::source::NODE;
use crate::evidence::events::Events;
use crate::evidence::investigation::Investigation;
use crate::evidence::references;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

const STUCK_HOOK_SECONDS: i64 = 15;
const SETUP_FAILURES: [&str; 8] = [
    "FailedMount",
    "FailedAttachVolume",
    "FailedMapVolume",
    "FailedCreatePodSandBox",
    "FailedCreatePodContainer",
    "FailedPrepareDynamicResources",
    "FailedAllocateDevices",
    "NetworkNotReady",
];

pub fn check(cx: &mut Investigation<'_>, pod: &Value) {
    if pod.phase() == "Succeeded" {
        cx.note("completed successfully");
        if !cx.is_scan() {
            pod.items("/status/containerStatuses").for_each(|status| running::check(cx, pod, status, None));
        }
    } else if is_healthy(pod, cx.now) {
        check_ready(cx, pod);
    } else if pod.phase() == "Failed" && pod.has("/status/reason") {
        cx.report(Cause::PodFailed, &format!("The pod failed with reason {}", pod.text("/status/reason")))
            .fact(pod.text("/status/message").to_owned())
            .fix("A failed pod does not restart. Remove the cause, then recreate the pod unless a controller does.");
        node::explain_eviction(cx, pod.text("/spec/nodeName"), pod.text("/status/message"));
    } else if pod.text("/spec/nodeName").is_empty() {
        pending::check(cx, pod);
    } else if pod.is_finished()
        || runs_without_pod_network(cx, pod)
        || !(node::report_if_not_ready(cx, pod.text("/spec/nodeName")) || check_node_event(cx, pod))
    {
        check_scheduled_pod(cx, pod);
    }
}

/// Whether the pod's node lacks only a pod network, which the pod does not use. It may be the CNI plugin itself.
fn runs_without_pod_network(cx: &mut Investigation<'_>, pod: &Value) -> bool {
    let node = pod.flag("/spec/hostNetwork").then(|| cx.read(NODE, "", pod.text("/spec/nodeName")).ok()?).flatten();
    node.is_some_and(|it| it.condition("Ready", "False").is_some_and(|it| node::lacks_network(it.text("/message"))))
}

fn check_ready(cx: &mut Investigation<'_>, pod: &Value) {
    statuses(pod).for_each(|status| container::note_restarts(cx, status));
    let is_sampled = cx.may_run_expensive_check("the logs, usage and settings of all ready pods");
    references::check_running(cx, pod, is_sampled);
    let first = cx.findings.len();
    cx.optional(|cx| {
        flapping::check(cx, pod);
        for status in statuses(pod).filter(|status| is_sampled && status.has("/state/running")) {
            running::check(cx, pod, status, None);
        }
        references::mask_secrets(cx, pod, first);
    });
}

/// Reports a NotReady node from the pod's events, for a user who cannot read Nodes.
fn check_node_event(cx: &mut Investigation<'_>, pod: &Value) -> bool {
    if pod.is_ready() || pod.condition("ContainersReady", "True").is_none() {
        return false;
    }
    let (node, events) = (pod.text("/spec/nodeName"), Events::notable_of(cx, pod));
    let event = events.latest(|event| event.reason == "NodeNotReady").filter(|_| cx.read(NODE, "", node).is_err());
    event
        .map(|event| {
            cx.report(Cause::NodeNotReady, &format!("Node {node} is not Ready")).group_by(node).fact(event.describe())
        })
        .is_some()
}

fn check_scheduled_pod(cx: &mut Investigation<'_>, pod: &Value) {
    let is_starting = (pod.phase() == "Pending" && !statuses(pod).any(has_run)) || container::lacks_sandbox(pod);
    let lacks_config = statuses(pod).any(|status| status.text("/state/waiting/reason") == container::CONFIG_ERROR);
    let lacks_reference = (is_starting || lacks_config) && cx.finds_cause(|cx| references::check(cx, pod));
    let lacks_volume = is_starting && cx.finds_cause(|cx| volume::check_pod(cx, pod));

    let (events, first) = (Events::of(cx, pod), cx.findings.len());
    for status in statuses(pod) {
        if !lacks_reference || status.text("/state/waiting/reason") != container::CONFIG_ERROR {
            let index = cx.findings.len();
            container::check(cx, pod, status, &events);
            let symptom = (cx.findings.len() > index).then_some(index);
            let is_waiting = status.has("/state/running") && !status.flag("/ready");
            if (symptom.is_some() && has_run(status)) || is_waiting {
                running::check(cx, pod, status, symptom);
            }
        }
    }
    references::mask_secrets(cx, pod, first);
    let has_cause = cx.findings[first..].iter().any(|problem| problem.certainty == Certainty::Certain);
    if !has_cause && !lacks_reference && !lacks_volume {
        check_other_causes(cx, pod, &events);
    }
}

fn check_other_causes(cx: &mut Investigation<'_>, pod: &Value, events: &Events) {
    let is_running = statuses(pod).any(|status| status.has("/state/running"));
    let failure = events.unresolved(&SETUP_FAILURES, &["Pulling", "Pulled", "Created", "Started"]);
    let mut gates = pod.items("/spec/readinessGates").map(|gate| gate.text("/conditionType"));
    let gate = gates.find(|gate| pod.condition(gate, "True").is_none());
    if let Some(event) = failure.filter(|event| !is_running && node::lacks_network(&event.message)) {
        node::report_no_network(cx, pod.text("/spec/nodeName"), event.describe());
    } else if let Some(event) = failure.filter(|_| !is_running) {
        if node_setup::report(cx, pod, event) {
            return;
        }
        let limits = containers(pod).map(|container| container.at("/resources/limits/memory"));
        let tiny = limits.filter(|limit| limit.quantity("").is_some_and(|bytes| bytes < container::MIN_MEMORY_BYTES));
        let summary = format!("Node {} cannot set up the pod ({})", pod.text("/spec/nodeName"), event.reason);
        cx.report(Cause::PodSetup, &summary)
            .fact(event.describe())
            .facts(tiny.map(|limit| format!("The memory limit of {} is too low to start a pod", limit.text(""))))
            .fix("Fix the volume, device or network plugin that the event names. The kubelet retries.");
    } else if let Some(gate) = gate.filter(|_| pod.condition("ContainersReady", "True").is_some()) {
        cx.report(Cause::ReadinessGate, &format!("The containers are ready, but readiness gate {gate} is not True"))
            .facts(pod.condition(gate, "False").map(text::condition))
            .fix("Check the controller that sets this condition.");
    } else if let Some(hook) = container_stuck_in_hook(pod, events) {
        cx.suspect(
            Certainty::Symptom,
            Cause::ContainerStart,
            &format!("The postStart hook of container {hook} has not returned"),
        )
        .fix("Make the hook exit. The container does not count as running until then.");
    } else if pod.is_ready() {
        cx.note_unexplained("is ready, but a container has only just restarted");
    } else {
        let states = statuses(pod).filter(|status| !status.flag("/ready")).map(|status| {
            let state = status.at("/state/waiting/reason").as_str();
            let otherwise = if status.has("/state/running") { "running" } else { "terminated" };
            let init = if pod.items("/status/initContainerStatuses").any(|it| it == status) { "init " } else { "" };
            format!("; {init}container {} is {}", status.text("/name"), state.unwrap_or(otherwise))
        });
        let warning = events
            .latest(|_| true)
            .filter(|event| event.is_warning)
            .map(|event| format!("; its last event is {}", event.reason));
        cx.note_unexplained(&format!("is {} and not ready{}", pod.phase(), String::from_iter(states.chain(warning))));
    }
}

/// The name of a container that was started, but is still not reported as running.
fn container_stuck_in_hook<'a>(pod: &'a Value, events: &Events) -> Option<&'a str> {
    let created = events.latest(|event| event.reason == "Created").filter(|event| event.age >= STUCK_HOOK_SECONDS)?;
    statuses(pod).find(|status| status["name"] == created.container && !status.flag("/started"))?;
    containers(pod)
        .find(|it| it["name"] == created.container && it.has("/lifecycle/postStart"))
        .map(|it| it.text("/name"))
}
