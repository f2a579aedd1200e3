//! The state that a pod's worker keeps between plans.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod, ResourceRequirements};

use crate::actions::{ContainerStart, Plan};
use crate::backoff::Backoff;
use crate::reason::Reason;
use crate::resize::PodCgroup;
use crate::runtime::{Container, PodRuntime, State};
use crate::{lost_containers, pod};

/// The retry delay for failures that have no back-off of their own. A change of a referenced object wakes the worker
/// sooner.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A worker's state between plans. It checkpoints the parts that must survive a kubelet restart. Back-offs do not.
#[derive(Debug, Clone, Default)]
pub struct SyncState {
    /// The newest instance of each container, by name, also when the runtime has lost it.
    pub last_instances: BTreeMap<String, Container>,
    pub crash_backoff: Backoff,
    pub pull_backoff: Backoff,
    /// The last failure to start each container, until it is started.
    pub failures: BTreeMap<String, Reason>,
    /// The IDs of the containers that are being stopped.
    pub killing: BTreeSet<String>,
    /// The IDs of the containers that were stopped in order to be restarted.
    pub restarting: BTreeSet<String>,
    /// The IDs of the sidecars whose preStop hook has run.
    pub finished_pre_stop: BTreeSet<String>,
    /// When the stop of all containers began.
    pub stopping_since: Option<Timestamp>,
    /// The image of each container. Its back-offs are reset when this changes.
    pub images: BTreeMap<String, Option<String>>,
    /// The resources of each container. Its crash back-off is reset when they change.
    pub resources: BTreeMap<String, Option<ResourceRequirements>>,
    /// Whether a [`crate::StartJob`] is starting a sandbox or containers.
    pub is_job_running: bool,
    /// The names of the containers that the current job is starting, so their back-off is over. One that is already
    /// running is in its postStart hook, and counts as running when the hook has finished.
    pub starting: BTreeSet<String>,
    /// No job starts before this time, because the last one failed, for example on volumes or the network.
    pub retry_at: Option<Timestamp>,
    /// The waiting reason of the containers that the failed job did not get to, such as a failed pull of an image
    /// volume.
    pub blocked: Option<Reason>,
    /// The IDs of containers that were stopped because their sandbox was lost, each with the time from which the
    /// back-off of its next instance is counted. Their exit counts neither as a crash nor, with code 0, as a success.
    pub displaced: BTreeMap<String, Option<Timestamp>>,
    /// The IDs of the sandboxes that were stopped, which tears down their network. A sandbox that is not ready may only
    /// have lost its process, and then still needs a stop.
    pub stopped: BTreeSet<String>,
    /// Why a requested resize is deferred or infeasible.
    pub pending_resize: Option<Reason>,
    /// The error of the last attempt to apply an admitted resize.
    pub resize_failure: Option<String>,
    /// The current limits of the pod's cgroup. `None` after a kubelet restart.
    pub pod_cgroup: Option<PodCgroup>,
}

impl SyncState {
    /// Updates [`SyncState::last_instances`]. Call it before each plan.
    ///
    /// Returns the changed instances that have exited or have a restart round. They must be checkpointed in case the
    /// runtime loses them. For all others the pod's status is enough.
    pub fn record_instances(&mut self, pod: &Pod, runtime: &PodRuntime, now: Timestamp) -> Vec<Container> {
        let is_missing =
            |seen: &Container| lost_containers::is_missing(runtime, &seen.name, &seen.id, seen.restart_count);
        let lost = self.last_instances.values().filter(|seen| seen.exit().is_none() && is_missing(seen));
        let mut changed = Vec::from_iter(
            lost.map(|seen| Container { state: lost_containers::exited_state(pod, seen, now), ..seen.clone() }),
        );
        let newest =
            runtime.containers.iter().filter(|one| runtime.latest(&one.name).is_some_and(|it| it.id == one.id));
        let is_changed =
            |one: &&Container| self.last_instances.get(&one.name).is_none_or(|seen| seen != *one && !is_missing(seen));
        changed.extend(newest.filter(is_changed).cloned());
        self.last_instances.extend(changed.iter().map(|one| (one.name.clone(), one.clone())));
        changed.retain(|one| one.exit().is_some() || one.round.is_some());
        for one in &mut changed {
            if let (State::Exited(exit), Some(spec)) = (&mut one.state, pod::container(pod, &one.name)) {
                exit.message = exit.redacted_message(&spec);
            }
        }
        changed
    }

    /// Records that a container is being started, and raises its crash back-off.
    pub fn record_start(&mut self, start: &ContainerStart, now: Timestamp) {
        self.blocked = None;
        self.starting.insert(start.name.clone());
        if let Some(crashed_at) = start.crashed_at.filter(|_| !self.lacks_image(&start.name)) {
            self.crash_backoff.increase(&start.name, crashed_at, now);
        }
    }

    /// Returns whether the container's last start failed on pulling its image.
    pub(crate) fn lacks_image(&self, name: &str) -> bool {
        !self.pull_backoff.delay(name).is_zero() && self.failures.get(name).is_some_and(is_pull_failure)
    }

    pub fn record_started(&mut self, name: &str) {
        self.starting.remove(name);
        self.failures.remove(name);
        self.pull_backoff.reset(name);
    }

    /// A failed pull is tried again after a back-off, any other failure after a short pause.
    pub fn record_failure(&mut self, name: &str, reason: Reason, now: Timestamp) {
        self.starting.remove(name);
        if is_pull_failure(&reason) {
            self.pull_backoff.increase(name, now, now);
        } else {
            self.retry_at = Some(now + RETRY_DELAY);
        }
        self.failures.insert(name.to_owned(), reason);
    }

    /// Records that the job failed before it tried any container.
    pub fn record_job_failure(&mut self, waiting_reason: Option<Reason>, now: Timestamp) {
        self.blocked = waiting_reason;
        self.retry_at = Some(now + RETRY_DELAY);
    }

    /// Resets the back-offs of containers whose image or resources have changed, so that they are retried at once.
    pub fn record_specs(&mut self, pod: &Pod) {
        for Spec { name, image, resources, .. } in pod::init_and_regular_containers(pod) {
            if self.images.get(name) != Some(image) {
                self.images.insert(name.clone(), image.clone());
                self.crash_backoff.reset(name);
                self.pull_backoff.reset(name);
            }
            if self.resources.get(name) != Some(resources) {
                self.resources.insert(name.clone(), resources.clone());
                self.crash_backoff.reset(name);
            }
        }
    }

    /// Records the purpose of a plan's kills: restarts of single containers, or the stop of the whole pod.
    pub fn record_kills(&mut self, plan: &Plan, runtime: &PodRuntime, now: Timestamp) {
        for ids in [&mut self.restarting, &mut self.finished_pre_stop] {
            ids.retain(|id| runtime.containers.iter().any(|c| c.id == *id));
        }
        self.restarting.extend(plan.restarting.iter().cloned());
        self.stopping_since = plan.stops_pod.then(|| self.stopping_since.unwrap_or(now));
    }

    /// Adds a plan's displaced containers, and drops the IDs that the runtime no longer has.
    pub fn record_displaced(&mut self, displaced: BTreeMap<String, Option<Timestamp>>, runtime: &PodRuntime) {
        self.displaced.retain(|id, _| runtime.containers.iter().any(|c| c.id == *id));
        self.stopped.retain(|id| runtime.sandboxes.iter().any(|s| s.id == *id));
        self.displaced.extend(displaced);
    }
}

fn is_pull_failure(failure: &Reason) -> bool {
    matches!(failure.reason.as_str(), "ErrImagePull" | "RegistryUnavailable")
}
