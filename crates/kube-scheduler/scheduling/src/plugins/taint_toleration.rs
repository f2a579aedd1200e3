//! TaintToleration: rejects nodes with untolerated NoSchedule or NoExecute taints, and lowers the score of nodes with
//! untolerated PreferNoSchedule taints.

use crate::event::Event;
use crate::framework::{Cycle, Filter, Plugin, PreFilter, Score, normalize_to_max};
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::rejection::Rejection;
use crate::taints::{Toleration, untolerated};

pub struct TaintToleration;

struct TaintFilter<'a>(&'a [Toleration]);

struct TaintScorer<'a>(Vec<&'a Toleration>);

impl Plugin for TaintToleration {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        PreFilter::Check(Box::new(TaintFilter(&cycle.pod.tolerations)))
    }

    fn pre_score<'a>(&'a self, cycle: Cycle<'a>, _feasible: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        Some(Box::new(TaintScorer(
            cycle.pod.tolerations.iter().filter(|t| t.applies_to_prefer_no_schedule()).collect(),
        )))
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        event.node_changed(|n| &n.taints)
            && event.node().is_some_and(|n| untolerated(&n.taints, &pod.tolerations).is_none())
    }
}

impl Filter for TaintFilter<'_> {
    fn is_node_local(&self) -> bool {
        true
    }

    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        match untolerated(&node.taints, self.0) {
            None => Ok(()),
            Some(taint) if taint.is_shutdown_taint() => Err(Rejection::unresolvable("node(s) were shutting down")),
            Some(_) => Err(Rejection::unresolvable("node(s) had untolerated taint(s)")),
        }
    }
}

impl Score for TaintScorer<'_> {
    fn is_node_local(&self) -> bool {
        true
    }

    fn score(&self, node: &NodeInfo) -> i64 {
        let prefer_no_schedule = node.taints.iter().filter(|taint| !taint.effect.prevents_scheduling());
        prefer_no_schedule.filter(|taint| !self.0.iter().any(|t| t.tolerates(taint))).count() as i64
    }

    fn normalize(&self, _nodes: &[&NodeInfo], scores: &mut [i64]) {
        normalize_to_max(scores, true);
    }
}

#[cfg(test)]
mod tests {
    use crate::plugins::testing::{cluster, scores, verdicts};
    use crate::testing::{node, pod};
    use serde_json::{Value, json};

    fn tainted(name: &str, value: &str, effect: &str) -> crate::node::NodeInfo {
        node(name, json!({"spec": {"taints": [{"key": "k", "value": value, "effect": effect}]}}))
    }

    #[test]
    fn filter() {
        let snapshot = cluster(
            [tainted("a", "1", "NoSchedule"), tainted("b", "5", "NoExecute"), tainted("c", "1", "PreferNoSchedule")],
            [],
        );
        let check = |toleration: Value, expected: [bool; 3]| {
            let pod = pod("p", json!({"spec": {"tolerations": [toleration.clone()]}}));
            let got = verdicts("TaintToleration", json!(null), &snapshot, &pod);
            let refused = Some("node(s) had untolerated taint(s)".to_owned());
            assert_eq!(got, expected.map(|fits| if fits { None } else { refused.clone() }), "{toleration}");
        };
        check(json!({"key": "other", "operator": "Exists"}), [false, false, true]);
        check(json!({"key": "k", "operator": "Exists"}), [true, true, true]);
        check(json!({"operator": "Exists"}), [true, true, true]);
        check(json!({"operator": "Exists", "effect": "NoExecute"}), [false, true, true]);
        check(json!({"key": "k", "value": "1"}), [true, false, true]);
        check(json!({"key": "k", "operator": "Gt", "value": "3"}), [false, true, true]);
        check(json!({"key": "k", "operator": "Lt", "value": "3"}), [true, false, true]);
    }

    #[test]
    fn no_pod_tolerates_a_node_shutdown() {
        use crate::framework::Plugin as _;

        let unready = |name: &str, message: &str| {
            node(name, json!({"status": {"conditions": [{"type": "Ready", "status": "False", "message": message}]}}))
        };
        let (old, new) = (unready("a", "network is not ready, node is shutting down"), unready("b", "no network"));
        let tolerant = pod("p", json!({"spec": {"tolerations": [{"operator": "Exists"}]}}));
        assert!(super::TaintToleration.queueing_hint(&tolerant, super::Event::NodeUpdated { old: &old, new: &new }));
        let got = verdicts("TaintToleration", json!(null), &cluster([old, new], []), &tolerant);
        assert_eq!(got, [Some("node(s) were shutting down".to_owned()), None]);
    }

    #[test]
    fn score() {
        let snapshot = cluster([tainted("a", "1", "PreferNoSchedule"), node("b", json!({}))], []);
        let plain = pod("p", json!({}));
        assert_eq!(scores("TaintToleration", json!(null), &snapshot, &plain), Some(vec![0, 100]));
        let tolerant = pod("p", json!({"spec": {"tolerations": [{"operator": "Exists"}]}}));
        assert_eq!(scores("TaintToleration", json!(null), &snapshot, &tolerant), Some(vec![100, 100]));
    }
}
