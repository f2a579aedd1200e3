//! The pod conditions that the kubelet owns, with upstream's reasons and messages.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::phase::Phase;
use crate::pod;
use crate::reason::Reason;
use crate::sync_state::SyncState;

struct ConditionState {
    status: bool,
    reason: &'static str,
    message: String,
}

impl ConditionState {
    fn yes() -> ConditionState {
        ConditionState { status: true, reason: "", message: String::new() }
    }

    fn no(reason: &'static str, message: String) -> ConditionState {
        ConditionState { status: false, reason, message }
    }
}

/// Returns the conditions that every pod has. `sandbox_ready` means that it has a working sandbox with an IP address.
pub fn all(
    pod: &Pod,
    phase: Phase,
    sandbox_ready: bool,
    init: &[ContainerStatus],
    main: &[ContainerStatus],
    now: Timestamp,
) -> Vec<PodCondition> {
    let old = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let containers = containers_ready(pod, phase, init, main);
    let ready = ready(old, pod, phase, &containers);
    let sandbox = if sandbox_ready { ConditionState::yes() } else { ConditionState::no("", String::new()) };
    let generation = pod.metadata.generation;
    let mut conditions = vec![
        condition(old, "PodReadyToStartContainers", sandbox, generation, now),
        condition(old, "Initialized", initialized(pod, phase, init), generation, now),
        condition(old, "Ready", ready, generation, now),
        condition(old, "ContainersReady", containers, generation, now),
    ];
    let scheduled = old
        .iter()
        .find(|c| c.type_ == "PodScheduled")
        .map(|c| PodCondition { observed_generation: generation, ..c.clone() });
    conditions
        .push(scheduled.unwrap_or_else(|| condition(old, "PodScheduled", ConditionState::yes(), generation, now)));
    conditions
}

/// The conditions that are present only while they are true.
pub const RESIZE_CONDITIONS: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

pub fn resizes(pod: &Pod, sync_state: &SyncState, in_progress: bool, now: Timestamp) -> Vec<PodCondition> {
    let old = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let one = |type_: &str| condition(old, type_, ConditionState::yes(), pod.metadata.generation, now);
    let waits = |why: &Reason| PodCondition {
        reason: Some(why.reason.clone()),
        message: Some(why.message.clone()),
        ..one(RESIZE_CONDITIONS[0])
    };
    let goes_on = || PodCondition {
        reason: sync_state.resize_failure.as_ref().map(|_| "Error".to_owned()),
        message: sync_state.resize_failure.clone(),
        ..one(RESIZE_CONDITIONS[1])
    };
    sync_state.pending_resize.iter().map(waits).chain(in_progress.then(goes_on)).collect()
}

/// Returns the `AllContainersRestarting` condition, which is true until the first container has restarted.
pub fn restarting(pod: &Pod, status: bool, now: Timestamp) -> PodCondition {
    let old = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let verdict = ConditionState {
        status,
        reason: if status { "RestartAllContainersStarted" } else { "" },
        message: String::new(),
    };
    condition(old, "AllContainersRestarting", verdict, pod.metadata.generation, now)
}

/// Returns the `DisruptionTarget` condition if `why` is a disruption by the node, such as an eviction or a preemption.
pub fn disrupted(pod: &Pod, why: &Reason, now: Timestamp) -> Option<PodCondition> {
    let old = pod.status.as_ref().and_then(|s| s.conditions.as_deref()).unwrap_or_default();
    let told = ConditionState { status: true, reason: "TerminationByKubelet", message: why.message.clone() };
    let one = || condition(old, "DisruptionTarget", told, pod.metadata.generation, now);
    // An eviction for exceeding the pod's own limit is not a disruption.
    (why.message.starts_with(crate::victim::LOW)
        || why.reason == crate::admit::PREEMPTING
        || why.reason == crate::restore::ADDRESS_LOST
        || why.reason == crate::shutdown::TERMINATED)
        .then(one)
}

fn condition(
    old: &[PodCondition],
    type_: &str,
    verdict: ConditionState,
    generation: Option<i64>,
    now: Timestamp,
) -> PodCondition {
    let status = if verdict.status { "True" } else { "False" };
    let same = old.iter().find(|c| c.type_ == type_ && c.status == status);
    PodCondition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: Some(verdict.reason.to_owned()).filter(|r| !r.is_empty()),
        message: Some(verdict.message).filter(|m| !m.is_empty()),
        last_transition_time: same.and_then(|c| c.last_transition_time.clone()).or(Some(Time(now))),
        observed_generation: generation,
        ..PodCondition::default()
    }
}

/// Go prints string slices without commas.
fn list(names: &[&str]) -> String {
    format!("[{}]", names.join(" "))
}

fn find<'a>(statuses: &'a [ContainerStatus], name: &str) -> Option<&'a ContainerStatus> {
    statuses.iter().find(|s| s.name == name)
}

pub(crate) fn was_initialized(pod: &Pod) -> bool {
    let mut old = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod::init_containers(pod).is_empty() || old.any(|c| c.type_ == "Initialized" && c.status == "True")
}

fn initialized(pod: &Pod, phase: Phase, init: &[ContainerStatus]) -> ConditionState {
    let incomplete: Vec<&str> = pod::init_containers(pod)
        .iter()
        .filter(|spec| {
            let status = find(init, &spec.name);
            let done = |s: &ContainerStatus| if pod::is_sidecar(spec) { s.started == Some(true) } else { s.ready };
            !status.is_some_and(done)
        })
        .map(|spec| spec.name.as_str())
        .collect();
    if phase == Phase::Succeeded {
        return ConditionState { status: true, reason: "PodCompleted", message: String::new() };
    }
    // As upstream, the condition stays true while init containers run again.
    if incomplete.is_empty() || phase == Phase::Running || was_initialized(pod) {
        return ConditionState::yes();
    }
    ConditionState::no("ContainersNotInitialized", format!("containers with incomplete status: {}", list(&incomplete)))
}

fn containers_ready(pod: &Pod, phase: Phase, init: &[ContainerStatus], main: &[ContainerStatus]) -> ConditionState {
    match phase {
        Phase::Succeeded => return ConditionState::no("PodCompleted", String::new()),
        Phase::Failed => return ConditionState::no("PodFailed", String::new()),
        _ => {}
    }
    let sidecars = pod::init_containers(pod).iter().filter(|c| pod::is_sidecar(c)).map(|c| (c, init));
    let mains = pod::containers(pod).iter().map(|c| (c, main));
    let (mut unknown, mut unready) = (Vec::new(), Vec::new());
    for (spec, statuses) in sidecars.chain(mains) {
        match find(statuses, &spec.name) {
            None => unknown.push(spec.name.as_str()),
            Some(status) if !status.ready => unready.push(spec.name.as_str()),
            Some(_) => {}
        }
    }
    let parts: Vec<String> = [("unknown", &unknown), ("unready", &unready)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(kind, names)| format!("containers with {kind} status: {}", list(names)))
        .collect();
    if parts.is_empty() { ConditionState::yes() } else { ConditionState::no("ContainersNotReady", parts.join(", ")) }
}

fn ready(old: &[PodCondition], pod: &Pod, phase: Phase, containers: &ConditionState) -> ConditionState {
    if !containers.status || phase.is_terminal() {
        return ConditionState { status: false, reason: containers.reason, message: containers.message.clone() };
    }
    let gates = pod.spec.as_ref().and_then(|s| s.readiness_gates.as_deref()).unwrap_or_default();
    let missing: Vec<String> = gates
        .iter()
        .filter_map(|gate| {
            let type_ = &gate.condition_type;
            match old.iter().find(|c| &c.type_ == type_) {
                None => Some(format!("corresponding condition of pod readiness gate {type_:?} does not exist.")),
                Some(c) if c.status != "True" => {
                    Some(format!("the status of pod readiness gate {type_:?} is not \"True\", but {}", c.status))
                }
                Some(_) => None,
            }
        })
        .collect();
    if missing.is_empty() {
        ConditionState::yes()
    } else {
        ConditionState::no("ReadinessGatesNotReady", missing.join(", "))
    }
}
