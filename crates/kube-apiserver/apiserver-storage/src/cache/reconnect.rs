//! The timeout after which a silent etcd watch is restarted, and the backoff between attempts.

use std::time::Duration;

const BACKOFF_MIN: Duration = Duration::from_millis(50);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT_MIN: Duration = Duration::from_secs(3);
const IDLE_TIMEOUT_MAX: Duration = Duration::from_secs(120);

/// The idle timeout of a watch while the caches are stalled. etcd resends a backlog as one message to each new watch,
/// so the timeout doubles when a watch restarts from the same revision.
#[derive(Default)]
pub(super) struct IdleTimeout {
    revision: u64,
    time: Duration,
}

impl IdleTimeout {
    pub fn for_start_revision(&mut self, revision: u64) -> Duration {
        let earlier =
            if std::mem::replace(&mut self.revision, revision) == revision { self.time } else { Duration::ZERO };
        self.time = (earlier * 2).clamp(IDLE_TIMEOUT_MIN, IDLE_TIMEOUT_MAX);
        self.time
    }
}

/// An exponential delay between attempts.
#[derive(Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    pub fn reset(&mut self) {
        self.0 = Duration::ZERO;
    }

    pub async fn wait(&mut self) {
        self.0 = (self.0 * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        tokio::time::sleep(self.0).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_idle_timeout_grows_without_progress() {
        let mut idle_timeout = IdleTimeout::default();
        let seconds =
            [5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 6].map(|revision| idle_timeout.for_start_revision(revision).as_secs());
        assert_eq!(seconds, [3, 6, 12, 3, 6, 12, 24, 48, 96, 120, 120]);
    }
}
