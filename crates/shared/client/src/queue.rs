//! A work queue of keys, like client-go's. A key is queued at most once. A key that is being processed is not given to
//! another worker; if it is added meanwhile, it is processed again afterwards. Failed keys are retried with exponential
//! backoff. Keys can be split into lanes that are served round-robin, so that a namespace with ten thousand changes
//! does not delay one with a single change.

mod backlog;
mod lanes;
mod overflow;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::Future;
use std::hash::Hash;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use daemon::CancellationToken;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use backlog::Backlog;
use lanes::Lanes;

/// Upstream's backoff per key starts at 5 ms and doubles up to 1000 s. Our limit is lower, because retries are cheap.
const RETRY_FIRST: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The result of processing a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Do not requeue.
    Done,
    /// Requeue after this delay.
    After(Duration),
    /// Processing failed. Requeue with backoff.
    Retry,
    /// Processing failed. Requeue with backoff, but after this delay at the latest.
    RetryWithin(Duration),
}

/// The timing of a key that is being processed.
#[derive(Clone, Copy)]
struct InProgress {
    begun: Instant,
    waited: Duration,
}

struct Inner<T> {
    ready: Lanes<T>,
    backlog: Backlog<T>,
    is_held: bool,
    prefers_backlog: bool,
    waiting: HashSet<T>,
    active: HashMap<T, InProgress>,
    shared_workers: usize,
    max_temporary_workers: usize,
    /// Notified whenever at least `saturated_at` keys are active.
    saturated: Arc<Notify>,
    saturated_at: usize,
    delayed: BTreeMap<(Instant, u64), T>,
    due: HashMap<T, (Instant, u64)>,
    failures: HashMap<T, u32>,
    serial: u64,
}

/// A work queue of keys. Cheap to clone.
pub struct Queue<T> {
    inner: Arc<Mutex<Inner<T>>>,
    wake: Arc<Notify>,
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), wake: self.wake.clone() }
    }
}

impl<T> std::fmt::Debug for Queue<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

impl<T: Clone + Eq + Hash + Send + 'static> Default for Queue<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Clone + Eq + Hash + Send + 'static> Queue<T> {
    /// Creates a queue with a single lane.
    pub fn new() -> Self {
        Self::with_fair_lanes(|_| "")
    }

    /// Creates a queue in which `lane` returns the lane of each key.
    pub fn with_fair_lanes(lane: fn(&T) -> &str) -> Self {
        let inner = Inner {
            ready: Lanes::new(lane),
            backlog: Backlog::new(lane),
            is_held: false,
            prefers_backlog: false,
            waiting: HashSet::new(),
            active: HashMap::new(),
            shared_workers: usize::MAX,
            max_temporary_workers: 0,
            saturated: Arc::default(),
            saturated_at: usize::MAX,
            delayed: BTreeMap::new(),
            due: HashMap::new(),
            failures: HashMap::new(),
            serial: 0,
        };
        Self { inner: Arc::new(Mutex::new(inner)), wake: Arc::new(Notify::new()) }
    }

    /// Collects the keys added before [`Self::run`] in a backlog, which is then served alternately with new keys.
    #[must_use]
    pub fn with_startup_backlog(self) -> Self {
        self.inner.lock().is_held = true;
        self
    }

    /// While `shared_workers` keys are being processed, only lanes without an active key get a further worker.
    pub fn limit_workers_per_lane(&self, shared_workers: usize) {
        self.inner.lock().shared_workers = shared_workers;
    }

    /// Returns the size of the backlog, or `None` if the queue has no [backlog](Self::with_startup_backlog).
    pub fn backlog_len(&self) -> Option<usize> {
        let inner = self.inner.lock();
        inner.is_held.then(|| inner.backlog.len())
    }

    pub fn add(&self, key: T) {
        self.inner.lock().add(key);
        self.wake.notify_one();
    }

    /// Adds a key after a delay. If it is already scheduled, the earlier time applies.
    pub fn add_after(&self, key: T, delay: Duration) {
        if delay.is_zero() {
            return self.add(key);
        }
        self.inner.lock().add_at(key, Instant::now() + delay);
        self.wake.notify_one();
    }

    /// Returns the number of keys that are ready for processing.
    pub fn depth(&self) -> usize {
        self.inner.lock().depth()
    }

    pub fn time_in_queue(&self, key: &T) -> Option<Duration> {
        self.inner.lock().active.get(key).map(|work| work.waited)
    }

    /// Returns how long each active key has been processed so far.
    pub fn active_durations(&self) -> Vec<Duration> {
        self.inner.lock().active.values().map(|work| work.begun.elapsed()).collect()
    }

    /// Returns the number of consecutive failures of a key.
    pub fn failures(&self, key: &T) -> u32 {
        self.inner.lock().failures.get(key).copied().unwrap_or(0)
    }

    /// Waits for the next key. The caller must call `finish` for it.
    pub async fn next(&self) -> T {
        loop {
            let notified = self.wake.notified();
            let deadline = {
                let mut inner = self.inner.lock();
                inner.enqueue_due(Instant::now());
                if let Some(key) = inner.pop_next() {
                    if inner.depth() > 0 {
                        self.wake.notify_one();
                    }
                    return key;
                }
                inner.delayed.keys().next().map(|(at, _)| *at).into_iter().chain(inner.backlog.resumes()).min()
            };
            match deadline {
                Some(at) => tokio::select! { () = notified => {}, () = tokio::time::sleep_until(at) => {} },
                None => notified.await,
            }
        }
    }

    pub fn finish(&self, key: T, outcome: Outcome) {
        let mut inner = self.inner.lock();
        inner.active.remove(&key);
        if inner.waiting.contains(&key) {
            inner.ready.push(key.clone());
        }
        match outcome {
            Outcome::Done => drop(inner.failures.remove(&key)),
            Outcome::After(delay) => {
                inner.failures.remove(&key);
                inner.add_at(key, Instant::now() + delay);
            }
            Outcome::Retry | Outcome::RetryWithin(_) => {
                let failures = inner.failures.entry(key.clone()).or_default();
                let limit = if let Outcome::RetryWithin(limit) = outcome { limit } else { Duration::MAX };
                let delay = backoff(*failures).min(limit);
                *failures = failures.saturating_add(1);
                inner.add_at(key, Instant::now() + delay);
            }
        }
        drop(inner);
        self.wake.notify_one();
    }

    /// Processes keys with up to `workers` tasks, which start on demand, until the token is cancelled. Keys that are
    /// being processed are finished.
    pub async fn run<F, Fut>(&self, workers: usize, token: &CancellationToken, work: F)
    where
        F: Fn(T) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = Outcome> + Send,
    {
        self.inner.lock().release_backlog();
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..workers {
            let Some(mut key) = self.next_until_cancelled(token).await else { break };
            let (queue, token, work) = (self.clone(), token.clone(), work.clone());
            tasks.spawn(async move {
                loop {
                    let outcome = work(key.clone());
                    queue.process_key(key, outcome).await;
                    let Some(next) = queue.next_until_cancelled(&token).await else { return };
                    key = next;
                }
            });
        }
        if self.inner.lock().max_temporary_workers > 0 {
            self.run_temporary_workers(workers, token, work).await;
        }
        while tasks.join_next().await.is_some() {}
    }

    async fn process_key(&self, key: T, work: impl Future<Output = Outcome>) {
        // Without this, a few objects that trigger a panic would silently terminate all workers.
        let outcome = AssertUnwindSafe(work).catch_unwind().await;
        self.finish(key, outcome.unwrap_or(Outcome::Retry));
        // Keys that need no work never await, and would starve watches and responses on this thread.
        tokio::task::yield_now().await;
    }

    async fn next_until_cancelled(&self, token: &CancellationToken) -> Option<T> {
        tokio::select! { biased; () = token.cancelled() => None, key = self.next() => Some(key) }
    }
}

fn backoff(failures: u32) -> Duration {
    jittered(RETRY_FIRST.saturating_mul(1 << failures.min(20)).min(RETRY_MAX))
}

/// Adds up to 10% of jitter, so that keys that failed together are not retried together.
pub fn jittered(base: Duration) -> Duration {
    base + base.mul_f64(rand::random::<f64>() * 0.1)
}

impl<T: Clone + Eq + Hash> Inner<T> {
    fn depth(&self) -> usize {
        if self.is_held { 0 } else { self.ready.len() + self.backlog.len() }
    }

    fn release_backlog(&mut self) {
        if std::mem::take(&mut self.is_held) {
            self.backlog.start_serving();
        }
    }

    fn add(&mut self, key: T) {
        if self.is_held {
            return self.backlog.add(key);
        }
        self.backlog.remove(&key);
        if let Some(at) = self.due.remove(&key) {
            self.delayed.remove(&at);
        }
        if self.waiting.insert(key.clone()) && !self.active.contains_key(&key) {
            self.ready.push(key);
        }
    }

    fn add_at(&mut self, key: T, at: Instant) {
        if self.is_held {
            return self.backlog.add_delayed(key);
        }
        if self.waiting.contains(&key) {
            return;
        }
        match self.due.get(&key) {
            Some((sooner, _)) if *sooner <= at => return,
            Some(later) => drop(self.delayed.remove(later)),
            None => {}
        }
        self.serial += 1;
        self.due.insert(key.clone(), (at, self.serial));
        self.delayed.insert((at, self.serial), key);
    }

    fn enqueue_due(&mut self, now: Instant) {
        while let Some(entry) = self.delayed.first_entry() {
            if entry.key().0 > now {
                return;
            }
            let key = entry.remove();
            self.add(key);
        }
    }

    fn pop_next(&mut self) -> Option<T> {
        self.prefers_backlog = !self.prefers_backlog || self.ready.len() == 0;
        let (active, lane_of, shared) = (&self.active, self.ready.lane_of, self.shared_workers);
        let busy: HashSet<&str> =
            if active.len() < shared { HashSet::new() } else { active.keys().map(lane_of).collect() };
        let is_open = |lane: &str| !busy.contains(lane);
        let old = if self.prefers_backlog { self.backlog.pop(&is_open) } else { None };
        let (key, since) = old.or_else(|| self.ready.pop(&is_open)).or_else(|| self.backlog.pop(&is_open))?;
        self.waiting.remove(&key);
        let begun = Instant::now();
        self.active.insert(key.clone(), InProgress { begun, waited: begun - since });
        if self.active.len() >= self.saturated_at {
            self.saturated.notify_one();
        }
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_key_added_while_worked_on_comes_again_once() {
        let queue = Queue::new();
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.next().await, "a");
        queue.add("a");
        queue.add("a");
        assert_eq!(queue.depth(), 0);
        queue.finish("a", Outcome::Done);
        assert_eq!(queue.depth(), 1);
        assert_eq!(queue.next().await, "a");
        queue.finish("a", Outcome::Done);
        assert_eq!(queue.depth(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_earlier_of_two_delays_wins() {
        let queue = Queue::new();
        let start = Instant::now();
        queue.add_after("a", Duration::from_secs(10));
        queue.add_after("a", Duration::from_secs(5));
        queue.add_after("a", Duration::from_secs(20));
        assert_eq!(queue.next().await, "a");
        assert_eq!(start.elapsed().as_secs(), 5);
        queue.finish("a", Outcome::Done);
        let more = tokio::time::timeout(Duration::from_secs(60), queue.next()).await;
        assert!(more.is_err(), "the later ones were forgotten");
    }

    #[tokio::test(start_paused = true)]
    async fn failures_back_off_and_success_forgets_them() {
        let queue = Queue::new();
        let mut waits = Vec::new();
        queue.add("a");
        for _ in 0..4 {
            let start = Instant::now();
            queue.next().await;
            waits.push(start.elapsed());
            queue.finish("a", Outcome::Retry);
        }
        assert!(waits.windows(2).all(|w| w[0] < w[1]), "{waits:?}");
        queue.next().await;
        queue.finish("a", Outcome::Done);
        assert_eq!(queue.failures(&"a"), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn lanes_take_turns() {
        let queue = Queue::with_fair_lanes(|key: &&'static str| &key[..1]);
        ["a1", "a2", "a3", "b1", "c1", "b2"].into_iter().for_each(|key| queue.add(key));
        tokio::time::advance(Duration::from_secs(2)).await;
        let mut order = Vec::new();
        while queue.depth() > 0 {
            order.push(queue.next().await);
        }
        assert_eq!(order, ["a1", "b1", "c1", "a2", "b2", "a3"]);
        assert_eq!((queue.time_in_queue(&"a3"), queue.active_durations().len()), (Some(Duration::from_secs(2)), 6));
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_due_does_not_wait_for_the_back_off() {
        let queue = Queue::new();
        queue.add("a");
        for _ in 0..20 {
            queue.finish(queue.next().await, Outcome::RetryWithin(Duration::from_secs(2)));
        }
        let start = Instant::now();
        queue.next().await;
        assert_eq!(start.elapsed().as_secs(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_outlives_a_panic() {
        let (queue, token) = (Queue::default(), CancellationToken::new());
        ["bad", "good"].into_iter().for_each(|key| queue.add(key));
        let reached = token.clone();
        let work = move |key| {
            let reached = reached.clone();
            async move {
                assert_eq!(key, "good");
                reached.cancel();
                Outcome::Done
            }
        };
        queue.run(1, &token, work).await;
        assert!(token.is_cancelled());
    }

    #[test]
    fn a_backlog_is_served_from_its_end_and_holds_up_no_news() {
        let queue = Queue::new().with_startup_backlog();
        [1, 2, 3, 4, 5, 1].into_iter().for_each(|key| queue.add(key));
        assert_eq!((queue.depth(), queue.backlog_len()), (0, Some(5)));
        queue.inner.lock().release_backlog();
        [6, 2].into_iter().for_each(|key| queue.add(key));
        assert_eq!(queue.depth(), 6);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.inner.lock().pop_next())), [1, 6, 5, 2, 4, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn most_of_a_backlog_waits_a_moment() {
        let (queue, begun) = (Queue::new().with_startup_backlog(), Instant::now());
        (0..100).for_each(|key| queue.add(key));
        queue.inner.lock().release_backlog();
        for nth in 0..100 {
            tokio::time::timeout(RETRY_MAX, queue.next()).await.expect("a key");
            assert_eq!(begun.elapsed() < backlog::OLDER_KEYS_DELAY, nth < backlog::IMMEDIATE_KEYS);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_delayed_gets_no_head_start() {
        let (queue, begun) = (Queue::new().with_startup_backlog(), Instant::now());
        queue.add("urgent");
        ["urgent", "delayed"].into_iter().for_each(|key| queue.add_after(key, RETRY_MAX));
        queue.inner.lock().release_backlog();
        assert_eq!((queue.next().await, begun.elapsed()), ("urgent", Duration::ZERO));
        assert_eq!((queue.next().await, begun.elapsed()), ("delayed", backlog::OLDER_KEYS_DELAY));
    }

    #[test]
    fn a_lane_that_has_its_share_is_passed_over() {
        let queue = Queue::with_fair_lanes(|key: &&'static str| &key[..1]).with_startup_backlog();
        queue.limit_workers_per_lane(1);
        ["c1", "b1", "a2", "a1"].into_iter().for_each(|key| queue.add(key));
        queue.inner.lock().release_backlog();
        queue.add("a3");
        let taken = || Vec::from_iter(std::iter::from_fn(|| queue.inner.lock().pop_next()));
        assert_eq!(taken(), ["a1", "b1", "c1"]);
        queue.add("d1");
        assert_eq!(taken(), ["d1"]);
        queue.finish("a1", Outcome::Done);
        assert_eq!((taken().len(), queue.depth()), (1, 1));
    }

    #[test]
    fn beyond_the_shared_workers_a_lane_gets_one() {
        let queue = Queue::with_fair_lanes(|key: &&'static str| &key[..1]);
        queue.limit_workers_per_lane(2);
        let taken = |keys: [&'static str; 3]| {
            keys.into_iter().for_each(|key| queue.add(key));
            std::iter::from_fn(|| queue.inner.lock().pop_next()).count()
        };
        assert_eq!([["a1", "a2", "a3"], ["b1", "b2", "b3"], ["c1", "c2", "c3"]].map(taken), [2, 1, 1]);
    }
}
