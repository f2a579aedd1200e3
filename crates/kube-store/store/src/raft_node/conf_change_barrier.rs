//! Delays applying a membership change until the local WAL records it as committed.
//!
//! Raft does not require the commit index to be durable. But a member that applied a membership change and then lost
//! the commit index in a crash would restart with the old configuration. It would count a different quorum than it had
//! acted on, and could wait forever for removed members.

use std::collections::VecDeque;

use raft::prelude::Entry;

use super::entry::is_conf_change;

pub struct ConfChangeBarrier {
    /// Log indexes of membership changes. Those up to `synced_commit` no longer block and are removed lazily.
    changes: Vec<u64>,
    /// The commit index in the last write submitted to the WAL.
    submitted_commit: u64,
    /// The commit index in the last write that the WAL has synced.
    synced_commit: u64,
    /// The `Ready` number and commit index of each write in flight.
    in_flight: VecDeque<(u64, u64)>,
}

impl ConfChangeBarrier {
    /// Starts from the commit index and the entries recovered from disk.
    pub fn new(commit: u64, entries: &[Entry]) -> ConfChangeBarrier {
        let changes = entries.iter().filter(|entry| is_conf_change(entry) && entry.index > commit);
        ConfChangeBarrier {
            changes: changes.map(|entry| entry.index).collect(),
            submitted_commit: commit,
            synced_commit: commit,
            in_flight: VecDeque::new(),
        }
    }

    /// Records the membership changes among newly appended entries.
    pub fn on_appended(&mut self, entries: &[Entry]) {
        self.changes.retain(|index| *index > self.synced_commit);
        self.changes.extend(entries.iter().filter(|entry| is_conf_change(entry)).map(|entry| entry.index));
    }

    /// Whether `commit` newly covers a membership change, and so must be written even without new entries.
    pub fn needs_write(&self, commit: u64) -> bool {
        self.changes.iter().any(|index| self.submitted_commit < *index && *index <= commit)
    }

    pub fn on_submitted(&mut self, number: u64, commit: u64) {
        self.submitted_commit = commit;
        self.in_flight.push_back((number, commit));
    }

    pub fn on_synced(&mut self, number: u64) {
        while let Some((_, commit)) = self.in_flight.pop_front_if(|(of, _)| *of <= number) {
            self.synced_commit = commit;
        }
    }

    /// Lowers `index` to just before the first membership change that may not be applied yet.
    pub fn limit_apply_index(&self, index: u64) -> u64 {
        let blocked = self.changes.iter().filter(|change| **change > self.synced_commit).min();
        blocked.map_or(index, |change| index.min(change - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_node::entry::leave_joint_entry;

    fn change(index: u64) -> Entry {
        Entry { index, ..leave_joint_entry() }
    }

    #[test]
    fn a_change_blocks_until_its_commit_index_is_synced() {
        let mut barrier = ConfChangeBarrier::new(0, &[]);
        barrier.on_appended(&[Entry { index: 1, ..Entry::default() }, change(2)]);
        barrier.on_submitted(1, 0);
        assert!(!barrier.needs_write(1) && barrier.needs_write(2));
        barrier.on_submitted(2, 2);
        assert!(!barrier.needs_write(3), "one write is enough");
        barrier.on_synced(1);
        assert_eq!(barrier.limit_apply_index(3), 1, "the entry is synced, but not that it is committed");
        barrier.on_synced(2);
        assert_eq!(barrier.limit_apply_index(3), 3);
    }

    #[test]
    fn only_uncommitted_changes_block_after_a_restart() {
        assert_eq!(ConfChangeBarrier::new(5, &[change(5), change(8)]).limit_apply_index(9), 7);
    }
}
