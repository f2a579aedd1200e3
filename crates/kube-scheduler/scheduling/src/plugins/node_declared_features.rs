//! NodeDeclaredFeatures: rejects nodes whose kubelet lacks a feature that the pod's spec needs (KEP-5328).

use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::rejection::Rejection;

pub struct NodeDeclaredFeatures;

struct RequiredFeatures<'a>(&'a [Box<str>]);

impl Plugin for NodeDeclaredFeatures {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        let features = &cycle.pod.features;
        if features.is_empty() { PreFilter::Skip } else { PreFilter::Check(Box::new(RequiredFeatures(features))) }
    }

    fn queueing_hint(&self, _pod: &PodInfo, event: Event<'_>) -> bool {
        event.node_changed(|node| &node.features)
    }
}

impl Filter for RequiredFeatures<'_> {
    fn is_node_local(&self) -> bool {
        true
    }

    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        if self.0.iter().all(|needed| node.features.iter().any(|declared| **declared == **needed)) {
            return Ok(());
        }
        Err(Rejection::unresolvable("node(s) didn't match Pod's required features"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::plugins::testing::{cluster, verdicts};
    use crate::testing::{node, pod};

    #[test]
    fn restart_all_containers_needs_the_declared_feature() {
        let able = json!({"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}});
        let snapshot = cluster([node("old", json!({})), node("new", able)], []);
        let fits = |action: &str| {
            let ruled = pod("p", json!({"spec": {"containers": [{"restartPolicyRules": [{"action": action}]}]}}));
            Vec::from_iter(verdicts("NodeDeclaredFeatures", Value::Null, &snapshot, &ruled).iter().map(Option::is_none))
        };
        assert_eq!((fits("Restart"), fits("RestartAllContainers")), (vec![true, true], vec![false, true]));
    }
}
