//! The scheduling cycle of a pod group: takes all pending members from the queue, simulates their placement, and then
//! binds, reserves or rejects them together. See [`crate::pod_groups`] for the rules.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use api::workloads::PodGroup;
use scheduling::devices::release_shared_claim;
use scheduling::plugins::{dynamic_resources, volume_binding};
use scheduling::post_filter::{Nomination, PostFilter};
use scheduling::storage::PvcBindingState;
use scheduling::{Outcome, PodInfo};

use super::{Core, Effect, GroupResult};
use crate::extender::nodes::FilterResponse;
use crate::extender::victims::Victims;
use crate::pod_groups::PendingGroup;
use crate::pod_groups::extender_rounds::ExtenderRounds;
use crate::pod_groups::simulation::{Placement, Simulation};
use crate::queue::{Failure, Popped};
use crate::report::Report;
use crate::{devices, volumes};

const INCOMPLETE: &str = "pod group is missing or has too few pods";
const AWAITS_CLAIMS: &str = "pod group is waiting for its PVCs or ResourceClaims";
const AWAITING_VICTIMS_MESSAGE: &str = "pod group is waiting for preempted pods to terminate";
const MIXED: &str = "pods in the pod group specify different schedulers in spec.schedulerName";
const UNSCHEDULABLE: &str = "pod group is unschedulable";

/// The members of one cycle, each with its simulated placement.
type Placements = Vec<(Popped, Placement)>;

impl Core {
    pub(super) fn schedule_group(&mut self, first: Popped, now: Instant) -> Effect {
        let (pod, started) = (first.pod.clone(), Instant::now());
        let group = self.groups.as_ref().and_then(|groups| groups.pending_group(&pod, &self.cache));
        let group = group.expect("the pod needs a group cycle");
        let is_busy =
            |uid: &str| self.queue.is_in_flight_or_after_error(uid) || self.waiting_pods.provisioning_failed(uid);
        if group.has_mixed_schedulers || group.unplaced.iter().any(|uid| *uid != pod.uid && is_busy(uid)) {
            return self.postpone_group(group, pod, now);
        }
        let mut members =
            Vec::from_iter(group.unplaced.iter().filter_map(|uid| self.queue.take(uid, now)).chain([first]));
        for member in &members {
            self.revalidate_reservation(&member.pod, now);
        }
        members.sort_by_key(|popped| (Reverse(popped.pod.priority), popped.pod.created, popped.pod.name.clone()));

        let rounds = self.groups.as_mut().and_then(|groups| groups.extender_rounds(&pod));
        let mut rounds = rounds.map(std::mem::take).unwrap_or_default();
        let Core { snapshot, algorithm, profiles, extenders, metrics, waiting_pods, .. } = self;
        let simulation = Simulation::new(snapshot, algorithm, profiles, extenders, &mut rounds, metrics);
        let placements = simulation.run(&members, group.needed, waiting_pods);
        self.metrics.record_group_algorithm(started.elapsed());
        if rounds.has_requests() {
            rounds.members = members;
            return Effect::CallGroupExtenders(rounds);
        }

        let placed = Placements::from_iter(members.into_iter().zip(placements));
        let fitting = || placed.iter().filter_map(|(popped, placement)| Some((&popped.pod, placement.free_node()?)));
        let (effects, failure) = if fitting().filter(|(pod, node)| self.can_bind(pod, node)).count() >= group.needed {
            (self.bind_members(placed, started, now), None)
        } else if fitting().count() >= group.needed {
            (self.reserve_members(placed, started, now), Some(AWAITS_CLAIMS))
        } else {
            let preempt = placed.iter().filter(|(_, placement)| !placement.is_unschedulable()).count() >= group.needed;
            let reason = if preempt { AWAITING_VICTIMS_MESSAGE } else { UNSCHEDULABLE };
            (self.reject_members(placed, reason, preempt, now), Some(reason))
        };
        if rounds.is_inconclusive() && failure.is_some() {
            self.back_off(&pod, now);
        }
        let result = if failure.is_none() { "scheduled" } else { "unschedulable" };
        self.metrics.record_group_attempt(result, &pod.scheduler_name, started.elapsed());
        self.metrics.update_queue_gauges(&mut self.queue);
        Effect::Group(GroupResult { group: group.object, effects, failure: failure.map(str::to_owned) })
    }

    /// Skips the cycle because a member names another scheduler, is in flight, or has failed with an error. The group
    /// is retried when that member is deleted or has its own next cycle.
    fn postpone_group(&mut self, group: PendingGroup, pod: Arc<PodInfo>, now: Instant) -> Effect {
        self.queue.requeue_failed(&pod.uid, Failure::Unschedulable(vec![volume_binding::NAME]), now);
        let (reason, mut effects) = (if group.has_mixed_schedulers { MIXED } else { AWAITS_CLAIMS }, Vec::new());
        if group.has_mixed_schedulers {
            self.release_node(&pod, now);
            effects.push(Effect::Report(Report::clearing_nomination(pod, "Unschedulable", reason.to_owned())));
        }
        Effect::Group(GroupResult { group: group.object, effects, failure: Some(reason.to_owned()) })
    }

    /// Whether the pod's volumes and devices are ready on `node`, and the `permit` plugins allow the binding.
    fn can_bind(&self, pod: &PodInfo, node: &str) -> bool {
        let (profiles, snapshot, seed) = (&self.profiles, &self.snapshot, self.algorithm.next_seed());
        volumes::pvc_status(profiles, &snapshot.storage, pod) == PvcBindingState::Bound
            && devices::pending_steps(profiles, snapshot, pod, node, seed).is_ok_and(|steps| steps.is_empty())
            && profiles.run_permit(snapshot, pod, node).is_none()
    }

    /// Proceeds with every member that fits. The others return to the active queue, to be scheduled individually.
    fn bind_members(&mut self, placed: Placements, started: Instant, now: Instant) -> Vec<Effect> {
        if let Some((groups, (member, _))) = self.groups.as_mut().zip(placed.first()) {
            groups.forget_former_members(&member.pod);
        }
        let mut effects = Vec::new();
        for (popped, placement) in placed {
            let Placement::Fits(node) = placement else {
                self.queue.return_to_active(&popped.pod.uid, now);
                continue;
            };
            self.metrics.record_permit_wait("Success", self.waiting_pods.waited(&popped.pod.uid, now));
            effects.push(self.reserve_and_permit(node, popped, started, now));
        }
        effects
    }

    /// Reserves a node for every member that fits, and starts the writes for volumes and devices. Those can still fail,
    /// so no member is bound until enough are ready.
    fn reserve_members(&mut self, placed: Placements, started: Instant, now: Instant) -> Vec<Effect> {
        let mut effects = Vec::new();
        for (popped, placement) in placed {
            match placement.free_node() {
                Some(node) if !self.can_bind(&popped.pod, node) => {
                    effects.push(self.reserve_and_permit(node.clone(), popped, started, now));
                }
                node => {
                    if let Some(node) = node {
                        self.waiting_pods.add(&mut self.snapshot, &popped.pod, node, now);
                    }
                    let plugins = [volume_binding::NAME].into_iter().chain(placement.unschedulable_plugins()).collect();
                    self.queue.requeue_failed(&popped.pod.uid, Failure::Unschedulable(plugins), now);
                }
            }
        }
        effects
    }

    /// Marks every member unschedulable, with the plugins that rejected any of them. Victims are evicted and nodes are
    /// nominated only with `preempt`, which means that doing so makes room for enough members.
    fn reject_members(&mut self, placed: Placements, reason: &str, preempt: bool, now: Instant) -> Vec<Effect> {
        let plugins = BTreeSet::from_iter(placed.iter().flat_map(|(_, placement)| placement.unschedulable_plugins()));
        let lacks_devices =
            |placement: &Placement| !preempt && placement.unschedulable_plugins().contains(&dynamic_resources::NAME);
        let blocked = placed.iter().filter(|(_, placement)| lacks_devices(placement));
        let blocked = Vec::from_iter(blocked.map(|(popped, _)| popped.pod.clone()));
        let reject = |(popped, placement): (Popped, _)| self.reject_member(popped.pod, placement, reason, preempt, now);
        let mut reports = Vec::from_iter(placed.into_iter().map(reject));
        // The reservation of a member that fits can tie a shared ResourceClaim to a node without room for the others.
        for report in reports.iter_mut().filter(|report| report.release.is_none()) {
            report.release = release_shared_claim(&self.snapshot.devices, &report.pod, &blocked);
        }
        for report in reports.iter().filter(|report| report.release.is_none()) {
            self.queue.requeue_failed(&report.pod.uid, Failure::Unschedulable(plugins.iter().copied().collect()), now);
        }
        reports.into_iter().map(Effect::Report).collect()
    }

    fn reject_member(
        &mut self,
        pod: Arc<PodInfo>,
        placement: Placement,
        group_reason: &str,
        preempt: bool,
        now: Instant,
    ) -> Report {
        if self.waiting_pods.contains(&pod.uid) {
            self.metrics.record_permit_wait("Unschedulable", self.waiting_pods.waited(&pod.uid, now));
            self.release_node(&pod, now);
        }
        let message = placement.failure().and_then(Outcome::message).unwrap_or_else(|| group_reason.to_owned());
        let reason =
            if placement.failure().is_some_and(Outcome::is_error) { "SchedulerError" } else { "Unschedulable" };
        let cleared = PostFilter { nomination: Nomination::Clear, ..PostFilter::default() };
        let PostFilter { nomination, victims, release, .. } = match placement {
            Placement::Fits(node) | Placement::FitsAfterPreemption(node) if preempt => {
                PostFilter { nomination: Nomination::Set(node), ..cleared }
            }
            Placement::Preempts(Outcome::Unfit(_, post)) if preempt => post,
            Placement::Unschedulable(Outcome::Unfit(_, post)) => PostFilter { release: post.release, ..cleared },
            _ => cleared,
        };
        let demoted = self.nominate(&pod, &nomination, now);
        Report { pod, reason, message, nomination, victims, demoted, release }
    }

    /// Stores the extenders' responses to [`Effect::CallGroupExtenders`], and returns the members to the active queue.
    pub fn handle_group_responses(
        &mut self,
        mut exchange: ExtenderRounds,
        choices: Vec<FilterResponse>,
        victims: Vec<Result<Victims, String>>,
        now: Instant,
    ) {
        exchange.record_responses(choices, victims);
        let members = std::mem::take(&mut exchange.members);
        members.iter().for_each(|popped| self.queue.return_to_active(&popped.pod.uid, now));
        if let Some(rounds) = members.first().and_then(|popped| self.groups.as_mut()?.extender_rounds(&popped.pod)) {
            *rounds = exchange;
        }
    }

    /// Returns a pending status write: a gated member's nomination to clear, or a group to mark as scheduled.
    pub(super) fn next_group_status_update(&mut self, now: Instant) -> Option<Effect> {
        let groups = self.groups.as_mut()?;
        if let Some(pod) = groups.pop_stale_nomination(&self.queue, &self.cache) {
            return Some(Effect::Report(Report::clearing_nomination(pod, "Unschedulable", INCOMPLETE.to_owned())));
        }
        groups.pop_scheduled(&self.queue, &self.cache, now).map(Effect::Scheduled)
    }

    /// Handles a failed [`Effect::Scheduled`] by retrying it later.
    pub fn group_status_failed(&mut self, group: &PodGroup, now: Instant) {
        if let Some(groups) = &mut self.groups {
            groups.retry_status(group, now);
        }
    }
}
