//! ImageLocality: prefers nodes that already have the pod's images. An image is weighted by the fraction of nodes that
//! have it, so that one node does not attract every replica.

use crate::framework::{Cycle, MAX_NODE_SCORE, Plugin, Score};
use crate::node::NodeInfo;

pub struct ImageLocality;

const MIB: i64 = 1024 * 1024;
/// The image size below which the score is zero, and the size per container above which it is the maximum.
const MIN_THRESHOLD: i64 = 23 * MIB;
const MAX_CONTAINER_THRESHOLD: i64 = 1000 * MIB;

struct ImageScorer<'a> {
    /// The pod's images that are on any node, each with the fraction of nodes that have it.
    spread: Vec<(&'a str, f64)>,
    max: i64,
}

impl Plugin for ImageLocality {
    fn pre_score<'a>(&'a self, cycle: Cycle<'a>, _feasible: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        let (images, snapshot) = (&cycle.pod.images, cycle.snapshot);
        let share = |image| snapshot.nodes_with_image(image) as f64 / snapshot.nodes().len() as f64;
        let spread = images.iter().map(|image| (&**image, share(image))).filter(|(_, share)| *share > 0.0).collect();
        Some(Box::new(ImageScorer { spread, max: MAX_CONTAINER_THRESHOLD * images.len().max(1) as i64 }))
    }
}

impl Score for ImageScorer<'_> {
    fn score(&self, node: &NodeInfo) -> i64 {
        if self.spread.is_empty() {
            return 0;
        }
        let weigh = |(image, share): &(&str, f64)| Some((*node.images.get(*image)? as f64 * share) as i64);
        let sum = self.spread.iter().filter_map(weigh).fold(0, i64::saturating_add);
        MAX_NODE_SCORE * (sum.clamp(MIN_THRESHOLD, self.max) - MIN_THRESHOLD) / (self.max - MIN_THRESHOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::MIB;
    use crate::plugins::testing::{cluster, scores};
    use crate::testing::{node, pod};
    use serde_json::json;

    #[test]
    fn score() {
        let with = |name: &str, mib: i64| {
            node(name, json!({"status": {"images": [{"names": ["web:latest"], "sizeBytes": mib * MIB}]}}))
        };
        let pod = pod("p", json!({"spec": {"containers": [{"image": "web"}]}}));
        let check = |nodes: Vec<crate::node::NodeInfo>, expected: Vec<i64>| {
            assert_eq!(scores("ImageLocality", json!(null), &cluster(nodes, []), &pod), Some(expected));
        };
        check(vec![with("a", 1000), with("b", 1000)], vec![100, 100]);
        // Present on half of the nodes, it counts half: 100 * (500 - 23) / (1000 - 23).
        check(vec![with("a", 1000), node("b", json!({}))], vec![48, 0]);
        check(vec![with("a", 20), with("b", 4000)], vec![0, 100]);
    }

    #[test]
    fn images_of_volumes_count() {
        let has = node("a", json!({"status": {"images": [{"names": ["data:1"], "sizeBytes": 1000 * MIB}]}}));
        let volume = json!({"name": "v", "image": {"reference": "data:1"}});
        let pod = pod("p", json!({"spec": {"containers": [{"image": "web"}], "volumes": [volume]}}));
        assert_eq!(scores("ImageLocality", json!(null), &cluster([has], []), &pod), Some(vec![49]));
    }

    #[test]
    fn a_node_may_report_any_size() {
        let has = node("a", json!({"status": {"images": [{"names": ["web:1"], "sizeBytes": i64::MAX}]}}));
        let pod = pod("p", json!({"spec": {"containers": [{"image": "web:1"}, {"image": "web:1"}]}}));
        assert_eq!(scores("ImageLocality", json!(null), &cluster([has], []), &pod), Some(vec![100]));
    }
}
