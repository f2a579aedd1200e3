//! Limits concurrent writes, fairly between namespaces. Scheduling waits for a slot, so that requests do not pile up at
//! a slow API server.
//!
//! A namespace gets another slot while it has fewer than [`SHARE`] times as many as are free beyond [`FIRST_WRITES`]:
//! 185 if it is alone. If those hang, the next can have 21, a third 2, and 256 more have one each. Pods keep their
//! order unless a namespace without a slot has a write that is [`SLOW`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The total number of slots. It is high so that the store can batch many writes into one fsync.
const MAX_WRITES: usize = 208 + FIRST_WRITES;
/// Kept for namespaces that have no write under way.
const FIRST_WRITES: usize = 256;
const SHARE: usize = 8;
const SLOW: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Slots {
    /// The start times of each namespace's writes, oldest first. No list is empty.
    by_namespace: BTreeMap<Box<str>, Vec<Instant>>,
    taken: usize,
}

/// Slots in use. They must be returned with [`Slots::give_back`].
#[derive(Debug)]
pub struct Held {
    namespace: Box<str>,
    count: usize,
    since: Instant,
}

impl Slots {
    pub fn take(&mut self, namespace: &str, count: usize, now: Instant) -> Held {
        self.by_namespace.entry(namespace.into()).or_default().extend(std::iter::repeat_n(now, count));
        self.taken += count;
        Held { namespace: namespace.into(), count, since: now }
    }

    pub fn give_back(&mut self, Held { namespace, count, since }: Held) {
        let begun = self.by_namespace.get_mut(&namespace).expect("it holds slots");
        let first = begun.partition_point(|at| *at < since);
        begun.drain(first..first + count);
        if begun.is_empty() {
            self.by_namespace.remove(&namespace);
        }
        self.taken -= count;
    }

    pub fn free(&self) -> usize {
        MAX_WRITES.saturating_sub(self.taken)
    }

    pub fn admits(&self, namespace: &str) -> bool {
        self.by_namespace.get(namespace).map_or(self.free() > 0, |begun| begun.len() < self.share())
    }

    fn share(&self) -> usize {
        SHARE * self.free().saturating_sub(FIRST_WRITES)
    }

    /// Whether a namespace has no free slot and a slow write, so that the pods of others may go first.
    pub fn is_stuck(&self, namespace: &str, now: Instant) -> bool {
        self.by_namespace.get(namespace).is_some_and(|begun| begun[0] + SLOW <= now) && !self.admits(namespace)
    }

    /// When the next namespace will be stuck, if no write ends.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        let full = self.by_namespace.iter().filter(|(_, begun)| begun.len() >= self.share());
        full.map(|(_, begun)| begun[0] + SLOW).filter(|at| *at > now).min()
    }
}
