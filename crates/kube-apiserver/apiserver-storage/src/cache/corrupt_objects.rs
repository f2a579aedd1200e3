//! Stored objects that cannot be read. Such an object grants no permissions, but does not count as absent either: reads
//! that could include it fail, and all others are served.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::ApiError;
use apiserver_model::catalog::Kind;
use apiserver_model::object::EventType;

use super::ring::Ring;
use super::slot::{self, Slot, SlotPacker};
use super::{Cache, Entry, Selection, State};
use crate::store::StoredValue;

/// The objects of one resource, as they were listed from the store.
#[derive(Default)]
pub struct ListedObjects {
    pub(super) slots: Vec<Slot>,
    pub(super) corrupt: BTreeSet<String>,
    packer: SlotPacker,
    /// The number of objects in the whole resource, if known.
    total: usize,
}

impl From<Vec<Arc<Entry>>> for ListedObjects {
    fn from(entries: Vec<Arc<Entry>>) -> Self {
        Self { slots: entries.into_iter().map(Slot::Decoded).collect(), ..Self::default() }
    }
}

impl ListedObjects {
    /// Creates an empty page of a resource with `total` objects.
    pub(super) fn page_of(total: usize) -> Self {
        Self { total, ..Self::default() }
    }

    pub(super) fn append(&mut self, mut other: Self) {
        self.slots.append(&mut other.slots);
        self.corrupt.append(&mut other.corrupt);
    }

    pub(super) fn add(&mut self, kind: &Kind, key: &str, stored: &StoredValue) {
        match Entry::decode(kind, EventType::Added, key, &stored.value, stored.revision) {
            Ok((entry, _)) => {
                let entry = Arc::new(entry);
                let is_packed = slot::is_packed(kind, self.total.max(self.slots.len()));
                let packed = if is_packed { self.packer.pack(kind, &entry) } else { slot::pack_large(kind, &entry) };
                self.slots.push(packed.unwrap_or(Slot::Decoded(entry)));
            }
            Err(error) => {
                tracing::error!(key = stored.key, %error, "failed to decode object stored in etcd");
                self.corrupt.insert(key.to_owned());
            }
        }
    }
}

impl State {
    /// Makes watchers relist, because no event can report that an object has become unreadable or readable.
    pub(super) fn clear_history(&mut self, revision: u64) {
        (self.ring, self.revision) = (Ring::starting_at(revision), revision);
        self.epoch += 1;
    }
}

impl Cache {
    /// Ends all open watches with 410.
    pub(super) fn expire_watches(&self) {
        let mut state = self.state.write();
        let revision = state.revision;
        state.clear_history(revision);
        drop(state);
        self.notifier.lock().wake_all();
    }

    pub(super) fn is_unreadable(&self, key: &str) -> bool {
        self.state.read().corrupt.contains(key)
    }

    /// Returns the first `limit` keys of unreadable objects that the selection could include.
    pub fn corrupt_keys(&self, selection: &Selection, limit: usize) -> Vec<String> {
        self.state.read().corrupt.iter().filter(|key| selection.may_select(key)).take(limit).cloned().collect()
    }

    /// Returns the result of `read`, or an error if `concerns` accepts the key of an unreadable object.
    pub fn read_checked<T>(&self, concerns: impl Fn(&str) -> bool, read: impl Fn() -> T) -> Result<T, ApiError> {
        loop {
            let state = self.state.read();
            if let Some(key) = state.corrupt.iter().find(|key| concerns(key)) {
                return Err(self.kind.unreadable_error(key));
            }
            let epoch = state.epoch;
            drop(state);
            let found = read();
            if self.state.read().epoch == epoch {
                return Ok(found);
            }
        }
    }

    /// Like [`Cache::get`], but fails if the object is unreadable instead of reporting it as absent.
    pub fn find(&self, key: &str) -> Result<Option<Arc<Entry>>, ApiError> {
        self.read_checked(|corrupt_key| corrupt_key == key, || self.get(key))
    }

    /// Like [`Cache::in_namespace`], but fails if an object is unreadable. For callers that would allow more without
    /// it.
    pub fn in_namespace_checked(&self, namespace: &str) -> Result<Vec<Arc<Entry>>, ApiError> {
        self.read_checked(|key| Selection::in_namespace(namespace).may_select(key), || self.in_namespace(namespace))
    }
}
