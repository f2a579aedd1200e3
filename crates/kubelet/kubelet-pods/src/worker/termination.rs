//! Stops a pod's containers, and ends the work that the pod no longer needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::recorder::Type;
use daemon::CancellationToken;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::spans;
use podsync::plan::is_past_deadline;
use podsync::{ContainerKill, Plan, PodLifecycle, PodRuntime, Reason, pod as spec};

use super::lifecycle::{Cause, Lifecycle};
use super::{RUNTIME_RETRY, TaskResult, Worker};
use crate::killer::{self, GracePeriod};
use crate::{clock, pod_state};

/// The container stops in progress, and the signals that cancel a pod's other work.
#[derive(Default)]
pub(super) struct Termination {
    /// Cancelled when the pod starts to terminate.
    pub started: CancellationToken,
    /// Cancelled once no container runs or will run again.
    pub finished: CancellationToken,
    /// The grace period of each container that is being stopped, by container ID.
    pub kills: BTreeMap<String, GracePeriod>,
    /// The grace period of the whole pod while all its containers are being stopped.
    pub grace_seconds: Option<i64>,
}

impl Worker {
    /// Advances the [`Lifecycle`], and returns whether the pod should run or terminate.
    pub(super) fn advance_lifecycle(&mut self, pod: &Pod, runtime: &PodRuntime, now: Timestamp) -> PodLifecycle {
        let desired = self.entry.desired();
        let is_over = pod.metadata.deletion_timestamp.is_some() || desired.removed || spec::is_terminal(pod);
        let new_cause = match &self.lifecycle {
            Lifecycle::New | Lifecycle::Admitted => {
                self.find_failure(pod, runtime, now).map(Cause::Failed).or_else(|| is_over.then_some(Cause::Ended))
            }
            Lifecycle::Rejected(reason) => Some(Cause::Rejected(reason.clone())),
            // A store restore undid the deletion. The pod has to fail, or its controller would never replace it.
            Lifecycle::Terminating(Cause::Ended) if !is_over => {
                Some(Cause::Failed(Reason::new("DeletionReverted", "Pod was stopped for a deletion that was undone.")))
            }
            Lifecycle::Terminating(_) => None,
        };
        if let Some(cause) = new_cause {
            self.lifecycle = Lifecycle::Terminating(cause);
        }
        let Lifecycle::Terminating(cause) = &self.lifecycle else { return PodLifecycle::Run };
        let failed = cause.failure().cloned();
        let given = self.entry.eviction().map_or_else(|| spec::grace_period(pod), |(_, seconds)| seconds);
        // A deletion that completes without the kubelet was forced. A pod that just vanished, as after a store restore,
        // keeps its grace period.
        let is_gone = desired.removed && !spec::is_static(pod) && pod.metadata.deletion_timestamp.is_some();
        let left = if is_gone { 0 } else { pod.metadata.deletion_grace_period_seconds.unwrap_or(given) };
        let grace_seconds = given.min(left).max(1);
        self.shorten_grace_period(grace_seconds);
        PodLifecycle::Terminate { grace_seconds, failed }
    }

    /// Returns and records the reason why the kubelet has to fail a running pod: an eviction or its deadline.
    fn find_failure(&self, pod: &Pod, runtime: &PodRuntime, now: Timestamp) -> Option<Reason> {
        let failure = if let Some((reason, seconds)) = self.entry.eviction() {
            pod_state::save_eviction(self.deps.settings(), &self.entry, &reason, seconds);
            reason
        } else if is_past_deadline(pod, runtime, now) {
            let message = "Pod was active on the node longer than the specified deadline";
            self.deps.events().pod(pod, Type::Normal, "DeadlineExceeded", message);
            Reason::new("DeadlineExceeded", message)
        } else {
            return None;
        };
        let Reason { reason, message: detail } = &failure;
        let pod = format!("{}/{}", spec::namespace(pod), spec::name(pod));
        tracing::warn!(pod, reason, detail, uid = self.entry.uid, "terminating pod");
        Some(failure)
    }

    /// Applies a shorter grace period to the termination under way. No deadline moves later.
    pub(super) fn shorten_grace_period(&mut self, grace_seconds: i64) {
        if self.termination.grace_seconds.is_some_and(|given| given <= grace_seconds) {
            return;
        }
        self.termination.kills.values().for_each(|grace| grace.shorten(grace_seconds));
        // Sidecars count the new period from now, or from the earlier time that keeps their deadline.
        let previous = self.termination.grace_seconds.replace(grace_seconds);
        let reduction = previous.map(|given| SignedDuration::from_secs(given - grace_seconds));
        let since = self.sync_state.stopping_since.zip(reduction).and_then(|(at, by)| at.checked_add(by).ok());
        self.sync_state.stopping_since = since.filter(|since| *since < clock::now());
    }

    pub(super) fn kill(&mut self, pod: &Arc<Pod>, kill: ContainerKill, ip: Option<String>) {
        if !self.sync_state.killing.insert(kill.id.clone()) {
            return;
        }
        if self.sync_state.restarting.contains(&kill.id) && !kill.message.is_empty() {
            self.deps.events().log_failure(pod, &kill.name, "Killing", &kill.message);
        }
        let (deps, pod, lifecycle) = (self.deps.clone(), pod.clone(), self.checkpoint.clone());
        let grace = GracePeriod::resume(&kill, &lifecycle);
        self.termination.kills.insert(kill.id.clone(), grace.clone());
        self.tasks.running.spawn(async move {
            let work = Box::pin(killer::run(&*deps, &pod, &kill, ip.as_deref(), &grace, &lifecycle));
            if let Err(error) = spans::in_pod_span("syncTerminatingPod", &pod, work).await {
                tracing::warn!(%error, container = kill.id, "failed to stop container");
                tokio::time::sleep(RUNTIME_RETRY).await;
            }
            TaskResult::Killed(kill)
        });
    }

    /// Interrupts the start of a container whose pod has completed, or whose image has been replaced in the spec.
    pub(super) fn cancel_obsolete_work(&self, pod: &Pod, runtime: &PodRuntime, plan: &Plan) {
        if plan.finished {
            self.termination.finished.cancel();
        }
        let Some(job) = &self.tasks.job else { return };
        // `stops_pod` is also set while the job is still creating the sandbox, which is not a completion.
        let has_completed = plan.stops_pod && runtime.current_sandbox(spec::host_network(pod)).is_some();
        let image = |of: &Pod, name: &str| spec::container(of, name).and_then(|container| container.image);
        if has_completed || self.sync_state.starting.iter().any(|name| image(pod, name) != image(&job.pod, name)) {
            job.obsolete.cancel();
        }
    }
}
