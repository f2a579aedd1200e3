//! Nominated nodes, and the daemon's part of preemption.
//!
//! 1. When no node fits, [`scheduling::plugins::default_preemption`] **chooses the victims** on each candidate node
//!    (`select_victims`) and picks the best node (`best_candidate`).
//! 2. If an extender has a `preemptVerb`, it may drop candidates or change their victims.
//!    [`Core::handle_preempt_response`] then picks the best remaining node.
//! 3. [`Core::nominate`] nominates the preemptor, so that pods of equal or lower priority leave room for it.
//! 4. `Writer::report_failure` deletes the victims and sets `status.nominatedNodeName`.
//! 5. [`Core::requeue`] retries the preemptor when its last victim is gone. The nominated node is filtered first.
//! 6. [`Core::retry_nominated`] retries it earlier if that node changes or a victim is stuck, so that it can preempt
//!    elsewhere.
//!
//! For a pod group, [`crate::pod_groups::simulation`] runs steps 1 and 2 for each member that needs them. Victims are
//! evicted only if that makes room for `minCount` members.

use std::sync::Arc;
use std::time::Instant;

use scheduling::post_filter::Nomination;
use scheduling::{Event, Outcome, PodInfo};

use super::Core;
use crate::extender::victims::{PreemptRequest, Victims, select_candidate};
use crate::pod_groups;
use crate::queue::{Failure, State};
use crate::report::Report;

impl Core {
    /// Continues a preemption with the extenders' response to [`Effect::ProcessPreemption`](super::Effect::ProcessPreemption).
    ///
    /// Returns `None` if the pod was deleted.
    pub fn handle_preempt_response(
        &mut self,
        request: PreemptRequest,
        response: Result<Victims, String>,
        now: Instant,
    ) -> Option<Report> {
        let PreemptRequest { pod, diagnosis, clock, .. } = request;
        if self.queue.state(&pod.uid) != Some(State::InFlight) {
            return None;
        }
        let post = match response {
            Ok(victims) => select_candidate(&self.snapshot, &victims),
            Err(error) => {
                self.queue.requeue_failed(&pod.uid, Failure::Error, now);
                return Some(Report::new(pod, "SchedulerError", error));
            }
        };
        let uid = pod.uid.clone();
        // The pod was in flight, so it missed the queueing hints for any change during the extender calls.
        let missed_events = clock != self.snapshot.clock();
        let report = self.handle_scheduling_failure(pod, Outcome::Unfit(diagnosis, post), now);
        if missed_events {
            self.queue.retry(&uid, now);
        }
        Some(report)
    }

    /// Applies a nomination to the snapshot. Returns the pods of lower priority that lose theirs to the same node.
    pub(super) fn nominate(&mut self, pod: &Arc<PodInfo>, nomination: &Nomination, now: Instant) -> Vec<Arc<PodInfo>> {
        let node = match nomination {
            Nomination::Keep => return Vec::new(),
            Nomination::Clear => {
                self.clear_nomination(pod, None, now);
                return Vec::new();
            }
            Nomination::Set(node) => node,
        };
        // The simulation of a pod group has already decided the nominations of all its members.
        let is_in_same_cycle = |other: &PodInfo| {
            self.groups.as_ref().is_some_and(|groups| groups.needs_group_cycle(pod, &self.cache))
                && pod_groups::key_of(other) == pod_groups::key_of(pod)
                && self.queue.state(&other.uid) == Some(State::InFlight)
        };
        let lower = self.snapshot.nominated(node).iter().filter(|other| other.priority < pod.priority);
        let demoted = Vec::from_iter(lower.filter(|other| !is_in_same_cycle(other)).cloned());
        demoted.iter().for_each(|other| self.snapshot.remove_nomination(&other.uid));
        self.clear_nomination(pod, Some(node), now);
        self.snapshot.nominate(node, pod.clone());
        demoted
    }

    /// Removes the pod's nomination unless it is to `except`, and requeues the pods that may now fit on that node.
    pub(super) fn clear_nomination(&mut self, pod: &PodInfo, except: Option<&str>, now: Instant) {
        if self.snapshot.nomination(&pod.uid).is_some_and(|node| Some(node) != except) {
            self.snapshot.remove_nomination(&pod.uid);
            self.requeue(Event::AssignedPodDeleted(pod), now);
        }
    }

    /// Retries the pods that are nominated to a node, which may no longer be worth waiting for.
    pub(super) fn retry_nominated(&mut self, node: &str, now: Instant) {
        for pod in self.snapshot.nominated(node) {
            self.queue.force_retry(&pod.uid, now);
        }
    }

    /// Adopts `status.nominatedNodeName`, which an earlier leader may have set, unless the pod already has a node here.
    pub(super) fn restore_nomination(&mut self, pod: &Arc<PodInfo>) {
        if !pod.nominated_node.is_empty()
            && !self.cache.contains(&pod.uid)
            && self.snapshot.nomination(&pod.uid).is_none()
            && !self.waiting_pods.contains(&pod.uid)
        {
            self.snapshot.nominate(&pod.nominated_node, pod.clone());
        }
    }
}
