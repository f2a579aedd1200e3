//! The scheduler's state and decisions, without IO.
//!
//! Informer events enter through the `*_changed` and `*_deleted` methods. [`Core::run_next_cycle`] runs one scheduling
//! cycle and returns an [`Effect`], which the caller executes. Its result comes back through the method that the
//! variant names.
//!
//! [`Core`] only coordinates. Each of its fields owns one kind of state and does not depend on `Core`. Its methods are
//! grouped by phase:
//!
//! | Module | Phase |
//! |---|---|
//! | `event_handlers` | Informer events, `preEnqueue` and queueing hints |
//! | `schedule_one` | The scheduling cycle of one pod, including extenders and failures |
//! | `schedule_group` | The scheduling cycle of a pod group |
//! | `preemption` | Nominated nodes, and an overview of how victims are chosen and evicted |
//! | `reserve` | `reserve`, `permit`, assuming the pod, and the results of the writes that follow |

mod binder;
mod effect;
mod event_handlers;
mod preemption;
mod reserve;
mod schedule_group;
mod schedule_one;

use std::collections::HashMap;
use std::time::Instant;

use scheduling::{Profile, Snapshot};

use crate::algorithm::Algorithm;
use crate::cache::PodCache;
use crate::extender::ExtenderConfig;
use crate::metrics::Metrics;
use crate::pod_groups::Groups;
use crate::profiles::Profiles;
use crate::queue::{Backoff, Queue, QueueSort};
use crate::records::DecisionRecorder;
use crate::volumes::AssumedPvcs;
use crate::waiting_pods::WaitingPods;
use binder::ProfileBinders;
pub use effect::{Binding, Effect, GroupResult};

/// The state of the scheduler. See the [module documentation](self).
pub struct Core {
    /// The cluster as plugins see it, including assumed, waiting and nominated pods.
    pub snapshot: Snapshot,
    /// Every pod of this scheduler that is not bound yet.
    pub queue: Queue,
    pub metrics: Metrics,
    profiles: Profiles,
    binders: ProfileBinders,
    extenders: Vec<ExtenderConfig>,
    algorithm: Algorithm,
    cache: PodCache,
    waiting_pods: WaitingPods,
    assumed_pvcs: AssumedPvcs,
    /// `None` if PodGroups are disabled. Every pod is then scheduled individually.
    groups: Option<Groups>,
}

impl Core {
    /// The first profile's `queueSort` plugin orders the queue. `seed` is the seed of the first scheduling cycle.
    pub fn new(profiles: Vec<Profile>, backoff: Backoff, seed: u64, metrics: Metrics) -> Self {
        let order = profiles.first().map(|profile| QueueSort(profile.queue_sort().plugin.clone()));
        let mut queue = Queue::new(backoff, order.unwrap_or_default());
        metrics.update_queue_gauges(&mut queue);
        let profiles = Profiles::new(profiles);
        Core {
            snapshot: Snapshot::default(),
            queue,
            metrics,
            binders: ProfileBinders::new(&profiles, binder::TABLE),
            profiles,
            extenders: Vec::new(),
            algorithm: Algorithm::new(seed),
            cache: PodCache::default(),
            waiting_pods: WaitingPods::default(),
            assumed_pvcs: AssumedPvcs::default(),
            groups: None,
        }
    }

    /// Replaces the built-in binders.
    #[cfg(test)]
    fn with_binders(self, table: &[&'static dyn binder::Binder]) -> Self {
        Core { binders: ProfileBinders::new(&self.profiles, table), ..self }
    }

    #[must_use]
    pub fn with_extenders(self, extenders: Vec<ExtenderConfig>) -> Self {
        Core { extenders, ..self }
    }

    /// Records the decisions about pods that have the recording annotation.
    #[must_use]
    pub(crate) fn with_decision_recorder(mut self, records: Option<DecisionRecorder>) -> Self {
        self.algorithm.records = records;
        self
    }

    #[must_use]
    pub(crate) fn with_groups(self, groups: Option<Groups>) -> Self {
        Core { groups, ..self }
    }

    pub(crate) fn has_pod_groups(&self) -> bool {
        self.groups.is_some()
    }

    /// Runs the next scheduling cycle. Returns `None` if no pod is ready, or if every write slot is in use.
    pub fn run_next_cycle(&mut self, now: Instant) -> Option<Effect> {
        while let Some(stuck) = self.cache.mark_next_stuck(&mut self.snapshot, now) {
            self.retry_nominated(&stuck.node_name, now);
        }
        self.queue.flush_expired(now);
        if self.queue.slots.free_count() == 0 {
            return None;
        }
        if let Some(effect) = self.next_group_status_update(now) {
            return Some(effect);
        }
        let popped = self.next_pod(now)?;
        let pod = &popped.pod;
        let effect =
            if let Some(error) = self.waiting_pods.volume_error(pod, &self.profiles, &self.snapshot.storage, now) {
                Effect::Report(self.fail_volume_binding(popped.pod, &error, now))
            } else if self.groups.as_ref().is_some_and(|groups| groups.needs_group_cycle(pod, &self.cache)) {
                self.schedule_group(popped, now)
            } else if let Some(node) = self.revalidate_reservation(pod, now) {
                self.reserve_and_permit(node, popped, Instant::now(), now)
            } else {
                self.schedule_one(popped, now)
            };
        self.metrics.update_queue_gauges(&mut self.queue);
        Some(effect)
    }

    /// When [`Core::run_next_cycle`] next has work, if no event arrives before.
    pub fn next_wakeup(&self) -> Option<Instant> {
        // A PodGroup status update needs a write slot. If none is free, the next finished write wakes the loop.
        let status =
            self.groups.as_ref().and_then(Groups::next_status_check).filter(|_| self.queue.slots.free_count() > 0);
        self.queue.next_flush_time().into_iter().chain(status).chain(self.cache.next_stuck_time()).min()
    }

    /// Returns the numbers of nodes, of assumed or bound pods, and of assumed pods.
    pub(crate) fn cache_sizes(&self) -> (usize, usize, usize) {
        (self.snapshot.nodes().len(), self.cache.pod_count(), self.cache.assumed_count())
    }

    /// Counts unschedulable and gated pods by plugin and profile. Pods with a reserved node are not included.
    pub fn unschedulable_counts(&self) -> HashMap<(&'static str, Box<str>), i64> {
        let mut counts = HashMap::new();
        let rejected = self.queue.unschedulable_plugins().filter(|(pod, _)| !self.waiting_pods.contains(&pod.uid));
        let rejected = rejected.flat_map(|(pod, plugins)| plugins.iter().map(move |plugin| (pod, *plugin)));
        let gated = self.queue.gated().filter_map(|pod| Some((pod, self.profiles.gating_plugin(pod)?)));
        for (pod, plugin) in rejected.chain(gated) {
            *counts.entry((plugin, pod.scheduler_name.clone())).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests;
