//! The scheduling cycle of a single pod: run the algorithm, call the extenders, and handle a failure.
//!
//! Cycles run one at a time, and a placed pod is counted on its node before the next cycle starts. The snapshot is
//! therefore never copied, and no capacity is promised twice.

use std::sync::Arc;
use std::time::Instant;

use scheduling::framework::Cycle;
use scheduling::post_filter::{Nomination, PostFilter};
use scheduling::{Outcome, PodInfo};

use super::{Core, Effect};
use crate::extender;
use crate::extender::nodes::{FilterRequest, FilterResponse};
use crate::extender::victims::PreemptRequest;
use crate::queue::{Failure, Popped, State};
use crate::report::Report;

impl Core {
    /// Pops the next pod. A pod whose group became incomplete while the pod was in flight is gated instead.
    pub(super) fn next_pod(&mut self, now: Instant) -> Option<Popped> {
        loop {
            let popped = self.queue.pop(now)?;
            if !self.groups.as_ref().is_some_and(|groups| groups.is_incomplete(&popped.pod)) {
                return Some(popped);
            }
            self.release_node(&popped.pod, now);
            self.queue.return_to_active(&popped.pod.uid, now);
            self.queue.add_or_update(popped.pod, true, now);
        }
    }

    pub(super) fn schedule_one(&mut self, popped: Popped, now: Instant) -> Effect {
        let (pod, started, seed) = (popped.pod.clone(), Instant::now(), self.algorithm.next_seed());
        let (profile, has_extenders) = (self.profiles.of_queued(&pod), extender::any_interested(&self.extenders, &pod));
        match self.algorithm.schedule(profile, &self.snapshot, &pod, seed, has_extenders, &self.metrics) {
            Outcome::Bind(node) => self.reserve_and_permit(node, popped, started, now),
            Outcome::Candidates(nodes) => {
                let (candidates, clock) = (nodes.into_iter().map(|(node, _)| node).collect(), self.snapshot.clock());
                Effect::FilterNodes(FilterRequest { pod, candidates, popped, started, seed, clock })
            }
            outcome => {
                let result = if outcome.is_error() { "error" } else { "unschedulable" };
                self.metrics.record_attempt(result, &pod.scheduler_name, started.elapsed());
                self.handle_no_feasible_node(pod, outcome, now)
            }
        }
    }

    /// Continues a scheduling cycle with the extenders' response to [`Effect::FilterNodes`].
    ///
    /// Returns `None` if the pod was deleted, or if the accepted nodes no longer fit and the pod will be retried.
    pub fn nodes_filtered(&mut self, request: FilterRequest, choice: FilterResponse, now: Instant) -> Option<Effect> {
        let (pod, elapsed) = (request.pod.clone(), request.started.elapsed());
        if self.queue.state(&pod.uid) != Some(State::InFlight) {
            return None;
        }
        let (result, effect) = match choice {
            FilterResponse::Nodes(_) => {
                // Several pods wait for extenders at once. With their old scores, all would select the same node.
                let rescore = |profile| self.algorithm.rescore_nodes(profile, &self.snapshot, &pod, request.seed);
                let feasible = self.profiles.get(&pod).map(rescore).unwrap_or_default();
                let Some(node) = choice.select_node(feasible, request.seed) else {
                    self.queue.requeue_failed(&pod.uid, Failure::Error, now);
                    return None;
                };
                return Some(self.reserve_and_permit(node, request.popped, request.started, now));
            }
            FilterResponse::Unfit(_) => ("unschedulable", self.handle_extender_rejection(&request, &choice, now)),
            FilterResponse::Failed(error) => {
                self.queue.requeue_failed(&pod.uid, Failure::Error, now);
                ("error", Effect::Report(Report::new(pod.clone(), "SchedulerError", error)))
            }
        };
        self.metrics.record_attempt(result, &pod.scheduler_name, elapsed);
        Some(effect)
    }

    fn handle_extender_rejection(&mut self, request: &FilterRequest, choice: &FilterResponse, now: Instant) -> Effect {
        let pod = request.pod.clone();
        // A nominated node that fits is the only candidate. Clear the nomination, so that the retry tries other nodes.
        if self.snapshot.nomination(&pod.uid).is_some_and(|node| request.candidates.contains(&node.into())) {
            self.clear_nomination(&pod, None, now);
            self.queue.requeue_failed(&pod.uid, Failure::Error, now);
            let message = "a scheduler extender rejected the pod's nominated node".to_owned();
            return Effect::Report(Report::clearing_nomination(pod, "Unschedulable", message));
        }
        let cycle = Cycle { snapshot: &self.snapshot, pod: &pod };
        let outcome = choice.unschedulable(request, self.profiles.of_queued(&pod), cycle);
        // The pod was in flight, so it missed the queueing hints for any change during the extender calls.
        if request.clock != self.snapshot.clock() {
            self.queue.force_retry(&pod.uid, now);
        }
        self.handle_no_feasible_node(pod, outcome, now)
    }

    /// Sends the preemption candidates to the extenders if one of them has a `preemptVerb`. Otherwise ends the cycle.
    fn handle_no_feasible_node(&mut self, pod: Arc<PodInfo>, outcome: Outcome, now: Instant) -> Effect {
        match outcome {
            Outcome::Unfit(diagnosis, PostFilter { candidates, .. })
                if !candidates.is_empty() && extender::any_handles_preemption(&self.extenders, &pod) =>
            {
                Effect::ProcessPreemption(PreemptRequest { pod, candidates, diagnosis, clock: self.snapshot.clock() })
            }
            outcome => Effect::Report(self.handle_scheduling_failure(pod, outcome, now)),
        }
    }

    /// Applies the nomination that `postFilter` returned, and returns the pod to the queue.
    pub(super) fn handle_scheduling_failure(&mut self, pod: Arc<PodInfo>, outcome: Outcome, now: Instant) -> Report {
        // Unlike upstream, the message does not mention the deallocation of ResourceClaims.
        let message = outcome.message_for(self.profiles.of_queued(&pod)).expect("the outcome is a failure");
        let (diagnosis, post) = match outcome {
            Outcome::Unfit(diagnosis, post) => (diagnosis, post),
            // There are no nodes, so the nominated node is gone too.
            _ => (Box::default(), PostFilter { nomination: Nomination::Clear, ..PostFilter::default() }),
        };
        if post.attempted {
            self.metrics.record_preemption(post.victims.len());
        }
        self.queue.record_victims(&pod.uid, &post.victims);
        let demoted = self.nominate(&pod, &post.nomination, now);
        let (reason, failure) = match diagnosis.error {
            Some(_) => ("SchedulerError", Failure::Error),
            None => ("Unschedulable", Failure::Unschedulable(diagnosis.plugins.into_iter().collect())),
        };
        // The pod stays in flight during a deallocation, so that it is not bound with the devices being released.
        if post.release.is_none() {
            self.queue.requeue_failed(&pod.uid, failure, now);
        }
        let PostFilter { nomination, victims, release, .. } = post;
        Report { pod, reason, message, nomination, victims, demoted, release }
    }

    /// Retries an unschedulable pod after a back-off, because no queueing hint will requeue it. This is needed when an
    /// eviction or an extender call has failed.
    pub fn back_off(&mut self, pod: &PodInfo, now: Instant) {
        if self.queue.state(&pod.uid) == Some(State::Unschedulable) {
            self.queue.take(&pod.uid, now);
            self.queue.requeue_failed(&pod.uid, Failure::Error, now);
        }
    }
}
