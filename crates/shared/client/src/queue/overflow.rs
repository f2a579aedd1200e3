//! Temporary workers that replace blocked ones, so that keys whose requests hang do not stall the rest of a queue.

use std::hash::Hash;
use std::time::Duration;

use daemon::CancellationToken;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Outcome, Queue};

/// A worker that has spent this long on one key counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

impl<T: Clone + Eq + Hash + Send + 'static> Queue<T> {
    /// Lets [`Queue::run`] start up to `max` temporary workers, one for each worker that is blocked for over a second.
    pub fn replace_blocked_workers(&self, max: usize) {
        self.inner.lock().max_temporary_workers = max;
    }

    /// Runs temporary workers beside the `permanent` ones until the token is cancelled.
    pub(super) async fn run_temporary_workers<F, Fut>(&self, permanent: usize, token: &CancellationToken, work: F)
    where
        F: Fn(T) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = Outcome> + Send,
    {
        let mut temporary = JoinSet::new();
        while token.run_until_cancelled(self.wait_until_workers_blocked(permanent)).await.is_some() {
            while temporary.try_join_next().is_some() {}
            let running = permanent + temporary.len();
            if self.active_count() >= running {
                for _ in running..self.wanted_workers(permanent) {
                    let (queue, token, work) = (self.clone(), token.clone(), work.clone());
                    temporary.spawn(async move {
                        while let Some(key) = queue.next_for_temporary_worker(permanent, &token).await {
                            let outcome = work(key.clone());
                            queue.process_key(key, outcome).await;
                        }
                    });
                }
            }
        }
        while temporary.join_next().await.is_some() {}
    }

    /// Waits until all permanent workers are busy, and then for [`BLOCKED_AFTER`].
    async fn wait_until_workers_blocked(&self, permanent: usize) {
        let signal = {
            let mut inner = self.inner.lock();
            inner.saturated_at = permanent;
            inner.saturated.clone()
        };
        while self.active_count() < permanent {
            signal.notified().await;
        }
        sleep(BLOCKED_AFTER).await;
    }

    /// Returns the next key for a temporary worker, or `None` once that worker is not needed.
    async fn next_for_temporary_worker(&self, permanent: usize, token: &CancellationToken) -> Option<T> {
        if self.active_count() >= self.wanted_workers(permanent) {
            return None;
        }
        timeout(BLOCKED_AFTER, self.next_until_cancelled(token)).await.ok()?
    }

    fn active_count(&self) -> usize {
        self.inner.lock().active.len()
    }

    fn wanted_workers(&self, permanent: usize) -> usize {
        let inner = self.inner.lock();
        let blocked = inner.active.values().filter(|work| work.begun.elapsed() >= BLOCKED_AFTER).count();
        permanent + blocked.min(inner.max_temporary_workers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues `hanging` keys that never finish and then one that does. Returns the keys in progress after a minute, and
    /// whether the last one was reached.
    async fn run(hanging: usize, max_temporary: usize) -> (usize, bool) {
        let (queue, token, reached) = (Queue::new(), CancellationToken::new(), CancellationToken::new());
        queue.replace_blocked_workers(max_temporary);
        (0..=hanging).for_each(|key| queue.add(key));
        let signal = reached.clone();
        let work = move |key: usize| {
            let signal = signal.clone();
            async move {
                if key < hanging {
                    std::future::pending::<()>().await;
                }
                signal.cancel();
                Outcome::Done
            }
        };
        timeout(Duration::from_secs(60), queue.run(4, &token, work)).await.expect_err("it runs until cancelled");
        (queue.active_count(), reached.is_cancelled())
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_workers_are_replaced_up_to_the_limit() {
        assert_eq!(run(40, 100).await, (40, true));
        assert_eq!(run(40, 10).await, (14, false));
        assert_eq!(run(40, 0).await, (4, false));
    }
}
