//! Notifies watch streams of changes. A change *marks* each affected watch with its revision, and wakes the watch's
//! stream, whose task then reads the history from that revision.
//!
//! There is no queue of events. The number of marks is bounded by the number of watches, a slow stream delays no other,
//! and no event can be dropped.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicI64, AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};

use mvcc::{KeyRange, Registry, Transaction};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::server::ConnectionId;

/// The watches of one gRPC stream that have unread events.
#[derive(Debug, Default)]
pub struct Stream {
    connection: ConnectionId,
    /// The first unread revision of each watch that has something to read.
    marked: Mutex<BTreeMap<i64, i64>>,
    notify: Notify,
}

impl Stream {
    pub fn new(connection: ConnectionId) -> Stream {
        Stream { connection, ..Stream::default() }
    }

    pub fn mark_unread(&self, watch: i64, revision: i64) {
        if self.record_unread(watch, revision) {
            self.notify.notify_one();
        }
    }

    /// Returns true if the stream had no unread events before, in which case the caller must wake it.
    fn record_unread(&self, watch: i64, revision: i64) -> bool {
        let mut marked = self.marked.lock();
        let first = marked.is_empty();
        let mark = marked.entry(watch).or_insert(revision);
        *mark = revision.min(*mark);
        first
    }

    pub async fn wait_for_unread(&self) {
        self.notify.notified().await;
    }

    pub fn take_unread(&self) -> BTreeMap<i64, i64> {
        std::mem::take(&mut *self.marked.lock())
    }
}

#[derive(Debug, Clone)]
struct Watcher {
    stream: Arc<Stream>,
    watch: i64,
}

/// Orders by the stream's address and the watch ID, which do not change.
impl Ord for Watcher {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |watcher: &Watcher| (Arc::as_ptr(&watcher.stream), watcher.watch);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Watcher {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Watcher {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Watcher {}

#[derive(Debug)]
pub struct WatchHub {
    registry: Mutex<Registry<Watcher>>,
    published: AtomicI64,
    watchers: AtomicUsize,
    streams: AtomicUsize,
    /// Limits concurrent history scans to half of the CPUs.
    scan_permits: Semaphore,
}

impl WatchHub {
    pub fn new(revision: i64) -> WatchHub {
        let scan_permits = std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2));
        WatchHub {
            registry: Mutex::default(),
            published: AtomicI64::new(revision),
            watchers: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            scan_permits: Semaphore::new(scan_permits),
        }
    }

    pub fn register(&self, range: KeyRange, stream: &Arc<Stream>, watch: i64) {
        let stream = stream.clone();
        self.registry.lock().insert(range, Watcher { stream, watch });
        self.watchers.fetch_add(1, Relaxed);
    }

    pub fn unregister(&self, range: &KeyRange, stream: &Arc<Stream>, watch: i64) {
        let stream = stream.clone();
        self.registry.lock().remove(range, &Watcher { stream, watch });
        self.watchers.fetch_sub(1, Relaxed);
    }

    /// Marks the affected watches as having unread events, and returns their streams for the caller to wake. Called in
    /// log order, after the changes were applied to the state.
    pub fn publish(&self, transactions: &[Transaction], revision: i64) -> PendingWakeups {
        let registry = self.registry.lock();
        let events = transactions.iter().flat_map(|t| t.events().iter().map(|event| (&event.kv.key, t.revision())));
        let wakeups =
            mark_watchers_unread(events.flat_map(|(key, at)| registry.watching(key).map(move |watcher| (watcher, at))));
        self.published.store(revision, Release);
        PendingWakeups(wakeups)
    }

    /// Marks every watch after a snapshot has advanced the state to `revision`, because the changed keys are unknown.
    pub fn mark_all_unread(&self, revision: i64) {
        let registry = self.registry.lock();
        let from = self.published_revision() + 1;
        let wakeups = mark_watchers_unread(registry.all().map(|watcher| (watcher, from)));
        self.published.store(revision, Release);
        drop(registry);
        PendingWakeups(wakeups).wake();
    }

    /// Returns the revision up to which all affected watches have been notified.
    pub fn published_revision(&self) -> i64 {
        self.published.load(Acquire)
    }

    pub async fn scan_permit(&self) -> SemaphorePermit<'_> {
        self.scan_permits.acquire().await.expect("it is never closed")
    }

    pub fn stream_opened(&self) {
        self.streams.fetch_add(1, Relaxed);
    }

    pub fn stream_closed(&self) {
        self.streams.fetch_sub(1, Relaxed);
    }

    pub fn watchers(&self) -> usize {
        self.watchers.load(Relaxed)
    }

    pub fn streams(&self) -> usize {
        self.streams.load(Relaxed)
    }
}

/// Returns the streams that must be woken.
fn mark_watchers_unread<'a>(watchers: impl Iterator<Item = (&'a Watcher, i64)>) -> Vec<Arc<Stream>> {
    let wakeups = watchers.filter(|(watcher, revision)| watcher.stream.record_unread(watcher.watch, *revision));
    wakeups.map(|(watcher, _)| watcher.stream.clone()).collect()
}

/// Streams that have new unread events and have not been woken yet.
#[must_use = "the streams are not woken until `wake` is called"]
pub struct PendingWakeups(Vec<Arc<Stream>>);

impl PendingWakeups {
    /// Wakes the streams grouped by connection, so that their responses share a write.
    pub fn wake(mut self) {
        self.0.sort_by_key(|stream| stream.connection);
        for stream in self.0 {
            stream.notify.notify_one();
        }
    }
}
