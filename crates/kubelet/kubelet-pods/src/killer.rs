//! Stops one container: preStop hook, stop signal, and the kill when its grace period is over.

use std::convert::Infallible;
use std::time::Duration;

use client::recorder::Type;
use cri::v1::ContainerState;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::dependencies;
use kubelet_common::deps::HasSettings;
use kubelet_config::settings::Settings;
use kubelet_runtime::disk_reserve;
use podsync::ContainerKill;
use podsync::KillSteps;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock;
use crate::hooks::{self, HookDeps};
use crate::lifecycle_checkpoint::{ContainerStop, LifecycleStore, StopStep};
use crate::runtime_status::container_state;

dependencies! {
    /// Dependencies of container termination.
    pub trait KillerDeps: HookDeps + HasSettings {}
}

/// The minimum time between the stop signal and the kill, even if the preStop hook used up the grace period.
const MINIMUM_GRACE_SECONDS: i64 = 2;
/// The pause after a stop that the runtime confirms but cannot record, as on a full disk. It prevents a busy retry
/// loop.
const UNRECORDED_STOP_PAUSE: Duration = Duration::from_secs(5);
/// How often the remaining grace period is checkpointed. A stop request that has run this long has sent its signal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The grace period of a container that is being stopped. Clones share it.
#[derive(Clone)]
pub(crate) struct GracePeriod {
    began: Instant,
    seconds: watch::Sender<i64>,
}

impl GracePeriod {
    pub fn start(seconds: i64) -> Self {
        Self { began: Instant::now(), seconds: watch::Sender::new(seconds) }
    }

    /// Starts the grace period of `kill`, or continues that of an earlier attempt.
    pub fn resume(kill: &ContainerKill, lifecycle: &LifecycleStore) -> Self {
        let left = lifecycle.get().stops.get(&kill.id).map_or(i64::MAX, |stop| stop.grace_seconds_left(clock::now()));
        Self::start(kill.grace_seconds.min(left))
    }

    /// Makes the period end `seconds` from now, unless it ends sooner already.
    pub(crate) fn shorten(&self, seconds: i64) {
        let excess = self.seconds_left().saturating_sub(seconds);
        if excess > 0 {
            self.seconds.send_modify(|total| *total -= excess);
        }
    }

    fn seconds_left(&self) -> i64 {
        self.seconds.borrow().saturating_sub_unsigned(self.began.elapsed().as_secs()).max(0)
    }

    /// Runs `wait` with the seconds that are left, and restarts it whenever the period is shortened.
    async fn run_with_remaining<F: Future>(&self, wait: impl Fn(i64) -> F) -> F::Output {
        let mut changes = self.seconds.subscribe();
        loop {
            clock::select! {
                output = wait(self.seconds_left()) => return output,
                _ = changes.changed() => {}
            }
        }
    }
}

/// Runs the preStop hook and stops the container, continuing from the step in `lifecycle`. The caller can shorten
/// `grace`.
pub(crate) async fn run(
    deps: &dyn KillerDeps,
    pod: &Pod,
    kill: &ContainerKill,
    pod_ip: Option<&str>,
    grace: &GracePeriod,
    lifecycle: &LifecycleStore,
) -> cri::Result<()> {
    let now = clock::now();
    let earlier = lifecycle.get().stops.remove(&kill.id);
    let first_step = if kill.steps == KillSteps::Signal { StopStep::Signal } else { StopStep::PreStop };
    let (step, began_at, was_deferred) =
        earlier.map_or((first_step, now, true), |it| (it.step, it.began_at, it.is_deferred));
    let is_deferred = was_deferred && kill.steps == KillSteps::Hook;
    let stop = ContainerStop { step, is_deferred, began_at, seconds: grace.seconds_left(), counted_at: now };
    lifecycle.update(|saved| saved.stops.insert(kill.id.clone(), stop));
    if was_deferred && !is_deferred {
        deps.events().container(pod, &kill.name, Type::Normal, "Killing", &kill.message);
    }
    let mut has_hook_failed = false;
    if step == StopStep::PreStop && grace.seconds_left() > 0 {
        has_hook_failed = clock::select! {
            succeeded = pre_stop(deps, pod, kill, pod_ip, grace, began_at) => !succeeded,
            never = checkpoint_progress(lifecycle, &kill.id, grace, StopStep::PreStop) => match never {},
        };
        lifecycle.update_stop(&kill.id, |stop| (stop.step, stop.seconds) = (StopStep::Signal, grace.seconds_left()));
    }
    if kill.steps == KillSteps::Hook {
        return Ok(());
    }
    let outcome = clock::select! {
        outcome = stop_within_grace(deps, kill, grace) => outcome,
        never = checkpoint_progress(lifecycle, &kill.id, grace, StopStep::Wait) => match never {},
    };
    if outcome.is_err() && has_hook_failed {
        // The runtime is probably down, so the hook gets another attempt.
        lifecycle.update_stop(&kill.id, |stop| {
            if stop.step == StopStep::Signal {
                stop.step = StopStep::PreStop;
            }
        });
    }
    outcome
}

/// Checkpoints the remaining grace for as long as `step` lasts.
async fn checkpoint_progress(lifecycle: &LifecycleStore, id: &str, grace: &GracePeriod, step: StopStep) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        lifecycle.update_stop(id, |stop| {
            *stop = ContainerStop { step, seconds: grace.seconds_left(), counted_at: clock::now(), ..*stop }
        });
    }
}

async fn stop_within_grace(deps: &dyn KillerDeps, kill: &ContainerKill, grace: &GracePeriod) -> cri::Result<()> {
    let stop_within = |left: i64| stop(deps.settings(), deps.cri(), &kill.id, left.max(MINIMUM_GRACE_SECONDS));
    match grace.run_with_remaining(stop_within).await {
        Err(error) if error.is_not_found() => Ok(()),
        Ok(()) if matches!(container_state(deps.cri(), &kill.id).await, Ok(Some(ContainerState::ContainerRunning))) => {
            tracing::warn!(
                container = kill.id,
                "container runtime reports a stopped container as running; its disk may be full"
            );
            disk_reserve::release_if_full(&deps.settings().root_dir);
            tokio::time::sleep(UNRECORDED_STOP_PAUSE).await;
            Ok(())
        }
        other => other,
    }
}

/// Stops a container. If that fails or is overdue, releases the disk reserve on a full disk, because the runtime may be
/// blocked on recording the exit.
async fn stop(settings: &Settings, cri: &cri::Client, id: &str, grace_seconds: i64) -> cri::Result<()> {
    let mut stopping = std::pin::pin!(cri.stop_container(id, grace_seconds));
    let overdue = Duration::from_secs(grace_seconds.unsigned_abs().saturating_add(1));
    let timed = tokio::time::timeout(overdue, &mut stopping).await;
    if !matches!(timed, Ok(Ok(()))) {
        disk_reserve::release_if_full(&settings.root_dir);
    }
    match timed {
        Ok(answer) => answer,
        Err(_) => stopping.await,
    }
}

/// Runs the container's preStop hook. Returns false if it fails.
async fn pre_stop(
    deps: &dyn KillerDeps,
    pod: &Pod,
    kill: &ContainerKill,
    pod_ip: Option<&str>,
    grace: &GracePeriod,
    began_at: Timestamp,
) -> bool {
    let Some(container) = podsync::pod::container(pod, &kill.name) else { return true };
    let Some(handler) = container.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref()) else { return true };
    let handler = &hooks::handler_to_resume(handler, began_at);
    let limit = Duration::from_secs(grace.seconds_left().unsigned_abs());
    let hook = hooks::run(deps, pod, &container, &kill.id, pod_ip, handler, limit);
    let expired = grace.run_with_remaining(|left| tokio::time::sleep(Duration::from_secs(left.unsigned_abs())));
    let outcome = clock::select! {
        outcome = hook => outcome,
        () = expired => Err("context deadline exceeded".into()),
    };
    let Err(failure) = outcome else { return true };
    deps.events().log_failure(pod, &kill.name, "FailedPreStopHook", &format!("PreStopHook failed: {failure}"));
    // The Event omits the hook's output, which can contain secrets.
    deps.events().container(pod, &kill.name, Type::Warning, "FailedPreStopHook", "PreStopHook failed");
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_later_request_never_extends_a_grace_period() {
        let sleep = |seconds: i64| tokio::time::sleep(Duration::from_secs(seconds.unsigned_abs()));
        for (first, second, expected) in [(60, 5, 55), (60, 30, 60), (i64::MAX, 1, 51)] {
            let grace = GracePeriod::start(first);
            let later = async {
                sleep(50).await;
                grace.shorten(second);
            };
            tokio::join!(grace.run_with_remaining(sleep), later);
            assert_eq!(grace.began.elapsed().as_secs(), expected, "{first} {second}");
        }
    }
}
