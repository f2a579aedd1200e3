//! Counts the watchers that have received the event of one write.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

#[derive(Debug)]
pub struct EventArrivals {
    watchers: usize,
    count: AtomicUsize,
    complete: Notify,
}

impl EventArrivals {
    pub fn new(watchers: usize) -> EventArrivals {
        EventArrivals { watchers, count: AtomicUsize::new(0), complete: Notify::new() }
    }

    /// Resets the count before a write. All events of the previous write have arrived, so nothing counts concurrently.
    pub fn reset(&self) {
        self.count.store(0, Ordering::Release);
    }

    pub fn record_events(&self, events: usize) {
        if self.count.fetch_add(events, Ordering::AcqRel) + events == self.watchers {
            self.complete.notify_one();
        }
    }

    /// Waits until every watcher has received the event.
    pub async fn wait_for_all(&self) {
        self.complete.notified().await;
    }
}
