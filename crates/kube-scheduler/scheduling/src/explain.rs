//! Explains a scheduling decision: every failed filter for each node, not only the first, and the scores of feasible
//! nodes. It also reports other influences: `percentageOfNodesToScore`, a nominated node, tie-breaking and preemption.

use std::sync::Arc;

use crate::framework::attempt::Attempt;
use crate::framework::{Cycle, Filter, PreFilter};
use crate::node::NodeInfo;
use crate::plugins::{default_preemption, volume_binding};
use crate::pod::PodInfo;
use crate::post_filter::Nomination;
use crate::profile::Profile;
use crate::rejection::Rejection;
use crate::schedule::{run_filter_phase, select};
use crate::snapshot::Snapshot;
use crate::storage::PvcBindingState;

const PERCENTAGE_SETTING: &str = "percentageOfNodesToScore";

/// The name of a plugin or setting, and its message.
pub type Reason = (&'static str, String);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// The reasons that apply to all nodes.
    pub anywhere: Vec<Reason>,
    /// The chosen node first, then by descending score, and infeasible nodes last.
    pub nodes: Vec<NodeResult>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct NodeResult {
    pub node: Arc<str>,
    pub against: Vec<Reason>,
    /// The weighted scores. Empty for nodes that are infeasible or were not evaluated.
    pub scores: Vec<(&'static str, i64)>,
    /// Influences on the decision other than filters and scores.
    pub remarks: Vec<Reason>,
    pub is_chosen: bool,
}

impl NodeResult {
    pub fn total(&self) -> i64 {
        self.scores.iter().map(|(_, score)| score).sum()
    }
}

/// Explains the decision for a pod, which must not be in the snapshot. Its `nodeName` is ignored.
///
/// With a `seed`, it reproduces that decision. Without one, it scores all feasible nodes.
pub fn explain(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo, seed: Option<u64>) -> Explanation {
    let pod = &PodInfo { node_name: Box::default(), ..pod.clone() };
    let cycle = Cycle { snapshot, pod };
    let mut explanation = run_filters(profile, cycle);
    let (found, mut attempt) = run_filter_phase(profile, cycle, seed.unwrap_or_default());
    explanation.explain_nomination(cycle, &found);
    match seed {
        Some(seed) if !found.is_empty() => explanation.explain_selection(profile, cycle, &found, seed),
        _ => explanation.score_all(profile, cycle, found.len()),
    }
    if let Some(error) = attempt.diagnosis.error.take() {
        explanation.anywhere.push(error);
    } else if found.is_empty() {
        explanation.explain_preemption(profile, &mut attempt);
    }
    explanation.nodes.sort_by_cached_key(|it| (!it.is_chosen, it.against.len(), -it.total(), it.node.clone()));
    explanation
}

/// These methods rely on `nodes` still being in the snapshot's order.
impl Explanation {
    fn explain_nomination(&mut self, Cycle { snapshot, pod }: Cycle<'_>, found: &[usize]) {
        let Some(at) =
            snapshot.node_index(&pod.nominated_node).or_else(|| snapshot.node_index(snapshot.nomination(&pod.uid)?))
        else {
            return;
        };
        let is_taken = found == [at];
        let why =
            if is_taken { "nominated for the pod, so no other node is evaluated" } else { "nominated for the pod" };
        self.nodes[at].remarks.push(("nominatedNodeName", why.to_owned()));
        self.nodes[at].is_chosen = is_taken;
        if is_taken && snapshot.storage.claims_of(pod) != PvcBindingState::Bound {
            self.anywhere.push((volume_binding::NAME, "the pod's PVCs are not bound yet".to_owned()));
        }
    }

    fn score_all(&mut self, profile: &Profile, cycle: Cycle<'_>, found: usize) {
        let feasible = Vec::from_iter((0..self.nodes.len()).filter(|at| self.nodes[*at].against.is_empty()));
        self.score(profile, cycle, &feasible);
        if (2..feasible.len()).contains(&found) {
            let why = format!(
                "each scheduling cycle scores a varying subset of {found} of the {} feasible nodes",
                feasible.len()
            );
            self.anywhere.push((PERCENTAGE_SETTING, why));
        }
    }

    fn explain_selection(&mut self, profile: &Profile, cycle: Cycle<'_>, found: &[usize], seed: u64) {
        self.score(profile, cycle, found);
        let totals = Vec::from_iter(found.iter().map(|at| self.nodes[*at].total()));
        let (chosen, is_nominated) = (*select(found, &totals, seed), self.nodes[found[0]].is_chosen);
        let best = self.nodes[chosen].total();
        for (at, result) in self.nodes.iter_mut().enumerate().filter(|(_, it)| it.against.is_empty()) {
            result.is_chosen = at == chosen;
            result.remarks.extend(match found.contains(&at) {
                true => {
                    (at != chosen && result.total() == best).then(|| ("seed", "tied for the highest score".to_owned()))
                }
                false if is_nominated => Some(("nominatedNodeName", "not evaluated".to_owned())),
                false => Some((
                    PERCENTAGE_SETTING,
                    format!("not evaluated: the search stopped after {} feasible nodes", found.len()),
                )),
            });
        }
    }

    fn score(&mut self, profile: &Profile, cycle: Cycle<'_>, indexes: &[usize]) {
        let nodes = Vec::from_iter(indexes.iter().map(|at| &*cycle.snapshot.nodes()[*at]));
        indexes.iter().zip(scores(profile, cycle, &nodes)).for_each(|(at, scores)| self.nodes[*at].scores = scores);
    }

    fn explain_preemption(&mut self, profile: &Profile, attempt: &mut Attempt<'_>) {
        let first = profile.post_filters().find_map(|plugin| Some((plugin.name, plugin.post_filter(attempt)?)));
        let Some((plugin, post)) = first else { return };
        let messages = if post.attempted { default_preemption::explain_nodes(attempt, &post) } else { Vec::new() };
        if messages.is_empty() {
            self.anywhere.push((plugin, post.message.trim_start_matches("preemption: ").to_owned()));
        }
        for (result, messages) in self.nodes.iter_mut().zip(messages) {
            result.is_chosen = post.nomination == Nomination::Set(result.node.clone());
            result.remarks.push((plugin, messages));
        }
    }
}

/// Runs `preEnqueue` and every filter on every node.
fn run_filters(profile: &Profile, cycle @ Cycle { snapshot, pod }: Cycle<'_>) -> Explanation {
    let mut anywhere: Vec<Reason> = Vec::new();
    anywhere.extend(profile.run_pre_enqueue(pod).map(|(plugin, rejection)| (plugin, rejection.to_string())));
    let mut against: Vec<Vec<Reason>> = snapshot.nodes().iter().map(|_| Vec::new()).collect();
    for plugin in profile.filters() {
        let (only, mut filter) = match plugin.pre_filter(cycle) {
            PreFilter::Skip => continue,
            PreFilter::Check(filter) => (None, filter),
            PreFilter::Only(names, filter) => (Some(names), filter),
            PreFilter::Reject(rejection) => {
                anywhere.push((plugin.name, rejection.to_string()));
                continue;
            }
        };
        for (node, against) in snapshot.nodes().iter().zip(&mut against) {
            if let Err(rejection) = run_filter(&mut *filter, cycle, node) {
                against.push((plugin.name, rejection.to_string()));
            } else if only.as_ref().is_some_and(|names| !names.contains(&*node.name)) {
                against.push((plugin.name, "not among the nodes that the pod requires".to_owned()));
            }
        }
    }
    let result =
        |(node, against): (&Arc<NodeInfo>, _)| NodeResult { node: node.name.clone(), against, ..NodeResult::default() };
    Explanation { anywhere, nodes: snapshot.nodes().iter().zip(against).map(result).collect() }
}

/// Runs a filter on a node, without and then with its nominated pods.
fn run_filter(filter: &mut dyn Filter, Cycle { snapshot, pod }: Cycle<'_>, node: &NodeInfo) -> Result<(), Rejection> {
    filter.filter(node)?;
    let nominated = snapshot.nominated(&node.name).iter().filter(|it| it.priority >= pod.priority && it.uid != pod.uid);
    if nominated.clone().next().is_none() {
        return Ok(());
    }
    let mut with_nominated = node.clone();
    for other in nominated.clone() {
        filter.add_pod(other, &with_nominated);
        with_nominated.add_pod(other.clone());
    }
    let verdict = filter.filter(&with_nominated);
    nominated.for_each(|other| filter.remove_pod(other, &with_nominated));
    verdict
}

/// Returns each node's weighted scores by plugin.
fn scores(profile: &Profile, cycle: Cycle<'_>, nodes: &[&NodeInfo]) -> Vec<Vec<(&'static str, i64)>> {
    let mut all: Vec<Vec<(&'static str, i64)>> = nodes.iter().map(|_| Vec::new()).collect();
    for (plugin, weight) in profile.scores() {
        let Some(scorer) = plugin.pre_score(cycle, nodes) else { continue };
        let mut scores: Vec<i64> = nodes.iter().map(|node| scorer.score(node)).collect();
        scorer.normalize(nodes, &mut scores);
        all.iter_mut().zip(scores).for_each(|(of_node, score)| of_node.push((plugin.name, score * weight)));
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plugins::testing::cluster;
    use crate::schedule::{Outcome, schedule};
    use crate::testing::{node, pod, sized};

    #[test]
    fn every_rejection_is_reported() {
        let full = json!({"spec": {"unschedulable": true}, "status": {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "110"}}});
        let snapshot =
            cluster([node("a", full), node("b", json!({})), node("c", json!({}))], [("b", sized("x", 1000, 0))]);
        let explained = explain(&Profile::default(), &snapshot, &sized("p", 2000, 0), None);
        let names: Vec<&str> = explained.nodes.iter().map(|result| &*result.node).collect();
        assert_eq!(names, ["c", "b", "a"], "the emptiest first");
        let against: Vec<&str> = explained.nodes[2].against.iter().map(|(plugin, _)| *plugin).collect();
        assert_eq!(against, ["NodeUnschedulable", "NodeResourcesFit"]);
        assert!(explained.nodes[0].total() > explained.nodes[1].total());
    }

    #[test]
    fn a_seed_explains_its_own_decision_and_the_nodes_that_it_never_saw() {
        let nodes = (0..200).map(|n| node(&format!("n{n}"), json!({"metadata": {"labels": {"n": n.to_string()}}})));
        let term = json!({"weight": 1, "preference": {"matchExpressions": [{"key": "n", "operator": "In", "values": ["150"]}]}});
        let affinity = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [term]}});
        let (snapshot, pod) = (cluster(nodes, []), pod("p", json!({"spec": {"affinity": affinity}})));
        let (profile, mut missed) = (Profile::default(), 0);
        for seed in 0..8 {
            let Outcome::Bind(chosen) = schedule(&profile, &snapshot, &pod, seed).outcome else { panic!("it fits") };
            let nodes = explain(&profile, &snapshot, &pod, Some(seed)).nodes;
            assert_eq!((&nodes[0].node, nodes[0].is_chosen), (&chosen, true));
            let preferred = nodes.iter().find(|result| &*result.node == "n150").expect("all are told of");
            assert!(
                preferred.is_chosen || (preferred.scores.is_empty() && preferred.remarks[0].0 == PERCENTAGE_SETTING)
            );
            missed += usize::from(!preferred.is_chosen);
        }
        assert!((1..8).contains(&missed), "{missed}");
        assert_eq!(explain(&profile, &snapshot, &pod, None).anywhere[0].0, PERCENTAGE_SETTING);
    }

    #[test]
    fn preemption_is_explained_per_node() {
        let pods = [("a", sized("mid", 3500, 3)), ("b", sized("low", 3500, 1)), ("c", sized("high", 3500, 9))];
        let mut snapshot = cluster(["a", "b", "c"].map(|name| node(name, json!({}))), pods);
        let mut pod = sized("p", 2000, 5);
        let explained = explain(&Profile::default(), &snapshot, &pod, Some(0));
        assert_eq!(
            Vec::from_iter(explained.nodes.iter().map(|result| &*result.remarks[0].1)),
            [
                "would evict default/low, which is the least disruptive option",
                "would evict default/mid, but another node has lower-priority victims",
                "preemption is not possible: No preemption victims found for incoming pod"
            ]
        );
        snapshot.remove_pod("b", "low");
        snapshot.remove_pod("a", "mid");
        pod.nominated_node = "b".into();
        let explained = explain(&Profile::default(), &snapshot, &pod, Some(0));
        assert_eq!((&*explained.nodes[0].node, &*explained.nodes[1].remarks[0].1), ("b", "not evaluated"));
    }

    #[test]
    fn reasons_that_apply_to_all_nodes() {
        let gated = pod("p", json!({"spec": {"schedulingGates": [{"name": "later"}]}}));
        let explained = explain(&Profile::default(), &cluster([node("a", json!({}))], []), &gated, None);
        assert_eq!(explained.anywhere[0].0, "SchedulingGates");
    }

    #[test]
    fn a_bound_pod_is_explained_on_all_nodes_and_respects_nominations() {
        let mut snapshot = cluster(["a", "b", "c"].map(|name| node(name, json!({}))), []);
        let all = snapshot.nodes()[2].allocatable.milli_cpu;
        snapshot.nominate("c", sized("heir", all, 0).into());
        let mut bound = PodInfo::clone(&sized("p", 100, 0));
        bound.node_name = "a".into();
        let explained = explain(&Profile::default(), &snapshot, &bound, None);
        let against = explained.nodes.iter().map(|result| result.against.first().map(|(_, why)| &**why));
        assert_eq!(Vec::from_iter(against), [None, None, Some("Insufficient cpu")]);
    }
}
