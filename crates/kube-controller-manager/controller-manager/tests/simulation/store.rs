//! The simulated API server's storage: the current objects, and a log of all changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::meta;
use jiff::Timestamp;
use serde_json::Value;
use tokio::sync::watch;

use crate::clock;
use crate::verbs::of;

/// The kind's index, the namespace and the name.
pub type Id = (usize, String, String);

/// One change. After a deletion, `new` is `None` and `old` is the object's last state.
pub struct Change {
    pub revision: u64,
    pub at: Timestamp,
    pub kind: usize,
    pub old: Option<Arc<Value>>,
    pub new: Option<Arc<Value>>,
}

impl Change {
    /// Returns the new object, if it is of this kind.
    pub fn written(&self, plural: &str) -> Option<&Value> {
        self.new.as_deref().filter(|_| self.kind == of(plural))
    }

    pub fn made(&self, plural: &str) -> Option<&Value> {
        self.written(plural).filter(|_| self.old.is_none())
    }

    pub fn removed(&self, plural: &str) -> Option<&Value> {
        self.old.as_deref().filter(|_| self.new.is_none() && self.kind == of(plural))
    }
}

fn id(kind: usize, object: &Value) -> Id {
    (kind, meta::namespace(object).to_owned(), meta::name(object).to_owned())
}

pub struct Store {
    objects: BTreeMap<Id, Arc<Value>>,
    pub log: Vec<Change>,
    revision: u64,
    /// The latest revision of each kind, so that a change wakes only that kind's watchers.
    newest: Vec<watch::Sender<u64>>,
}

impl Store {
    pub fn new(kinds: usize) -> Self {
        let newest = (0..kinds).map(|_| watch::Sender::new(1)).collect();
        Self { objects: BTreeMap::new(), log: Vec::new(), revision: 1, newest }
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns a receiver that is notified of every change to a kind.
    pub fn follow(&self, kind: usize) -> watch::Receiver<u64> {
        self.newest[kind].subscribe()
    }

    pub fn get(&self, kind: usize, namespace: &str, name: &str) -> Option<&Arc<Value>> {
        self.objects.get(&(kind, namespace.to_owned(), name.to_owned()))
    }

    pub fn list(&self, kind: usize) -> impl Iterator<Item = &Arc<Value>> {
        let range = (kind, String::new(), String::new())..(kind + 1, String::new(), String::new());
        self.objects.range(range).map(|(_, object)| object)
    }

    pub fn each(&self, plural: &str) -> impl Iterator<Item = &Value> + use<'_> {
        self.list(of(plural)).map(|object| &**object)
    }

    /// Finds an object in any namespace. `name` is a JSON value because it comes from another object.
    pub fn named(&self, plural: &str, name: &Value) -> Option<&Value> {
        self.each(plural).find(|object| *name == meta::name(object))
    }

    /// Replays the log and fails at the first change that `forbids` rejects. `forbids` gets the objects after that
    /// change, and all earlier changes.
    pub fn review(&self, forbids: fn(&Store, &Change, &[Change]) -> Option<String>) -> Result<(), String> {
        let mut then = Self::new(0);
        for (at, change) in self.log.iter().enumerate() {
            change.old.as_ref().map(|old| then.objects.remove(&id(change.kind, old)));
            then.objects.extend(change.new.clone().map(|new| (id(change.kind, &new), new)));
            if let Some(what) = forbids(&then, change, &self.log[..at]) {
                return Err(format!("at revision {}: {what}", change.revision));
            }
        }
        Ok(())
    }

    pub fn all(&self) -> impl Iterator<Item = (usize, &Arc<Value>)> {
        self.objects.iter().map(|((kind, ..), object)| (*kind, object))
    }

    pub fn put(&mut self, kind: usize, mut object: Value) -> Arc<Value> {
        let revision = self.revision + 1;
        meta::set_resource_version(&mut object, revision);
        let new = Arc::new(object);
        let old = self.objects.insert(id(kind, &new), new.clone());
        self.note(Change { revision, at: clock::now(), kind, old, new: Some(new.clone()) });
        new
    }

    /// Removes the object, and returns its last state with the revision of the deletion.
    pub fn remove(&mut self, kind: usize, mut last: Value) -> Arc<Value> {
        let revision = self.revision + 1;
        meta::set_resource_version(&mut last, revision);
        self.objects.remove(&id(kind, &last));
        let last = Arc::new(last);
        self.note(Change { revision, at: clock::now(), kind, old: Some(last.clone()), new: None });
        last
    }

    fn note(&mut self, change: Change) {
        self.revision = change.revision;
        self.newest[change.kind].send_replace(change.revision);
        self.log.push(change);
    }
}
