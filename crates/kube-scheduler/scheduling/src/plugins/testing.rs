//! Test helpers that build a snapshot and run one plugin on it.

use std::sync::Arc;

use serde_json::Value;

use crate::framework::{Cycle, PreFilter, Score};
use crate::node::NodeInfo;
use crate::plugins;
use crate::pod::PodInfo;
use crate::rejection::Rejection;
use crate::snapshot::Snapshot;

pub fn cluster(
    nodes: impl IntoIterator<Item = NodeInfo>,
    pods: impl IntoIterator<Item = (&'static str, PodInfo)>,
) -> Snapshot {
    let mut snapshot = Snapshot::default();
    for node in nodes {
        snapshot.set_node(node);
    }
    for (node, pod) in pods {
        snapshot.add_pod(node, Arc::new(pod));
    }
    snapshot
}

/// Returns one plugin's rejection for each node, or `None` where the pod fits.
pub fn verdicts(plugin: &str, args: Value, snapshot: &Snapshot, pod: &PodInfo) -> Vec<Option<String>> {
    let plugin = plugins::build(plugin, &args).expect("the plugin");
    let cycle = Cycle { snapshot, pod };
    let text = |r: Rejection| Some(r.to_string());
    match plugin.pre_filter(cycle) {
        PreFilter::Skip => snapshot.nodes().iter().map(|_| None).collect(),
        PreFilter::Reject(rejection) => snapshot.nodes().iter().map(|_| text(rejection.clone())).collect(),
        PreFilter::Check(filter) => snapshot.nodes().iter().map(|n| filter.filter(n).err().and_then(text)).collect(),
        PreFilter::Only(names, filter) => snapshot
            .nodes()
            .iter()
            .map(|n| match names.contains(&*n.name) {
                true => filter.filter(n).err().and_then(text),
                false => Some("not considered".into()),
            })
            .collect(),
    }
}

/// One plugin's normalized scores, all nodes being feasible; `None` when it abstains.
pub fn scores(plugin: &str, args: Value, snapshot: &Snapshot, pod: &PodInfo) -> Option<Vec<i64>> {
    let plugin = plugins::build(plugin, &args).expect("the plugin");
    let feasible: Vec<&NodeInfo> = snapshot.nodes().iter().map(|n| &**n).collect();
    let score: Box<dyn Score> = plugin.pre_score(Cycle { snapshot, pod }, &feasible)?;
    let mut scores: Vec<i64> = feasible.iter().map(|n| score.score(n)).collect();
    score.normalize(&feasible, &mut scores);
    Some(scores)
}
