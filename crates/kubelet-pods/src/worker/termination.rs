//! Stops a pod's containers, and ends the work that the pod no longer needs.

use std::sync::Arc;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::spans;
use podsync::{Kill, Plan, PodRuntime, pod as spec};

use super::{Done, RUNTIME_RETRY, Worker};
use crate::clock;
use crate::killer::{self, GracePeriod};

impl Worker {
    /// Applies a shorter grace period to the termination under way. No deadline moves later.
    pub(super) fn hurry(&mut self, grace_seconds: i64) {
        if self.kill_grace.is_some_and(|given| given <= grace_seconds) {
            return;
        }
        self.kills.values().for_each(|grace| grace.shorten(grace_seconds));
        // Sidecars count the new period from now, or from the earlier time that keeps their deadline.
        let cut = self.kill_grace.replace(grace_seconds).map(|given| SignedDuration::from_secs(given - grace_seconds));
        let since = self.memory.stopping_since.zip(cut).and_then(|(since, cut)| since.checked_add(cut).ok());
        self.memory.stopping_since = since.filter(|since| *since < clock::now());
    }

    pub(super) fn kill(&mut self, pod: &Arc<Pod>, kill: Kill, ip: Option<String>) {
        if !self.memory.killing.insert(kill.id.clone()) {
            return;
        }
        let (deps, pod, grace) = (self.deps.clone(), pod.clone(), GracePeriod::start(kill.grace_seconds));
        self.kills.insert(kill.id.clone(), grace.clone());
        self.tasks.spawn(async move {
            let work = Box::pin(killer::run_within(&*deps, &pod, &kill, ip.as_deref(), &grace));
            if let Err(error) = spans::pod("syncTerminatingPod", &pod, work).await {
                tracing::warn!(%error, container = kill.id, "failed to stop container");
                tokio::time::sleep(RUNTIME_RETRY).await;
            }
            Done::Killed(kill)
        });
    }

    /// Interrupts the start of a container whose pod has completed, or whose image has been replaced in the spec.
    pub(super) fn cancel_obsolete_work(&self, pod: &Pod, runtime: &PodRuntime, plan: &Plan) {
        if plan.finished {
            self.finished.cancel();
        }
        let Some(job) = &self.job else { return };
        // A plan also tears down while the job's own sandbox is not ready yet.
        let has_completed = plan.tears_down && runtime.current_sandbox(spec::host_network(pod)).is_some();
        let image = |of: &Pod, name: &str| spec::container(of, name).and_then(|container| container.image);
        if has_completed || self.memory.launching.iter().any(|name| image(pod, name) != image(&job.pod, name)) {
            job.obsolete.cancel();
        }
    }
}
