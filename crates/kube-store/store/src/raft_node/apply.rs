//! Applies committed entries to the replicated state, like etcd's `EtcdServer.apply`.

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use prost::Message as _;
use raft::prelude::{ConfChangeType, ConfChangeV2, Entry, EntryType};
use raft::storage::MemStorage;
use raft::{Raft, RawNode};
use raftlog::EntryId;
use tokio::sync::oneshot;

use super::checkpoint_scheduler::UnsavedSize;
use super::effects::{ClientNotification, Effects};
use super::entry;
use super::handle::ProposalResult;
use super::log_view::LogView;
use super::propose::Proposals;
use crate::auth::{inner_op, split_principal};
use crate::error::RequestError;
use crate::members;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{DeleteRangeRequest, TxnRequest};
use crate::pb::kvraft::{Bootstrap, Command, ConfChange, MemberChange, command::Op};
use crate::shared::SharedState;
use crate::state::{Outcome, State};

type Responses = Vec<(oneshot::Sender<ProposalResult>, ProposalResult)>;

/// The result of applying a batch of entries.
pub struct AppliedBatch {
    /// The responses to clients and the events for watchers, not sent yet.
    pub delivery: ClientNotification,
    /// The term of the last entry, if it is later than that of the entry before the batch.
    pub new_term: Option<u64>,
    pub unsaved: UnsavedSize,
    /// The size of the key-value data.
    pub state_bytes: u64,
}

/// Applies one batch of entries. It borrows the parts of the core that applying can change.
pub struct Applier<'a> {
    /// Receives configuration changes.
    pub node: &'a mut RawNode<LogView>,
    pub shared: &'a SharedState,
    pub proposals: &'a mut Proposals,
    /// Receives the new member list, and whether this member was removed.
    pub effects: &'a mut Effects,
}

impl Applier<'_> {
    /// Applies the entries under one write lock. An error is fatal; a refused command is only an error response.
    pub fn apply(mut self, entries: Vec<Entry>) -> Result<AppliedBatch> {
        let mut answers = Responses::with_capacity(entries.len());
        let mut transactions = Vec::new();
        let mut state = self.shared.state.write();
        let previous_term = state.applied.term;
        let mut revision = state.kv.revision();
        for entry in entries {
            assert_eq!(entry.index, state.applied.index + 1, "entries are applied once, in order");
            state.applied = EntryId { index: entry.index, term: entry.term };
            self.apply_entry(entry, &mut state, &mut answers)?;
            failpoint!("raft-in-apply");
            if state.kv.revision() > revision {
                transactions.extend(state.kv.history().read_keys_only(revision + 1, usize::MAX)?.transactions);
                revision = state.kv.revision();
            }
        }
        Ok(AppliedBatch {
            delivery: ClientNotification::Applied { transactions, revision, answers },
            new_term: Some(state.applied.term).filter(|term| *term > previous_term),
            unsaved: UnsavedSize { records: state.kv.unsaved_record_count(), bytes: state.kv.unsaved_bytes() },
            state_bytes: u64::try_from(state.kv.size_bytes()).unwrap_or(u64::MAX),
        })
    }

    fn apply_entry(&mut self, entry: Entry, state: &mut State, answers: &mut Responses) -> Result<()> {
        match entry.entry_type() {
            EntryType::EntryNormal => self.apply_command(entry, state, answers),
            EntryType::EntryConfChangeV2 => self.apply_conf_change(entry, state, answers),
            EntryType::EntryConfChange => {
                bail!("Raft log entry {} has the unsupported type EntryConfChange", entry.index)
            }
        }
    }

    /// A change that is no longer valid for the current members is refused on every member and changes nothing.
    fn apply_conf_change(&mut self, entry: Entry, state: &mut State, answers: &mut Responses) -> Result<()> {
        let change =
            ConfChange::decode(Bytes::from(entry.data)).context("malformed membership change in the Raft log")?;
        if change.changes.is_empty() {
            return self.leave_joint(&change, state);
        }
        let responder = self.proposals.take_in_flight(&entry.context).map(|proposal| proposal.answer);
        let answer = self.change_members(&change, state).map(|()| Outcome::Members(state.member_list()));
        answers.extend(responder.map(|responder| (responder, answer)));
        Ok(())
    }

    /// Applies the empty change that Raft proposes to leave a joint configuration. The member list stays the same.
    fn leave_joint(&mut self, change: &ConfChange, state: &mut State) -> Result<()> {
        // `--force-new-cluster` appends this entry even if the configuration is not joint.
        if state.conf.voters_outgoing.is_empty() {
            return Ok(());
        }
        self.change_conf(&members::to_raft(change), state).context("failed to leave the Raft joint configuration")?;
        if state.is_fully_removed(self.node.raft.id) {
            self.mark_removed();
        }
        Ok(())
    }

    fn change_conf(&mut self, change: &ConfChangeV2, state: &mut State) -> raft::Result<()> {
        if self.removes_this_leader(change) {
            // raft-rs does not support a leader outside its configuration, so step down. Broadcast the commit index
            // first: a single remaining member could not learn otherwise that the change is committed.
            let raft = &mut self.node.raft;
            raft.bcast_append();
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        self.shared.lessor.invalidate_confirmations();
        state.conf = self.node.apply_conf_change(change)?;
        self.node.mut_store().set_conf(state.conf.clone());
        Ok(())
    }

    fn mark_removed(&mut self) {
        self.shared.status.set_removed();
        self.effects.removed = true;
    }

    /// Whether this member is the leader and the change removes it from the configuration. A member removed by a joint
    /// change stays until the joint configuration is left.
    fn removes_this_leader(&self, change: &ConfChangeV2) -> bool {
        let me = self.node.raft.id;
        let conf = self.node.raft.prs().conf().to_conf_state();
        let leads = self.node.raft.state == raft::StateRole::Leader;
        leads
            && match &change.changes[..] {
                [] => ![conf.voters, conf.learners, conf.learners_next].iter().any(|ids| ids.contains(&me)),
                [only] => only.node_id == me && only.get_change_type() == ConfChangeType::RemoveNode,
                _ => false,
            }
    }

    fn change_members(&mut self, change: &ConfChange, state: &mut State) -> Result<(), RequestError> {
        let wanted = authorized_member_change(change, state)?;
        members::check(state, &wanted)?;
        self.change_conf(&members::to_raft(change), state).map_err(|error| {
            tracing::warn!(%error, "Raft rejected a membership change");
            RequestError::NotEnoughStarted
        })?;
        tracing::info!(kind = ?wanted.kind(), member = ?wanted.member, also = wanted.and.len(), "membership changed");
        members::apply(state, &wanted);
        if members::removes_member(&wanted, self.node.raft.id) && state.is_fully_removed(self.node.raft.id) {
            self.mark_removed();
        }
        self.effects.members = Some(state.member_list());
        Ok(())
    }

    fn apply_command(&mut self, entry: Entry, state: &mut State, answers: &mut Responses) -> Result<()> {
        let proposal = self.proposals.take_in_flight(&entry.context);
        if entry.data.is_empty() {
            // A new leader's first entry, or a membership change that `blank_extra_conf_changes` emptied.
            answers.extend(proposal.map(|proposal| (proposal.answer, Err(RequestError::ConfChangePending))));
            return Ok(());
        }
        // A local proposal still has its command, which saves decoding it.
        let (op, responder) = match proposal {
            Some(proposal) => (proposal.op, Some(proposal.answer)),
            None => (entry::decode(entry.data)?, None),
        };
        let revoked = match inner_op(&op) {
            Some(Op::LeaseRevoke(r)) => Some(r.id),
            _ => None,
        };
        let updates_member = matches!(inner_op(&op), Some(Op::MemberUpdate(_)));
        let answer = state.apply(op);
        if let Ok(outcome) = &answer {
            self.shared.metrics.count_outcome(outcome);
        }
        if updates_member {
            self.effects.members = Some(state.member_list());
        }
        match (&answer, revoked) {
            (Ok(Outcome::LeaseGrant(granted)), _) => self.shared.lessor.renew(granted.id, granted.ttl),
            (Ok(Outcome::Auth(effect)), _) => self.shared.authenticator.apply_effect(effect),
            (Ok(_) | Err(RequestError::LeaseNotFound), Some(id)) => self.shared.lessor.on_revoked(id),
            _ => {}
        }
        answers.extend(responder.map(|responder| (responder, answer)));
        Ok(())
    }
}

/// Applies a committed entry while the WAL with this `metadata` is read at startup. Returns false for an entry that
/// must wait for [`Applier`]: this member's own removal, or one with a fatal error.
pub fn replay_entry(state: &mut State, entry: &raftlog::Entry, metadata: &Bytes) -> bool {
    if entry.index != state.applied.index + 1 {
        return false;
    }
    let replayed = match EntryType::from_i32(entry.kind.into()) {
        Some(EntryType::EntryNormal) if entry.data.is_empty() => Some(()),
        // No client waits for the response.
        Some(EntryType::EntryNormal) => entry::decode(entry.data.to_vec()).ok().map(|op| drop(state.apply(op))),
        Some(EntryType::EntryConfChangeV2) => replay_conf_change(state, entry, metadata),
        Some(EntryType::EntryConfChange) | None => None,
    };
    if replayed.is_some() {
        state.applied = EntryId { index: entry.index, term: entry.term };
    }
    replayed.is_some()
}

/// Changes the state as [`Applier::apply_conf_change`] does. Returns `None` and changes nothing if the entry must wait
/// for the [`Applier`].
fn replay_conf_change(state: &mut State, entry: &raftlog::Entry, metadata: &Bytes) -> Option<()> {
    let change = ConfChange::decode(entry.data.clone()).ok()?;
    let me = Bootstrap::decode(metadata.clone()).ok()?.member_id;
    // The member's Raft has not started, so a temporary one computes the configuration.
    let storage = MemStorage::new_with_conf_state(state.conf.clone());
    let mut raft = Raft::new(&raft::Config::new(me), storage, &slog::Logger::root(slog::Discard, slog::o!())).ok()?;
    let conf = raft.apply_conf_change(&members::to_raft(&change));
    if change.changes.is_empty() {
        if !state.conf.voters_outgoing.is_empty() {
            state.conf = conf.ok().filter(|_| !state.removed.contains(&me))?;
        }
    } else if let Ok(wanted) = authorized_member_change(&change, state)
        && members::check(state, &wanted).is_ok()
        && let Ok(conf) = conf
    {
        if members::removes_member(&wanted, me) {
            return None;
        }
        state.conf = conf;
        members::apply(state, &wanted);
    }
    Some(())
}

/// Decodes the membership change inside a Raft configuration change, and checks that its caller is authorized.
fn authorized_member_change(change: &ConfChange, state: &State) -> Result<MemberChange, RequestError> {
    let op = Command::decode(change.context.clone()).ok().and_then(|command| command.op);
    let op = op.filter(|op| inner_op(op).is_some()).ok_or(RequestError::MemberNotFound)?;
    let (principal, op) = split_principal(op);
    state.authorize(&principal, &op)?;
    match op {
        Op::MemberChange(wanted) => Ok(wanted),
        _ => Err(RequestError::MemberNotFound),
    }
}

/// Whether the time to apply a command grows with the number of keys in the store.
pub fn may_be_slow(op: &Op) -> bool {
    match inner_op(op) {
        Some(Op::DeleteRange(request)) => is_range(request),
        Some(Op::Txn(txn)) => deletes_a_range(txn),
        Some(Op::Compaction(_) | Op::BumpRevision(_)) => true,
        _ => false,
    }
}

fn is_range(request: &DeleteRangeRequest) -> bool {
    !request.range_end.is_empty()
}

fn deletes_a_range(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestDeleteRange(request)) => is_range(request),
        Some(Request::RequestTxn(txn)) => deletes_a_range(txn),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::auth::{Caller, Error, Principal, ROOT};
    use crate::authenticator::Authenticator;
    use crate::members::conf_change;
    use crate::pb::etcdserverpb::{self as pb, RequestOp};
    use crate::pb::kvraft::{AuthChange, auth_change::Change, member_change::Kind};
    use crate::raft_node::entry::RequestIds;
    use crate::raft_node::fixtures::{leader, proposal, put_op};
    use crate::raft_node::log_view::Retention;
    use crate::raft_node::log_writer::entry_to_log;
    use crate::token;

    fn secured() -> State {
        let mut state = State::default();
        let root = || ROOT.to_owned();
        for change in [
            Change::UserAdd(pb::AuthUserAddRequest { name: root(), ..Default::default() }),
            Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
            Change::UserAdd(pb::AuthUserAddRequest { name: "ann".to_owned(), ..Default::default() }),
            Change::Enable(pb::AuthEnableRequest {}),
        ] {
            state.apply(Op::Auth(AuthChange { change: Some(change) })).expect("valid");
        }
        state
    }

    #[test]
    fn a_membership_change_is_authorized_when_it_is_applied() {
        let state = secured();
        let user = |name: &str| Principal::User(Caller { user: name.to_owned(), revision: state.auth.revision() });
        let wanted = MemberChange {
            kind: Kind::Add.into(),
            member: Some(pb::Member { id: 1, ..Default::default() }),
            ..MemberChange::default()
        };
        let carried = |op: Op| {
            let command = Command { op: Some(op) };
            let change = ConfChange { context: command.encode_to_vec().into(), ..conf_change(&wanted) };
            authorized_member_change(&change, &state)
        };
        let check = |principal: Principal, expected: Result<(), Error>| {
            let asked = carried(principal.clone().attach_to(Op::MemberChange(wanted.clone())));
            assert_eq!(asked, expected.map(|()| wanted.clone()).map_err(RequestError::Auth), "{principal:?}");
        };
        check(Principal::Anonymous, Err(Error::UserEmpty));
        check(user("ann"), Err(Error::PermissionDenied));
        check(user(ROOT), Ok(()));
        check(Principal::Member, Ok(()));
        let other = user(ROOT).attach_to(Op::Compaction(pb::CompactionRequest::default()));
        assert_eq!(carried(other), Err(RequestError::MemberNotFound));
    }

    #[test]
    fn a_range_deletion_is_found_in_a_nested_transaction() {
        let delete = |range_end: &'static str| {
            let request = DeleteRangeRequest { range_end: range_end.into(), ..Default::default() };
            RequestOp { request: Some(Request::RequestDeleteRange(request)) }
        };
        let nested = |op: RequestOp| {
            let inner = TxnRequest { failure: vec![op], ..Default::default() };
            let inner = RequestOp { request: Some(Request::RequestTxn(inner)) };
            TxnRequest { success: vec![delete(""), inner], ..Default::default() }
        };
        assert!(deletes_a_range(&nested(delete("z"))));
        assert!(!deletes_a_range(&nested(delete(""))));
    }

    #[test]
    fn replay_changes_members_as_the_applier_does_and_stops_at_the_members_own_removal() {
        let member = |id| pb::Member { id, ..pb::Member::default() };
        let bootstrap = Bootstrap { cluster_id: 9, member_id: 1, members: [1, 2, 3].map(member).into() };
        let (metadata, mut replayed) = (bootstrap.encode_to_vec().into(), State::bootstrapped(bootstrap.clone()));
        let gate = Authenticator::new(token::Config::Simple { ttl: Duration::MAX }, 4);
        let shared = SharedState::new(1, State::bootstrapped(bootstrap), gate);
        let storage = LogView::new(
            EntryId::default(),
            replayed.conf.clone(),
            Default::default(),
            Vec::new(),
            Retention::from_catchup_entries(0),
        );
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut node = RawNode::new(&raft::Config::new(1), storage, &logger).expect("a valid configuration");
        let step = |kind: Kind, id, and| MemberChange { kind: kind.into(), member: Some(member(id)), and };
        let change = |kind, id, and| entry::member_change_entry(Op::MemberChange(step(kind, id, and)));
        let entries = [
            (change(Kind::Add, 4, vec![]), 4),
            (change(Kind::Add, 4, vec![]), 4),
            (entry::leave_joint_entry(), 4),
            (change(Kind::Remove, 2, vec![step(Kind::Remove, 3, vec![])]), 2),
            // Raft rejects a change in a joint configuration.
            (change(Kind::Add, 5, vec![]), 2),
            (entry::leave_joint_entry(), 2),
        ];
        let sorted = |mut head: crate::pb::kvraft::Head| {
            head.voters.sort_unstable();
            head.voters_outgoing.sort_unstable();
            head
        };
        for (index, (entry, members)) in (2..).zip(entries) {
            let entry = Entry { index, term: 1, ..entry };
            assert!(replay_entry(&mut replayed, &entry_to_log(entry.clone()), &metadata), "entry {index}");
            let (mut proposals, mut effects) = (Proposals::default(), Effects::default());
            Applier { node: &mut node, shared: &shared, proposals: &mut proposals, effects: &mut effects }
                .apply(vec![entry])
                .expect("valid");
            assert_eq!(
                sorted(replayed.checkpoint_header()),
                sorted(shared.state.read().checkpoint_header()),
                "entry {index}"
            );
            assert_eq!(replayed.members.len(), members, "entry {index}");
        }
        let (before, removal) =
            (replayed.checkpoint_header(), Entry { index: 8, term: 1, ..change(Kind::Remove, 1, vec![]) });
        assert!(!replay_entry(&mut replayed, &entry_to_log(removal), &metadata));
        assert_eq!(replayed.checkpoint_header(), before);
    }

    #[test]
    fn a_batch_changes_the_state_and_returns_responses_without_sending_them() {
        let shared =
            SharedState::new(1, State::default(), Authenticator::new(token::Config::Simple { ttl: Duration::MAX }, 4));
        let view = LogView::new(
            EntryId::default(),
            Default::default(),
            Default::default(),
            Vec::new(),
            Retention::from_catchup_entries(0),
        );
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut node = RawNode::new(&raft::Config::new(1), view, &logger).expect("a valid configuration");
        let (mut proposals, mut effects) = (Proposals::default(), Effects::default());
        let (local, mut answered) = proposal(put_op("local"));
        proposals.push(local);
        proposals.propose_queued(&mut leader(), &mut RequestIds::starting_at(7));
        let put = |index, key, id| Entry {
            index,
            term: 1,
            ..entry::encode(&Command { op: Some(put_op(key)) }, entry::encode_request_id(id))
        };
        let entries = vec![put(1, "remote", 99), put(2, "local", 7)];
        let batch = Applier { node: &mut node, shared: &shared, proposals: &mut proposals, effects: &mut effects }
            .apply(entries)
            .expect("valid");
        assert_eq!(shared.state.read().applied, EntryId { index: 2, term: 1 });
        assert_eq!((batch.new_term, proposals.in_flight()), (Some(1), 0));
        assert!(
            matches!(&batch.delivery, ClientNotification::Applied { revision: 3, answers, .. } if answers.len() == 1)
        );
        assert!(answered.try_recv().is_err());
    }
}
