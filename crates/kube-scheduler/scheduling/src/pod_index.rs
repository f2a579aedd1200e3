//! An index of the nodes that run pods with a given label, or with pod affinity, so that plugins that count such pods
//! can skip all other nodes.
//!
//! Labels are stored as hashes. A collision only causes more nodes to be visited.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

use crate::pod::PodInfo;
use crate::selector::Selector;

/// Pod counts by node name.
pub(crate) type NodeCounts = HashMap<Box<str>, u32>;

static NO_NODES: LazyLock<NodeCounts> = LazyLock::new(NodeCounts::new);
const AFFINITY_INDEX_KEY: u64 = 0;

#[derive(Clone, Debug, Default)]
pub(crate) struct PodIndex(HashMap<u64, NodeCounts>);

impl PodIndex {
    pub fn add(&mut self, node: &str, pod: &PodInfo) {
        for key in index_keys(pod) {
            *self.0.entry(key).or_default().entry(node.into()).or_default() += 1;
        }
    }

    pub fn remove(&mut self, node: &str, pod: &PodInfo) {
        for key in index_keys(pod) {
            let nodes = self.0.get_mut(&key).expect("the pod was counted");
            let count = nodes.get_mut(node).expect("the pod was counted on this node");
            *count -= 1;
            if *count == 0 {
                nodes.remove(node);
            }
            if nodes.is_empty() {
                self.0.remove(&key);
            }
        }
    }

    pub fn with_affinity(&self) -> &NodeCounts {
        self.0.get(&AFFINITY_INDEX_KEY).unwrap_or(&NO_NODES)
    }

    /// Returns a superset of the nodes with matching pods, or `None` if the selector requires no specific label value.
    pub fn nodes_for_selector(&self, namespace: &str, selector: &Selector) -> Option<&NodeCounts> {
        let each = selector.equalities().map(|label| self.0.get(&label_key(namespace, label)).unwrap_or(&NO_NODES));
        each.min_by_key(|nodes| nodes.len())
    }
}

fn index_keys(pod: &PodInfo) -> impl Iterator<Item = u64> {
    let labels = pod.labels.iter().map(|label| label_key(&pod.namespace, label));
    labels.chain(pod.pod_affinity.is_some().then_some(AFFINITY_INDEX_KEY))
}

fn label_key(namespace: &str, label: (&str, &str)) -> u64 {
    let mut hasher = DefaultHasher::new();
    (namespace, label).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod;

    #[test]
    fn a_node_is_known_for_as_long_as_it_has_such_a_pod() {
        let of = |app: &str| pod("p", json!({"metadata": {"labels": {"app": app, "tier": "web"}}}));
        let mut pod_index = PodIndex::default();
        [("a", "x"), ("a", "x"), ("b", "y")].iter().for_each(|(node, app)| pod_index.add(node, &of(app)));
        let selector = Selector::equal_to([("tier", "web"), ("app", "x")]);
        let nodes = |pod_index: &PodIndex, namespace: &str| {
            pod_index.nodes_for_selector(namespace, &selector).map(NodeCounts::len)
        };
        assert_eq!((nodes(&pod_index, "default"), nodes(&pod_index, "other")), (Some(1), Some(0)));
        assert_eq!(pod_index.nodes_for_selector("default", &Selector::default().and("app", "x", false)), None);
        pod_index.remove("a", &of("x"));
        assert_eq!(nodes(&pod_index, "default"), Some(1));
        [("a", "x"), ("b", "y")].iter().for_each(|(node, app)| pod_index.remove(node, &of(app)));
        assert!(pod_index.0.is_empty());
    }
}
