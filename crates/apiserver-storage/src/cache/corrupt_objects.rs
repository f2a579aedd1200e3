//! Objects that are in the store and cannot be read. Such a one grants nothing any more, and is not taken for absent either:
//! whoever asks for something that it may be a part of gets an error, and all others are served.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::ApiError;
use apiserver_model::catalog::Kind;
use apiserver_model::object::EventType;
use packed::Packer;

use super::ring::Ring;
use super::slot::Slot;
use super::{Cache, Entry, Selection, State};
use crate::store::{Error, Store, Stored};

/// All of one resource, as it is read from the store.
#[derive(Default)]
pub struct Contents {
    pub(super) slots: Vec<Slot>,
    pub(super) corrupt: BTreeSet<String>,
    packer: Packer,
}

impl From<Vec<Arc<Entry>>> for Contents {
    fn from(entries: Vec<Arc<Entry>>) -> Self {
        Self { slots: entries.into_iter().map(Slot::Decoded).collect(), ..Self::default() }
    }
}

impl Contents {
    pub(super) fn add(&mut self, kind: &Kind, key: &str, stored: &Stored) {
        match Entry::decode(kind, EventType::Added, key, &stored.value, stored.revision) {
            Ok((entry, _)) => self.slots.push(Slot::new(kind, Arc::new(entry), &stored.value, &mut self.packer)),
            Err(error) => {
                tracing::error!(key = stored.key, %error, "failed to decode object stored in etcd");
                self.corrupt.insert(key.to_owned());
            }
        }
    }
}

impl State {
    /// No event can tell that a hole has come or gone: watchers have to list again.
    pub(super) fn forget_history(&mut self, revision: u64) {
        (self.ring, self.revision) = (Ring::starting_at(revision), revision);
        self.epoch += 1;
    }
}

impl Cache {
    /// Replaces the contents with the store's. No watch events may be applied meanwhile.
    pub(super) async fn relist(&self, store: &Store) -> Result<(), Error> {
        let prefix = format!("{}/{}/", store.prefix(), self.kind.storage_path);
        let mut contents = Contents::default();
        let add = |stored: Stored| contents.add(&self.kind, &stored.key[prefix.len()..], &stored);
        let revision = store.scan(&prefix, add).await?;
        self.install(contents, revision);
        Ok(())
    }

    pub(super) fn is_unreadable(&self, key: &str) -> bool {
        self.state.read().corrupt.contains(key)
    }

    /// What `read` finds in this cache, unless an unreadable object's key `concerns` it.
    pub fn intact<T>(&self, concerns: impl Fn(&str) -> bool, read: impl Fn() -> T) -> Result<T, ApiError> {
        loop {
            let state = self.state.read();
            if let Some(key) = state.corrupt.iter().find(|key| concerns(key)) {
                return Err(self.kind.unreadable(key));
            }
            let epoch = state.epoch;
            drop(state);
            let found = read();
            if self.state.read().epoch == epoch {
                return Ok(found);
            }
        }
    }

    /// [`Cache::get`], for who would take a missing object for none.
    pub fn find(&self, key: &str) -> Result<Option<Arc<Entry>>, ApiError> {
        self.intact(|hole| hole == key, || self.get(key))
    }

    /// [`Cache::in_namespace`], for who would allow more if an object were missing.
    pub fn whole(&self, namespace: &str) -> Result<Vec<Arc<Entry>>, ApiError> {
        self.intact(|key| Selection::within(namespace).may_take(key), || self.in_namespace(namespace))
    }
}
