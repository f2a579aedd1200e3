//! A choice in which extenders have a say. Several pods are with them at a time, so what the profile thinks of the nodes that they
//! leave is found out anew when they have answered: else all would take the one that was best when they were asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use scheduling::framework::{Cycle, Rejection};
use scheduling::schedule::{Nomination, overruled, select};
use scheduling::{Outcome, PodInfo, candidates};

use super::{Core, Effect, Report};
use crate::queue::{Failure, Place, Taken};

#[derive(Debug)]
pub struct Consultation {
    pub pod: Arc<PodInfo>,
    /// The nodes that fit.
    pub candidates: Vec<Arc<str>>,
    pub(super) taken: Taken,
    pub(super) started: Instant,
    /// What it was decided with, and the snapshot's clock then.
    pub(super) seed: u64,
    pub(super) clock: u64,
}

/// What extenders said.
#[derive(Debug)]
pub enum Choice {
    /// Those that are left, and what is added to their scores.
    Nodes(BTreeMap<Arc<str>, i64>),
    /// No node is left; what speaks against each.
    Unfit(BTreeMap<String, Rejection>),
    Failed(String),
}

impl Core {
    /// What follows from what extenders said; `None` if the pod has gone, or its place, and it is tried again.
    pub fn chosen(&mut self, asked: Consultation, choice: Choice, now: Instant) -> Option<Effect> {
        let (pod, elapsed) = (asked.pod.clone(), asked.started.elapsed());
        if self.queue.place(&pod.uid) != Some(Place::InFlight) {
            return None;
        }
        let (result, effect) = match choice {
            Choice::Nodes(left) => {
                let Some(node) = self.best_of(&asked, &left) else {
                    self.queue.fail(&pod.uid, Failure::Error, now);
                    return None;
                };
                return Some(self.place(node, asked.taken, asked.started, now));
            }
            Choice::Unfit(reasons) => ("unschedulable", self.refused(asked, reasons, now)),
            Choice::Failed(why) => {
                self.queue.fail(&pod.uid, Failure::Error, now);
                ("error", Effect::Report(Report::new(pod.clone(), "SchedulerError", why)))
            }
        };
        self.metrics.attempt(result, &pod.scheduler_name, elapsed);
        Some(effect)
    }

    fn best_of(&mut self, asked: &Consultation, left: &BTreeMap<Arc<str>, i64>) -> Option<Arc<str>> {
        let profile = self.profiles.iter().find(|profile| profile.scheduler_name == asked.pod.scheduler_name)?;
        let decision = candidates(profile, &self.snapshot, &asked.pod, asked.seed, &mut self.memory);
        let Outcome::Candidates(fitting) = decision.outcome else { return None };
        let total = |(node, score): (Arc<str>, i64)| Some((score.saturating_add(*left.get(&node)?), node));
        let (totals, nodes): (Vec<i64>, Vec<Arc<str>>) = fitting.into_iter().filter_map(total).unzip();
        (!nodes.is_empty()).then(|| select(&nodes, &totals, asked.seed).clone())
    }

    fn refused(&mut self, asked: Consultation, reasons: BTreeMap<String, Rejection>, now: Instant) -> Effect {
        let Consultation { pod, candidates, seed, clock, .. } = asked;
        // They were shown the promised node alone.
        if self.snapshot.nomination(&pod.uid).is_some_and(|kept| candidates.iter().any(|shown| **shown == *kept)) {
            self.give_up_node(&pod, "", now);
            self.queue.fail(&pod.uid, Failure::Error, now);
            let message = "an extender refuses the node that was kept for the pod".to_owned();
            return Effect::Report(Report {
                nomination: Nomination::Clear,
                ..Report::new(pod, "Unschedulable", message)
            });
        }
        let refused = |node: &str| {
            let left_out = || {
                candidates
                    .iter()
                    .find(|shown| ***shown == *node)
                    .map(|_| Rejection { reasons: Vec::new(), resolvable: false })
            };
            reasons.get(node).cloned().or_else(left_out)
        };
        let profile = self.profile(&pod).expect("only pods with a profile are queued");
        let outcome = overruled(profile, Cycle { snapshot: &self.snapshot, pod: &pod }, seed, refused);
        // What happened while they were asked has not woken it.
        if clock != self.snapshot.clock() {
            self.queue.nudge(&pod.uid, now);
        }
        self.without_node(pod, outcome, now)
    }
}
