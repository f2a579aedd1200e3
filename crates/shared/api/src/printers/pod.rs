//! Pods. The STATUS column tells why a pod is not running rather than its bare phase.

use std::collections::{HashMap, HashSet};

use jiff::Timestamp;
use serde_json::Value;

use super::{
    Cell, NONE, age, age_column, boolean, column, condition, condition_is_true, list, number, printer, text, text_or,
    wide_column,
};
use crate::meta;
use crate::table::Printer;

pub fn pod() -> Printer {
    let columns = vec![
        column("Ready", "string", "The aggregate readiness state of this pod for accepting traffic."),
        column("Status", "string", "The aggregate status of the containers in this pod."),
        column(
            "Restarts",
            "string",
            "The number of times the containers in this pod have been restarted and when the last container in this \
             pod has restarted.",
        ),
        age_column(),
        wide_column("IP", "string", "podIP address allocated to the pod. Routable at least within the cluster."),
        wide_column("Node", "string", "NodeName indicates in which node this pod is scheduled."),
        wide_column("Nominated Node", "string", "The node on which the pod may be scheduled after a preemption."),
        wide_column("Readiness Gates", "string", "The number of satisfied readiness gates out of the total."),
    ];
    printer(columns, cells)
}

fn cells(pod: &Value) -> Vec<Cell> {
    let summary = Summary::of(pod);
    let restarts = match summary.last_restart {
        Some(last) if summary.restarts != 0 => Cell::Times(summary.restarts, last),
        _ => summary.restarts.to_string().into(),
    };
    vec![
        meta::name(pod).into(),
        format!("{}/{}", summary.ready, summary.total).into(),
        summary.reason.into(),
        restarts,
        age(pod),
        text_or(pod, "/status/podIPs/0/ip", NONE).into(),
        text_or(pod, "/spec/nodeName", NONE).into(),
        text_or(pod, "/status/nominatedNodeName", NONE).into(),
        readiness_gates(pod).into(),
    ]
}

/// The combined status of a pod's containers.
struct Summary {
    ready: usize,
    total: usize,
    reason: String,
    restarts: i64,
    last_restart: Option<Timestamp>,
}

impl Summary {
    fn of(pod: &Value) -> Self {
        let sidecars = sidecars(pod);
        let mut summary = Self {
            ready: 0,
            total: list(pod, "/spec/containers").len() + sidecars.len(),
            reason: text_or(pod, "/status/reason", text(pod, "/status/phase")).to_owned(),
            restarts: 0,
            last_restart: None,
        };
        if condition(pod, "PodScheduled").is_some_and(|c| text(c, "/reason") == "SchedulingGated") {
            summary.reason = "SchedulingGated".to_owned();
        }
        let initializing = summary.add_init_containers(pod, &sidecars);
        if !initializing || condition_is_true(pod, "Initialized") {
            summary.add_containers(pod, &sidecars);
        }
        if meta::is_deleting(pod) {
            let terminal = matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
            if text(pod, "/status/reason") == "NodeLost" {
                summary.reason = "Unknown".to_owned();
            } else if !terminal {
                summary.reason = "Terminating".to_owned();
            }
        }
        summary
    }

    /// Adds the init containers up to the first that has not finished, and returns whether there is such a one.
    fn add_init_containers(&mut self, pod: &Value, sidecars: &HashSet<&str>) -> bool {
        for (done, status) in list(pod, "/status/initContainerStatuses").iter().enumerate() {
            self.add_restarts(status);
            let terminated = status.pointer("/state/terminated");
            if terminated.is_some_and(|t| number(t, "/exitCode") == 0) {
                continue;
            }
            if sidecars.contains(text(status, "/name")) && boolean(status, "/started") {
                self.ready += usize::from(boolean(status, "/ready"));
                continue;
            }
            let waiting = text(status, "/state/waiting/reason");
            self.reason = match terminated {
                Some(terminated) => format!("Init:{}", exit_reason(terminated)),
                None if !waiting.is_empty() && waiting != "PodInitializing" => format!("Init:{waiting}"),
                None => format!("Init:{done}/{}", list(pod, "/spec/initContainers").len()),
            };
            return true;
        }
        false
    }

    /// Adds the regular containers. Restarts of completed init containers no longer count. The reason comes from the
    /// first container that has one.
    fn add_containers(&mut self, pod: &Value, sidecars: &HashSet<&str>) {
        (self.restarts, self.last_restart) = (0, None);
        let init = list(pod, "/status/initContainerStatuses").iter();
        init.filter(|status| sidecars.contains(text(status, "/name"))).for_each(|status| self.add_restarts(status));
        let mut running = false;
        for status in list(pod, "/status/containerStatuses").iter().rev() {
            self.add_restarts(status);
            let waiting = text(status, "/state/waiting/reason");
            if !waiting.is_empty() {
                self.reason = waiting.to_owned();
            } else if let Some(terminated) = status.pointer("/state/terminated") {
                self.reason = exit_reason(terminated);
            } else if boolean(status, "/ready") && status.pointer("/state/running").is_some() {
                running = true;
                self.ready += 1;
            }
        }
        if self.reason == "Completed" {
            self.reason = status_with_completed(pod, running);
        }
    }

    fn add_restarts(&mut self, status: &Value) {
        self.restarts += number(status, "/restartCount");
        let finished = meta::time(text(status, "/lastState/terminated/finishedAt"));
        self.last_restart = self.last_restart.max(finished);
    }
}

/// Returns the status of a pod with a completed container, which must not hide a running or failed one.
fn status_with_completed(pod: &Value, running: bool) -> String {
    let mut ends = list(pod, "/status/containerStatuses").iter().filter_map(|of| of.pointer("/state/terminated"));
    match (running, ends.find(|end| number(end, "/exitCode") != 0)) {
        (true, _) if condition_is_true(pod, "Ready") => "Running".to_owned(),
        (_, Some(failure)) => exit_reason(failure),
        (true, None) => "NotReady".to_owned(),
        (false, None) => "Completed".to_owned(),
    }
}

fn exit_reason(terminated: &Value) -> String {
    match (text(terminated, "/reason"), number(terminated, "/signal")) {
        ("", 0) => format!("ExitCode:{}", number(terminated, "/exitCode")),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

/// Returns the names of the init containers that keep running beside the regular ones.
fn sidecars(pod: &Value) -> HashSet<&str> {
    let init = list(pod, "/spec/initContainers").iter();
    init.filter(|c| text(c, "/restartPolicy") == "Always").map(|c| text(c, "/name")).collect()
}

fn readiness_gates(pod: &Value) -> String {
    let gates = list(pod, "/spec/readinessGates");
    if gates.is_empty() {
        return NONE.to_owned();
    }
    let conditions = list(pod, "/status/conditions").iter().rev();
    let statuses: HashMap<_, _> = conditions.map(|of| (text(of, "/type"), text(of, "/status"))).collect();
    let met = gates.iter().filter(|gate| statuses.get(text(gate, "/conditionType")) == Some(&"True")).count();
    format!("{met}/{}", gates.len())
}
