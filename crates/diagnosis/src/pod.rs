//! Pods, checked in the order in which they start.

use serde_json::Value;

use crate::events::Events;
use crate::health::{has_run, is_healthy};
use crate::investigation::Investigation;
use crate::object::{Object as _, statuses};
use crate::report::Cause;
use crate::{container, node, pending, references, text, volume};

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
    } else if is_healthy(pod, cx.now) {
        statuses(pod).for_each(|status| container::note_restarts(cx, status));
        references::check_running(cx, pod);
    } else if pod.phase() == "Failed" && pod.has("/status/reason") {
        cx.report(Cause::PodFailed, &format!("The pod failed with reason {}", pod.text("/status/reason")))
            .fact(pod.text("/status/message").to_owned())
            .fix("A failed pod does not restart. Remove the cause, then recreate the pod unless a controller does.");
    } else if pod.text("/spec/nodeName").is_empty() {
        pending::check(cx, pod);
    } else if pod.is_finished() || !node::follow_readiness(cx, pod.text("/spec/nodeName")) {
        check_on_node(cx, pod);
    }
}

fn check_on_node(cx: &mut Investigation<'_>, pod: &Value) {
    let is_starting = pod.phase() == "Pending" && !statuses(pod).any(has_run);
    let lacks_config = statuses(pod).any(|status| status.text("/state/waiting/reason") == container::CONFIG_ERROR);
    let lacks_reference = (is_starting || lacks_config) && cx.finds(|cx| references::check(cx, pod));
    let lacks_volume = is_starting && cx.finds(|cx| volume::check_pod(cx, pod));

    let (events, first) = (Events::of(cx, pod), cx.findings.len());
    for status in statuses(pod) {
        if !lacks_reference || status.text("/state/waiting/reason") != container::CONFIG_ERROR {
            container::check(cx, pod, status, &events);
        }
    }
    if cx.findings.len() > first {
        references::mask_secrets(cx, pod, first);
    } else if !lacks_reference && !lacks_volume {
        check_remaining(cx, pod, &events);
    }
}

fn check_remaining(cx: &mut Investigation<'_>, pod: &Value, events: &Events) {
    let is_running = statuses(pod).any(|status| status.has("/state/running"));
    let failure = events.unresolved(&SETUP_FAILURES, &["Pulling", "Pulled", "Created", "Started"]);
    let mut gates = pod.items("/spec/readinessGates").map(|gate| gate.text("/conditionType"));
    let gate = gates.find(|gate| pod.condition(gate, "True").is_none());
    if let Some(event) = failure.filter(|_| !is_running) {
        let summary = format!("Node {} cannot set up the pod ({})", pod.text("/spec/nodeName"), event.reason);
        cx.report(Cause::PodSetup, &summary)
            .fact(event.describe())
            .fix("Fix the volume, device or network plugin that the event names. The kubelet retries.");
    } else if let Some(gate) = gate.filter(|_| pod.condition("ContainersReady", "True").is_some()) {
        cx.report(Cause::ReadinessGate, &format!("The containers are ready, but readiness gate {gate} is not True"))
            .facts(pod.condition(gate, "False").map(text::condition))
            .fix("Check the controller that sets this condition.");
    } else if pod.is_ready() {
        cx.unexplained("is ready, but a container has only just restarted");
    } else {
        let states = statuses(pod).filter(|status| !status.flag("/ready")).map(|status| {
            let state = status.at("/state/waiting/reason").as_str();
            let otherwise = if status.has("/state/running") { "running" } else { "terminated" };
            let init = if pod.items("/status/initContainerStatuses").any(|it| it == status) { "init " } else { "" };
            format!("; {init}container {} is {}", status.text("/name"), state.unwrap_or(otherwise))
        });
        cx.unexplained(&format!("is {} and not ready{}", pod.phase(), String::from_iter(states)));
    }
}
