//! The keys that are ready for processing: first in, first out within a lane, and round-robin between lanes.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;

pub(super) struct Lanes<T> {
    pub lane_of: fn(&T) -> &str,
    /// The keys of each lane, with the time at which each was queued. Empty lanes are removed.
    by_name: HashMap<Arc<str>, VecDeque<(T, Instant)>>,
    round_robin: VecDeque<Arc<str>>,
    len: usize,
}

impl<T> Lanes<T> {
    pub fn new(lane_of: fn(&T) -> &str) -> Self {
        Self { lane_of, by_name: HashMap::new(), round_robin: VecDeque::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn push(&mut self, key: T) {
        self.len += 1;
        if let Some(lane) = self.by_name.get_mut((self.lane_of)(&key)) {
            return lane.push_back((key, Instant::now()));
        }
        let name: Arc<str> = (self.lane_of)(&key).into();
        self.round_robin.push_back(name.clone());
        self.by_name.insert(name, [(key, Instant::now())].into());
    }

    /// Returns the next key from a lane that `is_open`. Skipped lanes keep their position.
    pub fn pop(&mut self, is_open: &dyn Fn(&str) -> bool) -> Option<(T, Instant)> {
        let position = self.round_robin.iter().position(|name| is_open(name))?;
        let name = self.round_robin.remove(position)?;
        let lane = self.by_name.get_mut(&name)?;
        let first = lane.pop_front();
        if lane.is_empty() {
            self.by_name.remove(&name);
        } else {
            self.round_robin.push_back(name);
        }
        self.len -= 1;
        first
    }
}
