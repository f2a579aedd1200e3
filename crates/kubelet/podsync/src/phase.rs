//! The pod's phase from its container statuses.

use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, Pod};

use crate::{pod, restart};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Pending,
    Running,
    Succeeded,
    Failed,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Phase::Pending => "Pending",
            Phase::Running => "Running",
            Phase::Succeeded => "Succeeded",
            Phase::Failed => "Failed",
        }
    }

    pub fn is_terminal(self) -> bool {
        matches!(self, Phase::Succeeded | Phase::Failed)
    }
}

pub(crate) fn find_status<'a>(statuses: &'a [ContainerStatus], name: &str) -> Option<&'a ContainerStatus> {
    statuses.iter().find(|s| s.name == name)
}

fn exit_code(state: Option<&ContainerState>) -> Option<i32> {
    Some(state?.terminated.as_ref()?.exit_code)
}

/// Returns whether an init container has yet to succeed, and whether one has failed and will not be restarted.
fn init_progress(pod: &Pod, statuses: &[ContainerStatus]) -> (bool, bool) {
    let (mut pending, mut failed) = (false, false);
    for spec in pod::init_containers(pod) {
        let status = find_status(statuses, &spec.name);
        if pod::is_sidecar(spec) {
            pending |= status.is_none_or(|s| s.started != Some(true) && exit_code(s.state.as_ref()).is_none());
            continue;
        }
        // The last state counts only if there is no current instance, and none will be started.
        let last_exit_code =
            |s: &ContainerStatus| exit_code(s.last_state.as_ref()).filter(|_| s.container_id.is_none());
        let code = status.and_then(|s| exit_code(s.state.as_ref()).or_else(|| last_exit_code(s)));
        match code {
            Some(0) => {}
            Some(code) if !restart::should_restart(pod, spec, code) => failed = true,
            _ => pending = true,
        }
    }
    (pending, failed)
}

pub fn phase(pod: &Pod, init_statuses: &[ContainerStatus], statuses: &[ContainerStatus]) -> Phase {
    let (pending_init, failed_init) = init_progress(pod, init_statuses);
    let mut restarting = 0;
    let (mut running, mut waiting, mut stopped, mut succeeded, mut unknown) = (0, 0, 0, 0, 0);
    for spec in pod::containers(pod) {
        let Some(status) = find_status(statuses, &spec.name) else {
            unknown += 1;
            continue;
        };
        let state = status.state.as_ref();
        if state.is_some_and(|s| s.running.is_some()) {
            running += 1;
        } else if let Some(code) = exit_code(state) {
            stopped += 1;
            succeeded += i32::from(code == 0);
            restarting += i32::from(restart::should_restart(pod, spec, code));
        } else if let Some(code) = exit_code(status.last_state.as_ref()) {
            stopped += 1;
            let policy = restart::policy(pod, spec);
            restarting += i32::from(restart::should_restart(pod, spec, code) || policy != pod::RestartPolicy::Never);
        } else {
            waiting += 1;
        }
    }
    let has_started = running + stopped > 0;
    match () {
        () if failed_init => Phase::Failed,
        // This includes a pod whose init containers run again after its sandbox was lost.
        () if pending_init && !has_started => Phase::Pending,
        () if waiting > 0 || unknown > 0 => Phase::Pending,
        () if running + restarting > 0 => Phase::Running,
        () if stopped == 0 => Phase::Pending,
        () if stopped == succeeded => Phase::Succeeded,
        () => Phase::Failed,
    }
}
