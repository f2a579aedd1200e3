//! Events that wait behind a blocked write in their namespace, while other namespaces proceed.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use super::{BACKLOG, Type, WARNING_RESERVE, Wanted, note_full_queue};

const MAX_NAMESPACES: usize = 256;

#[derive(Default)]
pub(super) struct Parked {
    by_namespace: HashMap<String, VecDeque<Arc<Wanted>>>,
    total: usize,
}

impl Parked {
    /// Marks a namespace as blocked. Returns false if too many are.
    pub(super) fn block(&mut self, namespace: &str) -> bool {
        self.by_namespace.len() < MAX_NAMESPACES
            && self.by_namespace.insert(namespace.to_owned(), VecDeque::new()).is_none()
    }

    /// Returns the Event unless its namespace is blocked.
    pub(super) fn park(&mut self, event: Arc<Wanted>) -> Option<Arc<Wanted>> {
        let Some(queue) = self.by_namespace.get_mut(event.namespace()) else { return Some(event) };
        if self.total < BACKLOG + if event.same.kind == Type::Warning { WARNING_RESERVE } else { 0 } {
            self.total += 1;
            queue.push_back(event);
        } else {
            note_full_queue(event.same.kind, &event.same.reason);
        }
        None
    }

    /// Returns the next Event of a namespace, or unblocks the namespace if there is none.
    pub(super) fn next(&mut self, namespace: &str) -> Option<Arc<Wanted>> {
        let next = self.by_namespace.get_mut(namespace)?.pop_front();
        match next {
            Some(_) => self.total -= 1,
            None => drop(self.by_namespace.remove(namespace)),
        }
        next
    }
}
