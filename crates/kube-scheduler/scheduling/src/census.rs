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
pub(crate) type Hosts = HashMap<Box<str>, u32>;

static NOWHERE: LazyLock<Hosts> = LazyLock::new(Hosts::new);
const WITH_AFFINITY: u64 = 0;

#[derive(Clone, Debug, Default)]
pub(crate) struct Census(HashMap<u64, Hosts>);

impl Census {
    pub fn add(&mut self, node: &str, pod: &PodInfo) {
        for mark in marks(pod) {
            *self.0.entry(mark).or_default().entry(node.into()).or_default() += 1;
        }
    }

    pub fn remove(&mut self, node: &str, pod: &PodInfo) {
        for mark in marks(pod) {
            let hosts = self.0.get_mut(&mark).expect("the pod was counted");
            let count = hosts.get_mut(node).expect("the pod was counted on this node");
            *count -= 1;
            if *count == 0 {
                hosts.remove(node);
            }
            if hosts.is_empty() {
                self.0.remove(&mark);
            }
        }
    }

    pub fn with_affinity(&self) -> &Hosts {
        self.0.get(&WITH_AFFINITY).unwrap_or(&NOWHERE)
    }

    /// Returns a superset of the nodes with matching pods, or `None` if the selector requires no specific label value.
    pub fn selected(&self, namespace: &str, selector: &Selector) -> Option<&Hosts> {
        let each = selector.equalities().map(|label| self.0.get(&mark(namespace, label)).unwrap_or(&NOWHERE));
        each.min_by_key(|hosts| hosts.len())
    }
}

fn marks(pod: &PodInfo) -> impl Iterator<Item = u64> {
    let labels = pod.labels.iter().map(|label| mark(&pod.namespace, label));
    labels.chain(pod.pod_affinity.is_some().then_some(WITH_AFFINITY))
}

fn mark(namespace: &str, label: (&str, &str)) -> u64 {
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
        let mut census = Census::default();
        [("a", "x"), ("a", "x"), ("b", "y")].iter().for_each(|(node, app)| census.add(node, &of(app)));
        let selector = Selector::equal_to([("tier", "web"), ("app", "x")]);
        let hosts = |census: &Census, namespace: &str| census.selected(namespace, &selector).map(Hosts::len);
        assert_eq!((hosts(&census, "default"), hosts(&census, "other")), (Some(1), Some(0)));
        assert_eq!(census.selected("default", &Selector::default().and("app", "x", false)), None);
        census.remove("a", &of("x"));
        assert_eq!(hosts(&census, "default"), Some(1));
        [("a", "x"), ("b", "y")].iter().for_each(|(node, app)| census.remove(node, &of(app)));
        assert!(census.0.is_empty());
    }
}
