//! Tests that drive a single core directly.

use std::sync::Arc;

use tokio::sync::oneshot;

use prost::Message as _;
use raft::prelude::{ConfState, Entry, EntryType, Message, MessageType, Snapshot, SnapshotMetadata};
use raft::{ProgressState, StateRole};

use super::Retention;
use super::config::{Config, MAX_APPLIED_BYTES};
use super::core::Core;
use super::effects::{ClientNotification, Effects, WalWrite};
use super::fixtures::{proposal, proposal_in_term, put_op};
use super::input::Input;
use crate::authenticator::Authenticator;
use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::ConfChange;
use crate::pb::kvraft::command::Op;
use crate::shared::SharedState;
use crate::state::State;
use crate::token;
use raftlog::EntryId;

mod apply_before_sync;
mod shutdown;

/// Returns a sole member that is the leader.
fn leader(snapshot_count: u64) -> Core {
    let mut core = member(vec![1], snapshot_count);
    core.campaign_if_sole().expect("alone");
    core.process_inputs().expect("elected");
    core
}

fn member(voters: Vec<u64>, snapshot_count: u64) -> Core {
    member_that_takes(MAX_APPLIED_BYTES, voters, snapshot_count)
}

fn member_that_takes(max_applied_bytes: u64, voters: Vec<u64>, snapshot_count: u64) -> Core {
    let mut state = State::default();
    state.conf.voters = voters;
    let tokens = token::Config::parse("simple", std::time::Duration::from_secs(1)).expect("etcd's default");
    let shared = Arc::new(SharedState::new(1, state, Authenticator::new(tokens, 4)));
    let config = Config {
        member_id: 1,
        snapshot_count,
        election_ticks: 10,
        tick_ms: 100,
        max_unsaved_bytes: 1 << 20,
        max_waiting_bytes: 1 << 20,
        max_applied_bytes,
        retention: Retention::from_catchup_entries(100),
    };
    Core::new(config, shared, raftlog::Recovered::default(), 1).expect("nothing is there")
}

/// Delivers a message from member 2 to member 1.
fn hear(core: &mut Core, kind: MessageType, term: u64, index: u64) {
    let mut message = Message { from: 2, to: 1, term, index, ..Message::default() };
    message.set_msg_type(kind);
    core.handle_input(Input::Messages(vec![message])).expect("taken");
    core.process_inputs().expect("goes on");
}

/// Elects member 1 with member 2's vote.
fn elect(core: &mut Core) {
    core.node.campaign().expect("it may");
    core.process_inputs().expect("asks");
    persist(core);
    hear(core, MessageType::MsgRequestPreVoteResponse, 1, 0);
    persist(core);
    hear(core, MessageType::MsgRequestVoteResponse, 1, 0);
    persist(core);
}

/// A member sends nothing during a slow apply, so its peers must get the entry first and be equally busy.
#[test]
fn the_commit_index_is_sent_before_a_slow_apply() {
    let mut core = member(vec![1, 2, 3], 1_000);
    elect(&mut core);
    hear(&mut core, MessageType::MsgAppendResponse, 1, 1);
    let mut applied = 1;
    for (range_end, defers) in [("", false), ("z", true)] {
        let all = pb::DeleteRangeRequest { key: "a".into(), range_end: range_end.into(), ..Default::default() };
        let (proposal, _answered) = proposal(Op::DeleteRange(all));
        core.handle_input(Input::Propose(proposal)).expect("taken");
        core.process_inputs().expect("proposed");
        persist(&mut core);
        core.effects.messages.clear();
        hear(&mut core, MessageType::MsgAppendResponse, 1, applied + 1);
        assert!(core.effects.messages.iter().any(|m| m.to == 2 && m.commit == applied + 1));
        assert_eq!(core.has_deferred_entries(), defers, "{range_end:?}");
        assert_eq!(core.shared.state.read().applied.index == applied, defers, "{range_end:?}");
        core.process_inputs().expect("goes on");
        applied += 1;
        assert_eq!(core.shared.state.read().applied.index, applied);
    }
}

#[test]
fn a_proposal_bound_to_a_past_term_is_rejected() {
    let mut core = leader(1_000);
    let term = core.node.raft.term;
    for (bound_to, refused) in [(term - 1, true), (term, false)] {
        let revocation = Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 });
        let (proposal, mut answered) = proposal_in_term(Some(bound_to), revocation);
        core.handle_input(Input::Propose(proposal)).expect("taken");
        core.process_inputs().expect("proposed");
        let answer = answered.try_recv();
        assert_eq!(matches!(answer, Ok(Err(RequestError::NotLeader))), refused, "bound to term {bound_to}");
    }
    assert_eq!(core.proposals.in_flight(), 1);
}

/// Reports all pending writes as synced.
fn persist(core: &mut Core) {
    for write in std::mem::take(&mut core.effects.writes) {
        if let WalWrite::Append { number, .. } = write {
            core.handle_input(Input::Persisted { number }).expect("taken");
        }
    }
    core.process_inputs().expect("goes on");
}

/// Raft silently drops forwarded proposals during a leadership transfer.
#[test]
fn abandoned_proposals_are_dropped() {
    let mut core = leader(1_000);
    let lease = || Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 });
    let (waiting, _answered) = proposal(lease());
    let (given_up, answered) = proposal(lease());
    for proposal in [waiting, given_up] {
        core.handle_input(Input::Propose(proposal)).expect("taken");
    }
    core.process_inputs().expect("proposed");
    drop(answered);
    assert_eq!(core.proposals.in_flight(), 2);
    core.tick();
    assert_eq!(core.proposals.in_flight(), 1);
}

#[test]
fn a_checkpoint_is_due_after_entries_or_after_the_records_of_large_ones() {
    let check = |puts: usize, entries: usize, due: bool| {
        let mut core = leader(100);
        persist(&mut core);
        for entry in 0..entries {
            let put = |n: usize| {
                let key = format!("{entry}/{n}").into();
                let put = pb::PutRequest { key, ..pb::PutRequest::default() };
                pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
            };
            let txn = pb::TxnRequest { success: (0..puts).map(put).collect(), ..pb::TxnRequest::default() };
            let (proposal, _answered) = proposal(Op::Txn(txn));
            core.handle_input(Input::Propose(proposal)).expect("taken");
        }
        core.process_inputs().expect("proposed");
        persist(&mut core);
        assert_eq!(core.shared.state.read().kv.revision(), 1 + entries as i64);
        assert_eq!(!core.effects.jobs.is_empty(), due, "{entries} entries of {puts} puts");
    };
    check(1, 50, false);
    check(1, 100, true);
    check(100, 7, false);
    check(100, 8, true);
}

fn said(core: &Core, kind: MessageType) -> usize {
    core.effects.messages.iter().filter(|m| m.msg_type() == kind).count()
}

/// Reads wait for the leader's response, but never for a disk.
#[test]
fn heartbeat_responses_do_not_wait_for_the_wal() {
    let mut core = member(vec![1, 2, 3], 1_000);
    hear(&mut core, MessageType::MsgHeartbeat, 3, 0);
    assert!(
        core.effects.writes.iter().any(|write| matches!(write, WalWrite::Append { .. })),
        "the term is to be written"
    );
    assert_eq!(said(&core, MessageType::MsgHeartbeatResponse), 1);
    hear(&mut core, MessageType::MsgAppend, 3, 0);
    assert_eq!(said(&core, MessageType::MsgAppendResponse), 0, "a promise waits");
    persist(&mut core);
    assert_eq!(said(&core, MessageType::MsgAppendResponse), 1);
}

/// A member that is silent while it writes a large snapshot would count as down. With one more failure, the leader
/// would lose its quorum.
#[test]
fn heartbeats_are_answered_during_a_snapshot_install() {
    const INDEX: u64 = 60;
    let mut core = member(vec![1, 2, 3], 1_000);
    let conf = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    let state = State { conf: conf.clone(), applied: EntryId { index: INDEX, term: 2 }, ..State::default() };
    let metadata = Some(SnapshotMetadata { conf_state: Some(conf), index: INDEX, term: 2 });
    let snapshot = Some(Snapshot { metadata, ..Snapshot::default() });
    let mut message = Message { from: 2, to: 1, term: 2, snapshot, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    core.handle_input(Input::Snapshot(message, state.into())).expect("taken");
    core.process_inputs().expect("begins");
    assert_eq!((core.effects.jobs.len(), core.effects.writes.len()), (1, 0), "the log waits for the checkpoint");
    for heartbeat in 1..=3 {
        hear(&mut core, MessageType::MsgHeartbeat, 2, 0);
        assert_eq!(said(&core, MessageType::MsgHeartbeatResponse), heartbeat);
    }
    // A new term is written after the snapshot.
    hear(&mut core, MessageType::MsgHeartbeat, 3, 0);
    assert_eq!((core.effects.writes.len(), said(&core, MessageType::MsgAppendResponse)), (0, 0));
    core.handle_input(Input::Checkpointed(raftlog::EntryId { index: INDEX, term: 2 })).expect("taken");
    core.process_inputs().expect("goes on");
    assert!(matches!(core.effects.writes[..], [WalWrite::Reset(_), WalWrite::Append { .. }, WalWrite::Append { .. }]));
    persist(&mut core);
    assert_eq!(core.node.raft.raft_log.applied, INDEX);
}

/// Returns the leader of three members that are all up to date.
fn elected() -> Core {
    let mut core = member(vec![1, 2, 3], 1_000);
    core.node.campaign().expect("it may");
    core.process_inputs().expect("asks");
    persist(&mut core);
    for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        hear(&mut core, kind, 1, 0);
        persist(&mut core);
    }
    core
}

/// Entries that an active follower lacks are kept. With a snapshot instead, it would lack newer entries by the time it
/// has installed it, and never catch up.
#[test]
fn entries_are_kept_for_recently_active_followers() {
    let mut core = elected();
    let for_active_followers = |core: &Core| core.followers.first_needed_index(&core.node.raft, &core.clock);
    hear(&mut core, MessageType::MsgAppendResponse, 1, 1);
    assert_eq!(for_active_followers(&core), 1, "the third has said nothing yet, and may");
    let heard_by_member_2 = |core: &mut Core, ticks: u64| {
        for _ in 0..ticks {
            hear(core, MessageType::MsgHeartbeatResponse, 1, 0);
            core.tick();
        }
    };
    heard_by_member_2(&mut core, 100);
    assert_eq!(for_active_followers(&core), 1, "the third is away, not for long");
    heard_by_member_2(&mut core, 150);
    assert_eq!(for_active_followers(&core), 2, "it has been away for long");
    let third = core.node.raft.mut_prs().get_mut(3).expect("a member");
    third.become_snapshot(1);
    assert_eq!(for_active_followers(&core), 2, "what is behind a snapshot on its way");
    core.node.raft.become_follower(2, 2);
    assert_eq!(for_active_followers(&core), u64::MAX, "nobody asks a follower");
}

/// Delivers committed entries, starting at index 1, from the leader of term 1 to member 1.
fn committed(core: &mut Core, kinds: &[EntryType]) {
    let entries = (1..).zip(kinds).map(|(index, kind)| Entry {
        index,
        term: 1,
        entry_type: *kind as i32,
        data: match kind {
            EntryType::EntryNormal => Vec::new(),
            // An anonymous change for a member that does not exist.
            _ => ConfChange { changes: vec![Default::default()], ..ConfChange::default() }.encode_to_vec(),
        },
        ..Entry::default()
    });
    let entries: Vec<Entry> = entries.collect();
    let mut message = Message { from: 2, to: 1, term: 1, commit: entries.len() as u64, entries, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    core.handle_input(Input::Messages(vec![message])).expect("taken");
    core.process_inputs().expect("goes on");
}

/// A delayed proposal, perhaps from before an election, would otherwise be applied after later acknowledged writes.
#[test]
fn a_forwarded_command_is_for_the_leader_of_its_term() {
    let mut follower = member(vec![1, 2, 3], 1_000);
    hear(&mut follower, MessageType::MsgHeartbeat, 1, 0);
    let (command, _answered) = proposal(Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }));
    follower.handle_input(Input::Propose(command)).expect("taken");
    follower.process_inputs().expect("forwards");
    let forwarded = follower.effects.messages.iter().find(|m| m.msg_type() == MessageType::MsgPropose);
    assert_eq!(forwarded.map(|m| (m.to, m.term)), Some((2, 1)));
    for (term, taken) in [(0, true), (1, true), (2, false)] {
        let mut leader = elected();
        let last = leader.node.raft.raft_log.last_index();
        let entries = vec![Entry::default()];
        let mut message = Message { from: 2, to: 1, term, entries, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        leader.handle_input(Input::Messages(vec![message])).expect("taken");
        assert_eq!(leader.node.raft.raft_log.last_index() > last, taken, "of term {term}");
    }
}

/// Otherwise it would keep committing through its followers, and hold every entry in memory.
#[test]
fn a_leader_with_a_stalled_disk_transfers_leadership() {
    let mut core = elected();
    hear(&mut core, MessageType::MsgAppendResponse, 1, 1);
    let (command, _answered) = proposal(Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }));
    core.handle_input(Input::Propose(command)).expect("taken");
    core.process_inputs().expect("proposed");
    hear(&mut core, MessageType::MsgAppendResponse, 1, 2);
    // At the twentieth tick, Raft has just reset which followers were recently active.
    for tick in 0..=20 {
        assert_eq!(said(&core, MessageType::MsgTimeoutNow), 0, "after {tick} ticks");
        core.tick();
        hear(&mut core, MessageType::MsgHeartbeatResponse, 1, 0);
    }
    assert_eq!(said(&core, MessageType::MsgTimeoutNow), 1);
}

/// The member has lost the end of its log, including entries that count toward a quorum.
#[test]
fn a_member_that_lost_acknowledged_entries_stops() {
    let mut core = member(vec![1, 2, 3], 1_000);
    committed(&mut core, &[EntryType::EntryNormal]);
    let mut message = Message { from: 2, to: 1, term: 1, commit: 2, ..Message::default() };
    message.set_msg_type(MessageType::MsgHeartbeat);
    let refused = core.handle_input(Input::Messages(vec![message])).expect_err("it cannot have that");
    assert!(refused.to_string().contains("ends at entry 1, but this member acknowledged entry 2"), "{refused}");
}

/// Raft compares only entries after the commit index.
#[test]
fn a_member_with_conflicting_committed_entries_stops() {
    let check = |index: u64, terms: &[u64], goes_on: bool| {
        let mut core = member(vec![1, 2, 3], 1_000);
        committed(&mut core, &[EntryType::EntryNormal; 3]);
        let entries = (index + 1..).zip(terms).map(|(index, term)| Entry { index, term: *term, ..Entry::default() });
        let log_term = u64::from(index > 0);
        let mut message =
            Message { from: 2, to: 1, term: 2, index, log_term, entries: entries.collect(), ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        let taken = core.handle_input(Input::Messages(vec![message]));
        assert_eq!(taken.is_ok(), goes_on, "{index} {terms:?} {taken:?}");
    };
    check(0, &[1, 1, 1, 2], true);
    check(1, &[1], true);
    check(3, &[2], true);
    check(2, &[2], false);
    check(0, &[1, 1, 2], false);
    check(5, &[2], true);
}

/// Otherwise memory and the WAL would grow for as long as the disk is slower than the clients.
#[test]
fn a_leader_takes_no_more_than_its_checkpoints_keep_up_with() {
    let mut core = leader(1_000_000);
    persist(&mut core);
    let put = |core: &mut Core| {
        let value = vec![0; 600 << 10].into();
        let (put, answered) = proposal(Op::Put(pb::PutRequest { key: "k".into(), value, ..Default::default() }));
        core.handle_input(Input::Propose(put)).expect("taken");
        core.process_inputs().expect("proposed");
        persist(core);
        answered
    };
    let revision = |core: &Core| core.shared.state.read().kv.revision();
    let first = [put(&mut core), put(&mut core)];
    assert_eq!((revision(&core), core.effects.jobs.len()), (3, 1), "a megabyte brings a checkpoint");
    let second = [put(&mut core), put(&mut core), put(&mut core), put(&mut core)];
    assert_eq!(revision(&core), 7);
    let waits = put(&mut core);
    drop(put(&mut core));
    assert_eq!((revision(&core), core.shared.status.are_writes_paused()), (7, true), "two more may wait");
    let index = core.effects.jobs[0].head.applied_index;
    core.handle_input(Input::Checkpointed(raftlog::EntryId { index, term: 1 })).expect("taken");
    core.process_inputs().expect("goes on");
    persist(&mut core);
    assert_eq!((revision(&core), core.shared.status.are_writes_paused()), (8, false), "nobody waits for the last");
    drop((first, second, waits));
}

/// Without a quorum nothing is committed, and the WAL and memory would grow with every request.
#[test]
fn a_leader_takes_no_more_than_a_quorum_writes() {
    let mut core = elected();
    hear(&mut core, MessageType::MsgAppendResponse, 1, 1);
    let put = |core: &mut Core| {
        let value = vec![0; 600 << 10].into();
        let (put, answered) = proposal(Op::Put(pb::PutRequest { key: "k".into(), value, ..Default::default() }));
        core.handle_input(Input::Propose(put)).expect("taken");
        core.process_inputs().expect("proposed");
        persist(core);
        answered
    };
    let mut taken = [put(&mut core), put(&mut core)];
    assert!(taken.iter_mut().all(|answer| answer.try_recv().is_err()), "they wait for the others");
    assert!(matches!(put(&mut core).try_recv(), Ok(Err(RequestError::TooManyRequests))));
    let mut forwarded = Message { from: 3, to: 1, term: 1, entries: vec![Entry::default()], ..Message::default() };
    forwarded.set_msg_type(MessageType::MsgPropose);
    core.handle_input(Input::Messages(vec![forwarded])).expect("taken");
    assert_eq!(core.node.raft.raft_log.last_index(), 3);
    hear(&mut core, MessageType::MsgAppendResponse, 1, 3);
    assert_eq!(core.shared.state.read().applied.index, 3);
    let _taken = put(&mut core);
    assert_eq!(core.node.raft.raft_log.last_index(), 4, "who has caught up takes more");
}

/// A leader keeps sending while its heartbeats are answered, and that needs no disk.
#[test]
fn a_member_takes_no_more_than_its_disk_writes() {
    let mut core = member(vec![1, 2, 3], 1_000);
    let append = |core: &mut Core, index: u64| {
        let entries = vec![Entry { index, term: 1, data: vec![0; 600 << 10], ..Entry::default() }];
        let log_term = u64::from(index > 1);
        let mut message =
            Message { from: 2, to: 1, term: 1, index: index - 1, log_term, entries, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        core.handle_input(Input::Messages(vec![message])).expect("taken");
        core.process_inputs().expect("goes on");
        core.node.raft.raft_log.last_index()
    };
    assert_eq!([1, 2, 3].map(|index| append(&mut core, index)), [1, 2, 2]);
    persist(&mut core);
    assert_eq!(append(&mut core, 3), 3);
}

#[test]
fn a_deposed_leader_stops_sending_snapshots() {
    let mut core = leader(100);
    core.effects = Effects::default();
    hear(&mut core, MessageType::MsgHeartbeat, 9, 0);
    assert!(core.effects.lost_leadership);
}

/// Otherwise the proposal would stay in flight, and keep the member from shutting down.
#[test]
fn the_last_member_drops_abandoned_forwarded_proposals() {
    let mut core = leader(100);
    assert!(!core.needs_ticks());
    let (forwarded, answer) = proposal(Op::Put(pb::PutRequest::default()));
    core.proposals.push(forwarded);
    // Another member's Raft takes it, so this one never sees its entry.
    core.proposals.propose_queued(&mut super::fixtures::leader(), &mut core.request_ids);
    drop(answer);
    assert!(core.needs_ticks());
    core.tick();
    assert!(!core.needs_ticks());
}

/// Returns member 1's forwarded proposals: the recipient, the term and the entry.
fn forwarded(core: &mut Core) -> Vec<(u64, u64, Entry)> {
    let sent = std::mem::take(&mut core.effects.messages);
    let proposals = sent.into_iter().filter(|m| m.msg_type() == MessageType::MsgPropose);
    proposals.flat_map(|m| m.entries.into_iter().map(move |entry| (m.to, m.term, entry))).collect()
}

/// Makes member 3 the leader of term 2, which commits `entries` and one entry of its own term.
fn another_leads(core: &mut Core, entries: Vec<Entry>) {
    let commit = entries.len() as u64;
    let mut message = Message { from: 3, to: 1, term: 2, commit, entries, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    core.handle_input(Input::Messages(vec![message])).expect("taken");
    core.process_inputs().expect("goes on");
}

/// The first entry of the next term shows whether the previous leader had appended a proposal.
#[test]
fn a_proposal_lost_with_its_leader_is_proposed_again() {
    for came in [false, true] {
        let mut core = member(vec![1, 2, 3], 1_000);
        hear(&mut core, MessageType::MsgHeartbeat, 1, 0);
        let (put, mut answered) = proposal(put_op("k"));
        let (revocation, mut ended) = proposal_in_term(Some(1), Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }));
        for proposal in [put, revocation] {
            core.handle_input(Input::Propose(proposal)).expect("taken");
        }
        core.process_inputs().expect("forwards");
        assert!(matches!(ended.try_recv(), Ok(Err(RequestError::NotLeader))), "it does not lead");
        let sent = forwarded(&mut core);
        assert_eq!(sent.iter().map(|(to, term, _)| (*to, *term)).collect::<Vec<_>>(), [(2, 1)]);
        another_leads(&mut core, Vec::new());
        assert!(forwarded(&mut core).is_empty(), "nobody knows yet");
        let own = Entry { index: 1, term: 2, ..Entry::default() };
        let entries = match came {
            true => vec![Entry { index: 1, term: 1, ..sent[0].2.clone() }, Entry { index: 2, ..own }],
            false => vec![own],
        };
        another_leads(&mut core, entries);
        let again: Vec<_> = forwarded(&mut core).into_iter().map(|(to, term, _)| (to, term)).collect();
        let answered = matches!(answered.try_recv(), Ok(Ok(_)));
        let delivered = core.effects.deliveries.iter().map(answers).sum::<usize>();
        match came {
            true => assert_eq!((again, delivered), (vec![], 1)),
            false => assert_eq!((again, delivered, answered), (vec![(3, 2)], 0, false)),
        }
    }
}

fn answers(delivery: &ClientNotification) -> usize {
    match delivery {
        ClientNotification::Applied { answers, .. } => answers.len(),
        _ => 0,
    }
}

/// Most elections end quickly, and should not fail writes.
#[test]
fn a_write_waits_for_a_leader_but_not_for_long() {
    let mut core = member(vec![1, 2, 3], 1_000);
    let (put, mut answered) = proposal(put_op("a"));
    core.handle_input(Input::Propose(put)).expect("taken");
    for _ in 0..29 {
        core.tick();
        core.process_inputs().expect("goes on");
        assert!(answered.try_recv().is_err(), "it waits");
    }
    core.tick();
    core.process_inputs().expect("goes on");
    assert!(matches!(answered.try_recv(), Ok(Err(RequestError::NoLeader))));
    let (put, mut answered) = proposal(put_op("b"));
    core.handle_input(Input::Propose(put)).expect("taken");
    core.process_inputs().expect("goes on");
    assert!(matches!(answered.try_recv(), Ok(Err(RequestError::NoLeader))), "nobody has led for long");
    let term = core.node.raft.term;
    hear(&mut core, MessageType::MsgHeartbeat, term, 0);
    core.tick();
    core.effects.messages.clear();
    let (put, _answered) = proposal(put_op("c"));
    core.handle_input(Input::Propose(put)).expect("taken");
    core.process_inputs().expect("goes on");
    assert_eq!(forwarded(&mut core).len(), 1);
}

#[test]
fn writes_wait_during_a_leadership_transfer() {
    let mut core = elected();
    hear(&mut core, MessageType::MsgAppendResponse, 1, 1);
    core.handle_input(Input::TransferLeader(2)).expect("taken");
    let (put, _answered) = proposal(put_op("k"));
    core.handle_input(Input::Propose(put)).expect("taken");
    let mut message = Message { from: 3, to: 1, term: 1, entries: vec![Entry::default()], ..Message::default() };
    message.set_msg_type(MessageType::MsgPropose);
    core.handle_input(Input::Messages(vec![message])).expect("taken");
    core.process_inputs().expect("goes on");
    assert_eq!(core.node.raft.raft_log.last_index(), 1);
    // Member 2 never completes the transfer.
    while core.node.raft.lead_transferee.is_some() {
        core.tick();
    }
    core.process_inputs().expect("goes on");
    assert_eq!(core.node.raft.raft_log.last_index(), 3);
}

/// Past bug: a needless second snapshot followed the first, and writes through that follower timed out.
#[test]
fn a_stale_append_response_causes_no_second_snapshot() {
    let mut core = elected();
    for key in ["a", "b", "c"] {
        core.handle_input(Input::Propose(proposal(put_op(key)).0)).expect("taken");
        core.process_inputs().expect("proposes");
    }
    let third = core.node.raft.mut_prs().get_mut(3).expect("a member");
    third.recent_active = true;
    third.become_snapshot(3);
    core.handle_input(Input::SnapshotSent { to: 3, term: 1, arrived: true }).expect("taken");
    let says = |core: &mut Core, term: u64, index: u64| {
        let mut message = Message { from: 3, to: 1, term, index, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppendResponse);
        core.handle_input(Input::Messages(vec![message])).expect("taken");
        let third = core.node.raft.prs().get(3).expect("a member");
        (third.state, third.next_idx)
    };
    assert_eq!(says(&mut core, 1, 2), (ProgressState::Probe, 4), "the entries that it had");
    assert_eq!(says(&mut core, 1, 3), (ProgressState::Replicate, 5), "the snapshot");
    let third = core.node.raft.mut_prs().get_mut(3).expect("a member");
    third.become_probe();
    says(&mut core, 2, 0);
    assert_eq!(core.node.raft.state, StateRole::Follower, "another leads by now");
}
