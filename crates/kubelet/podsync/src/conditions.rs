//! The pod conditions that the kubelet owns, with upstream's reasons and messages.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::phase::Phase;
use crate::phase::find_status;
use crate::pod;
use crate::reason::Reason;
use crate::sync_state::SyncState;

struct ConditionState {
    status: bool,
    reason: &'static str,
    message: String,
}

impl ConditionState {
    fn met() -> ConditionState {
        ConditionState { status: true, reason: "", message: String::new() }
    }

    fn unmet(reason: &'static str, message: String) -> ConditionState {
        ConditionState { status: false, reason, message }
    }
}

/// Returns the conditions that every pod has. `sandbox_ready` means that it has a working sandbox with an IP address.
pub(crate) fn standard_conditions(
    pod: &Pod,
    phase: Phase,
    sandbox_ready: bool,
    init: &[ContainerStatus],
    main: &[ContainerStatus],
    now: Timestamp,
) -> Vec<PodCondition> {
    let containers = containers_ready(pod, phase, init, main);
    let ready = ready_condition(pod, phase, &containers);
    let sandbox = if sandbox_ready { ConditionState::met() } else { ConditionState::unmet("", String::new()) };
    let mut conditions = vec![
        condition(pod, "PodReadyToStartContainers", sandbox, now),
        condition(pod, "Initialized", initialized_condition(pod, phase, init), now),
        condition(pod, "Ready", ready, now),
        condition(pod, "ContainersReady", containers, now),
    ];
    let scheduled = match pod::conditions(pod).iter().find(|c| c.type_ == "PodScheduled") {
        Some(old) => PodCondition { observed_generation: pod.metadata.generation, ..old.clone() },
        None => condition(pod, "PodScheduled", ConditionState::met(), now),
    };
    conditions.push(scheduled);
    conditions
}

/// The conditions that are present only while they are true.
pub const RESIZE_CONDITIONS: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

pub(crate) fn resize_conditions(
    pod: &Pod,
    sync_state: &SyncState,
    in_progress: bool,
    now: Timestamp,
) -> Vec<PodCondition> {
    let one = |type_: &str| condition(pod, type_, ConditionState::met(), now);
    let pending = |why: &Reason| PodCondition {
        reason: Some(why.reason.clone()),
        message: Some(why.message.clone()),
        ..one(RESIZE_CONDITIONS[0])
    };
    let progressing = || PodCondition {
        reason: sync_state.resize_failure.as_ref().map(|_| "Error".to_owned()),
        message: sync_state.resize_failure.clone(),
        ..one(RESIZE_CONDITIONS[1])
    };
    sync_state.pending_resize.iter().map(pending).chain(in_progress.then(progressing)).collect()
}

/// Returns the `AllContainersRestarting` condition, which is true until the first container has restarted.
pub(crate) fn all_containers_restarting(pod: &Pod, status: bool, now: Timestamp) -> PodCondition {
    let reason = if status { "RestartAllContainersStarted" } else { "" };
    let state = ConditionState { status, reason, message: String::new() };
    condition(pod, "AllContainersRestarting", state, now)
}

/// Returns the `DisruptionTarget` condition if `why` is a disruption by the node, such as an eviction or a preemption.
pub(crate) fn disruption_target(pod: &Pod, why: &Reason, now: Timestamp) -> Option<PodCondition> {
    let state = ConditionState { status: true, reason: "TerminationByKubelet", message: why.message.clone() };
    let one = || condition(pod, "DisruptionTarget", state, now);
    // An eviction for exceeding the pod's own limit is not a disruption.
    (why.message.starts_with(crate::victim::LOW_RESOURCE_MESSAGE)
        || why.reason == crate::admit::PREEMPTING
        || why.reason == crate::restore::ADDRESS_LOST
        || why.reason == crate::shutdown::TERMINATED)
        .then(one)
}

fn condition(pod: &Pod, type_: &str, state: ConditionState, now: Timestamp) -> PodCondition {
    let status = if state.status { "True" } else { "False" };
    let same = pod::conditions(pod).iter().find(|c| c.type_ == type_ && c.status == status);
    PodCondition {
        type_: type_.to_owned(),
        status: status.to_owned(),
        reason: Some(state.reason.to_owned()).filter(|r| !r.is_empty()),
        message: Some(state.message).filter(|m| !m.is_empty()),
        last_transition_time: same.and_then(|c| c.last_transition_time.clone()).or(Some(Time(now))),
        observed_generation: pod.metadata.generation,
        ..PodCondition::default()
    }
}

/// Go prints string slices without commas.
fn format_go_slice(names: &[&str]) -> String {
    format!("[{}]", names.join(" "))
}

pub(crate) fn was_initialized(pod: &Pod) -> bool {
    let mut old = pod::conditions(pod).iter();
    pod::init_containers(pod).is_empty() || old.any(|c| c.type_ == "Initialized" && c.status == "True")
}

fn initialized_condition(pod: &Pod, phase: Phase, init: &[ContainerStatus]) -> ConditionState {
    let incomplete: Vec<&str> = pod::init_containers(pod)
        .iter()
        .filter(|spec| {
            let status = find_status(init, &spec.name);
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
        return ConditionState::met();
    }
    let message = format!("containers with incomplete status: {}", format_go_slice(&incomplete));
    ConditionState::unmet("ContainersNotInitialized", message)
}

fn containers_ready(pod: &Pod, phase: Phase, init: &[ContainerStatus], main: &[ContainerStatus]) -> ConditionState {
    match phase {
        Phase::Succeeded => return ConditionState::unmet("PodCompleted", String::new()),
        Phase::Failed => return ConditionState::unmet("PodFailed", String::new()),
        _ => {}
    }
    let sidecars = pod::init_containers(pod).iter().filter(|c| pod::is_sidecar(c)).map(|c| (c, init));
    let mains = pod::containers(pod).iter().map(|c| (c, main));
    let (mut unknown, mut unready) = (Vec::new(), Vec::new());
    for (spec, statuses) in sidecars.chain(mains) {
        match find_status(statuses, &spec.name) {
            None => unknown.push(spec.name.as_str()),
            Some(status) if !status.ready => unready.push(spec.name.as_str()),
            Some(_) => {}
        }
    }
    let parts: Vec<String> = [("unknown", &unknown), ("unready", &unready)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
        .map(|(kind, names)| format!("containers with {kind} status: {}", format_go_slice(names)))
        .collect();
    if parts.is_empty() { ConditionState::met() } else { ConditionState::unmet("ContainersNotReady", parts.join(", ")) }
}

fn ready_condition(pod: &Pod, phase: Phase, containers: &ConditionState) -> ConditionState {
    if !containers.status || phase.is_terminal() {
        return ConditionState { status: false, reason: containers.reason, message: containers.message.clone() };
    }
    let gates = pod.spec.as_ref().and_then(|s| s.readiness_gates.as_deref()).unwrap_or_default();
    let missing: Vec<String> = gates
        .iter()
        .filter_map(|gate| {
            let type_ = &gate.condition_type;
            match pod::conditions(pod).iter().find(|c| &c.type_ == type_) {
                None => Some(format!("corresponding condition of pod readiness gate {type_:?} does not exist.")),
                Some(c) if c.status != "True" => {
                    Some(format!("the status of pod readiness gate {type_:?} is not \"True\", but {}", c.status))
                }
                Some(_) => None,
            }
        })
        .collect();
    if missing.is_empty() {
        ConditionState::met()
    } else {
        ConditionState::unmet("ReadinessGatesNotReady", missing.join(", "))
    }
}
