//! What one pod's worker remembers between plans.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod, ResourceRequirements};

use crate::actions::{Plan, Start};
use crate::backoff::Backoff;
use crate::reason::Reason;
use crate::resize::Group;
use crate::runtime::{Container, PodRuntime, State};
use crate::{pod, vanished};

/// The pause after a failure with no back-off of its own; sources that change wake the worker sooner.
const RETRY: Duration = Duration::from_secs(5);

/// The worker checkpoints what a restart must not lose. Back-offs start over.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// The newest instance of each container, by name, also when the runtime has lost it.
    pub seen: BTreeMap<String, Container>,
    pub crashes: Backoff,
    pub pulls: Backoff,
    /// The last failure to start each container, until it is started.
    pub failures: BTreeMap<String, Reason>,
    /// Containers a kill is under way for, by id.
    pub killing: BTreeSet<String>,
    /// Containers that were killed to start again, by id.
    pub restarting: BTreeSet<String>,
    /// Sidecars whose preStop hook has run, by id.
    pub hooked: BTreeSet<String>,
    /// When all that runs was first to stop.
    pub stopping_since: Option<Timestamp>,
    /// The image that each container's back-offs are about.
    pub images: BTreeMap<String, Option<String>>,
    /// The resources that it has crashed with.
    pub resources: BTreeMap<String, Option<ResourceRequirements>>,
    /// A sandbox or containers are being started.
    pub busy: bool,
    /// The containers whose turn has come in the job under way: their back-off is over. One that runs already is in
    /// its postStart hook, and counts as running when that is through.
    pub launching: BTreeSet<String>,
    /// No job before this instant: the last one failed as a whole (volumes, network).
    pub retry_at: Option<Timestamp>,
    /// What containers that have not been tried say of that failure: the image of a volume is not to be had.
    pub blocked: Option<Reason>,
    /// Containers that ended because their sandbox was lost, by id, and what the back-off of the next instance is
    /// counted from: their end is no crash, nor is an exit code of 0 a success.
    pub displaced: BTreeMap<String, Option<Timestamp>>,
    /// Sandboxes that were stopped, which takes their network down: one may have lost its process and nothing else.
    pub stopped: BTreeSet<String>,
    /// Why the pod does not have the resources that it asks for.
    pub unresized: Option<Reason>,
    /// Why the last try to give it those that it was granted has failed.
    pub resize_failure: Option<String>,
    /// The pod's own cgroup as it is; unknown after a restart.
    pub group: Option<Group>,
}

impl Memory {
    /// Before each plan. Returns the news that the next kubelet needs in [`Memory::seen`], should the runtime lose them: ends and rounds.
    /// Of the rest the pod's status tells enough.
    pub fn record_instances(&mut self, of: &Pod, runtime: &PodRuntime, now: Timestamp) -> Vec<Container> {
        let is_missing = |seen: &Container| vanished::is_missing(runtime, &seen.name, &seen.id, seen.restart_count);
        let lost = self.seen.values().filter(|seen| seen.exit().is_none() && is_missing(seen));
        let mut news =
            Vec::from_iter(lost.map(|seen| Container { state: vanished::end_of(of, seen, now), ..seen.clone() }));
        let newest =
            runtime.containers.iter().filter(|one| runtime.latest(&one.name).is_some_and(|it| it.id == one.id));
        news.extend(
            newest.filter(|one| self.seen.get(&one.name).is_none_or(|seen| seen != *one && !is_missing(seen))).cloned(),
        );
        self.seen.extend(news.iter().map(|one| (one.name.clone(), one.clone())));
        news.retain(|one| one.exit().is_some() || one.round.is_some());
        for one in &mut news {
            if let (State::Exited(exit), Some(spec)) = (&mut one.state, pod::container(of, &one.name)) {
                exit.message = exit.told(&spec);
            }
        }
        news
    }

    /// Notes that `start` is being carried out: its next crash waits longer.
    pub fn record_start(&mut self, start: &Start, now: Timestamp) {
        self.blocked = None;
        self.launching.insert(start.name.clone());
        if let Some(crashed_at) = start.crashed_at.filter(|_| !self.lacks_image(&start.name)) {
            self.crashes.next(&start.name, crashed_at, now);
        }
    }

    /// Its last try did not get as far as a crash.
    pub fn lacks_image(&self, name: &str) -> bool {
        !self.pulls.delay(name).is_zero() && self.failures.get(name).is_some_and(is_of_pull)
    }

    pub fn record_started(&mut self, name: &str) {
        self.launching.remove(name);
        self.failures.remove(name);
        self.pulls.reset(name);
    }

    /// A failed pull is tried again after a back-off, any other failure after a short pause.
    pub fn record_failure(&mut self, name: &str, reason: Reason, now: Timestamp) {
        self.launching.remove(name);
        if is_of_pull(&reason) {
            self.pulls.next(name, now, now);
        } else {
            self.retry_at = Some(now + RETRY);
        }
        self.failures.insert(name.to_owned(), reason);
    }

    /// The job failed before any container's turn came.
    pub fn record_job_failure(&mut self, shown: Option<Reason>, now: Timestamp) {
        self.blocked = shown;
        self.retry_at = Some(now + RETRY);
    }

    /// Another image gets a try at once, and so do other resources.
    pub fn record_specs(&mut self, of: &Pod) {
        for Spec { name, image, resources, .. } in pod::init_containers(of).iter().chain(pod::containers(of)) {
            if self.images.get(name) != Some(image) {
                self.images.insert(name.clone(), image.clone());
                self.crashes.reset(name);
                self.pulls.reset(name);
            }
            if self.resources.get(name) != Some(resources) {
                self.resources.insert(name.clone(), resources.clone());
                self.crashes.reset(name);
            }
        }
    }

    /// Notes what a plan's kills are for.
    pub fn record_kills(&mut self, plan: &Plan, runtime: &PodRuntime, now: Timestamp) {
        for ids in [&mut self.restarting, &mut self.hooked] {
            ids.retain(|id| runtime.containers.iter().any(|c| c.id == *id));
        }
        self.restarting.extend(plan.restarting.iter().cloned());
        self.stopping_since = plan.tears_down.then(|| self.stopping_since.unwrap_or(now));
    }

    /// Notes what a plan found displaced, and forgets what the runtime has forgotten.
    pub fn record_displaced(&mut self, displaced: BTreeMap<String, Option<Timestamp>>, runtime: &PodRuntime) {
        self.displaced.retain(|id, _| runtime.containers.iter().any(|c| c.id == *id));
        self.stopped.retain(|id| runtime.sandboxes.iter().any(|s| s.id == *id));
        self.displaced.extend(displaced);
    }
}

fn is_of_pull(failure: &Reason) -> bool {
    matches!(failure.reason.as_str(), "ErrImagePull" | "RegistryUnavailable")
}
