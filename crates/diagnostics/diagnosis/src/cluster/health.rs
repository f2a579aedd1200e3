//! Judges the status of pods, containers and deletions, without reading anything else.

use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::object::{Object as _, elapsed, statuses};

/// The kubelet resets the restart back-off of a container that has run this long.
pub(crate) const STABLE_SECONDS: i64 = 600;
/// Time comparisons allow for status updates that are this many seconds late.
pub(crate) const STATUS_DELAY_SECONDS: i64 = 10;
/// A pod with more of its grace period left can hold up a rollout or drain.
pub(crate) const LONG_GRACE_SECONDS: i64 = 120;
/// Deletion counts as stuck this long after `deletionTimestamp`, which includes a pod's grace period.
const STUCK_DELETION_SECONDS: i64 = 10;

pub(crate) fn is_deletion_stuck(object: &Value, now: Timestamp) -> bool {
    elapsed(object.time("/metadata/deletionTimestamp"), now) >= STUCK_DELETION_SECONDS
}

/// Whether a pod has succeeded, or is ready and stable.
pub fn is_healthy(pod: &Value, now: Timestamp) -> bool {
    pod.phase() == "Succeeded"
        || (pod.phase() == "Running" && pod.is_ready() && !statuses(pod).any(|status| is_unstable(pod, status, now)))
}

/// Whether a container has ever started.
pub(crate) fn has_run(status: &Value) -> bool {
    status.has("/state/running") || status.has("/state/terminated") || status.has("/lastState/terminated")
}

/// Whether a container exited because its node or runtime restarted, or the kubelet replaced the pod's sandbox.
pub(crate) fn is_caused_by_node(pod: &Value, exit: &Value) -> bool {
    let sandbox = pod.condition("PodReadyToStartContainers", "True").and_then(|it| it.time("/lastTransitionTime"));
    // Times have whole seconds, so a container that exits at once can seem as old as its sandbox.
    let is_older = |since| exit.time("/startedAt") < Some(since) && exit.time("/finishedAt") <= Some(since);
    match exit.text("/reason") {
        "OOMKilled" => false,
        reason => reason.ends_with("Unknown") || exit.has("/startedAt") && sandbox.is_some_and(is_older),
    }
}

/// Whether a running container was recently OOM-killed, or has not yet run for twice as long as its short previous run.
pub(crate) fn is_unstable(pod: &Value, status: &Value, now: Timestamp) -> bool {
    let last = status.at("/lastState/terminated");
    let (Some(started), Some(finished)) = (status.time("/state/running/startedAt"), last.time("/finishedAt")) else {
        return false;
    };
    let (uptime, last_run) = (elapsed(Some(started), now), elapsed(last.time("/startedAt"), finished));
    match last.text("/reason") {
        "OOMKilled" => uptime < STABLE_SECONDS,
        _ if is_caused_by_node(pod, last) => false,
        _ => last_run < STABLE_SECONDS && uptime < STABLE_SECONDS.min(2 * last_run + STATUS_DELAY_SECONDS),
    }
}
