//! Keys that came before anybody worked. To a standby that is every object there is, and the leader has seen to all but the last few.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use tokio::time::Instant;

use super::lanes::Lanes;

/// So many are handed out at once. The others would take all processors, and give what is urgent a head start.
pub const LATEST: usize = 64;
pub const HEAD_START: Duration = Duration::from_millis(200);

pub(super) struct Backlog<T> {
    /// With the number of its last arrival.
    keys: HashMap<T, u64>,
    arrivals: u64,
    /// Once it is closed; also keys that have been removed since.
    order: Lanes<T>,
    served: usize,
    closed: Instant,
}

impl<T: Clone + Eq + Hash> Backlog<T> {
    pub fn new(lane_of: fn(&T) -> &str) -> Self {
        Self { keys: HashMap::new(), arrivals: 0, order: Lanes::new(lane_of), served: 0, closed: Instant::now() }
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn add(&mut self, key: T) {
        self.arrivals += 1;
        self.keys.insert(key, self.arrivals);
    }

    pub fn remove(&mut self, key: &T) {
        if !self.keys.is_empty() {
            self.keys.remove(key);
        }
    }

    /// No more are added. The latest are handed out first.
    pub fn close(&mut self) {
        self.closed = Instant::now();
        let mut keys = Vec::from_iter(self.keys.iter().map(|(key, arrival)| (*arrival, key)));
        keys.sort_unstable_by_key(|(arrival, _)| *arrival);
        keys.into_iter().rev().for_each(|(_, key)| self.order.push(key.clone()));
    }

    /// When it goes on, if it has more than the [`LATEST`].
    pub fn resumes(&self) -> Option<Instant> {
        (self.served == LATEST && self.len() > 0).then(|| self.closed + HEAD_START)
    }

    pub fn pop(&mut self) -> Option<(T, Instant)> {
        if self.resumes().is_some_and(|at| Instant::now() < at) {
            return None;
        }
        let next = std::iter::from_fn(|| self.order.pop()).find(|(key, _)| self.keys.remove(key).is_some());
        match next {
            Some(_) => self.served += 1,
            None => self.keys.shrink_to_fit(),
        }
        next
    }
}
