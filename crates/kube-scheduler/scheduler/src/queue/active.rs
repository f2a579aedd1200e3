//! The active queue. It is grouped by namespace, so that all pods of one namespace can be skipped in one step.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

/// The rank, the time of entry, and a unique serial number.
pub type ActiveKey = (Reverse<i64>, Instant, u64);

#[derive(Debug, Default)]
pub struct ActiveQueue {
    /// The pod UIDs of each namespace that has any.
    by_namespace: HashMap<Box<str>, BTreeMap<ActiveKey, Box<str>>>,
    /// The first pod of each namespace.
    heads: BTreeMap<ActiveKey, Box<str>>,
    count: usize,
}

impl ActiveQueue {
    pub fn insert(&mut self, namespace: &str, key: ActiveKey, uid: &str) {
        self.update_namespace(namespace, |pods| drop(pods.insert(key, uid.into())));
    }

    pub fn remove(&mut self, namespace: &str, key: ActiveKey) {
        self.update_namespace(namespace, |pods| drop(pods.remove(&key)));
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the UID of each namespace's first pod, in queue order.
    pub fn first_per_namespace(&self) -> impl Iterator<Item = &str> {
        self.heads.values().map(|uid| &**uid)
    }

    fn update_namespace(&mut self, namespace: &str, change: impl FnOnce(&mut BTreeMap<ActiveKey, Box<str>>)) {
        let pods = self.by_namespace.entry(namespace.into()).or_default();
        if let Some((key, _)) = pods.first_key_value() {
            self.heads.remove(key);
        }
        self.count -= pods.len();
        change(pods);
        self.count += pods.len();
        match pods.first_key_value() {
            Some((key, uid)) => drop(self.heads.insert(*key, uid.clone())),
            None => drop(self.by_namespace.remove(namespace)),
        }
    }
}
