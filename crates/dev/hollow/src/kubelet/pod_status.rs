//! The lifecycle of a simulated pod and its status patches, as pure functions.

use std::net::Ipv4Addr;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use super::pod_spec::{self, Container, RESTART_POLICY};
use super::wire::{METADATA, Message, SPEC, STATUS, meta};

// PodStatus and PodCondition
const PHASE: u32 = 1;
const CONDITIONS: u32 = 2;
const START_TIME: u32 = 7;
const CONDITION_STATUS: u32 = 2;
const CONDITION_REASON: u32 = 5;
// Container, ResourceRequirements and VolumeMount
const RESOURCES: u32 = 8;
const VOLUME_MOUNTS: u32 = 9;
const LIMITS: u32 = 1;
const REQUESTS: u32 = 2;
const READ_ONLY: u32 = 2;
const MOUNT_PATH: u32 = 3;

const KILLED_EXIT_CODE: i32 = 137;

/// The next action for a pod, in lifecycle order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Report that the containers are being created.
    Accept,
    /// Mount the volumes and report that the containers run.
    Start,
    /// Report that the probes pass. This also follows when a controller has marked the pod as not ready.
    Ready,
    /// Keep the volumes up to date.
    Run,
    /// Like `Run`, and report success after `--run-milliseconds`.
    Finish,
    /// Report that a deleted pod has stopped.
    Kill,
    Delete,
    Done,
}

pub fn next_step(pod: Message<'_>) -> Step {
    let (metadata, status) = (pod.at(METADATA), pod.at(STATUS));
    let is_deleted = metadata.get(meta::DELETION_TIMESTAMP).is_some();
    let is_ready = || status.entry(CONDITIONS, "Ready").is_some_and(|ready| ready.text(CONDITION_STATUS) == "True");
    match status.text(PHASE) {
        "Succeeded" | "Failed" if is_deleted && metadata.integer(meta::DELETION_GRACE_PERIOD) > 0 => Step::Delete,
        "Succeeded" | "Failed" => Step::Done,
        _ if is_deleted => Step::Kill,
        "Running" if !is_ready() => Step::Ready,
        "Running" if pod.at(SPEC).text(RESTART_POLICY) == "Always" => Step::Run,
        "Running" => Step::Finish,
        _ if status.get(START_TIME).is_some() => Step::Start,
        _ => Step::Accept,
    }
}

/// Returns the strategic merge patch that completes `step`. Only `Start` uses `pod_ip`.
pub fn patch(pod: Message<'_>, step: Step, host_ip: Ipv4Addr, pod_ip: Ipv4Addr, now: Timestamp) -> Value {
    let (started, now) = (json!(Time(pod.at(STATUS).time(START_TIME).unwrap_or(now))), json!(Time(now)));
    let mut status = match step {
        Step::Accept => json!({"startTime": now, "hostIP": host_ip, "hostIPs": [{"ip": host_ip}]}),
        Step::Start => json!({"phase": "Running", "podIP": pod_ip, "podIPs": [{"ip": pod_ip}]}),
        Step::Finish => json!({"phase": "Succeeded"}),
        Step::Kill => json!({"phase": "Failed"}),
        _ => json!({}),
    };
    let (uid, generation) = (pod.at(METADATA).text(meta::UID), pod.at(METADATA).integer(meta::GENERATION));
    status["observedGeneration"] = generation.into();
    let (mut init, mut regular, mut is_ready) = (Vec::new(), Vec::new(), true);
    for (index, container) in pod_spec::containers(pod).enumerate() {
        let id = format!("containerd://{}{index:032x}", uid.replace('-', ""));
        let entry = container_status(&container, step, id, &started, &now);
        is_ready &= entry["ready"] == true;
        if container.is_init { init.push(entry) } else { regular.push(entry) }
    }

    let unready = match step {
        Step::Finish => "PodCompleted",
        Step::Kill => "PodFailed",
        _ => "ContainersNotReady",
    };
    let conditions = [
        ("PodReadyToStartContainers", matches!(step, Step::Start | Step::Ready), ""),
        ("Initialized", step != Step::Accept || init.is_empty(), "ContainersNotInitialized"),
        ("Ready", is_ready, unready),
        ("ContainersReady", is_ready, unready),
        ("PodScheduled", true, ""),
    ];
    let changed = Vec::from_iter(conditions.iter().filter_map(|&(kind, holds, reason)| {
        let (value, reason) = if holds { ("True", "") } else { ("False", reason) };
        let old = pod.at(STATUS).entry(CONDITIONS, kind).unwrap_or_default();
        (old.text(CONDITION_STATUS) != value).then(|| {
            let mut new =
                json!({"type": kind, "status": value, "lastTransitionTime": now, "observedGeneration": generation});
            if old.text(CONDITION_REASON) != reason {
                new["reason"] = (!reason.is_empty()).then_some(reason).into();
            }
            new
        })
    }));
    if !changed.is_empty() {
        status["$setElementOrder/conditions"] = conditions.map(|(kind, ..)| json!({"type": kind})).into();
        status["conditions"] = changed.into();
    }
    if !init.is_empty() {
        status["initContainerStatuses"] = init.into();
    }
    status["containerStatuses"] = regular.into();
    Value::from_iter([("metadata", json!({"uid": uid})), ("status", status)])
}

fn container_status(container: &Container<'_>, step: Step, id: String, started: &Value, now: &Value) -> Value {
    let exited = |code: i32, reason: &str, at: &Value| json!({"terminated": {"exitCode": code, "reason": reason, "startedAt": started, "finishedAt": at}});
    let (state, is_ready) = match step {
        Step::Accept => (json!({"waiting": {"reason": "ContainerCreating"}}), false),
        _ if !container.keeps_running() => (exited(0, "Completed", started), true),
        Step::Finish => (exited(0, "Completed", now), false),
        Step::Kill => (exited(KILLED_EXIT_CODE, "Error", now), false),
        _ => (json!({"running": {"startedAt": started}}), step != Step::Start || !container.waits_for_probe()),
    };
    let mut status = json!({
        "name": container.name, "image": container.image, "imageID": "", "restartCount": 0, "lastState": {},
        "ready": is_ready, "started": state.get("running").is_some(),
    });
    status["state"] = state;
    status["volumeMounts"] = Value::from_iter(container.fields.repeated_field(VOLUME_MOUNTS).map(|mount| {
        let (name, path) = (mount.text(1), mount.text(MOUNT_PATH));
        match mount.integer(READ_ONLY) {
            0 => json!({"name": name, "mountPath": path}),
            _ => json!({"name": name, "mountPath": path, "readOnly": true, "recursiveReadOnly": "Disabled"}),
        }
    }));
    if step != Step::Accept {
        let quantities = |map| {
            Value::from_iter(
                container.fields.at(RESOURCES).repeated_field(map).map(|entry| (entry.text(1), entry.at(2).text(1))),
            )
        };
        status["containerID"] = id.into();
        status["imageID"] = format!("{}@sha256:{:064x}", container.image, 0).into();
        status["allocatedResources"] = quantities(REQUESTS);
        status["resources"] = Value::from_iter([("limits", quantities(LIMITS)), ("requests", quantities(REQUESTS))]);
        status["user"] = json!({"linux": {"uid": 0, "gid": 0, "supplementalGroups": [0]}});
    }
    status
}
