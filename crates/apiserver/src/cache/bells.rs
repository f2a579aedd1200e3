//! Who is woken by an event. Every kubelet watches the pods of its node and single Secrets: to wake all watchers of a resource
//! for each change would make a write cost as much as the cluster is large.
//!
//! A watcher hangs its bell under one value that all its objects have, if there is one. An event rings those under the values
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

pub struct Bell {
    topic: Topic,
    id: u64,
    /// The first event of the ring that may be news. What came between the last look and this one may well be gone.
    cursor: AtomicU64,
    pub rung: Notify,
}

impl Bell {
    pub fn ring(&self, cursor: u64) {
        if self.cursor.fetch_min(cursor, Ordering::AcqRel) == SILENT {
            self.rung.notify_one();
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

type ByValue = HashMap<String, BTreeMap<u64, Arc<Bell>>>;

#[derive(Default)]
pub struct Bells {
    by_source: BTreeMap<Option<Source>, ByValue>,
    last_id: u64,
}

impl Bells {
    pub fn hang(&mut self, topic: Topic) -> Arc<Bell> {
        self.last_id += 1;
        let beside = self.by_source.entry(topic.source).or_default().entry(topic.value.clone()).or_default();
        let bell = Arc::new(Bell { topic, id: self.last_id, cursor: AtomicU64::new(SILENT), rung: Notify::new() });
        beside.insert(bell.id, bell.clone());
        bell
    }

    pub fn remove(&mut self, bell: &Bell) {
        let Some(by_value) = self.by_source.get_mut(&bell.topic.source) else { return };
        let Some(beside) = by_value.get_mut(&bell.topic.value) else { return };
        beside.remove(&bell.id);
        if beside.is_empty() {
            by_value.remove(&bell.topic.value);
        }
    }

    /// For the event at this place of the ring.
    pub fn ring(&self, event: &Event, cursor: u64) {
        for (source, by_value) in &self.by_source {
            let value = |entry| source.map_or("", |source| source.read(entry));
            let now = value(&event.entry);
            let before = event.previous.as_deref().map(value).filter(|before| *before != now);
            let concerned = before.into_iter().chain([now]).filter_map(|value| by_value.get(value));
            concerned.flat_map(BTreeMap::values).for_each(|bell| bell.ring(cursor));
        }
    }

    /// For what befalls the whole cache.
    pub fn wake_all(&self) {
        let all = self.by_source.values().flat_map(HashMap::values).flat_map(BTreeMap::values);
        all.for_each(|bell| bell.rung.notify_one());
    }
}
