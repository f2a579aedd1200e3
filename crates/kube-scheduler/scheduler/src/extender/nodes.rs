//! The request and response of the extenders' `filter` and `prioritize` verbs, and how the response selects a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use scheduling::framework::Cycle;
use scheduling::schedule::{rejected_by_extenders, select};
use scheduling::{Outcome, PodInfo, Profile, Rejection};

use crate::queue::Popped;

/// A request to the extenders to filter and prioritize the feasible nodes of a pod.
#[derive(Debug)]
pub struct FilterRequest {
    pub pod: Arc<PodInfo>,
    /// The nodes that passed the filter plugins.
    pub candidates: Vec<Arc<str>>,
    pub(crate) popped: Popped,
    pub(crate) started: Instant,
    /// The seed of the scheduling cycle.
    pub(crate) seed: u64,
    /// The snapshot's clock in that cycle.
    pub(crate) clock: u64,
}

/// The combined response of the extenders to a [`FilterRequest`].
#[derive(Debug)]
pub enum FilterResponse {
    /// The nodes that passed, each with the score to add to that of the plugins.
    Nodes(BTreeMap<Arc<str>, i64>),
    /// No node passed. Holds the reasons that the extenders gave, by node.
    Unfit(BTreeMap<String, Rejection>),
    /// An extender that is not ignorable failed.
    Failed(String),
}

impl FilterResponse {
    /// Selects the node with the highest total score among those of `feasible` that the extenders accepted.
    pub(crate) fn select_node(&self, feasible: Vec<(Arc<str>, i64)>, seed: u64) -> Option<Arc<str>> {
        let Self::Nodes(accepted) = self else { return None };
        let total = |(node, score): (Arc<str>, i64)| Some((score.saturating_add(*accepted.get(&node)?), node));
        let (totals, nodes): (Vec<i64>, Vec<Arc<str>>) = feasible.into_iter().filter_map(total).unzip();
        (!nodes.is_empty()).then(|| select(&nodes, &totals, seed).clone())
    }

    /// Finishes a cycle in which the extenders accepted no feasible node. Preemption may still free another node.
    pub(crate) fn unschedulable(&self, request: &FilterRequest, profile: &Profile, cycle: Cycle<'_>) -> Outcome {
        let rejection = |node: &str| match self {
            // An extender error must not cause preemption.
            Self::Failed(_) => None,
            Self::Unfit(reasons) if reasons.contains_key(node) => reasons.get(node).cloned(),
            _ => {
                request.candidates.contains(&node.into()).then(|| Rejection { reasons: Vec::new(), resolvable: false })
            }
        };
        let mut outcome = rejected_by_extenders(profile, cycle, request.seed, rejection);
        if let (Self::Failed(error), Outcome::Unfit(_, post)) = (self, &mut outcome) {
            post.message.clone_from(error);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_total_wins_among_nodes_that_are_accepted_and_still_feasible() {
        let feasible = || vec![("rejected".into(), 900), ("a".into(), 50), ("b".into(), 40)];
        let choice = FilterResponse::Nodes([("a".into(), 0), ("b".into(), 20), ("full".into(), 900)].into());
        assert_eq!(choice.select_node(feasible(), 0).as_deref(), Some("b"));
        assert_eq!(FilterResponse::Nodes([("full".into(), 0)].into()).select_node(feasible(), 0), None);
    }
}
