//! The keys that were added before the workers started. On a standby these are all objects, and the previous leader has
//! already processed all but the most recent ones.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use tokio::time::Instant;

use super::lanes::Lanes;

/// This many of the most recent keys are served immediately. The rest wait for `OLDER_KEYS_DELAY`, because sorting them
/// blocks a thread.
pub const IMMEDIATE_KEYS: usize = 64;
pub const OLDER_KEYS_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Backlog<T> {
    /// Each key with the sequence number of its last addition, or 0 if it is not urgent.
    keys: HashMap<T, u64>,
    arrivals: u64,
    /// The serving order, filled when the backlog is closed. It can contain keys that have been removed since.
    order: Lanes<T>,
    /// When the remaining keys are added to `order`.
    resumes: Option<Instant>,
}

impl<T: Clone + Eq + Hash> Backlog<T> {
    pub fn new(lane_of: fn(&T) -> &str) -> Self {
        Self { keys: HashMap::new(), arrivals: 0, order: Lanes::new(lane_of), resumes: None }
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn add(&mut self, key: T) {
        self.arrivals += 1;
        self.keys.insert(key, self.arrivals);
    }

    /// Adds a key that was scheduled for later, and so has the lowest priority.
    pub fn add_delayed(&mut self, key: T) {
        self.keys.entry(key).or_insert(0);
    }

    pub fn remove(&mut self, key: &T) {
        if !self.keys.is_empty() {
            self.keys.remove(key);
        }
    }

    /// Starts serving the backlog, most recent keys first. No keys are added afterwards.
    pub fn start_serving(&mut self) {
        self.enqueue_since(1, IMMEDIATE_KEYS);
        self.resumes = (self.order.len() < self.len()).then(|| Instant::now() + OLDER_KEYS_DELAY);
    }

    /// Adds up to `limit` keys with a sequence number of at least `since` to the order, most recent first.
    fn enqueue_since(&mut self, since: u64, limit: usize) {
        let keys = self.keys.iter().filter(|(_, arrival)| **arrival >= since);
        let mut keys = Vec::from_iter(keys.map(|(key, arrival)| (Reverse(*arrival), key)));
        if keys.len() > limit {
            keys.select_nth_unstable_by_key(limit, |(arrival, _)| *arrival);
            keys.truncate(limit);
        }
        keys.sort_unstable_by_key(|(arrival, _)| *arrival);
        keys.into_iter().for_each(|(_, key)| self.order.push(key.clone()));
    }

    /// Returns when the keys beyond the [`IMMEDIATE_KEYS`] ones become available.
    pub fn resumes(&self) -> Option<Instant> {
        self.resumes
    }

    pub fn pop(&mut self, is_open: &dyn Fn(&str) -> bool) -> Option<(T, Instant)> {
        if self.resumes.take_if(|at| *at <= Instant::now()).is_some() {
            self.enqueue_since(0, usize::MAX);
        }
        let next = std::iter::from_fn(|| self.order.pop(is_open)).find(|(key, _)| self.keys.remove(key).is_some());
        if self.keys.is_empty() {
            self.keys.shrink_to_fit();
        }
        next
    }
}
