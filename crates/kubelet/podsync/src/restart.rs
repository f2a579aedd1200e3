//! Decides whether an exited container is restarted: by its restart rules, else its own policy, else its pod's
//! (KEP-5307, KEP-5532).

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, ContainerRestartRule, Pod};

use crate::pod::{self, RestartPolicy};
use crate::runtime::{Container, Exit, PodRuntime};

const RESTART_ALL: &str = "RestartAllContainers";

pub fn policy(pod: &Pod, spec: &Spec) -> RestartPolicy {
    spec.restart_policy.as_deref().map_or_else(|| pod::restart_policy(pod), RestartPolicy::from_name)
}

/// Returns the first restart rule that matches the exit code.
fn matching_rule(spec: &Spec, code: i32) -> Option<&ContainerRestartRule> {
    spec.restart_policy_rules.iter().flatten().find(|rule| {
        let Some(codes) = &rule.exit_codes else { return false };
        codes.values.iter().flatten().any(|value| *value == code) == (codes.operator == "In")
    })
}

/// Returns whether a container that exited with `code` is restarted.
pub fn should_restart(pod: &Pod, spec: &Spec, code: i32) -> bool {
    let has_completed = || code == 0 && is_non_sidecar_init(pod, spec);
    match matching_rule(spec, code) {
        Some(rule) if rule.action == RESTART_ALL => true,
        rule => !has_completed() && (rule.is_some() || policy(pod, spec).restarts(code)),
    }
}

/// Returns the effective exit code. An init container that exited with 0 after an OOM kill of one of its processes
/// counts as failed, unless its policy would not retry it.
pub(crate) fn effective_exit_code(pod: &Pod, spec: &Spec, exit: &Exit) -> i32 {
    const KILLED: i32 = 137;
    let is_oom_killed_init = exit.code == 0 && exit.reason == "OOMKilled" && is_non_sidecar_init(pod, spec);
    if is_oom_killed_init && policy(pod, spec).restarts(KILLED) { KILLED } else { exit.code }
}

pub(crate) fn is_non_sidecar_init(pod: &Pod, spec: &Spec) -> bool {
    !pod::is_sidecar(spec) && pod::init_containers(pod).iter().any(|init| init.name == spec.name)
}

fn containers_with_restart_all_rule(pod: &Pod) -> impl Iterator<Item = &Spec> {
    let restarts_all = |spec: &&Spec| spec.restart_policy_rules.iter().flatten().any(|rule| rule.action == RESTART_ALL);
    pod::init_and_regular_containers(pod).filter(restarts_all)
}

pub(crate) fn may_restart_all(pod: &Pod) -> bool {
    containers_with_restart_all_rule(pod).next().is_some()
}

/// Returns the restart round of a new instance: the time of the last [`RestartAll`], or the epoch before the first.
/// `None` if the pod has no `RestartAllContainers` rule.
pub(crate) fn last_restart_all_time(pod: &Pod, runtime: &PodRuntime) -> Option<Timestamp> {
    may_restart_all(pod).then(|| RestartAll::of(pod, runtime).map_or(Timestamp::UNIX_EPOCH, |restart| restart.at))
}

/// A container exit that triggered `RestartAllContainers`. All older instances are replaced, in the same sandbox.
///
/// It is derived from the runtime's state: first from the instance that exited, and later from the restart rounds of
/// the new instances.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestartAll {
    pub at: Timestamp,
}

impl RestartAll {
    /// Returns the latest `RestartAllContainers` action of the pod, if there was one.
    pub fn of(pod: &Pod, runtime: &PodRuntime) -> Option<Self> {
        let trigger_times = containers_with_restart_all_rule(pod).flat_map(|spec| {
            runtime.containers.iter().filter(|instance| instance.name == spec.name).filter_map(|instance| {
                let exit = instance
                    .exit()
                    .filter(|exit| matching_rule(spec, exit.code).is_some_and(|rule| rule.action == RESTART_ALL))?;
                let restart = Self { at: exit.finished_at.unwrap_or(instance.created_at).max(instance.created_at) };
                (!pod::is_sidecar(spec) || !restart.follows_pod_completion(pod, runtime, instance))
                    .then_some(restart.at)
            })
        });
        let rounds = runtime.containers.iter().filter_map(|instance| instance.round);
        trigger_times.chain(rounds.filter(|round| *round != Timestamp::UNIX_EPOCH)).max().map(|at| Self { at })
    }

    /// Returns whether the sidecar exited only because the pod had completed during its lifetime. Containers that were
    /// found dead together with it, as after a reboot, are ignored because their exit times are meaningless.
    fn follows_pod_completion(self, pod: &Pod, runtime: &PodRuntime, sidecar: &Container) -> bool {
        let is_exit_unobserved =
            |exit: &Exit| matches!(exit.reason.as_str(), "Unknown" | crate::lost_containers::REASON);
        let died_with_sidecar =
            |exit: &Exit| is_exit_unobserved(exit) && sidecar.exit().is_some_and(is_exit_unobserved);
        let ended = |spec: &Spec| {
            let exit = runtime
                .latest(&spec.name)?
                .exit()
                .filter(|exit| !should_restart(pod, spec, exit.code) && !died_with_sidecar(exit))?;
            Some((exit.finished_at.filter(|at| *at <= self.at)?, exit.code))
        };
        let all: Option<Vec<_>> = pod::containers(pod).iter().map(ended).collect();
        let failed_inits = pod::init_containers(pod).iter().filter_map(ended).filter(|(_, code)| *code != 0);
        all.into_iter().flatten().chain(failed_inits).any(|(at, _)| at >= sidecar.created_at)
    }

    /// Returns whether the instance has to be replaced. It can be newer than the exit, because a job that was already
    /// running keeps creating instances of the previous round.
    pub fn supersedes(self, instance: &Container) -> bool {
        instance.created_at <= self.at || instance.round.is_some_and(|round| round < self.at)
    }

    /// Returns whether any container has yet to be restarted.
    pub(crate) fn is_in_progress(self, pod: &Pod, runtime: &PodRuntime) -> bool {
        let all = pod::init_and_regular_containers(pod);
        all.filter_map(|spec| runtime.latest(&spec.name)).any(|instance| self.supersedes(instance))
    }
}
