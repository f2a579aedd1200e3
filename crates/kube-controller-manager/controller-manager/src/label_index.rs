//! Matches pods and selectors without scanning their namespace.

use std::sync::Arc;

use controllers::deployment::POD_TEMPLATE_HASH;
use controllers::meta::Meta as _;
use controllers::{selector, service_pods};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Pod, Service};

use crate::index::Index;
use crate::informers::{Cache, Informers};

#[derive(Clone)]
pub struct LabelIndex {
    all_pods: Cache<Pod>,
    /// Pods, indexed by each of their labels.
    pods: Index<Pod>,
    /// Services, indexed by the first label of their selector.
    services: Index<Service>,
    /// ReplicaSets, indexed by `pod-template-hash`, or else their first `matchLabels` entry, or else their namespace.
    replica_sets: Index<ReplicaSet>,
}

type Label<'a> = (&'a String, &'a String);

fn label_key(namespace: &str, (key, value): Label<'_>) -> String {
    [namespace, "/", key, "=", value].concat()
}

fn label_keys(pod: &Pod) -> Vec<String> {
    pod.metadata.labels.iter().flatten().map(|label| label_key(pod.namespace(), label)).collect()
}

impl LabelIndex {
    pub fn new(informers: &mut Informers) -> Self {
        Self {
            all_pods: informers.pods.cache.clone(),
            pods: Index::new(&mut informers.pods, label_keys),
            replica_sets: Index::new(&mut informers.replica_sets, |set| {
                let required = set.spec.selector.match_labels.as_ref();
                let label = required.and_then(|all| all.get_key_value(POD_TEMPLATE_HASH).or(all.first_key_value()));
                Some(label.map_or_else(|| set.namespace().to_owned(), |label| label_key(set.namespace(), label)))
            }),
            services: Index::new(&mut informers.services, |service| {
                Some(label_key(service.namespace(), service_pods::managed_selector(service)?.first_key_value()?))
            }),
        }
    }

    /// Returns at least the pods that have all `required` labels. The caller applies the whole selector.
    pub fn candidate_pods<'a>(&self, namespace: &str, required: impl IntoIterator<Item = Label<'a>>) -> Vec<Arc<Pod>> {
        match required.into_iter().map(|label| label_key(namespace, label)).min_by_key(|name| self.pods.count(name)) {
            Some(smallest) => self.pods.get(&smallest),
            None => self.all_pods.list_in(namespace),
        }
    }

    /// Returns the pods that a Service selects, sorted by name.
    pub fn pods_of(&self, service: &Service) -> Vec<Arc<Pod>> {
        let Some(selector) = service_pods::managed_selector(service) else { return Vec::new() };
        let mut pods = self.candidate_pods(service.namespace(), selector);
        pods.retain(|pod| service_pods::selects(service, pod));
        pods.sort_by(|a, b| a.name().cmp(b.name()));
        pods
    }

    /// Returns the ReplicaSets that select a pod.
    pub fn replica_sets_of(&self, pod: &Pod) -> Vec<Arc<ReplicaSet>> {
        let names = label_keys(pod).into_iter().chain([pod.namespace().to_owned()]);
        let mut sets = Vec::from_iter(names.flat_map(|name| self.replica_sets.get(&name)));
        sets.retain(|set| selector::matches(&set.spec.selector, pod.metadata.labels.as_ref()));
        sets
    }

    /// Returns the Services that select a pod.
    pub fn services_of(&self, pod: &Pod) -> Vec<Arc<Service>> {
        let candidates = label_keys(pod).into_iter().flat_map(|name| self.services.get(&name));
        candidates.filter(|service| service_pods::selects(service, pod)).collect()
    }
}

#[cfg(test)]
mod tests {
    use client::Change;
    use serde_json::json;

    use super::*;

    fn pod(namespace: &str, name: &str, tier: &str) -> Arc<Pod> {
        let metadata = json!({"namespace": namespace, "name": name, "labels": {"app": "shop", "tier": tier}});
        Arc::new(serde_json::from_value(json!({"metadata": metadata})).expect("a pod"))
    }

    #[test]
    fn matches_follow_label_changes_within_a_namespace() {
        let mut informers = Informers::default();
        let index = LabelIndex::new(&mut informers);
        let service = br#"{"metadata": {"namespace": "x"}, "spec": {"selector": {"app": "shop", "tier": "web"}}}"#;
        let service: Arc<Service> = Arc::new(serde_json::from_slice(service).expect("a Service"));
        informers.services.dispatch(&Change::Added(service.clone()));
        for (pod, services) in [(pod("x", "a", "web"), 1), (pod("x", "b", "db"), 0), (pod("y", "c", "web"), 0)] {
            assert_eq!(index.services_of(&pod).len(), services);
            informers.pods.dispatch(&Change::Added(pod));
        }
        assert_eq!(index.pods_of(&service), [pod("x", "a", "web")]);
        informers.pods.dispatch(&Change::Updated { old: pod("x", "a", "web"), new: pod("x", "a", "db") });
        informers.pods.dispatch(&Change::Updated { old: pod("x", "b", "db"), new: pod("x", "b", "web") });
        assert_eq!(index.pods_of(&service), [pod("x", "b", "web")]);
    }

    #[test]
    fn replica_sets_are_found_by_labels_and_by_expressions() {
        for selector in [
            json!({"matchLabels": {"app": "shop", "tier": "web"}}),
            json!({"matchExpressions": [{"key": "tier", "operator": "NotIn", "values": ["db"]}]}),
        ] {
            let mut informers = Informers::default();
            let index = LabelIndex::new(&mut informers);
            let set = json!({"metadata": {"namespace": "x"}, "spec": {"selector": selector}});
            informers.replica_sets.dispatch(&Change::Added(serde_json::from_value(set).expect("a ReplicaSet")));
            let pods = [pod("x", "a", "web"), pod("x", "b", "db"), pod("y", "c", "web")];
            assert_eq!(pods.map(|pod| index.replica_sets_of(&pod).len()), [1, 0, 0]);
        }
    }
}
