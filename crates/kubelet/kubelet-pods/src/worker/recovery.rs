//! Saves a worker's state, and resumes the hooks and stops that a kubelet restart or a runtime error interrupted.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use podsync::{Container, ContainerKill, KillSteps, Outcome, Plan, PodRuntime, ProbeResults, StartJob, pod as spec};

use super::{RunningJob, TaskResult, Worker};

impl Worker {
    pub(super) fn restore_checkpoint(mut self) -> Self {
        let mut probes = self.entry.probes.lock();
        // A container that was reported as started is past its hook, even if the checkpoint is older than that report.
        self.checkpoint.update(|saved| saved.post_starts.retain(|_, id| !probes.contains_key(id)));
        let saved = self.checkpoint.get();
        for (id, results) in saved.probes {
            let known = probes.entry(id).or_default();
            *known = ProbeResults { startup: known.startup.or(results.startup), ..results };
        }
        drop(probes);
        (self.sync_state.restarting, self.sync_state.displaced) = (saved.restarting, saved.displaced);
        (self.sync_state.stopping_since, self.termination.grace_seconds) = saved.grace_period.unzip();
        self
    }

    /// Must run before containers are stopped, because afterward only the checkpoint tells why a container exited.
    pub(super) fn save_checkpoint(&self, pod: &Pod, runtime: &PodRuntime, plan: &Plan) {
        if plan.finished {
            return;
        }
        let probe_results = self.entry.probes.lock().clone();
        let probes = runtime.containers.iter().filter(|instance| instance.is_running()).filter_map(|instance| {
            let known = probe_results.get(&instance.id)?;
            let has_startup = || spec::container(pod, &instance.name).is_some_and(|it| it.startup_probe.is_some());
            let results = ProbeResults {
                startup: known.startup.filter(|_| has_startup()),
                liveness: known.liveness.filter(|outcome| *outcome == Outcome::Failure),
                ..*known
            };
            (results != ProbeResults::default()).then(|| (instance.id.clone(), results))
        });
        self.checkpoint.update(|saved| {
            saved.probes = probes.collect();
            saved.restarting.clone_from(&self.sync_state.restarting);
            saved.displaced.clone_from(&self.sync_state.displaced);
            saved.grace_period =
                self.sync_state.stopping_since.zip(self.termination.grace_seconds).filter(|_| runtime.any_running());
            // A job can be stopping a container that `runtime` does not list yet.
            if !self.sync_state.is_job_running {
                saved.stops.retain(|id, stop| runtime.contains_id(id) && (plan.stops_pod || !stop.is_deferred));
            }
        });
    }

    /// Keeps containers from being probed or reported as started until their postStart hook has succeeded.
    pub(super) fn mark_pending_post_starts(&mut self, runtime: &PodRuntime) {
        if self.tasks.job.is_none() {
            self.sync_state.starting.clear();
        }
        let saved = self.checkpoint.get();
        let unstarted = runtime.containers.iter().filter(|it| it.is_running() && saved.awaits_post_start(&it.id));
        self.sync_state.starting.extend(unstarted.map(|instance| instance.name.clone()));
    }

    /// Returns the stops that have begun. They are completed even if their cause has gone.
    pub(super) fn unfinished_kills(&self, runtime: &PodRuntime) -> Vec<ContainerKill> {
        let saved = self.checkpoint.get();
        let is_unfinished = |instance: &&Container| {
            let belongs_to_job = self.sync_state.is_job_running && saved.awaits_post_start(&instance.id);
            instance.may_run() && !belongs_to_job && saved.stops.get(&instance.id).is_some_and(|stop| !stop.is_deferred)
        };
        let kill = |instance: &Container| ContainerKill {
            id: instance.id.clone(),
            name: instance.name.clone(),
            message: String::new(),
            grace_seconds: self.termination.grace_seconds.unwrap_or(i64::MAX),
            steps: KillSteps::HookAndSignal,
        };
        runtime.containers.iter().filter(is_unfinished).map(kill).collect()
    }

    /// Reruns an interrupted postStart hook as the pod's job, so that later containers still wait for it.
    pub(super) fn resume_post_start(&mut self, pod: &Arc<Pod>, runtime: &PodRuntime) {
        let saved = self.checkpoint.get();
        let is_interrupted =
            |it: &&Container| it.is_running() && saved.awaits_post_start(&it.id) && !saved.stops.contains_key(&it.id);
        let Some(instance) = runtime.containers.iter().rfind(is_interrupted).cloned() else { return };
        let starter = self.new_starter(pod, runtime, StartJob { create_sandbox: None, start: Vec::new() });
        let lifecycle = self.checkpoint.clone();
        let task = self.tasks.running.spawn(async move {
            Box::pin(starter.resume_post_start(&instance, &lifecycle)).await;
            TaskResult::Job
        });
        self.sync_state.is_job_running = true;
        self.tasks.job = Some(RunningJob { task, pod: pod.clone(), obsolete: self.termination.started.child_token() });
    }
}
