//! A cursor into one resource's events.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::ring::ValueHash;
use super::watch_notifier::Subscription;
use super::{Cache, Event, Items, Selection, pages};

/// The most events returned at once.
const MAX_BATCH: usize = 256;

/// Where a watch begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The current objects as `ADDED` events, then later changes.
    Now,
    /// The changes after a revision.
    After(u64),
}

/// The watcher has fallen behind: events that it has not seen were evicted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("too old resource version: {asked} ({oldest})")]
pub struct WatchLost {
    pub asked: u64,
    pub oldest: u64,
}

pub struct Watcher {
    cache: Arc<Cache>,
    /// Events before this cursor have been returned, or did not concern the watcher.
    cursor: u64,
    /// A value that every selected object has.
    value: Option<ValueHash>,
    epoch: u64,
    /// Events up to this revision are skipped, because the client has seen them.
    after: u64,
    /// The revision of the last returned event. The feed's revision reaches it slightly later.
    pub seen: u64,
    subscription: Arc<Subscription>,
    history_hold: Option<Arc<AtomicBool>>,
}

impl Watcher {
    /// Opens a watcher. Also returns the initial state, if `start` requests it, and its revision.
    pub fn open(cache: &Arc<Cache>, start: Start, selection: &Selection) -> Result<(Self, Items, u64), WatchLost> {
        let topic = selection.watch_topic();
        let value = ValueHash::of_topic(&topic);
        let state = cache.state.read();
        let (cursor, after) = match start {
            Start::Now => (state.ring.next_sequence(), 0),
            Start::After(revision) => {
                let lost = WatchLost { asked: revision, oldest: state.ring.floor_revision() };
                (state.ring.cursor_after(revision, value).ok_or(lost)?, revision)
            }
        };
        let (epoch, revision) = (state.epoch, state.revision);
        // A conversion webhook can change labels.
        let label = selection.required_label().filter(|_| cache.kind.converter.is_none());
        let subscription = cache.notifier.lock().subscribe(&topic, label);
        if cursor < state.ring.next_sequence() {
            subscription.notify(cursor);
        }
        let (initial, seen) = match start {
            Start::Now => (pages::read_page(&cache.kind, state, selection, None, 0, revision).items, revision),
            Start::After(_) => (Items::default(), 0),
        };
        let watcher =
            Self { cache: cache.clone(), cursor, value, epoch, after, seen, subscription, history_hold: None };
        Ok((watcher, initial, revision))
    }

    /// Keeps the resource's events from expiring by age. A client that gets no bookmarks needs this, because it resumes
    /// from the last object that it received, however old that is.
    pub fn hold_history(&mut self) {
        self.history_hold.insert(self.cache.history_hold.clone()).store(true, Ordering::Release);
    }

    /// Waits for a non-empty batch of events. Returns `None` if there will be no more.
    pub async fn next(&mut self) -> Result<Option<Vec<Arc<Event>>>, WatchLost> {
        loop {
            let mut batch = self.poll()?;
            batch.retain(|e| e.revision > self.after);
            if let Some(last) = batch.last() {
                self.seen = last.revision;
                return Ok(Some(batch));
            }
            if self.cache.is_retired() {
                return Ok(None);
            }
            self.subscription.notified.notified().await;
        }
    }

    /// Returns whether the watcher has seen all its events, up to the caches' revision before this call.
    pub fn is_drained(&self) -> bool {
        // Changes after the cache was retired go to its replacement.
        !self.cache.is_retired()
            && self.cache.state.read().epoch == self.epoch
            && self.subscription.has_no_notification()
    }

    fn poll(&mut self) -> Result<Vec<Arc<Event>>, WatchLost> {
        let state = self.cache.state.read();
        let lost = WatchLost { asked: self.after, oldest: state.ring.floor_revision() };
        if state.epoch != self.epoch {
            return Err(lost);
        }
        let Some(notified_cursor) = self.subscription.take() else { return Ok(Vec::new()) };
        // The notification may be for an event that was already read in an earlier batch.
        self.cursor = self.cursor.max(notified_cursor);
        let (batch, next) = state.ring.read(self.cursor, MAX_BATCH, self.value).ok_or(lost)?;
        self.cursor = next;
        if self.cursor < state.ring.next_sequence() {
            self.subscription.notify(self.cursor);
        }
        drop(state);
        Ok(batch.into_iter().map(|record| record.into_event(&self.cache.kind)).collect())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.cache.notifier.lock().remove(&self.subscription);
    }
}
