//! Checks peer messages before Raft steps them, like etcd's `EtcdServer.Process`.
//!
//! Dropping a message is always safe, because Raft tolerates message loss. A message that proves that acknowledged
//! entries were lost is a fatal error.

use std::iter::once;

use anyhow::{Result, bail, ensure};
use raft::prelude::{Message, MessageType};
use raft::{ProgressState, Raft, RawNode, StateRole, Storage};

use super::propose::blank_extra_conf_changes;
use crate::lessor::Lessor;

/// The context of a vote request after a leadership transfer. Members grant it even if they know a leader.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// The kinds of message that the member cannot handle at the moment.
#[derive(Debug, Default, Clone, Copy)]
pub struct BlockedMessageKinds {
    /// `MsgTimeoutNow`, which starts a campaign.
    pub campaigns: bool,
    /// Vote requests, except those of a leadership transfer.
    pub votes: bool,
    /// Entries from the leader.
    pub appends: bool,
    /// Proposals forwarded by followers.
    pub proposals: bool,
}

pub struct MessageFilter {
    /// Proposals forwarded during a leadership transfer, which Raft would drop silently.
    held: Vec<Message>,
    max_held_bytes: u64,
}

impl MessageFilter {
    pub fn new(max_held_bytes: u64) -> MessageFilter {
        MessageFilter { held: Vec::new(), max_held_bytes }
    }

    /// Returns the message if Raft should step it, or `None` if it was dropped or held.
    pub fn admit(
        &mut self,
        raft: &Raft<impl Storage>,
        mut message: Message,
        blocked: BlockedMessageKinds,
    ) -> Result<Option<Message>> {
        if message.to != raft.id {
            return Ok(None);
        }
        check_acknowledged_entries(raft, &message)?;
        check_committed_entries(raft, &message)?;
        let dropped = match message.msg_type() {
            MessageType::MsgTimeoutNow => blocked.campaigns,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                blocked.votes && message.context != CAMPAIGN_TRANSFER
            }
            MessageType::MsgAppend => blocked.appends,
            MessageType::MsgAppendResponse => is_stale_acknowledgment(raft, &message),
            _ => false,
        };
        if dropped {
            return Ok(None);
        }
        // The sender has bound the proposal to a term: see `Proposals::bind_to_term`.
        if message.msg_type() == MessageType::MsgPropose && message.term != 0 {
            let leads = message.term == raft.term && raft.state == StateRole::Leader;
            if !leads || blocked.proposals {
                return Ok(None);
            }
            if raft.lead_transferee.is_some() {
                self.hold_proposal(message);
                return Ok(None);
            }
            blank_extra_conf_changes(raft, &mut message.entries);
            // Raft expects proposals without a term.
            message.term = 0;
        }
        Ok(Some(message))
    }

    /// Returns the held proposals once the leadership transfer has ended. They must be admitted again: if the transfer
    /// succeeded, their term is over.
    pub fn take_held_proposals(&mut self, raft: &Raft<impl Storage>) -> Vec<Message> {
        if raft.lead_transferee.is_some() { Vec::new() } else { std::mem::take(&mut self.held) }
    }

    fn hold_proposal(&mut self, message: Message) {
        let bytes = |m: &Message| m.entries.iter().map(|e| e.data.len() as u64).sum::<u64>();
        let held: u64 = self.held.iter().map(bytes).sum();
        if held + bytes(&message) <= self.max_held_bytes {
            self.held.push(message);
        }
    }
}

/// Passes an admitted message to Raft, which rejects some itself, such as responses from removed members.
pub fn step(node: &mut RawNode<impl Storage>, lessor: &Lessor, message: Message) {
    if message.msg_type() == MessageType::MsgTransferLeader {
        lessor.disable_confirmation_reuse();
    }
    if let Err(error) = node.step(message) {
        tracing::trace!(%error, "ignored a Raft message from a peer");
    }
}

/// The commit index in a heartbeat never exceeds what this member has acknowledged, so a shorter log has lost entries.
fn check_acknowledged_entries(raft: &Raft<impl Storage>, message: &Message) -> Result<()> {
    let from_leader = message.msg_type() == MessageType::MsgHeartbeat && message.term >= raft.term;
    let (last, acknowledged) = (raft.raft_log.last_index(), message.commit);
    ensure!(
        !from_leader || acknowledged <= last,
        "the WAL is corrupt: it ends at entry {last}, but this member acknowledged entry {acknowledged}; remove the \
         member and add it again with an empty data directory"
    );
    Ok(())
}

/// Committed entries never change, so a leader with another term at a committed index has a different history. Raft
/// compares only entries after the commit index and would not notice.
fn check_committed_entries(raft: &Raft<impl Storage>, message: &Message) -> Result<()> {
    let from_leader = message.msg_type() == MessageType::MsgAppend && message.term >= raft.term;
    if !from_leader {
        return Ok(());
    }
    let committed = |(index, _): &(u64, u64)| *index <= raft.raft_log.committed;
    // The terms of compacted entries are unknown.
    let differs = |(index, term): &(u64, u64)| {
        let own = raft.raft_log.term(*index).unwrap_or(0);
        own != 0 && own != *term
    };
    let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
    let leader_log = once((message.index, message.log_term)).chain(entries);
    let Some((index, term)) = leader_log.take_while(committed).find(differs) else { return Ok(()) };
    let leader = message.from;
    bail!(
        "committed Raft entry {index} conflicts with an entry of term {term} on leader {leader:x}: one of the two \
         members lost acknowledged writes. Compare their data, then remove the member that lost writes and add it \
         again with an empty data directory"
    )
}

/// Whether a `MsgAppendResponse` was sent before the follower received its latest snapshot, and was delayed. Raft would
/// resume from the old index and send another snapshot, which makes the follower's in-flight proposals time out.
fn is_stale_acknowledgment(raft: &Raft<impl Storage>, message: &Message) -> bool {
    // A response from a later term must reach Raft, so that this leader steps down.
    let leads = raft.state == StateRole::Leader && message.term == raft.term;
    let probed = raft.prs().get(message.from).filter(|peer| peer.state == ProgressState::Probe);
    // A follower that accepts the current probe acknowledges at least `next_idx - 1`.
    !message.reject && leads && probed.is_some_and(|peer| message.index + 1 < peer.next_idx)
}

#[cfg(test)]
mod tests {
    use raft::prelude::Entry;

    use super::*;
    use crate::raft_node::fixtures::leader;

    fn message(kind: MessageType) -> Message {
        Message { msg_type: kind as i32, from: 2, to: 1, term: 1, ..Message::default() }
    }

    fn admits(message: Message, blocked: BlockedMessageKinds) -> bool {
        MessageFilter::new(0).admit(&leader(), message, blocked).expect("consistent").is_some()
    }

    #[test]
    fn each_block_drops_only_its_own_kind_of_message() {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgPropose, MsgRequestPreVote, MsgRequestVote, MsgTimeoutNow};
        let none = BlockedMessageKinds::default();
        for (blocked, dropped) in [
            (BlockedMessageKinds { campaigns: true, ..none }, &[MsgTimeoutNow][..]),
            (BlockedMessageKinds { votes: true, ..none }, &[MsgRequestVote, MsgRequestPreVote]),
            (BlockedMessageKinds { appends: true, ..none }, &[MsgAppend]),
            (BlockedMessageKinds { proposals: true, ..none }, &[MsgPropose]),
        ] {
            for kind in [MsgAppend, MsgHeartbeat, MsgPropose, MsgRequestPreVote, MsgRequestVote, MsgTimeoutNow] {
                assert_eq!(admits(message(kind), blocked), !dropped.contains(&kind), "{kind:?} with {blocked:?}");
            }
        }
        let transfer = Message { context: CAMPAIGN_TRANSFER.to_vec(), ..message(MsgRequestVote) };
        assert!(admits(transfer, BlockedMessageKinds { votes: true, ..none }));
    }

    #[test]
    fn a_message_for_another_member_is_dropped_unchecked() {
        assert!(!admits(
            Message { to: 3, commit: 99, ..message(MessageType::MsgHeartbeat) },
            BlockedMessageKinds::default()
        ));
    }

    #[test]
    fn proposals_are_held_up_to_a_limit_during_a_leadership_transfer() {
        let (mut filter, mut raft) = (MessageFilter::new(25), leader());
        raft.lead_transferee = Some(2);
        for _ in 0..3 {
            let entries = vec![Entry { data: vec![0; 10], ..Entry::default() }];
            let forwarded = Message { entries, ..message(MessageType::MsgPropose) };
            assert!(filter.admit(&raft, forwarded, BlockedMessageKinds::default()).expect("consistent").is_none());
        }
        assert!(filter.take_held_proposals(&raft).is_empty());
        raft.abort_leader_transfer();
        assert_eq!(filter.take_held_proposals(&raft).len(), 2);
    }
}
