//! The result of the `postFilter` extension point, and the ranking of preemption candidates.
//!
//! [`crate::plugins::default_preemption`] selects the victims on each node. [`best_candidate`] then picks a node.

use std::cmp::{Ordering, Reverse};
use std::sync::Arc;

use jiff::Timestamp;

use crate::devices::ClaimStep;
use crate::pod::PodInfo;

/// What a `postFilter` plugin decided for a pod that fits on no node.
#[derive(Clone, Debug, Default)]
pub struct PostFilter {
    /// Appended to the message of the FailedScheduling event. The wording is upstream's.
    pub message: String,
    pub nomination: Nomination,
    /// The pods to evict from the nominated node.
    pub victims: Vec<Arc<PodInfo>>,
    /// All preemption candidates, in no particular order. Extenders choose among them.
    pub candidates: Vec<Arc<Candidate>>,
    /// A ResourceClaim to deallocate.
    pub release: Option<ClaimStep>,
    /// Whether this counts in `scheduler_preemption_attempts_total`.
    pub attempted: bool,
}

/// The change to the pod's `status.nominatedNodeName`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Nomination {
    #[default]
    Keep,
    Clear,
    Set(Arc<str>),
}

/// A preemption candidate: a node, and the victims whose eviction makes the pod fit there.
#[derive(Debug)]
pub struct Candidate {
    pub node: Arc<str>,
    /// The pods to evict, the most important first.
    pub victims: Vec<Arc<PodInfo>>,
    cost: PreemptionCost,
}

/// The cost of a preemption. Fields are compared in order, as upstream does, and lower is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PreemptionCost {
    pdb_violations: usize,
    highest_priority: i32,
    priority_sum: i64,
    victims: usize,
    /// The earliest start among the victims of the highest priority. A later start loses less work.
    earliest_start: Reverse<Timestamp>,
}

impl Candidate {
    /// `violations` is the number of victims whose eviction violates a PodDisruptionBudget.
    pub fn new(node: Arc<str>, mut victims: Vec<Arc<PodInfo>>, violations: usize) -> Self {
        victims.sort_by(more_important_first);
        let cost = PreemptionCost {
            pdb_violations: violations,
            highest_priority: victims.first().map_or(i32::MIN, |v| v.priority),
            // The offset makes every term positive, so that more victims of negative priority still cost more.
            priority_sum: victims.iter().map(|v| i64::from(v.priority) + i64::from(i32::MAX) + 1).sum(),
            victims: victims.len(),
            earliest_start: Reverse(victims.first().and_then(|v| v.started).unwrap_or(Timestamp::MAX)),
        };
        Candidate { node, victims, cost }
    }

    /// The number of victims whose eviction violates a PodDisruptionBudget.
    pub fn violations(&self) -> usize {
        self.cost.pdb_violations
    }

    /// Names the first criterion by which this candidate is worse than `best`.
    pub(crate) fn losing_criterion(&self, best: &Candidate) -> &'static str {
        let (own, best) = (self.cost, best.cost);
        let counts = [
            (own.pdb_violations > best.pdb_violations, "which violates more PodDisruptionBudgets"),
            (own.highest_priority > best.highest_priority, "but another node has lower-priority victims"),
            (
                own.priority_sum > best.priority_sum,
                "but another node has fewer victims or a lower sum of victim priorities",
            ),
            (own.victims > best.victims, "but another node has fewer victims"),
            (own.earliest_start > best.earliest_start, "but another node has more recently started victims"),
        ];
        counts
            .into_iter()
            .find(|(is_worse, _)| *is_worse)
            .map_or("but an equally good node was found first", |(_, why)| why)
    }
}

/// Picks the candidate with the lowest cost, or the first of equals. Upstream calls this `pickOneNodeForPreemption`.
pub fn best_candidate(candidates: &[Arc<Candidate>]) -> Option<Arc<Candidate>> {
    candidates.iter().min_by_key(|candidate| &candidate.cost).cloned()
}

/// Orders pods by descending priority, then by start time. Pods that have not started come last.
pub(crate) fn more_important_first(a: &Arc<PodInfo>, b: &Arc<PodInfo>) -> Ordering {
    let started = |p: &PodInfo| (p.started.is_none(), p.started);
    b.priority.cmp(&a.priority).then_with(|| started(a).cmp(&started(b)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A candidate whose victims have these priorities.
    fn candidate(node: &str, priorities: &[i32], pdb_violations: usize) -> Arc<Candidate> {
        let victims = priorities.iter().map(|&priority| Arc::new(PodInfo { priority, ..PodInfo::default() }));
        Arc::new(Candidate::new(node.into(), victims.collect(), pdb_violations))
    }

    #[test]
    fn candidates_are_ranked_by_pdb_violations_then_highest_priority_then_priority_sum() {
        for (worse, better) in [
            (candidate("worse", &[1], 1), candidate("better", &[9, 9], 0)),
            (candidate("worse", &[5], 0), candidate("better", &[4, 4], 0)),
            (candidate("worse", &[5, 4], 0), candidate("better", &[5, 1], 0)),
            (candidate("worse", &[-5, -5], 0), candidate("better", &[-5], 0)),
        ] {
            assert_eq!(&*best_candidate(&[worse, better]).expect("a candidate").node, "better");
        }
    }
}
