//! Finds the watchers that an event must wake, so that the cost of a write does not grow with the number of nodes.
//!
//! A watcher subscribes to at most one field value and one label that all its objects have. An event notifies the
//! subscribers of the values that its object has or had. Values are hashed; a collision only causes a needless wakeup.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use super::selection::Source;
use super::{Entry, Event};

const NOT_NOTIFIED: u64 = u64::MAX;
/// Each event is looked up in every index. Beyond this number, a new label key gets none.
const MAX_INDEXES: usize = 64;

/// The objects whose field `source` has `value`, or all objects if there is no source.
#[derive(Clone, Debug, Default)]
pub struct Topic {
    pub source: Option<Source>,
    pub value: String,
}

pub struct Subscription {
    index: Arc<Index>,
    key: Key,
    /// The ring cursor of the first event that may concern the watcher. Earlier events may have been evicted since it
    /// last read.
    cursor: AtomicU64,
    pub notified: Notify,
}

impl Subscription {
    pub fn notify(&self, cursor: u64) {
        if self.cursor.fetch_min(cursor, Ordering::AcqRel) == NOT_NOTIFIED {
            self.notified.notify_one();
        }
    }

    /// Returns the cursor of the pending notification, if any, and clears it.
    pub fn take(&self) -> Option<u64> {
        Some(self.cursor.swap(NOT_NOTIFIED, Ordering::AcqRel)).filter(|cursor| *cursor != NOT_NOTIFIED)
    }

    pub fn has_no_notification(&self) -> bool {
        self.cursor.load(Ordering::Acquire) == NOT_NOTIFIED
    }
}

/// The field and the label key by which subscriptions are found.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Index {
    source: Option<Source>,
    label: Option<Box<str>>,
}

impl Index {
    /// Returns the object's field value and label value.
    fn values<'a>(&self, entry: &'a Entry) -> (&'a str, Option<&'a str>) {
        (self.source.map_or("", |source| source.read(entry)), self.label.as_ref().and_then(|key| entry.label(key)))
    }
}

/// The hash of the subscribed values, and a unique number.
type Key = (u64, u64);

#[derive(Default)]
pub struct WatchNotifier {
    indexes: BTreeMap<Arc<Index>, BTreeMap<Key, Arc<Subscription>>>,
    hasher: RandomState,
    last_id: u64,
}

impl WatchNotifier {
    /// Subscribes to the objects of a topic that have `label`, a key and a value.
    pub fn subscribe(&mut self, topic: &Topic, label: Option<(&str, &str)>) -> Arc<Subscription> {
        let index = Index { source: topic.source, label: label.map(|(key, _)| key.into()) };
        let index = match self.indexes.get_key_value(&index) {
            Some((shared, _)) => shared.clone(),
            None if label.is_some() && self.indexes.len() >= MAX_INDEXES => return self.subscribe(topic, None),
            None => Arc::new(index),
        };
        self.last_id += 1;
        let key = (self.hash((&topic.value, label.map(|(_, value)| value))), self.last_id);
        let subscription = Arc::new(Subscription { index, key, cursor: NOT_NOTIFIED.into(), notified: Notify::new() });
        self.indexes.entry(subscription.index.clone()).or_default().insert(key, subscription.clone());
        subscription
    }

    pub fn remove(&mut self, subscription: &Subscription) {
        let Some(subscriptions) = self.indexes.get_mut(&subscription.index) else { return };
        subscriptions.remove(&subscription.key);
        if subscriptions.is_empty() {
            self.indexes.remove(&subscription.index);
        }
    }

    /// Notifies the subscribers of the event at `cursor` in the ring.
    pub fn notify(&self, event: &Event, cursor: u64) {
        for (index, subscriptions) in &self.indexes {
            let after = index.values(&event.entry);
            let before = event.previous.as_deref().map(|entry| index.values(entry)).filter(|before| *before != after);
            for hash in before.into_iter().chain([after]).map(|values| self.hash(values)) {
                subscriptions.range((hash, 0)..=(hash, u64::MAX)).for_each(|(_, found)| found.notify(cursor));
            }
        }
    }

    /// Wakes every watcher, after the cache was replaced or retired.
    pub fn wake_all(&self) {
        self.indexes.values().flat_map(BTreeMap::values).for_each(|subscription| subscription.notified.notify_one());
    }

    fn hash(&self, values: (&str, Option<&str>)) -> u64 {
        self.hasher.hash_one(values)
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::http::query::Query;
    use apiserver_model::object::{self, EventType};
    use serde_json::json;

    use super::*;
    use crate::cache::Selection;

    #[test]
    fn a_label_watch_is_notified_when_an_object_has_or_had_the_label() {
        let (catalog, mut notifier) = (Catalog::builtin(), WatchNotifier::default());
        let kind = catalog.find("", "v1", "pods").expect("built in");
        let [before, after] = ["old", "new"].map(|app| {
            let stored = object::encode(&json!({"metadata": {"labels": {"app": app}}}));
            Arc::new(Entry::decode(kind, EventType::Added, "a/p", &stored, 1).expect("JSON").0)
        });
        let event = Event::new(EventType::Modified, after, Some(before), 2, bytes::Bytes::new());
        let mut subscriptions = Vec::new();
        let mut is_notified = |namespace: &str, labels: &str| {
            let query = Query::parse(&format!("labelSelector={labels}"));
            let selection = Selection::parse(&kind.row, namespace, &query).expect("valid");
            let subscription = notifier.subscribe(&selection.watch_topic(), selection.required_label());
            notifier.notify(&event, 0);
            subscriptions.push(subscription.clone());
            !subscription.has_no_notification()
        };
        for labels in ["app=old", "app==new", "app", "app!=x", "app%20in%20(a,new)", "app%20notin%20(x)"] {
            assert_eq!(["", "a", "b"].map(|namespace| is_notified(namespace, labels)), [true, true, false], "{labels}");
        }
        assert!(!is_notified("a", "app=x") && !is_notified("", "tier="));
        assert!((0..MAX_INDEXES).any(|n| is_notified("", &format!("key{n}=x"))), "the number of indexes is limited");
        subscriptions.iter().for_each(|subscription| notifier.remove(subscription));
        assert!(notifier.indexes.is_empty());
    }
}
