//! Extender calls for a pod group. Extenders must accept the placement of all members before any is bound.
//!
//! A simulation cannot wait for HTTP responses. It assumes that the extenders agree, and collects the requests to send.
//! The group is then simulated again with the responses, until a simulation needs no new request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use scheduling::framework::Cycle;
use scheduling::post_filter::{Candidate, PostFilter};
use scheduling::schedule::select;
use scheduling::{Diagnosis, Outcome, PodInfo, Profile, Snapshot};

use crate::extender::nodes::{FilterRequest, FilterResponse};
use crate::extender::victims::{PreemptRequest, Victims, select_candidate};
use crate::queue::Popped;

/// A group gets one round of extender calls per member, plus this many in case the cluster keeps changing.
const MAX_EXTRA_ROUNDS: usize = 8;

/// The extender requests of a pod group's scheduling cycle, and the responses of its earlier rounds.
#[derive(Debug, Default)]
pub struct ExtenderRounds {
    /// The `filter` and `prioritize` requests to send.
    pub filter_requests: Vec<FilterRequest>,
    /// The `preempt` requests to send.
    pub preempt_requests: Vec<PreemptRequest>,
    /// The members of the group. They stay in flight until the responses arrive.
    pub members: Vec<Popped>,
    /// The last request and response of each pod, by UID.
    node_responses: HashMap<Box<str>, (FilterRequest, FilterResponse)>,
    preempt_responses: HashMap<Box<str>, (PreemptRequest, Result<Victims, String>)>,
    /// The seed of each pod's first round. In a large cluster, another seed would find other feasible nodes.
    seeds: HashMap<Box<str>, u64>,
    rounds: usize,
    inconclusive: bool,
}

impl ExtenderRounds {
    pub(crate) fn has_requests(&self) -> bool {
        !self.filter_requests.is_empty() || !self.preempt_requests.is_empty()
    }

    /// Whether an extender failed or the rounds ran out. A rejected group must then be retried after a back-off.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.inconclusive
    }

    /// Ends a round. The responses are in the order of `filter_requests` and `preempt_requests`.
    pub(crate) fn record_responses(&mut self, choices: Vec<FilterResponse>, victims: Vec<Result<Victims, String>>) {
        let nodes = self.filter_requests.drain(..).zip(choices);
        self.node_responses.extend(nodes.map(|exchange| (exchange.0.pod.uid.clone(), exchange)));
        let preemptions = self.preempt_requests.drain(..).zip(victims);
        self.preempt_responses.extend(preemptions.map(|exchange| (exchange.0.pod.uid.clone(), exchange)));
        self.rounds += 1;
    }

    /// Returns the seed that the pod uses in every round, which is `first` if this is its first.
    pub(super) fn seed(&mut self, pod: &PodInfo, first: u64) -> u64 {
        *self.seeds.entry(pod.uid.clone()).or_insert(first)
    }

    /// Selects one of the `feasible` nodes using the extenders' response. Without a usable response, it adds a request
    /// and selects the node with the best plugin score.
    pub(super) fn select_node(
        &mut self,
        popped: &Popped,
        feasible: Vec<(Arc<str>, i64)>,
        seed: u64,
        profile: &Profile,
        snapshot: &Snapshot,
    ) -> Outcome {
        let pod = &popped.pod;
        if let Some((request, choice)) = self.node_responses.get(&pod.uid) {
            if let Some(node) = choice.select_node(feasible.clone(), seed) {
                return Outcome::Bind(node);
            }
            // Earlier members may have moved since the last round, which frees nodes that the extenders have not seen.
            let has_new_nodes = feasible.iter().any(|(node, _)| !request.candidates.contains(node));
            let inconclusive = matches!(choice, FilterResponse::Failed(_)) || self.is_out_of_rounds();
            if inconclusive || !has_new_nodes {
                self.inconclusive |= inconclusive;
                return choice.unschedulable(request, profile, Cycle { snapshot, pod });
            }
        }
        let (candidates, scores): (Vec<_>, Vec<_>) = feasible.into_iter().unzip();
        let best = select(&candidates, &scores, seed).clone();
        let (pod, popped, started, clock) = (pod.clone(), popped.clone(), Instant::now(), snapshot.clock());
        self.filter_requests.push(FilterRequest { pod, candidates, popped, started, seed, clock });
        Outcome::Bind(best)
    }

    /// Replaces `post` with the preemption that the extenders' response allows. Without a usable response, it adds a
    /// request and leaves `post` as DefaultPreemption returned it.
    pub(super) fn select_victims(
        &mut self,
        pod: &Arc<PodInfo>,
        diagnosis: &Diagnosis,
        post: &mut PostFilter,
        snapshot: &Snapshot,
    ) {
        if let Some((request, response)) = self.preempt_responses.get(&pod.uid) {
            // A response applies only to the candidates whose victims have not changed since the request.
            let unchanged = Vec::from_iter(
                post.candidates.iter().filter(|new| request.candidates.iter().any(|old| has_same_victims(old, new))),
            );
            let mut allowed = response.clone().unwrap_or_default();
            allowed.retain(|node, _| unchanged.iter().any(|candidate| *candidate.node == **node));
            let inconclusive = response.is_err() || self.is_out_of_rounds();
            if inconclusive || !allowed.is_empty() || unchanged.len() == post.candidates.len() {
                self.inconclusive |= inconclusive;
                *post = select_candidate(snapshot, &allowed);
                return;
            }
        }
        let (candidates, diagnosis) = (post.candidates.clone(), Box::new(diagnosis.clone()));
        self.preempt_requests.push(PreemptRequest { pod: pod.clone(), candidates, diagnosis, clock: snapshot.clock() });
    }

    fn is_out_of_rounds(&self) -> bool {
        self.rounds >= self.seeds.len() + MAX_EXTRA_ROUNDS
    }
}

fn has_same_victims(one: &Candidate, other: &Candidate) -> bool {
    one.node == other.node && one.victims.iter().map(|pod| &pod.uid).eq(other.victims.iter().map(|pod| &pod.uid))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, pod};

    /// Runs one round for a pod that fits on `nodes`, of which the first has the best score.
    fn round(rounds: &mut ExtenderRounds, nodes: &[&str]) -> Option<String> {
        let popped = Popped { pod: pod("p", 100, 0), attempts: 1, since: Instant::now(), was_flushed: false };
        let feasible = nodes.iter().zip([2, 1]).map(|(node, score)| ((*node).into(), score)).collect();
        match rounds.select_node(&popped, feasible, 0, &Profile::default(), &cluster(nodes)) {
            Outcome::Bind(node) => Some(node.to_string()),
            _ => None,
        }
    }

    #[test]
    fn the_first_round_guesses_and_the_second_uses_the_response() {
        let mut rounds = ExtenderRounds::default();
        assert_eq!((round(&mut rounds, &["a", "b"]).as_deref(), rounds.has_requests()), (Some("a"), true));
        rounds.record_responses(vec![FilterResponse::Nodes([("b".into(), 0)].into())], Vec::new());
        assert_eq!((round(&mut rounds, &["a", "b"]).as_deref(), rounds.has_requests()), (Some("b"), false));
    }

    #[test]
    fn new_nodes_cause_new_requests_until_the_rounds_run_out() {
        let mut rounds = ExtenderRounds::default();
        for n in 0..MAX_EXTRA_ROUNDS {
            assert!(round(&mut rounds, &[&format!("node-{n}")]).is_some() && rounds.has_requests());
            rounds.record_responses(vec![FilterResponse::Unfit([].into())], Vec::new());
        }
        assert_eq!(round(&mut rounds, &["last"]), None);
        assert!(rounds.is_inconclusive() && !rounds.has_requests());
    }
}
