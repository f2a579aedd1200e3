//! Tracks which Raft output the local WAL has synced, and holds back the messages that depend on it.
//!
//! raft-rs numbers each `Ready`. WAL writes are asynchronous, so several can be in flight, and a `Ready` that changes
//! nothing on disk has no write. A `Ready` is *durable* once its own write, if any, and all earlier writes are synced.
//!
//! A follower's `MsgAppendResponse` waits here until its entries are durable. raft-rs counts the leader's own copy only
//! after `on_persist_ready`. An entry is therefore committed only after a quorum has synced it.

use std::collections::VecDeque;

use raft::prelude::{Message, MessageType};

/// The progress of the WAL, in `Ready` numbers.
#[derive(Default)]
pub struct WalSyncTracker {
    newest: u64,
    /// The last `Ready` that needed a WAL write.
    submitted: u64,
    /// The last `Ready` whose write the WAL has synced.
    synced: u64,
    /// The last `Ready` that changed the term or the vote.
    vote_changed: u64,
    /// Messages to send once their `Ready` is durable, oldest first.
    held: VecDeque<(u64, Vec<Message>)>,
}

impl WalSyncTracker {
    pub fn on_ready(&mut self, number: u64) {
        self.newest = number;
    }

    pub fn on_vote_changed(&mut self, number: u64) {
        self.vote_changed = number;
    }

    pub fn on_submitted(&mut self, number: u64) {
        self.submitted = number;
    }

    pub fn on_synced(&mut self, number: u64) {
        self.synced = number;
    }

    pub fn last_submitted(&self) -> u64 {
        self.submitted
    }

    pub fn last_synced(&self) -> u64 {
        self.synced
    }

    /// Whether no WAL write is in flight.
    pub fn is_idle(&self) -> bool {
        self.synced == self.submitted
    }

    /// The newest durable `Ready`.
    pub fn last_durable(&self) -> u64 {
        if self.is_idle() { self.newest } else { self.synced }
    }

    /// Whether the term and vote in effect at this `Ready` are on disk.
    pub fn is_vote_durable(&self, number: u64) -> bool {
        self.vote_changed < number && self.vote_changed <= self.last_durable()
    }

    pub fn hold_until_durable(&mut self, number: u64, messages: Vec<Message>) {
        if !messages.is_empty() {
            self.held.push_back((number, messages));
        }
    }

    /// Returns the oldest held messages if their `Ready` is durable.
    pub fn pop_sendable(&mut self) -> Option<Vec<Message>> {
        let durable = self.last_durable();
        self.held.pop_front_if(|(number, _)| *number <= durable).map(|(_, messages)| messages)
    }

    /// Releases messages too early, which the simulation uses as an injected bug.
    #[cfg(test)]
    pub fn drain_held_messages(&mut self) -> impl Iterator<Item = Message> {
        self.held.drain(..).flat_map(|(_, messages)| messages)
    }
}

/// Whether a follower may send this message before its WAL is synced. Heartbeat responses and requests to the leader
/// acknowledge nothing that a crash could lose, and holding them would make linearizable reads wait for the disk.
pub fn is_safe_before_sync(message: &Message) -> bool {
    use MessageType::{MsgHeartbeatResponse, MsgPropose, MsgReadIndex, MsgTransferLeader};
    matches!(message.msg_type(), MsgHeartbeatResponse | MsgPropose | MsgReadIndex | MsgTransferLeader)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Handles a `Ready` with one message, whose index is the number of the `Ready`.
    fn ready(durability: &mut WalSyncTracker, number: u64, writes: bool) {
        durability.on_ready(number);
        durability.hold_until_durable(number, vec![Message { index: number, ..Message::default() }]);
        if writes {
            durability.on_submitted(number);
        }
    }

    fn sent(durability: &mut WalSyncTracker) -> Vec<u64> {
        std::iter::from_fn(|| durability.pop_sendable()).flatten().map(|message| message.index).collect()
    }

    #[test]
    fn a_message_waits_for_its_own_write_and_all_earlier_ones() {
        let mut durability = WalSyncTracker::default();
        for (number, writes) in [(1, true), (2, true), (3, false)] {
            ready(&mut durability, number, writes);
        }
        assert!(sent(&mut durability).is_empty());
        durability.on_synced(1);
        assert_eq!(sent(&mut durability), [1]);
        durability.on_synced(2);
        assert_eq!(sent(&mut durability), [2, 3]);
        ready(&mut durability, 4, false);
        assert_eq!(sent(&mut durability), [4], "no write is in flight");
    }

    #[test]
    fn a_vote_is_durable_only_after_its_write_is_synced() {
        let mut durability = WalSyncTracker::default();
        durability.on_ready(1);
        durability.on_vote_changed(1);
        assert!(!durability.is_vote_durable(1), "its write is not even submitted");
        durability.on_submitted(1);
        durability.on_ready(2);
        assert!(!durability.is_vote_durable(2));
        durability.on_synced(1);
        assert!(durability.is_vote_durable(2));
    }
}
