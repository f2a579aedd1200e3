//! What every plugin thinks of every node for one pod: all that speaks against a node, not only what was found first, and of
//! what it consists when nothing does.

use std::sync::Arc;

use crate::framework::{Cycle, Filter, PreFilter, Rejection};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::profile::Profile;
use crate::snapshot::Snapshot;

/// A plugin and its words.
pub type Objection = (&'static str, String);

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// What holds the pod back whatever the node.
    pub anywhere: Vec<Objection>,
    /// The best first; those that do not fit last.
    pub nodes: Vec<Opinion>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Opinion {
    pub node: Arc<str>,
    pub against: Vec<Objection>,
    /// Weighted; empty for nodes that do not fit.
    pub scores: Vec<(&'static str, i64)>,
}

impl Opinion {
    pub fn total(&self) -> i64 {
        self.scores.iter().map(|(_, score)| score).sum()
    }
}

/// The pod itself must not be among the snapshot's. One that has a node is taken as if it had none.
pub fn explain(profile: &Profile, snapshot: &Snapshot, pod: &PodInfo) -> Explanation {
    let pod = &PodInfo { node_name: Box::default(), ..pod.clone() };
    let cycle = Cycle { snapshot, pod };
    let mut anywhere: Vec<Objection> = Vec::new();
    anywhere.extend(profile.gate(pod).map(|(plugin, rejection)| (plugin, rejection.to_string())));
    let mut against: Vec<Vec<Objection>> = snapshot.nodes().iter().map(|_| Vec::new()).collect();
    for plugin in profile.filters() {
        let (only, mut filter) = match plugin.pre_filter(cycle) {
            PreFilter::Skip => continue,
            PreFilter::Check(filter) => (None, filter),
            PreFilter::Only(names, filter) => (Some(names), filter),
            PreFilter::Reject(rejection) => {
                anywhere.push((plugin.name(), rejection.to_string()));
                continue;
            }
        };
        for (node, against) in snapshot.nodes().iter().zip(&mut against) {
            if let Err(rejection) = verdict(&mut *filter, cycle, node) {
                against.push((plugin.name(), rejection.to_string()));
            } else if only.as_ref().is_some_and(|names| !names.contains(&*node.name)) {
                against.push((plugin.name(), "not among the nodes that are asked for".to_owned()));
            }
        }
    }
    let fitting: Vec<&NodeInfo> = snapshot
        .nodes()
        .iter()
        .zip(&against)
        .filter(|(_, against)| against.is_empty())
        .map(|(node, _)| &**node)
        .collect();
    let mut scores = scores(profile, cycle, &fitting).into_iter();
    let opinion = |(node, against): (&Arc<NodeInfo>, Vec<Objection>)| {
        let scores = if against.is_empty() { scores.next().unwrap_or_default() } else { Vec::new() };
        Opinion { node: node.name.clone(), against, scores }
    };
    let mut nodes: Vec<Opinion> = snapshot.nodes().iter().zip(against).map(opinion).collect();
    nodes.sort_by(|a, b| (a.against.len(), -a.total(), &a.node).cmp(&(b.against.len(), -b.total(), &b.node)));
    Explanation { anywhere, nodes }
}

/// Also once the pods have come for which the node is kept.
fn verdict(filter: &mut dyn Filter, Cycle { snapshot, pod }: Cycle<'_>, node: &NodeInfo) -> Result<(), Rejection> {
    filter.filter(node)?;
    let expected = snapshot.nominated(&node.name).iter().filter(|it| it.priority >= pod.priority && it.uid != pod.uid);
    if expected.clone().next().is_none() {
        return Ok(());
    }
    let mut crowded = node.clone();
    for other in expected.clone() {
        filter.add_pod(other, &crowded);
        crowded.add_pod(other.clone());
    }
    let verdict = filter.filter(&crowded);
    expected.for_each(|other| filter.remove_pod(other, &crowded));
    verdict
}

/// One list for each node.
fn scores(profile: &Profile, cycle: Cycle<'_>, nodes: &[&NodeInfo]) -> Vec<Vec<(&'static str, i64)>> {
    let mut all: Vec<Vec<(&'static str, i64)>> = nodes.iter().map(|_| Vec::new()).collect();
    for (plugin, weight) in profile.scores() {
        let Some(scorer) = plugin.pre_score(cycle, nodes) else { continue };
        let mut scores: Vec<i64> = nodes.iter().map(|node| scorer.score(node)).collect();
        scorer.normalize(nodes, &mut scores);
        all.iter_mut().zip(scores).for_each(|(of_node, score)| of_node.push((plugin.name(), score * weight)));
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{cluster, node, pod, sized};

    #[test]
    fn every_objection_is_told() {
        let full = json!({"spec": {"unschedulable": true}, "status": {"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "110"}}});
        let snapshot =
            cluster([node("a", full), node("b", json!({})), node("c", json!({}))], [("b", sized("x", 1000, 0))]);
        let explained = explain(&Profile::default(), &snapshot, &sized("p", 2000, 0));
        let names: Vec<&str> = explained.nodes.iter().map(|opinion| &*opinion.node).collect();
        assert_eq!(names, ["c", "b", "a"], "the emptiest first");
        let against: Vec<&str> = explained.nodes[2].against.iter().map(|(plugin, _)| *plugin).collect();
        assert_eq!(against, ["NodeUnschedulable", "NodeResourcesFit"]);
        assert!(explained.nodes[0].total() > explained.nodes[1].total());
    }

    #[test]
    fn what_holds_a_pod_back_everywhere() {
        let gated = pod("p", json!({"spec": {"schedulingGates": [{"name": "later"}]}}));
        let explained = explain(&Profile::default(), &cluster([node("a", json!({}))], []), &gated);
        assert_eq!(explained.anywhere[0].0, "SchedulingGates");
    }

    #[test]
    fn a_pod_that_has_a_node_could_have_had_others_but_none_that_is_kept() {
        let mut snapshot = cluster(["a", "b", "c"].map(|name| node(name, json!({}))), []);
        let all = snapshot.nodes()[2].allocatable.milli_cpu;
        snapshot.nominate("c", sized("heir", all, 0).into());
        let mut bound = PodInfo::clone(&sized("p", 100, 0));
        bound.node_name = "a".into();
        let explained = explain(&Profile::default(), &snapshot, &bound);
        let against = explained.nodes.iter().map(|opinion| opinion.against.first().map(|(_, why)| &**why));
        assert_eq!(Vec::from_iter(against), [None, None, Some("Insufficient cpu")]);
    }
}
