//! Client writes from their arrival until their entry is applied, like etcd's `processInternalRaftRequestOnce` and its
//! wait registry.
//!
//! A proposal is *queued* until Raft can accept it, then *in flight* under a request ID that its entry carries. It is
//! bound to one term: only the leader of that term may append it. Once an entry of a later term is applied, a proposal
//! that is still in flight can never commit, so it is safely queued again.

use std::collections::HashMap;

use raft::prelude::{Entry, Message, MessageType};
use raft::{Raft, StateRole, Storage};

use super::entry::{self, RequestIds, decode_request_id, encode_request_id, is_conf_change};
use super::handle::Proposal;
use crate::error::RequestError;
use crate::pb::kvraft::{Command, command::Op};
use crate::shared::Status;

/// The size at which a batch of proposals is split. A follower forwards each part as one message.
pub const MAX_PROPOSAL_BYTES: usize = 4 << 20;

struct InFlight {
    proposal: Proposal,
    /// The only term in which its entry can be appended.
    term: u64,
}

#[derive(Default)]
pub struct Proposals {
    queued: Vec<Proposal>,
    /// Whether proposing was paused in the previous round.
    was_paused: bool,
    /// The proposals that were passed to Raft, by request ID.
    in_flight: HashMap<u64, InFlight>,
}

impl Proposals {
    pub fn push(&mut self, proposal: Proposal) {
        self.queued.push(proposal);
    }

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Called once per round. During a pause and at its end, drops the queued proposals whose clients have given up.
    pub fn set_paused(&mut self, paused: bool) {
        if std::mem::replace(&mut self.was_paused, paused) || paused {
            self.queued.retain(|proposal| !proposal.answer.is_closed());
        }
    }

    /// Refuses leader-only proposals, such as lease expiry, unless this member still leads in their term.
    pub fn refuse_outdated(&mut self, raft: &Raft<impl Storage>) {
        let leads_in = (raft.state == StateRole::Leader).then_some(raft.term);
        for outdated in self.queued.extract_if(.., |p| p.required_term.is_some() && p.required_term != leads_in) {
            let _ = outdated.answer.send(Err(RequestError::NotLeader));
        }
    }

    pub fn refuse_queued(&mut self, refusal: RequestError) {
        for proposal in self.queued.drain(..) {
            let _ = proposal.answer.send(Err(refusal));
        }
    }

    pub fn refuse_in_flight(&mut self, refusal: RequestError) {
        for (_, InFlight { proposal, .. }) in self.in_flight.drain() {
            let _ = proposal.answer.send(Err(refusal));
        }
    }

    /// Passes all queued proposals to Raft, in as few `MsgPropose` messages as possible.
    pub fn propose_queued(&mut self, raft: &mut Raft<impl Storage>, request_ids: &mut RequestIds) {
        let proposals = std::mem::take(&mut self.queued);
        let mut entries = Vec::with_capacity(proposals.len());
        let mut ids = Vec::with_capacity(proposals.len());
        for mut proposal in proposals {
            let id = request_ids.generate();
            let command = Command { op: Some(proposal.op) };
            entries.push(entry::encode(&command, encode_request_id(id)));
            proposal.op = command.op.expect("put there above");
            self.in_flight.insert(id, InFlight { proposal, term: raft.term });
            ids.push(id);
        }
        let mut ids = ids.into_iter();
        for mut entries in split_by_size(entries) {
            blank_extra_conf_changes(raft, &mut entries);
            let ids: Vec<u64> = ids.by_ref().take(entries.len()).collect();
            let mut message = Message { from: raft.id, entries, ..Message::default() };
            message.set_msg_type(MessageType::MsgPropose);
            if raft.step(message).is_err() {
                for dropped in ids.iter().filter_map(|id| self.in_flight.remove(id)) {
                    let _ = dropped.proposal.answer.send(Err(RequestError::NoLeader));
                }
            }
        }
    }

    /// Sets the current term on outgoing `MsgPropose` messages, which Raft sends without one. The receiver drops them
    /// in any other term, so a delayed message cannot be appended after a retry or after later writes.
    ///
    /// A message to a member that is no longer the leader is removed, and its proposals are queued again.
    pub fn bind_to_term(&mut self, mut messages: Vec<Message>, term: u64, leader: u64) -> Vec<Message> {
        for message in messages.iter_mut().filter(|m| m.msg_type() == MessageType::MsgPropose) {
            message.term = term;
            for id in message.entries.iter().filter_map(|entry| decode_request_id(&entry.context)) {
                if message.to != leader {
                    self.queued.extend(self.in_flight.remove(&id).map(|in_flight| in_flight.proposal));
                } else if let Some(in_flight) = self.in_flight.get_mut(&id) {
                    in_flight.term = term;
                }
            }
        }
        messages.retain(|m| m.msg_type() != MessageType::MsgPropose || m.to == leader);
        messages
    }

    /// Queues the proposals of earlier terms again, in order. Safe only after an entry of `term` has been applied.
    pub fn retry_earlier_terms(&mut self, term: u64) {
        let mut lost: Vec<_> = self.in_flight.extract_if(|_, in_flight| in_flight.term < term).collect();
        lost.sort_unstable_by_key(|(id, _)| *id);
        let proposals = lost.into_iter().map(|(_, in_flight)| in_flight.proposal);
        self.queued.extend(proposals.filter(|proposal| !proposal.answer.is_closed()));
    }

    /// Drops in-flight proposals whose clients have given up. One that was lost on its way to the leader would
    /// otherwise stay until the term changes.
    pub fn drop_canceled(&mut self) {
        self.in_flight.retain(|_, in_flight| !in_flight.proposal.answer.is_closed());
    }

    /// The command of `entry`, if it is in flight on this member.
    pub fn command_of(&self, entry: &Entry) -> Option<&Op> {
        self.in_flight.get(&decode_request_id(&entry.context)?).map(|in_flight| &in_flight.proposal.op)
    }

    /// Removes the proposal of the entry with this context, if it is in flight on this member.
    pub fn take_in_flight(&mut self, context: &[u8]) -> Option<Proposal> {
        self.in_flight.remove(&decode_request_id(context)?).map(|in_flight| in_flight.proposal)
    }
}

/// Publishes whether checkpoints are too far behind to accept writes, and logs when that begins.
pub fn report_backpressure(status: &Status, checkpoints_behind: bool) {
    if status.set_writes_paused(checkpoints_behind) && checkpoints_behind {
        tracing::warn!("the disk is too slow for checkpoints; pausing writes until a checkpoint completes");
    }
}

/// A leader accepts one membership change at a time, and Raft replaces any other with an empty entry. This does the
/// same first but keeps the request ID, so that the client gets an error instead of a timeout.
pub fn blank_extra_conf_changes(raft: &Raft<impl Storage>, entries: &mut [Entry]) {
    if raft.state != StateRole::Leader {
        return;
    }
    let accepted = usize::from(!raft.has_pending_conf());
    for entry in entries.iter_mut().filter(|entry| is_conf_change(entry)).skip(accepted) {
        *entry = Entry { context: std::mem::take(&mut entry.context), ..Entry::default() };
    }
}

/// Splits entries into parts that exceed [`MAX_PROPOSAL_BYTES`] by at most one entry.
fn split_by_size(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let mut parts = vec![Vec::with_capacity(entries.len())];
    let mut bytes = 0;
    for entry in entries {
        if bytes >= MAX_PROPOSAL_BYTES {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += entry.data.len();
        parts.last_mut().expect("it begins with one").push(entry);
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_node::fixtures::{leader, proposal, put_op};

    fn queued(proposals: &Proposals) -> Vec<Op> {
        proposals.queued.iter().map(|proposal| proposal.op.clone()).collect()
    }

    #[test]
    fn only_unapplied_proposals_of_earlier_terms_are_retried() {
        let mut proposals = Proposals::default();
        let [_a, _b, canceled, _d] = ["a", "b", "c", "d"].map(|key| {
            let (proposal, answered) = proposal(put_op(key));
            proposals.push(proposal);
            answered
        });
        proposals.propose_queued(&mut leader(), &mut RequestIds::starting_at(1));
        assert_eq!(proposals.take_in_flight(&encode_request_id(1)).map(|applied| applied.op), Some(put_op("a")));
        drop(canceled);
        proposals.retry_earlier_terms(1);
        assert!(!proposals.has_queued(), "they can still commit");
        proposals.retry_earlier_terms(2);
        assert_eq!((queued(&proposals), proposals.in_flight()), (vec![put_op("b"), put_op("d")], 0));
    }

    #[test]
    fn a_proposal_is_not_forwarded_to_a_former_leader() {
        for (current_leader, sent_in, requeued) in [(2, vec![3], false), (3, vec![], true)] {
            let (mut proposals, mut raft) = (Proposals::default(), leader());
            raft.become_follower(2, 2);
            proposals.push(proposal(put_op("a")).0);
            proposals.propose_queued(&mut raft, &mut RequestIds::starting_at(1));
            let sent = proposals.bind_to_term(std::mem::take(&mut raft.msgs), 3, current_leader);
            assert_eq!(Vec::from_iter(sent.iter().map(|message| message.term)), sent_in);
            assert_eq!(proposals.has_queued(), requeued);
        }
    }

    #[test]
    fn a_proposal_that_raft_drops_is_refused() {
        let (mut proposals, mut raft) = (Proposals::default(), leader());
        raft.become_follower(2, raft::INVALID_ID);
        let (proposal, mut answered) = proposal(put_op("a"));
        proposals.push(proposal);
        proposals.propose_queued(&mut raft, &mut RequestIds::starting_at(1));
        assert!(matches!(answered.try_recv(), Ok(Err(RequestError::NoLeader))));
    }
}
