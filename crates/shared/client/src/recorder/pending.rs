//! Counts unwritten Events, so that a daemon can wait for them before it exits.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// An API server that was stopped first must not hold up the other daemons for long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Clones share the count.
#[derive(Clone, Default)]
pub(super) struct PendingEventCount(watch::Sender<usize>);

impl PendingEventCount {
    pub fn add(&self) {
        // Only written Events count as progress, so a new one does not wake `flush`.
        self.0.send_if_modified(|count| {
            *count += 1;
            false
        });
    }

    pub fn remove(&self) {
        self.0.send_modify(|count| *count -= 1);
    }

    /// Waits for the count to reach zero, and returns what is left of it.
    pub async fn flush(&self) -> usize {
        let (mut count, deadline) = (self.0.subscribe(), Instant::now() + FLUSH_TIMEOUT);
        loop {
            let left = *count.borrow_and_update();
            let limit = deadline.saturating_duration_since(Instant::now()).min(STALL_TIMEOUT);
            if left == 0 || limit.is_zero() || timeout(limit, count.changed()).await.is_err() {
                return left;
            }
        }
    }
}
