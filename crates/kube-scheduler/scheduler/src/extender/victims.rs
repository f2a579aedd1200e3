//! The request and response of the extenders' `preempt` verb, and how the response selects the victims.
//!
//! Extenders receive the candidates of DefaultPreemption. They may drop nodes and change the victims on a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use scheduling::post_filter::{Candidate, Nomination, PostFilter, best_candidate};
use scheduling::{Diagnosis, PodInfo, Snapshot};

/// A request to the extenders to process preemption candidates (upstream's `ProcessPreemption`).
#[derive(Debug)]
pub struct PreemptRequest {
    /// The preemptor.
    pub pod: Arc<PodInfo>,
    /// The candidate nodes, each with its victims.
    pub candidates: Vec<Arc<Candidate>>,
    pub(crate) diagnosis: Box<Diagnosis>,
    /// The snapshot's clock when the candidates were found.
    pub(crate) clock: u64,
}

/// For each node, the UIDs of the victims and the number of PodDisruptionBudget violations.
pub type Victims = BTreeMap<String, (Vec<String>, usize)>;

/// Picks the best of the candidates that the extenders returned, by the same ranking as DefaultPreemption.
pub(crate) fn select_candidate(snapshot: &Snapshot, returned: &Victims) -> PostFilter {
    let candidate = |(node, (uids, violations)): (&String, &(Vec<String>, usize))| {
        let node = snapshot.node(node).filter(|_| !uids.is_empty())?;
        let victims = node.pods.iter().filter(|pod| uids.iter().any(|uid| **uid == *pod.uid));
        Some(Arc::new(Candidate::new(node.name.clone(), victims.cloned().collect(), *violations)))
    };
    let candidates = Vec::from_iter(returned.iter().filter_map(candidate));
    let mut post = PostFilter { attempted: true, nomination: Nomination::Clear, ..PostFilter::default() };
    match best_candidate(&candidates) {
        Some(best) => (post.nomination, post.victims) = (Nomination::Set(best.node.clone()), best.victims.clone()),
        None => post.message = "preemption: no candidate node for preemption".into(),
    }
    post
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, pod};

    #[test]
    fn unknown_nodes_and_nodes_without_victims_are_not_candidates() {
        let mut snapshot = cluster(&["a", "b"]);
        snapshot.add_pod("a", pod("victim", 900, 5));
        let mut returned = Victims::from([("b".into(), (vec![], 0)), ("gone".into(), (vec!["x".into()], 0))]);
        assert_eq!(select_candidate(&snapshot, &returned).nomination, Nomination::Clear);
        returned.insert("a".into(), (vec!["victim".into()], 1));
        let post = select_candidate(&snapshot, &returned);
        assert_eq!((post.nomination, &*post.victims[0].name), (Nomination::Set("a".into()), "victim"));
    }
}
