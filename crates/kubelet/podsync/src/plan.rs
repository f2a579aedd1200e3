//! Computes the next actions for one pod.
//!
//! The plan is recomputed from state after every change, so it holds only what can be done now. Kills come first. An
//! unusable sandbox is stopped once none of its containers runs. Then a new sandbox is created, and the next containers
//! are started. The caller never runs two jobs of one pod at once.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container as Spec, ContainerStatus, Pod};

use crate::actions::{ContainerKill, ContainerStart, KillSteps, Plan, StartJob};
use crate::duration;
use crate::lost_containers;
use crate::pod::{self, RestartPolicy};
use crate::probe::{Outcome, ProbeResults};
use crate::reason::Reason;
use crate::resize::{self, PodCgroup};
use crate::restart::{self, RestartAll};
use crate::runtime::{Container, PodRuntime, Sandbox, State};
use crate::sync_state::{RETRY_DELAY, SyncState};

/// How often a deferred resize is retried.
const DEFERRED_RESIZE_RETRY: SignedDuration = SignedDuration::from_secs(10);

/// Whether the pod should run or terminate.
#[derive(Debug, Clone, PartialEq)]
pub enum PodLifecycle {
    Run,
    /// All containers stop within the grace period. `failed` is set if the kubelet fails the pod, as in an eviction.
    Terminate {
        grace_seconds: i64,
        failed: Option<Reason>,
    },
}

pub struct PlanInput<'a> {
    pub pod: &'a Pod,
    pub stage: &'a PodLifecycle,
    pub runtime: &'a PodRuntime,
    pub sync_state: &'a SyncState,
    /// The probe results by container ID.
    pub probes: &'a BTreeMap<String, ProbeResults>,
    pub now: Timestamp,
}

pub fn plan_pod_actions(input: &PlanInput) -> Plan {
    let runtime =
        lost_containers::with_lost_instances(input.pod, input.runtime, &input.sync_state.last_instances, input.now);
    let input = &PlanInput { runtime: &runtime, ..*input };
    let mut plan = Plan::default();
    match input.stage {
        PodLifecycle::Terminate { grace_seconds, .. } => tear_down(input, &mut plan, *grace_seconds),
        PodLifecycle::Run => plan_running(input, &mut plan),
    }
    if awaiting_restart(input).any(Container::is_running) {
        // The pod's cgroup cannot shrink below a container that still has its old limits.
        plan.resizes.clear();
        plan.resizes_pod_cgroup = false;
    }
    collect_garbage(input, &mut plan);
    plan
}

/// Returns the container instances that have to be replaced before a resize is complete.
pub(crate) fn awaiting_restart<'a>(input: &'a PlanInput) -> impl Iterator<Item = &'a Container> {
    let sidecars = pod::init_containers(input.pod).iter().filter(|spec| pod::is_sidecar(spec));
    sidecars.chain(pod::containers(input.pod)).filter(|spec| spec.resize_policy.is_some()).filter_map(|spec| {
        let latest = input.runtime.latest(&spec.name)?;
        let will_run = latest.is_running() || input.sync_state.restarting.contains(&latest.id);
        (will_run && resize::needs_restart(spec, latest)).then_some(latest)
    })
}

/// Returns when `activeDeadlineSeconds` expires, unless the pod has already terminated.
pub(crate) fn active_deadline(pod: &Pod) -> Option<Timestamp> {
    let seconds = pod.spec.as_ref()?.active_deadline_seconds?;
    let status = pod.status.as_ref().filter(|status| !pod::has_terminal_phase(status))?;
    let start = status.start_time.as_ref()?.0;
    Some(start + SignedDuration::from_secs(seconds))
}

/// Returns whether the pod exceeded `activeDeadlineSeconds`. One that finished in time did not, even if the kubelet
/// notices that only after the deadline.
pub fn is_past_deadline(pod: &Pod, runtime: &PodRuntime, now: Timestamp) -> bool {
    let Some(end) = active_deadline(pod).filter(|end| *end <= now) else { return false };
    let finished_in_time = |spec: &Spec| {
        let exit = runtime.latest(&spec.name).and_then(Container::exit);
        exit.is_some_and(|exit| {
            exit.finished_at.is_some_and(|at| at < end) && !restart::should_restart(pod, spec, exit.code)
        })
    };
    runtime.any_running() || !pod::containers(pod).iter().all(finished_in_time)
}

fn plan_running(input: &PlanInput, plan: &mut Plan) {
    if let Some(end) = active_deadline(input.pod).filter(|end| *end > input.now) {
        plan.wake_no_later_than(end);
    }
    if input.sync_state.pending_resize.as_ref().is_some_and(|why| why.reason == "Deferred") {
        plan.wake_no_later_than(input.now + DEFERRED_RESIZE_RETRY);
    }
    match input.runtime.current_sandbox(pod::host_network(input.pod)) {
        Some(sandbox) => plan_in_sandbox(input, plan, sandbox),
        None => replace_sandbox(input, plan),
    }
}

/// Plans for a pod without a usable sandbox: stops the old one and its containers, then creates a new one.
fn replace_sandbox(input: &PlanInput, plan: &mut Plan) {
    let first = first_containers_to_start(input);
    let ended = first.is_empty();
    if !ended {
        // A sandbox that a job is still creating is not ready either.
        plan.lost_sandbox =
            input.runtime.sandboxes.first().filter(|_| !input.sync_state.is_job_running).map(|s| s.id.clone());
        plan.displaced = displaced_containers(input);
    }
    if ended || input.runtime.any_running() || unstopped_sandboxes(input).next().is_some() {
        tear_down(input, plan, pod::grace_period(input.pod));
        plan.finished &= ended;
        return;
    }
    let attempt = input.runtime.sandboxes.first().map_or(0, |s| s.attempt + 1);
    schedule_start_job(input, plan, StartJob { create_sandbox: Some(attempt), start: first });
}

/// Returns the containers to start first in a new sandbox. There are none if the pod has completed.
fn first_containers_to_start(input: &PlanInput) -> Vec<ContainerStart> {
    if has_failed_to_initialize(input) {
        return Vec::new();
    }
    let is_new = input.runtime.sandboxes.is_empty()
        || input.runtime.containers.is_empty()
        || is_restarting_all(input)
        || retries_init_container(input);
    let wanted = |spec: &&Spec| {
        let latest = input.runtime.latest(&spec.name);
        match latest.map(|c| (c, &c.state)) {
            Some((c, _)) if is_superseded(input, c) || must_restart(input, spec, c) => true,
            Some((_, State::Exited(exit))) => restart::should_restart(input.pod, spec, exit.code),
            Some((c, State::Created)) if c.restart_count > 0 => true,
            _ => is_new || restart::policy(input.pod, spec) != RestartPolicy::Never,
        }
    };
    let main: Vec<ContainerStart> =
        pod::containers(input.pod).iter().filter(wanted).map(|c| container_start(input, c)).collect();
    match pod::init_containers(input.pod).first() {
        Some(init) if !main.is_empty() => vec![container_start(input, init)],
        _ => main,
    }
}

/// Returns whether the last container that was started is an init container that its policy or rules will restart.
fn retries_init_container(input: &PlanInput) -> bool {
    let all = pod::init_and_regular_containers(input.pod);
    let Some((spec, last)) = all.rev().find_map(|spec| Some((spec, input.runtime.latest(&spec.name)?))) else {
        return false;
    };
    let policy_restarts = || restart::policy(input.pod, spec) != RestartPolicy::Never;
    let will_restart =
        last.exit().map_or_else(policy_restarts, |exit| restart::should_restart(input.pod, spec, exit.code));
    restart::is_non_sidecar_init(input.pod, spec) && (will_restart || must_restart(input, spec, last))
}

/// Returns the sandboxes that may still hold an IP address, netfilter rules or a process.
fn unstopped_sandboxes<'a>(input: &PlanInput<'a>) -> impl Iterator<Item = &'a Sandbox> + use<'a> {
    let sync_state = input.sync_state;
    input.runtime.sandboxes.iter().filter(|s| s.ready || !sync_state.stopped.contains(&s.id))
}

/// Returns the containers that still run in a lost sandbox. The back-off of each counts from its previous crash, if
/// any.
fn displaced_containers(input: &PlanInput) -> BTreeMap<String, Option<Timestamp>> {
    let running = input.runtime.containers.iter().filter(|c| c.may_run() && !is_displaced(input, c));
    running.map(|c| (c.id.clone(), last_exit(input, &c.name))).collect()
}

/// Returns whether the instance predates the last `RestartAllContainers` action, and so has to be replaced.
pub(crate) fn is_superseded(input: &PlanInput, container: &Container) -> bool {
    RestartAll::of(input.pod, input.runtime).is_some_and(|trigger| trigger.supersedes(container))
}

pub(crate) fn is_restarting_all(input: &PlanInput) -> bool {
    RestartAll::of(input.pod, input.runtime).is_some_and(|trigger| trigger.is_in_progress(input.pod, input.runtime))
}

/// Returns whether an init container has failed and will not be restarted.
pub(crate) fn has_failed_to_initialize(input: &PlanInput) -> bool {
    pod::init_containers(input.pod).iter().any(|spec| {
        let latest = input.runtime.latest(&spec.name).filter(|c| !is_displaced(input, c) && !is_superseded(input, c));
        latest
            .and_then(Container::exit)
            .is_some_and(|exit| exit.code != 0 && !restart::should_restart(input.pod, spec, exit.code))
    })
}

/// Returns whether the instance is restarted regardless of its exit code: it was stopped for a restart or because its
/// sandbox was lost, or the pod's status already reports it as waiting for a restart.
pub(crate) fn must_restart(input: &PlanInput, spec: &Spec, container: &Container) -> bool {
    let is_waiting_for_restart = |reported: &ContainerStatus| {
        let last = reported.last_state.as_ref().and_then(|last| last.terminated.as_ref()?.container_id.as_ref());
        let is_this_instance =
            lost_containers::id(reported) == container.id && last.is_some() && last == reported.container_id.as_ref();
        is_this_instance && reported.state.as_ref().is_some_and(|state| state.waiting.is_some())
    };
    input.sync_state.restarting.contains(&container.id)
        || lost_containers::container_statuses(input.pod).any(is_waiting_for_restart)
        || (is_displaced(input, container) && restart::policy(input.pod, spec) != RestartPolicy::Never)
}

fn is_displaced(input: &PlanInput, container: &Container) -> bool {
    input.sync_state.displaced.contains_key(&container.id)
}

/// Returns when the container's newest exited instance finished.
fn last_exit(input: &PlanInput, name: &str) -> Option<Timestamp> {
    let dead = input.runtime.containers.iter().filter(|c| c.name == name).find_map(Container::exit);
    dead.and_then(|exit| exit.finished_at)
}

fn container_start(input: &PlanInput, spec: &Spec) -> ContainerStart {
    let latest = input.runtime.latest(&spec.name);
    let displaced = latest.and_then(|c| input.sync_state.displaced.get(&c.id).copied());
    ContainerStart {
        name: spec.name.clone(),
        restart_count: latest.map_or(0, |c| c.restart_count + 1),
        crashed_at: displaced.unwrap_or_else(|| last_exit(input, &spec.name)),
        round: restart::last_restart_all_time(input.pod, input.runtime),
    }
}

fn schedule_start_job(input: &PlanInput, plan: &mut Plan, mut job: StartJob) {
    job.start.retain(|start| !is_backed_off(input, plan, start));
    if input.sync_state.is_job_running || (job.create_sandbox.is_none() && job.start.is_empty()) {
        return;
    }
    // A later time was set before the clock went back.
    match input.sync_state.retry_at.filter(|at| *at > input.now && *at <= input.now + RETRY_DELAY) {
        Some(at) => plan.wake_no_later_than(at),
        None => plan.job = Some(job),
    }
}

/// Returns whether a crash or image pull back-off delays the start, and adds that to the plan.
fn is_backed_off(input: &PlanInput, plan: &mut Plan, start: &ContainerStart) -> bool {
    let (name, sync_state) = (&start.name, input.sync_state);
    if sync_state.starting.contains(name) {
        return false;
    }
    let crash = start
        .crashed_at
        .filter(|_| !sync_state.lacks_image(name))
        .and_then(|at| sync_state.crash_backoff.retry_at(name, at, input.now));
    if let Some(until) = crash {
        let (delay, full) = (duration::go(sync_state.crash_backoff.delay(name)), pod::full_name(input.pod));
        let message = format!("back-off {delay} restarting failed container={name} pod={full}");
        add_back_off(plan, name, Reason::new("CrashLoopBackOff", message), until);
        return true;
    }
    let Some(until) = sync_state.pull_backoff.retry_at_since_update(name, input.now) else { return false };
    let image = pod::container(input.pod, name).and_then(|c| c.image).unwrap_or_default();
    let cause = sync_state.failures.get(name).map_or_else(String::new, |f| format!(": {}: {}", f.reason, f.message));
    // Unlike upstream, this replaces `ErrImagePull` almost immediately.
    let message = format!("Back-off pulling image {image:?}{cause}");
    add_back_off(plan, name, Reason::new("ImagePullBackOff", message), until);
    true
}

fn add_back_off(plan: &mut Plan, name: &str, reason: Reason, until: Timestamp) {
    plan.backed_off.push((name.to_owned(), reason.clone()));
    plan.waiting.insert(name.to_owned(), reason);
    plan.wake_no_later_than(until);
}

fn plan_in_sandbox(input: &PlanInput, plan: &mut Plan, sandbox: &Sandbox) {
    let is_ephemeral = |c: &Container| pod::ephemeral_containers(input.pod).iter().any(|spec| spec.name == c.name);
    let superseded =
        input.runtime.containers.iter().filter(|c| c.may_run() && is_superseded(input, c) && !is_ephemeral(c));
    let superseded: Vec<&Container> = superseded.collect();
    if !superseded.is_empty() {
        return superseded.into_iter().for_each(|c| add_kill(input, plan, c, 0, ""));
    }
    let mut job = StartJob { create_sandbox: None, start: Vec::new() };
    let progress = plan_init_containers(input, plan, sandbox, &mut job);
    if progress == InitProgress::Failed {
        return plan_completion(input, plan);
    }
    for spec in pod::ephemeral_containers(input.pod) {
        if input.runtime.latest(&spec.name).is_none() {
            job.start.push(container_start(input, &spec));
        }
    }
    let resizes_pod_cgroup = input.sync_state.pod_cgroup.as_ref() != Some(&PodCgroup::of(input.pod));
    if progress == InitProgress::Pending {
        // An init container that has not started yet may have been resized.
        plan.resizes_pod_cgroup = resizes_pod_cgroup;
        return schedule_start_job(input, plan, job);
    }
    let active = plan_regular_containers(input, plan, sandbox, &mut job);
    plan.resizes_pod_cgroup = active > 0 && resizes_pod_cgroup;
    if active == 0 { plan_completion(input, plan) } else { schedule_start_job(input, plan, job) }
}

/// Plans for a pod that has completed: stops its sidecars, then its sandbox.
fn plan_completion(input: &PlanInput, plan: &mut Plan) {
    plan.waiting.clear();
    plan.backed_off.clear();
    // A sidecar may fail its probe while it drains, which must not restart it.
    plan.kills.clear();
    plan.restarting.clear();
    tear_down(input, plan, pod::grace_period(input.pod));
}

/// Plans the regular containers. Returns how many of them run, will start or wait for a restart.
fn plan_regular_containers(input: &PlanInput, plan: &mut Plan, sandbox: &Sandbox, job: &mut StartJob) -> usize {
    let mut active = 0;
    for spec in pod::containers(input.pod) {
        let ended = || input.runtime.latest(&spec.name).filter(|c| c.exit().is_some());
        let instance =
            input.runtime.latest_in(&sandbox.id, &spec.name).or_else(ended).filter(|c| !is_superseded(input, c));
        match instance.map(|c| (c, &c.state)) {
            Some((c, State::Running { .. })) => {
                active += 1;
                check_running_container(input, plan, spec, c);
            }
            Some((c, State::Exited(exit)))
                if !restart::should_restart(input.pod, spec, exit.code) && !must_restart(input, spec, c) => {}
            Some((c, State::Unknown)) => {
                active += 1;
                kill_in_unknown_state(input, plan, c);
            }
            _ => {
                active += 1;
                job.start.push(container_start(input, spec));
            }
        }
    }
    active
}

#[derive(PartialEq)]
enum InitProgress {
    Pending,
    /// The regular containers may start.
    Done,
    /// An init container failed and will not be restarted.
    Failed,
}

/// Plans the init containers in order, up to the first that has not completed or, for a sidecar, started.
fn plan_init_containers(input: &PlanInput, plan: &mut Plan, sandbox: &Sandbox, job: &mut StartJob) -> InitProgress {
    let specs = pod::init_containers(input.pod);
    let in_sandbox = |name: &str| input.runtime.latest_in(&sandbox.id, name).filter(|c| !is_superseded(input, c));
    let has_regular_container = pod::containers(input.pod).iter().any(|c| in_sandbox(&c.name).is_some());
    // If an init container exists, all earlier ones have run, even if they were garbage collected.
    let last_created = specs.iter().rposition(|c| in_sandbox(&c.name).is_some()).unwrap_or(0);
    for (index, spec) in specs.iter().enumerate() {
        let has_run = has_regular_container || index < last_created;
        match in_sandbox(&spec.name).map(|c| (c, &c.state)) {
            Some((c, State::Unknown)) => kill_in_unknown_state(input, plan, c),
            Some((c, State::Running { .. })) if pod::is_sidecar(spec) => {
                check_running_container(input, plan, spec, c);
                if is_started(input, spec, c) {
                    continue;
                }
            }
            _ if pod::is_sidecar(spec) => job.start.push(container_start(input, spec)),
            _ if has_run => {}
            Some((c, State::Running { .. })) => plan.resizes.extend(resize::pending_update(spec, c)),
            Some((_, State::Exited(exit))) => match restart::effective_exit_code(input.pod, spec, exit) {
                0 => continue,
                code if restart::should_restart(input.pod, spec, code) => job.start.push(container_start(input, spec)),
                _ => return InitProgress::Failed,
            },
            _ => job.start.push(container_start(input, spec)),
        }
        if !has_run {
            return InitProgress::Pending;
        }
    }
    InitProgress::Done
}

/// Returns whether the container is running, past its postStart hook, and past its startup probe if it has one.
pub(crate) fn is_started(input: &PlanInput, spec: &Spec, container: &Container) -> bool {
    container.is_running()
        && !input.sync_state.starting.contains(&spec.name)
        && (spec.startup_probe.is_none()
            || input.probes.get(&container.id).is_some_and(|p| p.startup == Some(Outcome::Success)))
}

fn check_running_container(input: &PlanInput, plan: &mut Plan, spec: &Spec, container: &Container) {
    let name = &spec.name;
    let probed = input.probes.get(&container.id).copied().unwrap_or_default();
    let is_changed = !pod::has_hash(spec, &container.hash);
    let (probe, message) = if is_changed {
        (None, format!("Container {name} definition changed"))
    } else if probed.startup == Some(Outcome::Failure) {
        (spec.startup_probe.as_ref(), format!("Container {name} failed startup probe"))
    } else if probed.liveness == Some(Outcome::Failure) {
        (spec.liveness_probe.as_ref(), format!("Container {name} failed liveness probe"))
    } else if resize::needs_restart(spec, container) {
        plan.restarting.push(container.id.clone());
        let message = format!("Container {name} resize requires restart");
        return add_kill(input, plan, container, pod::grace_period(input.pod), &message);
    } else {
        plan.resizes.extend(resize::pending_update(spec, container));
        return;
    };
    let restarted = is_changed || restart::policy(input.pod, spec) != RestartPolicy::Never;
    plan.restarting.extend(restarted.then(|| container.id.clone()));
    let message = if restarted { format!("{message}, will be restarted") } else { message };
    let own = probe.and_then(|p| p.termination_grace_period_seconds);
    add_kill(input, plan, container, own.unwrap_or_else(|| pod::grace_period(input.pod)), &message);
}

fn kill_in_unknown_state(input: &PlanInput, plan: &mut Plan, container: &Container) {
    let message = "Container is in unknown state, try killing it before restart";
    add_kill(input, plan, container, pod::grace_period(input.pod), message);
}

fn add_kill(input: &PlanInput, plan: &mut Plan, container: &Container, grace_seconds: i64, message: &str) {
    plan.kills.extend(new_kill(input, container, grace_seconds, message));
}

/// Returns a kill with hook and signal, or `None` if the container is already being stopped.
fn new_kill(input: &PlanInput, container: &Container, grace_seconds: i64, message: &str) -> Option<ContainerKill> {
    let (id, name) = (container.id.clone(), container.name.clone());
    let message = if message.is_empty() { format!("Stopping container {name}") } else { message.to_owned() };
    let kill = ContainerKill { id, name, message, grace_seconds, steps: KillSteps::HookAndSignal };
    (!input.sync_state.killing.contains(&kill.id)).then_some(kill)
}

/// Stops the regular containers, then the sidecars in reverse order with the remaining grace period, then the
/// sandboxes. Once the grace period is over, the remaining sidecars are stopped together.
fn tear_down(input: &PlanInput, plan: &mut Plan, grace_seconds: i64) {
    plan.stops_pod = true;
    let sidecars: Vec<&Spec> = pod::init_containers(input.pod).iter().filter(|c| pod::is_sidecar(c)).collect();
    let running = || input.runtime.containers.iter().filter(|c| c.may_run());
    let mut others_run = false;
    for main in running().filter(|c| sidecars.iter().all(|spec| spec.name != c.name)) {
        add_kill(input, plan, main, grace_seconds, "");
        others_run = true;
    }
    let since = input.sync_state.stopping_since.unwrap_or(input.now);
    let left = grace_seconds.saturating_sub(input.now.duration_since(since).as_secs()).max(0);
    for spec in sidecars.iter().rev() {
        let has_hook = left > 0 && spec.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.pre_stop.is_some());
        for sidecar in running().filter(|c| c.name == spec.name) {
            let steps = if has_hook && !input.sync_state.finished_pre_stop.contains(&sidecar.id) {
                KillSteps::Hook
            } else {
                KillSteps::Signal
            };
            if steps == KillSteps::Hook || !others_run || left == 0 {
                plan.kills.extend(new_kill(input, sidecar, left, "").map(|kill| ContainerKill { steps, ..kill }));
            } else if let Ok(end) = since.checked_add(SignedDuration::from_secs(grace_seconds)) {
                plan.wake_no_later_than(end);
            }
            others_run = true;
        }
    }
    if others_run || input.sync_state.is_job_running {
        return;
    }
    plan.stop_sandboxes = unstopped_sandboxes(input).map(|s| s.id.clone()).collect();
    plan.finished = plan.stop_sandboxes.is_empty();
}

/// Removes exited instances and unused sandboxes. Keeps the newest sandbox, and one exited instance per container for
/// its logs and exit code.
fn collect_garbage(input: &PlanInput, plan: &mut Plan) {
    if input.sync_state.is_job_running {
        return;
    }
    let mut kept = BTreeSet::new();
    let mut used = BTreeSet::new();
    for container in &input.runtime.containers {
        let dead = !container.may_run();
        if dead && !kept.insert(&container.name) && !input.sync_state.killing.contains(&container.id) {
            plan.remove_containers.push(container.id.clone());
        } else {
            used.insert(&container.sandbox_id);
        }
    }
    let old = input.runtime.sandboxes.iter().skip(1).filter(|s| !s.ready && !used.contains(&s.id));
    plan.remove_sandboxes = old.map(|s| s.id.clone()).collect();
}

#[cfg(test)]
mod tests;
