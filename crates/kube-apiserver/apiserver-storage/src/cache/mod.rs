//! The watch cache: the encoded objects of one resource, each with a few parsed fields, and its recent events.
//!
//! A LIST clones pointers under a read lock and streams the bytes afterwards; a WATCH is a cursor into the ring of
//! events, so a watcher holds no buffer of its own and one that falls behind the ring is ended.

mod by_node;
pub mod caches;
mod corrupt_objects;
mod custom_resources;
mod dedicated_feed;
pub mod encodings;
mod entry;
mod feed;
mod items;
mod loader;
mod namespace_fence;
mod outline;
mod pages;
mod reconnect;
mod reflector;
mod relay;
mod replay;
mod resource_store;
mod retention;
mod ring;
pub mod selection;
mod slot;
mod sweep;
mod watch_notifier;
mod watcher;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use apiserver_model::catalog::Kind;
use apiserver_model::object::{self, EventType};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use self::by_node::ByNode;
use self::corrupt_objects::ListedObjects;
use self::ring::Ring;
use self::slot::{Slot, SlotPacker};
use self::watch_notifier::WatchNotifier;
use crate::store::Change;

pub use self::caches::Caches;
pub use self::entry::{Entry, Event, message_frame};
pub use self::feed::Feed;
pub use self::items::{CachedObjectRef, Items};
pub use self::pages::Snapshot;
pub use self::resource_store::ResourceStore;
pub use self::selection::Selection;
pub use self::slot::Detail;
pub use self::watcher::{Start, WatchLost, Watcher};

/// Receives each event of the store watch, before its revision counts as reached. It must not block.
pub(crate) type Observer = Box<dyn Fn(&Arc<Kind>, &Arc<Event>) + Send + Sync>;

pub struct Cache {
    pub kind: Arc<Kind>,
    state: RwLock<State>,
    /// Wakes watchers. Code that needs both locks takes `state` first.
    notifier: Mutex<WatchNotifier>,
    /// Counts applied batches, for the server's own loops.
    changed: watch::Sender<u64>,
    /// The newest revision of this resource that this server itself has written.
    written: AtomicU64,
    /// Set once the kind is removed or has another cache, so no more events will arrive.
    retired: AtomicBool,
    /// Keeps events from expiring by age. Each watch without bookmarks holds a clone, and sets the flag when it starts.
    history_hold: Arc<AtomicBool>,
}

#[derive(Default)]
struct State {
    objects: BTreeSet<Slot>,
    packer: SlotPacker,
    /// The last key that the incremental compression in `sweep` has visited.
    last_swept_key: String,
    by_node: ByNode,
    /// The keys of unreadable objects.
    corrupt: BTreeSet<String>,
    ring: Ring,
    /// The number of remaining ticks during which events do not expire by age.
    held_ticks: usize,
    /// The revision of the last change of this resource, or of its last list.
    revision: u64,
    /// The revision of the last list from the store. All changes up to it are included.
    loaded: u64,
    /// Incremented when the contents are replaced, which invalidates the cursors of older epochs.
    epoch: u64,
}

impl Cache {
    pub fn new(kind: Arc<Kind>) -> Self {
        Self {
            state: RwLock::new(State { by_node: ByNode::new(&kind.row), ..State::default() }),
            kind,
            notifier: Mutex::default(),
            changed: watch::Sender::new(0),
            written: AtomicU64::new(0),
            retired: AtomicBool::new(false),
            history_hold: Arc::default(),
        }
    }

    /// Ends the watches.
    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
        self.notifier.lock().wake_all();
        self.changed.send_modify(|n| *n += 1);
    }

    /// Returns whether the cache was replaced or removed because its CRD changed.
    pub fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    /// `key` is `namespace/name`, or the name alone.
    pub fn get(&self, key: &str) -> Option<Arc<Entry>> {
        self.state.read().objects.get(key).map(|slot| slot.entry(&self.kind))
    }

    pub fn len(&self) -> usize {
        self.state.read().objects.len()
    }

    pub fn is_empty(&self) -> bool {
        let state = self.state.read();
        state.objects.is_empty() && state.corrupt.is_empty()
    }

    pub(super) fn last_written_revision(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Returns the revision of the last change of this resource.
    pub fn revision(&self) -> u64 {
        self.state.read().revision
    }

    /// Returns a receiver that is notified when any object of this resource changes.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Waits until an object no longer has `revision`. With `None`, waits until it exists.
    pub async fn until_changed(&self, key: &str, revision: Option<u64>) {
        let mut changed = self.subscribe();
        while self.get(key).map(|entry| entry.revision) == revision {
            changed.changed().await.expect("the sender is this cache's");
        }
    }

    pub fn all(&self) -> Vec<Arc<Entry>> {
        self.state.read().objects.iter().map(|slot| slot.entry(&self.kind)).collect()
    }

    /// Like [`Self::all`], without unpacking any object.
    pub fn handles(&self) -> Vec<CachedObjectRef> {
        self.state.read().objects.iter().map(|slot| CachedObjectRef::new(&self.kind, slot.clone())).collect()
    }

    /// Returns the objects written or deleted after `revision`, or `None` if the ring does not reach back that far.
    pub fn changed_since(&self, revision: u64) -> Option<Vec<Arc<Entry>>> {
        let ring = &self.state.read().ring;
        let events = ring.after(revision).map(|record| record.clone().into_event(&self.kind));
        (revision >= ring.floor_revision()).then(|| events.map(|event| event.entry.clone()).collect())
    }

    /// Returns all objects in a namespace, or in all namespaces if `namespace` is empty.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<Entry>> {
        self.snapshot(&Selection::in_namespace(namespace), None, 0).items.into_vec()
    }

    /// Returns at most `limit` (0: all) selected objects, in key order, starting after the key `after`.
    pub fn snapshot(&self, selection: &Selection, after: Option<&str>, limit: usize) -> Snapshot {
        let state = self.state.read();
        let revision = state.revision;
        pages::read_page(&self.kind, state, selection, after, limit, revision)
    }

    /// Like [`Self::snapshot`], at a past revision. Returns `None` if the ring no longer reaches back to it.
    pub fn snapshot_at(
        &self,
        selection: &Selection,
        after: Option<&str>,
        limit: usize,
        revision: u64,
    ) -> Option<Snapshot> {
        let state = self.state.read();
        let is_kept = revision >= state.ring.floor_revision();
        is_kept.then(|| pages::read_page(&self.kind, state, selection, after, limit, revision))
    }

    /// Waits until the ring no longer reaches back to `revision`, checking once per `period`. Until then, a list at
    /// that revision keeps no object alive that the cache does not.
    pub async fn until_evicted(self: Arc<Self>, revision: u64, period: Duration) {
        loop {
            tokio::time::sleep(period).await;
            if self.is_retired() || self.state.read().ring.floor_revision() > revision {
                return;
            }
        }
    }

    /// Evicts the large events that the ring keeps beyond its byte limit.
    pub fn enforce_byte_limit(&self) {
        let state = &mut *self.state.write();
        state.ring.enforce_byte_limit(state.objects_for_ring_size(&self.kind));
    }

    /// Replaces the contents with a snapshot taken at `revision`. Open watches expire.
    pub fn replace_contents(&self, contents: impl Into<ListedObjects>, revision: u64) {
        let (ListedObjects { slots, corrupt, .. }, mut state) = (contents.into(), self.state.write());
        state.by_node = ByNode::new(&self.kind.row);
        for slot in &slots {
            state.by_node.insert(slot);
        }
        (state.objects, state.corrupt) = (slots.into_iter().collect(), corrupt);
        state.loaded = revision;
        state.clear_history(revision);
        drop(state);
        self.notifier.lock().wake_all();
        self.changed.send_modify(|n| *n += 1);
    }

    /// Applies the changes that another cache of the same objects has seen since this one was listed. Returns false if
    /// its ring has lost some of them, or has an object that differs from the stored one.
    pub(super) fn copy_changes_from(&self, other: &Self) -> bool {
        let (revision, other) = (self.revision(), other.state.read());
        let change = |event: Arc<Event>| {
            let is_put = event.event_type != EventType::Deleted;
            let value = is_put.then(|| object::encode(&event.entry.value()));
            let change = RawChange { key: event.entry.key.to_string(), revision: event.revision, value };
            (!is_put || !event.entry.is_outdated).then_some(change)
        };
        let changes: Option<Vec<RawChange>> =
            other.ring.after(revision).map(|record| change(record.clone().into_event(&self.kind))).collect();
        changes.filter(|_| other.ring.floor_revision() <= revision).map(|changes| self.apply(changes)).is_some()
    }

    /// Applies changes from the store in order. All changes of one revision become visible together.
    pub(crate) fn apply(&self, changes: Vec<RawChange>) {
        self.apply_observed(changes, None);
    }

    /// Like [`Self::apply`], and passes the resulting events to `observer`.
    fn apply_observed(&self, changes: Vec<RawChange>, observer: Option<&Observer>) {
        let (mut state, mut events) = (self.state.write(), Vec::with_capacity(changes.len()));
        let began = state.epoch;
        for change in changes {
            let epoch = state.epoch;
            let event = state.apply(&self.kind, change);
            if state.epoch != epoch {
                events.clear();
            } else if let Some(event) = event {
                events.push((state.ring.next_sequence() - 1, event));
            }
        }
        let are_all_lost = state.epoch != began;
        // Unlock first, so that woken watchers can read at once. The feed advances its revision only after this
        // returns.
        drop(state);
        let notifier = self.notifier.lock();
        if are_all_lost {
            notifier.wake_all();
        }
        events.iter().for_each(|(cursor, event)| notifier.notify(event, *cursor));
        self.changed.send_modify(|n| *n += 1);
        drop(notifier);
        if let Some(observer) = observer {
            events.iter().for_each(|(_, event)| observer(&self.kind, event));
        }
    }
}

/// A change of one key, relative to the resource's prefix.
pub(crate) struct RawChange {
    pub key: String,
    pub revision: u64,
    /// The new value, or `None` if the key was deleted.
    pub value: Option<Vec<u8>>,
}

impl RawChange {
    fn new(key: String, change: Change) -> Self {
        let revision = change.revision();
        Self { key, revision, value: if let Change::Put(stored) = change { Some(stored.value) } else { None } }
    }
}

impl State {
    /// Returns the number of objects that the ring is sized for. Events are numerous, and rarely listed in full.
    fn objects_for_ring_size(&self, kind: &Kind) -> usize {
        if slot::is_events(kind) { self.objects.len() / 8 } else { self.objects.len() }
    }

    /// Adds an applied change to the ring. For a deletion, `object` is the last version.
    fn record(&mut self, kind: &Kind, event: Event, object: Slot, previous: Option<Slot>) -> Arc<Event> {
        let (event, objects) = (Arc::new(event), self.objects_for_ring_size(kind));
        self.revision = event.revision;
        if slot::is_events(kind) || object.is_large() || previous.as_ref().is_some_and(Slot::is_large) {
            self.ring.push_packed(event.clone(), object, previous, objects);
        } else {
            self.ring.push(event.clone(), objects);
        }
        event
    }

    fn put(&mut self, slot: Slot) {
        if let Some(replaced) = self.objects.replace(slot.clone()) {
            self.by_node.remove(&replaced);
        }
        self.by_node.insert(&slot);
    }

    fn remove(&mut self, key: &str) {
        if let Some(slot) = self.objects.take(key) {
            self.by_node.remove(&slot);
        }
    }

    fn apply(&mut self, kind: &Kind, change: RawChange) -> Option<Arc<Event>> {
        if change.revision <= self.loaded {
            return None;
        }
        if self.corrupt.remove(&change.key) {
            self.clear_history(change.revision);
        }
        let previous = self.objects.get(change.key.as_str()).cloned();
        let Some(value) = change.value else {
            let previous = previous?;
            self.remove(&change.key);
            let event = Event::deleted(previous.entry(kind), change.revision);
            return Some(self.record(kind, event, previous.clone(), Some(previous)));
        };
        let event_type = if previous.is_some() { EventType::Modified } else { EventType::Added };
        let (entry, frame) = match Entry::decode(kind, event_type, &change.key, &value, change.revision) {
            Ok(decoded) => decoded,
            Err(error) => {
                tracing::error!(kind.storage_path, key = change.key, %error, "failed to decode object stored in etcd");
                // A cluster-wide policy object stays in effect in its last readable state.
                if !kind.is_critical() {
                    self.remove(&change.key);
                }
                self.corrupt.insert(change.key);
                self.clear_history(change.revision);
                return None;
            }
        };
        let entry = Arc::new(entry);
        let packed =
            if slot::is_events(kind) { self.packer.pack(kind, &entry) } else { slot::pack_large(kind, &entry) };
        let object = packed.unwrap_or_else(|| Slot::Decoded(entry.clone()));
        self.put(object.clone());
        self.compress_next_objects(kind);
        let event =
            Event::new(event_type, entry, previous.as_ref().map(|slot| slot.entry(kind)), change.revision, frame);
        Some(self.record(kind, event, object, previous))
    }
}

#[cfg(test)]
mod large_tests;
#[cfg(test)]
mod tests;
