//! Limits concurrent writes, fairly between namespaces. Scheduling waits for a slot, so that requests do not pile up at
//! a slow API server.
//!
//! A namespace gets another slot while it holds fewer than [`NAMESPACE_SHARE_FACTOR`] times the free slots, not
//! counting the [`RESERVED_SLOTS`]. A lone namespace can therefore use 185. If those writes hang, a second namespace
//! can use 21, a third 2, and 256 more one each. Pods are scheduled in queue order, except that a namespace at its
//! limit is skipped once one of its writes has taken [`SLOW_WRITE_THRESHOLD`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The total number of slots. It is high so that the store can batch many writes into one fsync.
const MAX_WRITES: usize = 208 + RESERVED_SLOTS;
/// The slots that are reserved for namespaces without a write in progress.
const RESERVED_SLOTS: usize = 256;
const NAMESPACE_SHARE_FACTOR: usize = 8;
const SLOW_WRITE_THRESHOLD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct WriteSlots {
    /// The start times of each namespace's writes, oldest first. No list is empty.
    by_namespace: BTreeMap<Box<str>, Vec<Instant>>,
    in_use: usize,
}

/// Slots in use. They must be returned with [`WriteSlots::release`].
#[derive(Debug)]
pub struct HeldSlots {
    namespace: Box<str>,
    count: usize,
    since: Instant,
}

impl WriteSlots {
    pub fn take(&mut self, namespace: &str, count: usize, now: Instant) -> HeldSlots {
        self.by_namespace.entry(namespace.into()).or_default().extend(std::iter::repeat_n(now, count));
        self.in_use += count;
        HeldSlots { namespace: namespace.into(), count, since: now }
    }

    pub fn release(&mut self, HeldSlots { namespace, count, since }: HeldSlots) {
        let start_times = self.by_namespace.get_mut(&namespace).expect("it holds slots");
        let first = start_times.partition_point(|at| *at < since);
        start_times.drain(first..first + count);
        if start_times.is_empty() {
            self.by_namespace.remove(&namespace);
        }
        self.in_use -= count;
    }

    pub fn free_count(&self) -> usize {
        MAX_WRITES.saturating_sub(self.in_use)
    }

    pub(crate) fn has_slot_for(&self, namespace: &str) -> bool {
        self.by_namespace
            .get(namespace)
            .map_or(self.free_count() > 0, |start_times| start_times.len() < self.namespace_limit())
    }

    fn namespace_limit(&self) -> usize {
        NAMESPACE_SHARE_FACTOR * self.free_count().saturating_sub(RESERVED_SLOTS)
    }

    /// Whether a namespace has no free slot and a slow write, so that the pods of others may go first.
    pub(crate) fn is_blocked(&self, namespace: &str, now: Instant) -> bool {
        self.by_namespace.get(namespace).is_some_and(|start_times| start_times[0] + SLOW_WRITE_THRESHOLD <= now)
            && !self.has_slot_for(namespace)
    }

    /// When the next namespace will count as blocked, unless a write finishes first.
    pub fn next_blocked_at(&self, now: Instant) -> Option<Instant> {
        let full = self.by_namespace.iter().filter(|(_, start_times)| start_times.len() >= self.namespace_limit());
        full.map(|(_, start_times)| start_times[0] + SLOW_WRITE_THRESHOLD).filter(|at| *at > now).min()
    }
}
