//! Reconstructs container instances that the runtime has lost or that were removed from it.
//!
//! Each is rebuilt from the kubelet's last observation, or else from the pod's status. The rest of the crate then sees
//! an exited container, with its observed exit or as if it had been killed.

use std::borrow::Cow;
use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, ContainerStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::runtime::{Container, Exit, PodRuntime, Sandbox, State};

pub(crate) const REASON: &str = "ContainerStatusUnknown";

/// Returns the terminated state of a container whose exit was never observed.
pub(crate) fn unknown_termination() -> ContainerStateTerminated {
    ContainerStateTerminated {
        exit_code: 137,
        reason: Some(REASON.into()),
        message: Some("The container could not be located when the pod was terminated".into()),
        ..ContainerStateTerminated::default()
    }
}

/// Returns all container statuses of the pod.
pub(crate) fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    lists.flatten().flatten()
}

/// Returns the container ID without its scheme, or an empty string if there is none.
pub(crate) fn id(reported: &ContainerStatus) -> &str {
    reported.container_id.as_deref().and_then(|id| id.split_once("://")).map_or("", |(_, id)| id)
}

fn terminated_state(state: Option<&ContainerState>) -> Option<&ContainerStateTerminated> {
    state?.terminated.as_ref()
}

/// Whether the runtime has neither that instance nor a later one.
pub(crate) fn is_missing(runtime: &PodRuntime, name: &str, id: &str, restart_count: u32) -> bool {
    runtime.latest(name).is_none_or(|latest| latest.id != id && latest.restart_count < restart_count)
}

/// Returns the runtime's state, plus the newest instance of each container if the runtime has lost it.
pub(crate) fn with_lost_instances<'r>(
    pod: &Pod,
    runtime: &'r PodRuntime,
    last_seen: &BTreeMap<String, Container>,
    now: Timestamp,
) -> Cow<'r, PodRuntime> {
    let mut all = Cow::Borrowed(runtime);
    for seen in last_seen.values() {
        if seen.exit().is_some() && is_missing(&all, &seen.name, &seen.id, seen.restart_count) {
            all.to_mut().containers.insert(0, seen.clone());
        }
    }
    for reported in container_statuses(pod) {
        let was_created = reported.container_id.is_some() || reported_termination(reported).is_some();
        if was_created && is_missing(&all, &reported.name, id(reported), reported.restart_count.unsigned_abs()) {
            all.to_mut().containers.insert(0, instance_from_status(reported, runtime, now));
        }
    }
    all
}

/// Returns the exited state of an instance that vanished while it ran. Uses the exit in the pod's status if there is
/// one.
pub(crate) fn exited_state(pod: &Pod, instance: &Container, now: Timestamp) -> State {
    let reported =
        container_statuses(pod).find(|reported| id(reported) == instance.id).and_then(reported_termination).cloned();
    let (started_at, finished_at) = (instance.started_at().map(Time), Some(Time(now)));
    State::Exited(to_exit(reported.unwrap_or_else(|| ContainerStateTerminated {
        started_at,
        finished_at,
        ..unknown_termination()
    })))
}

/// Returns the terminated state of the status's current instance, never that of its predecessor.
pub(crate) fn reported_termination(reported: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let is_same_instance = |last: &&ContainerStateTerminated| {
        reported.container_id.is_none() || last.container_id == reported.container_id
    };
    terminated_state(reported.state.as_ref())
        .or_else(|| terminated_state(reported.last_state.as_ref()).filter(is_same_instance))
}

fn to_exit(terminated: ContainerStateTerminated) -> Exit {
    Exit {
        code: terminated.exit_code,
        reason: terminated.reason.unwrap_or_default(),
        message: terminated.message.unwrap_or_default(),
        started_at: terminated.started_at.map(|at| at.0),
        finished_at: terminated.finished_at.map(|at| at.0),
    }
}

fn instance_from_status(reported: &ContainerStatus, runtime: &PodRuntime, now: Timestamp) -> Container {
    let terminated = to_exit(reported_termination(reported).cloned().unwrap_or_else(|| ContainerStateTerminated {
        started_at: reported.state.as_ref().and_then(|state| state.running.as_ref()?.started_at.clone()),
        finished_at: Some(Time(now)),
        ..unknown_termination()
    }));
    // Times are compared in whole seconds, because the API server stores no fractions.
    let is_older =
        |sandbox: &&Sandbox| terminated.started_at.is_some_and(|at| sandbox.created_at.as_second() <= at.as_second());
    let sandbox = runtime.sandboxes.iter().find(is_older);
    Container {
        id: id(reported).to_owned(),
        sandbox_id: sandbox.map(|sandbox| sandbox.id.clone()).unwrap_or_default(),
        name: reported.name.clone(),
        restart_count: reported.restart_count.unsigned_abs(),
        hash: String::new(),
        resources: reported.resources.clone(),
        is_being_resized: false,
        created_at: terminated.started_at.or(terminated.finished_at).unwrap_or_default(),
        round: None,
        image: reported.image.clone(),
        image_id: reported.image_id.clone(),
        user: reported.user.as_ref().and_then(|user| user.linux.clone()),
        state: State::Exited(terminated),
    }
}
