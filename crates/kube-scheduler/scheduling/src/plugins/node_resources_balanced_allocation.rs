//! NodeResourcesBalancedAllocation: prefer nodes whose resources would be used more evenly with the pod than they are without.

use serde::Deserialize;
use serde_json::Value;

use super::resource_scoring::{ResourceSpec, Usage, default_resources, has_no_requests, or_default, usages};
use super::{ArgsError, parse_args};
use crate::framework::{Cycle, MAX_NODE_SCORE, Plugin, Score};
use crate::node::NodeInfo;
use crate::pod::PodInfo;

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct NodeResourcesBalancedAllocation {
    #[serde(deserialize_with = "or_default")]
    resources: Vec<ResourceSpec>,
}

impl Default for NodeResourcesBalancedAllocation {
    fn default() -> Self {
        NodeResourcesBalancedAllocation { resources: default_resources() }
    }
}

pub fn build(args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    let plugin: NodeResourcesBalancedAllocation = parse_args(args)?;
    for (at, ResourceSpec { name, weight }) in plugin.resources.iter().enumerate() {
        if *weight != 1 || plugin.resources[..at].iter().any(|other| other.name == *name) {
            return Err(ArgsError::Invalid(format!("resource {name:?}: must be listed once, with weight 1")));
        }
    }
    Ok(Box::new(plugin))
}

struct BalanceScorer<'a> {
    pod: &'a PodInfo,
    resources: &'a [ResourceSpec],
}

impl Plugin for NodeResourcesBalancedAllocation {
    /// Skips pods without requests, because scoring them by balance would put them all on one node.
    fn pre_score<'a>(&'a self, cycle: Cycle<'a>, _feasible: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        if has_no_requests(cycle.pod, &self.resources) {
            return None;
        }
        Some(Box::new(BalanceScorer { pod: cycle.pod, resources: &self.resources }))
    }
}

impl Score for BalanceScorer<'_> {
    fn is_node_local(&self) -> bool {
        true
    }

    /// Returns a score from 50 to 100, or 75 if the pod does not change the balance.
    fn score(&self, node: &NodeInfo) -> i64 {
        const HALF: i64 = MAX_NODE_SCORE / 2;
        let usages: Vec<Usage> = usages(self.resources, node, &node.requested, &self.pod.requests.exact).collect();
        let gain = balance_score(&usages, |usage| usage.requested) - balance_score(&usages, |usage| usage.used);
        HALF + HALF.midpoint(gain)
    }
}

/// Returns 100 minus the standard deviation of the resources' utilization, in percent.
fn balance_score(usages: &[Usage], taken: impl Fn(&Usage) -> i64) -> i64 {
    let share = |usage: &Usage| (taken(usage) as f64 / usage.allocatable as f64).min(1.0);
    let deviation = match usages {
        [] | [_] => 0.0,
        [a, b] => ((share(a) - share(b)) / 2.0).abs(),
        _ => {
            let count = usages.len() as f64;
            let mean = usages.iter().map(share).sum::<f64>() / count;
            (usages.iter().map(|usage| (share(usage) - mean).powi(2)).sum::<f64>() / count).sqrt()
        }
    };
    ((1.0 - deviation) * MAX_NODE_SCORE as f64) as i64
}

#[cfg(test)]
mod tests {
    use crate::plugins::testing::{cluster, scores};
    use crate::testing::{node, pod, sized};
    use serde_json::{Value, json};

    #[test]
    fn score() {
        let check = |requests: Value, expected: Option<i64>| {
            let snapshot = cluster([node("n", json!({"status": {"allocatable": {"cpu": "4", "memory": "4Gi"}}}))], []);
            let pod = pod("p", json!({"spec": {"containers": [{"resources": {"requests": requests}}]}}));
            let got = scores("NodeResourcesBalancedAllocation", json!(null), &snapshot, &pod);
            assert_eq!(got, expected.map(|s| vec![s]), "{requests}");
        };
        check(json!({}), None);
        check(json!({"cpu": "2", "memory": "2Gi"}), Some(75));
        check(json!({"cpu": "4"}), Some(50));
        check(json!({"cpu": "3", "memory": "1Gi"}), Some(62));
    }

    #[test]
    fn the_node_with_the_best_resource_balance_wins() {
        let snapshot = cluster([node("empty", json!({})), node("busy", json!({}))], [("busy", sized("x", 4000, 0))]);
        let pod = pod("p", json!({"spec": {"containers": [{"resources": {"requests": {"memory": "4Gi"}}}]}}));
        assert_eq!(scores("NodeResourcesBalancedAllocation", json!(null), &snapshot, &pod), Some(vec![62, 87]));
    }
}
