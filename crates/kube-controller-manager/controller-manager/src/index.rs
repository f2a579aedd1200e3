//! Secondary indexes over the informer caches.
//!
//! Each is updated by an event handler that runs before the controllers' handlers, so a sync always finds the change
//! that queued it.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use client::Change;
use client::informer::Cached;
use parking_lot::RwLock;

use crate::informers::{Cache, Object, Source};

type Bucket<K> = HashSet<Cached<K>>;

/// Cached objects, grouped by keys that are derived from each object.
pub struct Index<K> {
    buckets: Arc<RwLock<HashMap<String, Bucket<K>>>>,
}

impl<K> Clone for Index<K> {
    fn clone(&self) -> Self {
        Self { buckets: self.buckets.clone() }
    }
}

impl<K: Object> Index<K> {
    /// Creates an index that follows an informer's events. Call it before registering the handlers that read the index.
    pub fn new<I: IntoIterator<Item = String>>(
        source: &mut Source<K>,
        bucket: impl Fn(&K) -> I + Send + Sync + 'static,
    ) -> Self {
        let index = Self { buckets: Arc::default() };
        let (kept, cache) = (index.clone(), source.cache.clone());
        source.on_change(move |change| kept.apply(change, &cache, &|object| Vec::from_iter(bucket(object))));
        index
    }

    fn apply(&self, change: &Change<K>, cache: &Cache<K>, bucket: &dyn Fn(&K) -> Vec<String>) {
        let (old, new) = match change {
            Change::Added(new) => (None, Some(new)),
            Change::Updated { old, new } => (Some(old), Some(new)),
            Change::Deleted(old) => (Some(old), None),
        };
        let [from, to] =
            [old, new].map(|object| BTreeSet::from_iter(object.into_iter().flat_map(|object| bucket(object))));
        if from.is_empty() && to.is_empty() {
            return;
        }
        let cached = cache.index_handle(change.object());
        let mut buckets = self.buckets.write();
        for left in from.difference(&to) {
            if buckets.get_mut(left).is_some_and(|objects| objects.remove(&cached) && objects.is_empty()) {
                buckets.remove(left);
            }
        }
        for name in to {
            buckets.entry(name).or_default().replace(cached.clone());
        }
    }

    pub fn count(&self, bucket: &str) -> usize {
        self.buckets.read().get(bucket).map_or(0, HashSet::len)
    }

    pub fn get(&self, bucket: &str) -> Vec<Arc<K>> {
        let all = Vec::from_iter(self.buckets.read().get(bucket).into_iter().flatten().cloned());
        all.iter().map(Cached::get).collect()
    }

    /// Returns the names of the buckets that are not empty.
    pub fn bucket_keys(&self) -> Vec<String> {
        self.buckets.read().keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;

    use super::*;
    use crate::informers::Informers;

    fn pod(node: Option<&str>) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.name = Some("p".into());
        pod.metadata.namespace = Some("ns".into());
        pod.spec.get_or_insert_default().node_name = node.map(str::to_owned);
        Arc::new(pod)
    }

    #[test]
    fn an_object_moves_between_buckets() {
        let index = Index::<Pod> { buckets: Arc::default() };
        let bucket = |pod: &Pod| Vec::from_iter(pod.spec.as_ref().and_then(|spec| spec.node_name.clone()));
        let cache = Informers::default().pods.cache;
        let check = |a: usize, b: usize| assert_eq!((index.get("a").len(), index.get("b").len()), (a, b));
        index.apply(&Change::Added(pod(None)), &cache, &bucket);
        check(0, 0);
        index.apply(&Change::Updated { old: pod(None), new: pod(Some("a")) }, &cache, &bucket);
        check(1, 0);
        index.apply(&Change::Updated { old: pod(Some("a")), new: pod(Some("b")) }, &cache, &bucket);
        check(0, 1);
        index.apply(&Change::Deleted(pod(Some("b"))), &cache, &bucket);
        check(0, 0);
    }
}
