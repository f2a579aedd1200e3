//! An in-memory store for unit tests. It keeps only the newest revision.

use std::collections::BTreeMap;

use super::{Page, Precondition, StoredValue, Written};

#[derive(Default)]
pub(crate) struct MemoryStore {
    keys: BTreeMap<String, StoredValue>,
    revision: u64,
}

impl MemoryStore {
    pub fn revision(&self) -> u64 {
        self.revision.max(1)
    }

    pub fn get(&self, key: &str) -> Option<StoredValue> {
        self.keys.get(key).cloned()
    }

    pub fn page(&self, prefix: &str, start: &str, limit: usize) -> Page {
        let range = self.keys.values().filter(|stored| stored.key.starts_with(prefix) && *stored.key >= *start);
        let (count, items) = (range.clone().count(), range.take(limit).cloned().collect());
        Page { items, more: count > limit, revision: self.revision(), count: count as u64 }
    }

    /// Writes a key, or deletes it if `value` is `None`.
    pub fn swap(&mut self, key: &str, precondition: Precondition<'_>, value: Option<&[u8]>) -> Written {
        let holds = |(key, at): (&str, u64)| self.keys.get(key).map_or(0, |stored| stored.revision) == at;
        if !holds((key, precondition.at)) || !precondition.guard.is_none_or(holds) {
            return Written::Conflict(self.get(key));
        }
        self.revision += 1;
        match value.map(<[u8]>::to_vec) {
            Some(value) => {
                let stored = StoredValue { key: key.to_owned(), value, revision: self.revision, is_stale: false };
                self.keys.insert(key.to_owned(), stored)
            }
            None => self.keys.remove(key),
        };
        Written::At(self.revision)
    }
}
