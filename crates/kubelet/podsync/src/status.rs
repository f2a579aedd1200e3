//! The status the kubelet reports for a pod.

use k8s_openapi::api::core::v1::{
    Container as Spec, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, ContainerUser, HostIP, Pod, PodIP, PodStatus, VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::actions::Plan;
use crate::conditions;
use crate::phase::{Phase, phase};
use crate::plan::{
    PlanInput, PodLifecycle, awaiting_restart, has_failed_to_initialize, is_restarting_all, is_started, is_superseded,
    must_restart,
};
use crate::pod;
use crate::probe::Outcome;
use crate::reason::Reason;
use crate::restart::{self, RestartAll};
use crate::runtime::{Container, Exit, State};
use crate::{lost_containers, qos, resources, shutdown};

/// The total size of a pod's termination messages, which is divided equally among its containers.
const MAX_TERMINATION_MESSAGE_BYTES: usize = 12 << 10;

/// The message of a pod that fails because it would otherwise stay pending forever, and block its Job.
const SANDBOX_LOST: &str =
    "Pod sandbox was lost before all containers had started, and the restart policy prevents recreating it.";

/// Computes a pod's status. `host_ips` has the node's preferred IP family first. `runtime_name` comes from CRI's
/// `Version` call, and is the scheme of container IDs.
pub fn status(input: &PlanInput, plan: &Plan, host_ips: &[String], runtime_name: &str) -> PodStatus {
    let pod = input.pod;
    let mut old = pod.status.clone().unwrap_or_default();
    // The containers of a terminated pod may have been garbage collected, so its status is kept.
    if pod::has_terminal_phase(&old) && input.runtime.is_empty() {
        return PodStatus { observed_generation: pod.metadata.generation, ..old };
    }
    let runtime = lost_containers::with_lost_instances(pod, input.runtime, &input.sync_state.last_instances, input.now);
    let input = &PlanInput { runtime: &runtime, ..*input };
    let builder = StatusBuilder { input, plan, runtime_name };
    let init = builder.statuses(pod::init_containers(pod), old.init_container_statuses.as_deref());
    let mut main = builder.statuses(pod::containers(pod), old.container_statuses.as_deref());
    main.sort_by(|a, b| a.name.cmp(&b.name));
    // A lost address may be another pod's by now, so neither Services nor policies may use it for this one.
    let has_lost_address =
        !pod::host_network(pod) && input.runtime.sandboxes.first().is_some_and(|it| it.ready && it.ips.is_empty());
    if has_lost_address {
        (old.pod_ip, old.pod_ips) = (None, None);
        main.iter_mut().for_each(|status| status.ready = false);
    }
    let mut ephemeral = builder.statuses(&pod::ephemeral_containers(pod), old.ephemeral_container_statuses.as_deref());
    ephemeral.iter_mut().for_each(|status| status.ready = false);
    // The exit codes of containers that `RestartAllContainers` restarts do not determine the pod's phase.
    let container_phase = match matches!(input.stage, PodLifecycle::Run) && is_restarting_all(input) {
        true if has_failed_to_initialize(input) => Phase::Failed,
        true if old.phase.as_deref() == Some("Running") => Phase::Running,
        true => Phase::Pending,
        false if matches!(input.stage, PodLifecycle::Run) && has_forced_restart(input) => Phase::Running,
        false => match phase(pod, &init, &main) {
            Phase::Running if is_initializing(input) => Phase::Pending,
            phase => phase,
        },
    };
    // An instance that is created and about to start counts as alive, whatever the exit of its predecessor.
    let will_start = |c: &Container| !plan.stops_pod || input.sync_state.starting.contains(&c.name);
    let is_alive = |c: &Container| c.is_running() || (c.state == State::Created && will_start(c));
    let has_regular_container = || pod::containers(pod).iter().any(|main| input.runtime.latest(&main.name).is_some());
    let may_start_sidecar = input.sync_state.is_job_running && pod::init_containers(pod).iter().any(pod::is_sidecar);
    let is_active = may_start_sidecar || input.runtime.containers.iter().any(is_alive);
    // A terminal phase frees the pod's host ports and resources for other pods, so it waits until the sidecars have
    // exited.
    let container_phase = match container_phase.is_terminal() && is_active {
        true if old.phase.as_deref() == Some("Pending")
            && (has_failed_to_initialize(input) || !has_regular_container()) =>
        {
            Phase::Pending
        }
        true => Phase::Running,
        false => container_phase,
    };
    let sandbox_lost =
        (plan.finished && !container_phase.is_terminal()).then(|| Reason::new("SandboxLost", SANDBOX_LOST));
    let failed = match input.stage {
        PodLifecycle::Terminate { failed, .. } => failed.as_ref(),
        PodLifecycle::Run => sandbox_lost.as_ref(),
    };
    let phase = final_phase(pod, &old, failed, plan, container_phase, &main);
    let (ips, host_ips) = (one_per_family(&pod_ips(input, host_ips)), one_per_family(host_ips));
    let sandbox_ready = input.runtime.current_sandbox(pod::host_network(pod)).is_some();
    let mut conditions = conditions::standard_conditions(pod, phase, sandbox_ready, &init, &main, input.now);
    let pod_cgroup = input.sync_state.pod_cgroup.as_ref();
    let restarts = !plan.stops_pod && awaiting_restart(input).next().is_some();
    let resizes = restarts || !plan.resizes.is_empty() || (plan.resizes_pod_cgroup && pod_cgroup.is_some());
    conditions.extend(failed.and_then(|why| conditions::disruption_target(pod, why, input.now)));
    conditions.extend(conditions::resize_conditions(pod, input.sync_state, resizes, input.now));
    if let Some(restart_all) = RestartAll::of(pod, input.runtime) {
        let is_restarting = matches!(input.stage, PodLifecycle::Run)
            && input.runtime.containers.iter().all(|instance| restart_all.supersedes(instance));
        conditions.push(conditions::all_containers_restarting(pod, is_restarting, input.now));
    }
    let init =
        init.into_iter().map(|now| final_init_status(pod, &now, &old).cloned().unwrap_or(now)).collect::<Vec<_>>();
    // A restart that was under way when the termination began can still create an instance.
    if let Some(before) = old.container_statuses.as_deref().filter(|_| !matches!(input.stage, PodLifecycle::Run)) {
        main = main.into_iter().map(|now| final_status(pod, &now, before).cloned().unwrap_or(now)).collect();
    }
    PodStatus {
        conditions: Some(conditions),
        phase: Some(phase.name().into()),
        // The reason for a failure is reported only once the phase is `Failed`.
        reason: failed.filter(|_| phase == Phase::Failed).map(|f| f.reason.clone()).or(old.reason),
        message: failed.filter(|_| phase == Phase::Failed).map(|f| f.message.clone()).or(old.message),
        host_ip: host_ips.first().cloned(),
        host_ips: Some(host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: ips.first().cloned().or(old.pod_ip),
        pod_ips: if ips.is_empty() { old.pod_ips } else { Some(ips.into_iter().map(|ip| PodIP { ip }).collect()) },
        start_time: old.start_time.or(Some(Time(input.now))),
        qos_class: Some(qos::class(pod).name().into()),
        observed_generation: pod.metadata.generation,
        allocated_resources: resources::allocated_resources(pod),
        resources: pod_cgroup.map_or(old.resources, |pod_cgroup| pod_cgroup.resources.clone()),
        init_container_statuses: Some(init).filter(|list| !list.is_empty()),
        container_statuses: Some(main),
        ephemeral_container_statuses: Some(ephemeral).filter(|list| !list.is_empty()),
        ..PodStatus::default()
    }
}

/// Whether the init containers have yet to finish in the current sandbox. They run again in each, as after a reboot.
fn is_initializing(input: &PlanInput) -> bool {
    let Some(sandbox) = input.runtime.current_sandbox(pod::host_network(input.pod)) else { return false };
    let here = |spec: &Spec| input.runtime.latest_in(&sandbox.id, &spec.name);
    let is_done = |spec: &Spec| match here(spec) {
        Some(instance) if pod::is_sidecar(spec) => is_started(input, spec, instance),
        instance => instance
            .and_then(Container::exit)
            .is_some_and(|exit| restart::effective_exit_code(input.pod, spec, exit) == 0),
    };
    pod::init_containers(input.pod).last().is_some_and(|last| !is_done(last))
        && pod::containers(input.pod).iter().all(|main| here(main).is_none())
}

/// Returns whether a container with policy `Never` is restarted anyway, as after a change of its image.
fn has_forced_restart(input: &PlanInput) -> bool {
    let never = |spec: &&_| restart::policy(input.pod, spec) == pod::RestartPolicy::Never;
    let mut specs = pod::containers(input.pod).iter().filter(never);
    specs.any(|spec| input.runtime.latest(&spec.name).is_some_and(|latest| must_restart(input, spec, latest)))
}

/// Returns a status to write first if the API server, which has `stored`, would reject `status`.
///
/// A completed init container can fail in a new sandbox. It may be reported as restarted only after that failure was.
pub fn with_unreported_exits(pod: &Pod, stored: &PodStatus, status: &PodStatus) -> Option<PodStatus> {
    let init = status.init_container_statuses.as_ref()?;
    let exited = |now: &ContainerStatus| {
        let exit = now.last_state.as_ref().filter(|state| state.terminated.is_some());
        let Some((before, exit)) = final_init_status(pod, now, stored).zip(exit) else { return now.clone() };
        let (state, last_state) = (Some(exit.clone()), before.state.clone());
        ContainerStatus { state, last_state, started: Some(false), ..now.clone() }
    };
    let first = Vec::from_iter(init.iter().map(exited));
    (first != *init).then(|| PodStatus { init_container_statuses: Some(first), ..status.clone() })
}

/// Returns an init container's status in `old` if the API server would reject its change to `now`. Init containers run
/// again in a new sandbox, but one that its policy does not restart must stay terminated in the API.
fn final_init_status<'a>(pod: &Pod, now: &ContainerStatus, old: &'a PodStatus) -> Option<&'a ContainerStatus> {
    final_status(pod, now, old.init_container_statuses.as_deref()?)
}

/// Returns a container's status in `old` if it is terminated there and will not be restarted, but is not terminated in
/// `now`.
fn final_status<'a>(pod: &Pod, now: &ContainerStatus, old: &'a [ContainerStatus]) -> Option<&'a ContainerStatus> {
    let code = |of: &ContainerStatus| Some(of.state.as_ref()?.terminated.as_ref()?.exit_code);
    let spec = pod::init_and_regular_containers(pod).find(|spec| spec.name == now.name);
    let may_restart = |code: i32| {
        let own_policy_restarts =
            |spec| restart::policy(pod, spec).restarts(code) || restart::should_restart(pod, spec, code);
        pod::restart_policy(pod).restarts(code)
            || restart::may_restart_all(pod)
            || spec.is_some_and(own_policy_restarts)
    };
    let before = old.iter().find(|before| before.name == now.name);
    let terminal = before.filter(|before| code(before).is_some_and(|code| !may_restart(code)));
    terminal.filter(|_| code(now).is_none())
}

/// A terminal phase never changes. A pod that the kubelet terminates fails, unless it exits cleanly at node shutdown.
fn final_phase(
    pod: &Pod,
    old: &PodStatus,
    failed: Option<&Reason>,
    plan: &Plan,
    now: Phase,
    main: &[ContainerStatus],
) -> Phase {
    let has_succeeded = |s: &ContainerStatus| {
        s.state.as_ref().and_then(|state| state.terminated.as_ref()).is_some_and(|ended| ended.exit_code == 0)
    };
    match old.phase.as_deref() {
        Some("Failed") => return Phase::Failed,
        Some("Succeeded") => return Phase::Succeeded,
        _ => {}
    }
    // The phase stays as it is until the containers have stopped.
    match failed {
        Some(why) if plan.finished || now.is_terminal() => {
            let may_succeed = why.reason == shutdown::TERMINATED && now != Phase::Failed && !pod::is_static(pod);
            if may_succeed && main.iter().all(has_succeeded) { Phase::Succeeded } else { Phase::Failed }
        }
        // The phase of a deleted pod follows from its containers' exit codes, whatever its restart policy.
        None if plan.finished && pod.metadata.deletion_timestamp.is_some() && !now.is_terminal() => {
            if main.iter().all(has_succeeded) { Phase::Succeeded } else { Phase::Failed }
        }
        _ => now,
    }
}

/// Keeps the first address of each IP family. The API accepts no more, but a CNI plugin may assign more.
pub fn one_per_family(ips: &[String]) -> Vec<String> {
    let other = ips.iter().find(|ip| ip.contains(':') != ips[0].contains(':'));
    ips.first().into_iter().chain(other).cloned().collect()
}

fn pod_ips(input: &PlanInput, host_ips: &[String]) -> Vec<String> {
    let host = pod::host_network(input.pod);
    match input.runtime.current_sandbox(host) {
        Some(_) if host => host_ips.to_vec(),
        Some(sandbox) => sandbox.ips.clone(),
        None => Vec::new(),
    }
}

struct StatusBuilder<'a> {
    input: &'a PlanInput<'a>,
    plan: &'a Plan,
    runtime_name: &'a str,
}

impl StatusBuilder<'_> {
    fn statuses(&self, specs: &[Spec], old: Option<&[ContainerStatus]>) -> Vec<ContainerStatus> {
        let old = old.unwrap_or_default();
        let status = |spec: &Spec| self.status(spec, old.iter().find(|s| s.name == spec.name));
        specs.iter().map(|spec| self.truncate_messages(status(spec))).collect()
    }

    fn truncate_messages(&self, mut status: ContainerStatus) -> ContainerStatus {
        let of = self.input.pod;
        let states = status.state.iter_mut().chain(&mut status.last_state);
        for message in states.filter_map(|state| state.terminated.as_mut()?.message.as_mut()) {
            let shares =
                pod::init_containers(of).len() + pod::containers(of).len() + pod::ephemeral_containers(of).len();
            while message.len() > MAX_TERMINATION_MESSAGE_BYTES / shares {
                message.pop();
            }
        }
        status
    }

    fn status(&self, spec: &Spec, old: Option<&ContainerStatus>) -> ContainerStatus {
        let mut status = match self.input.runtime.latest(&spec.name) {
            Some(container) => match old.filter(|old| self.is_being_replaced(spec, old, container)) {
                Some(old) => old.clone(),
                None => self.instance_status(spec, container, old),
            },
            None => self.without_instance(spec),
        };
        keep_termination_messages(&mut status, old);
        let volume_mounts = spec.volume_mounts.as_ref().map(|all| all.iter().map(volume_mount_status).collect());
        ContainerStatus { volume_mounts, ..status }
    }

    /// Whether `old` describes an exited instance whose replacement is still starting. Clients take a higher restart
    /// count to mean that the new instance has run. A postStart hook can take long, so its container is reported at once.
    fn is_being_replaced(&self, spec: &Spec, old: &ContainerStatus, new: &Container) -> bool {
        let has_hook = spec.lifecycle.as_ref().is_some_and(|hooks| hooks.post_start.is_some());
        let is_starting = new.exit().is_none() && self.input.sync_state.starting.contains(&spec.name);
        is_starting && !has_hook && self.may_restart(spec) && lost_containers::reported_termination(old).is_some()
    }

    /// Returns the status of a container that was never created.
    fn without_instance(&self, spec: &Spec) -> ContainerStatus {
        let is_terminating = matches!(self.input.stage, PodLifecycle::Terminate { .. });
        let is_main = pod::containers(self.input.pod).iter().any(|main| main.name == spec.name);
        let state = if is_terminating && self.plan.finished && is_main && conditions::was_initialized(self.input.pod) {
            ContainerState { terminated: Some(lost_containers::unknown_termination()), ..ContainerState::default() }
        } else {
            self.waiting(spec)
        };
        ContainerStatus {
            name: spec.name.clone(),
            image: spec.image.clone().unwrap_or_default(),
            started: Some(false),
            state: Some(state),
            last_state: Some(ContainerState::default()),
            // Later resizes are compared with these admitted resources.
            allocated_resources: spec.resources.as_ref().and_then(|r| r.requests.clone()),
            resources: Some(spec.resources.clone().unwrap_or_default()),
            ..ContainerStatus::default()
        }
    }

    fn instance_status(&self, spec: &Spec, container: &Container, old: Option<&ContainerStatus>) -> ContainerStatus {
        let id = id_of(self.runtime_name, container);
        let terminated = |spec, container, exit| terminated(self.runtime_name, spec, container, exit);
        let starting = self.input.sync_state.starting.contains(&spec.name);
        let is_earlier = |state: &&ContainerState| {
            state.terminated.as_ref().is_some_and(|end| !pod::is_same_id(&end.container_id, &id))
        };
        // If the previous instance was garbage collected, its state is taken from the last status.
        let previous_state = || {
            let mut others =
                self.input.runtime.containers.iter().filter(|c| c.name == spec.name && c.id != container.id);
            let observed = others.find_map(|c| Some(terminated(spec, c, c.exit()?)));
            observed.or_else(|| old?.state.iter().chain(&old?.last_state).find(is_earlier).cloned())
        };
        let (state, last_state) = match &container.state {
            State::Running { started_at } if !starting => (running(*started_at), previous_state()),
            State::Exited(exit) if self.restarts_with_all(spec, container) => {
                let reason = self.wait_reason(spec).unwrap_or_else(|| Reason::new("RestartingAllContainers", ""));
                (waiting(reason), Some(terminated(spec, container, exit)))
            }
            // The API server rejects the restart of a container that was reported as finally terminated, so it is
            // reported as waiting.
            State::Exited(exit)
                if self.may_restart(spec)
                    && (exit.code == 0 || !restart::should_restart(self.input.pod, spec, exit.code))
                    && must_restart(self.input, spec, container) =>
            {
                (self.waiting(spec), Some(terminated(spec, container, exit)))
            }
            State::Exited(exit) => match self.wait_reason(spec) {
                Some(reason) if self.will_restart(spec, exit) => {
                    (waiting(reason), Some(terminated(spec, container, exit)))
                }
                _ => (terminated(spec, container, exit), previous_state()),
            },
            // The container is in its postStart hook, so earlier failures are no longer shown.
            State::Running { .. } => (waiting(self.default_reason(spec)), previous_state()),
            _ => (self.waiting(spec), previous_state()),
        };
        ContainerStatus {
            name: spec.name.clone(),
            image: container.image.clone(),
            image_id: container.image_id.clone(),
            container_id: id.clone(),
            restart_count: i32::try_from(container.restart_count).unwrap_or(i32::MAX),
            ready: self.ready(spec, container, old.filter(|s| pod::is_same_id(&s.container_id, &id))),
            started: Some(self.started(spec, container, old.filter(|s| pod::is_same_id(&s.container_id, &id)))),
            state: Some(state),
            last_state: Some(last_state.unwrap_or_default()),
            allocated_resources: spec.resources.as_ref().and_then(|r| r.requests.clone()),
            // If they are unknown, the field stays unset. The API server then refuses a resize, which could not be
            // carried out.
            resources: container.resources.clone(),
            user: container.user.clone().map(|user| ContainerUser { linux: Some(user) }),
            ..ContainerStatus::default()
        }
    }

    /// Returns whether the container can be restarted at all. Ephemeral containers and those of a terminating pod
    /// cannot.
    fn may_restart(&self, spec: &Spec) -> bool {
        let mut regular = pod::init_and_regular_containers(self.input.pod);
        matches!(self.input.stage, PodLifecycle::Run) && !self.plan.finished && regular.any(|of| of.name == spec.name)
    }

    fn restarts_with_all(&self, spec: &Spec, container: &Container) -> bool {
        self.may_restart(spec) && is_superseded(self.input, container)
    }

    fn will_restart(&self, spec: &Spec, exit: &Exit) -> bool {
        let pod = self.input.pod;
        self.may_restart(spec) && restart::should_restart(pod, spec, restart::effective_exit_code(pod, spec, exit))
    }

    fn started(&self, spec: &Spec, container: &Container, old: Option<&ContainerStatus>) -> bool {
        let unknown = self.input.probes.get(&container.id).is_none_or(|p| p.startup.is_none());
        let before = unknown && old.is_some_and(|s| s.started == Some(true));
        container.is_running() && (before || is_started(self.input, spec, container))
    }

    /// Returns whether a container is ready: an init container once it has succeeded, any other according to its probe.
    fn ready(&self, spec: &Spec, container: &Container, old: Option<&ContainerStatus>) -> bool {
        let is_init = pod::init_containers(self.input.pod).iter().any(|c| c.name == spec.name);
        if is_init && !pod::is_sidecar(spec) {
            return container.exit().is_some_and(|exit| restart::effective_exit_code(self.input.pod, spec, exit) == 0)
                && !self.restarts_with_all(spec, container);
        }
        if !self.started(spec, container, old) {
            return false;
        }
        if spec.readiness_probe.is_none() {
            return true;
        }
        match self.input.probes.get(&container.id).and_then(|p| p.readiness) {
            Some(outcome) => outcome == Outcome::Success,
            // It has not been probed since the kubelet started, so the last reported value is kept.
            None => old.is_some_and(|s| s.ready),
        }
    }

    fn wait_reason(&self, spec: &Spec) -> Option<Reason> {
        self.plan.waiting.get(&spec.name).or_else(|| self.input.sync_state.failures.get(&spec.name)).cloned()
    }

    fn default_reason(&self, spec: &Spec) -> Reason {
        let initializes = !pod::init_containers(self.input.pod).is_empty();
        let usual = || Reason::new(if initializes { "PodInitializing" } else { "ContainerCreating" }, "");
        let is_next = pod::init_containers(self.input.pod).first().is_none_or(|first| first.name == spec.name);
        self.input.sync_state.blocked.clone().filter(|_| is_next).unwrap_or_else(usual)
    }

    fn waiting(&self, spec: &Spec) -> ContainerState {
        waiting(self.wait_reason(spec).unwrap_or_else(|| self.default_reason(spec)))
    }
}

/// Returns the ID for the API. A container that has vanished may have none.
fn id_of(runtime_name: &str, container: &Container) -> Option<String> {
    (!container.id.is_empty()).then(|| format!("{runtime_name}://{}", container.id))
}

/// Copies termination messages from the old status. Their files are removed with the volumes of a terminated pod, so a
/// restarted kubelet cannot read them again.
fn keep_termination_messages(status: &mut ContainerStatus, old: Option<&ContainerStatus>) {
    let before = || old.into_iter().flat_map(|old| old.state.iter().chain(&old.last_state));
    for end in status.state.iter_mut().chain(&mut status.last_state).filter_map(|state| state.terminated.as_mut()) {
        let mut ends = before().filter_map(|state| state.terminated.as_ref());
        if let Some(reported) = ends
            .find(|reported| pod::is_same_id(&reported.container_id, &end.container_id) && reported.message.is_some())
        {
            end.message.clone_from(&reported.message);
        }
    }
}

/// Leaves the outcome of `IfPossible` unset. The pod worker adds it from the runtime's container status.
fn volume_mount_status(mount: &VolumeMount) -> VolumeMountStatus {
    let read_only = mount.read_only.filter(|is| *is);
    let recursive = read_only.map(|_| mount.recursive_read_only.clone().unwrap_or_else(|| "Disabled".into()));
    VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only,
        recursive_read_only: recursive.filter(|how| how != "IfPossible"),
        ..Default::default()
    }
}

fn running(started_at: jiff::Timestamp) -> ContainerState {
    ContainerState {
        running: Some(ContainerStateRunning { started_at: Some(Time(started_at)) }),
        ..ContainerState::default()
    }
}

fn waiting(reason: Reason) -> ContainerState {
    let message = Some(reason.message).filter(|m| !m.is_empty());
    ContainerState {
        waiting: Some(ContainerStateWaiting { reason: Some(reason.reason), message }),
        ..ContainerState::default()
    }
}

fn terminated(runtime_name: &str, spec: &Spec, container: &Container, exit: &Exit) -> ContainerState {
    let message = exit.redacted_message(spec);
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            container_id: id_of(runtime_name, container),
            exit_code: exit.code,
            reason: Some(exit.reason.clone()).filter(|r| !r.is_empty()),
            message: Some(message).filter(|m| !m.is_empty()),
            started_at: exit.started_at.map(Time),
            finished_at: exit.finished_at.map(Time),
            signal: None,
        }),
        ..ContainerState::default()
    }
}

#[cfg(test)]
mod tests;
