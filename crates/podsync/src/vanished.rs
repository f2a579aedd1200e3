//! Instances that the runtime has lost, or that somebody has removed. The last report stands in for each, so that all other rules
//! see a container that has ended: as was reported, or else as if it had been killed.

use std::borrow::Cow;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateTerminated, ContainerStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::runtime::{Container, Exit, PodRuntime, State};

pub(crate) const REASON: &str = "ContainerStatusUnknown";

/// Of a container whose end nobody has seen.
pub(crate) fn unseen_end() -> ContainerStateTerminated {
    ContainerStateTerminated {
        exit_code: 137,
        reason: Some(REASON.into()),
        message: Some("The container could not be located when the pod was terminated".into()),
        ..ContainerStateTerminated::default()
    }
}

/// What was last said of each container.
pub(crate) fn reports(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    lists.flatten().flatten()
}

/// Without its runtime's name; empty if there is none.
pub(crate) fn id(said: &ContainerStatus) -> &str {
    said.container_id.as_deref().and_then(|id| id.split_once("://")).map_or("", |(_, id)| id)
}

fn end(state: Option<&ContainerState>) -> Option<&ContainerStateTerminated> {
    state?.terminated.as_ref()
}

/// `runtime`, and the newest instance of each container if only the pod's status knows it.
pub(crate) fn restored<'r>(pod: &Pod, runtime: &'r PodRuntime, now: Timestamp) -> Cow<'r, PodRuntime> {
    let mut all = Cow::Borrowed(runtime);
    for said in reports(pod) {
        let has_been =
            said.container_id.is_some() || said.state.iter().chain(&said.last_state).any(|it| end(Some(it)).is_some());
        let is_there =
            |latest: &Container| latest.id == id(said) || latest.restart_count >= said.restart_count.unsigned_abs();
        if has_been && !runtime.latest(&said.name).is_some_and(is_there) {
            all.to_mut().containers.insert(0, instance(said, runtime, now));
        }
    }
    all
}

fn instance(said: &ContainerStatus, runtime: &PodRuntime, now: Timestamp) -> Container {
    let last = end(said.last_state.as_ref())
        .filter(|last| said.container_id.is_none() || last.container_id == said.container_id);
    let ended = end(said.state.as_ref()).or(last).cloned().unwrap_or_else(|| ContainerStateTerminated {
        started_at: said.state.as_ref().and_then(|state| state.running.as_ref()?.started_at.clone()),
        finished_at: Some(Time(now)),
        ..unseen_end()
    });
    let (started_at, finished_at) = (ended.started_at.map(|at| at.0), ended.finished_at.map(|at| at.0));
    let waits_for = said.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.as_deref());
    let is_void = waits_for == Some(crate::restart::WAITING);
    // The API server keeps whole seconds. Within that one it has come after its sandbox, and after the last cut unless it says otherwise.
    let is_rough = |at: Timestamp| at.subsec_nanosecond() == 0 && !is_void;
    let began = started_at.map(|at| if is_rough(at) { at + SignedDuration::new(0, 999_999_999) } else { at });
    let created_at = began.or(finished_at).unwrap_or_default();
    let sandbox = runtime.sandboxes.iter().find(|sandbox| Some(sandbox.created_at) <= began);
    let (reason, message) = (ended.reason.unwrap_or_default(), ended.message.unwrap_or_default());
    Container {
        id: id(said).to_owned(),
        sandbox_id: sandbox.map(|sandbox| sandbox.id.clone()).unwrap_or_default(),
        name: said.name.clone(),
        restart_count: said.restart_count.unsigned_abs(),
        hash: String::new(),
        resources: said.resources.clone(),
        is_being_resized: false,
        created_at,
        round: is_void.then_some(Timestamp::UNIX_EPOCH),
        image: said.image.clone(),
        image_id: said.image_id.clone(),
        user: said.user.as_ref().and_then(|user| user.linux.clone()),
        state: State::Exited(Exit { code: ended.exit_code, reason, message, started_at, finished_at }),
    }
}
