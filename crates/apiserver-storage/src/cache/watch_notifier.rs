//! Who is woken by an event. Every kubelet watches the pods of its node and single Secrets: to wake all watchers of a resource
//! for each change would make a write cost as much as the cluster is large.
//!
//! A watcher subscribes to one value that all its objects have, if there is one. An event notifies those under the values
//! that its object has or had.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use super::Event;
use super::selection::Source;

const SILENT: u64 = u64::MAX;

/// Objects that have this value there; all of them without a source.
#[derive(Clone, Debug, Default)]
pub struct Topic {
    pub source: Option<Source>,
    pub value: String,
}

pub struct Subscription {
    topic: Topic,
    id: u64,
    /// The first event of the ring that may be news. What came between the last look and this one may well be gone.
    cursor: AtomicU64,
    pub notified: Notify,
}

impl Subscription {
    pub fn notify(&self, cursor: u64) {
        if self.cursor.fetch_min(cursor, Ordering::AcqRel) == SILENT {
            self.notified.notify_one();
        }
    }

    /// Where there is news; it is silent afterwards.
    pub fn take(&self) -> Option<u64> {
        Some(self.cursor.swap(SILENT, Ordering::AcqRel)).filter(|cursor| *cursor != SILENT)
    }

    pub fn is_silent(&self) -> bool {
        self.cursor.load(Ordering::Acquire) == SILENT
    }
}

type ByValue = HashMap<String, BTreeMap<u64, Arc<Subscription>>>;

#[derive(Default)]
pub struct WatchNotifier {
    by_source: BTreeMap<Option<Source>, ByValue>,
    last_id: u64,
}

impl WatchNotifier {
    pub fn subscribe(&mut self, topic: Topic) -> Arc<Subscription> {
        self.last_id += 1;
        let beside = self.by_source.entry(topic.source).or_default().entry(topic.value.clone()).or_default();
        let subscription =
            Arc::new(Subscription { topic, id: self.last_id, cursor: AtomicU64::new(SILENT), notified: Notify::new() });
        beside.insert(subscription.id, subscription.clone());
        subscription
    }

    pub fn remove(&mut self, subscription: &Subscription) {
        let Some(by_value) = self.by_source.get_mut(&subscription.topic.source) else { return };
        let Some(beside) = by_value.get_mut(&subscription.topic.value) else { return };
        beside.remove(&subscription.id);
        if beside.is_empty() {
            by_value.remove(&subscription.topic.value);
        }
    }

    /// For the event at this place of the ring.
    pub fn notify(&self, event: &Event, cursor: u64) {
        for (source, by_value) in &self.by_source {
            let value = |entry| source.map_or("", |source| source.read(entry));
            let now = value(&event.entry);
            let before = event.previous.as_deref().map(value).filter(|before| *before != now);
            let concerned = before.into_iter().chain([now]).filter_map(|value| by_value.get(value));
            concerned.flat_map(BTreeMap::values).for_each(|subscription| subscription.notify(cursor));
        }
    }

    /// For what befalls the whole cache.
    pub fn wake_all(&self) {
        let all = self.by_source.values().flat_map(HashMap::values).flat_map(BTreeMap::values);
        all.for_each(|subscription| subscription.notified.notify_one());
    }
}
