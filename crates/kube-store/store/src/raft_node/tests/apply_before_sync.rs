//! Tests of which entries are applied before they are durable on this member.

use super::*;
use crate::pb::kvraft::{MemberChange, member_change::Kind};
use crate::raft_node::entry::RequestIds;
use crate::raft_node::followers::is_sole_member;

/// Otherwise reads on a member with a slow disk would wait for it, although a quorum has the entries.
#[test]
fn committed_entries_are_applied_before_the_local_sync() {
    use EntryType::{EntryConfChangeV2, EntryNormal};
    let mut core = member(vec![1, 2, 3], 1);
    committed(&mut core, &[EntryNormal, EntryNormal, EntryConfChangeV2, EntryNormal]);
    let applied = |core: &Core| core.shared.state.read().applied.index;
    assert_eq!(applied(&core), 2, "not what changes the members");
    assert_eq!(core.node.raft.raft_log.persisted, 0);
    assert_eq!(said(&core, MessageType::MsgAppendResponse), 0, "it is promised once it is durable");
    assert!(core.effects.jobs.is_empty(), "no checkpoint is ahead of the log");
    persist(&mut core);
    assert_eq!((applied(&core), core.node.raft.raft_log.persisted), (4, 4));
    assert_eq!(core.effects.jobs.len(), 1);
}

/// A member that a change leaves alone, and that lost the commit index in a crash, would wait for removed members.
#[test]
fn a_membership_change_waits_until_its_commit_index_is_durable() {
    use EntryType::{EntryConfChangeV2, EntryNormal};
    let mut core = member(vec![1, 2], 1_000);
    let entry = |index: u64, kind: EntryType| Entry {
        index,
        term: 1,
        entry_type: kind as i32,
        data: match kind {
            EntryNormal => Vec::new(),
            _ => ConfChange { changes: vec![Default::default()], ..ConfChange::default() }.encode_to_vec(),
        },
        ..Entry::default()
    };
    let append = |core: &mut Core, commit: u64, entries: Vec<Entry>| {
        let index = if entries.is_empty() { 3 } else { 0 };
        let log_term = u64::from(entries.is_empty());
        let mut message = Message { from: 2, to: 1, term: 1, commit, index, log_term, ..Message::default() };
        message.entries = entries;
        message.set_msg_type(MessageType::MsgAppend);
        core.handle_input(Input::Messages(vec![message])).expect("taken");
        core.process_inputs().expect("goes on");
    };
    append(&mut core, 0, vec![entry(1, EntryNormal), entry(2, EntryConfChangeV2), entry(3, EntryNormal)]);
    persist(&mut core);
    append(&mut core, 3, Vec::new());
    let applied = |core: &Core| core.shared.state.read().applied.index;
    assert_eq!(applied(&core), 1, "what comes before the change");
    let commit_told = core.effects.writes.iter().map(|write| match write {
        WalWrite::Append { entries, hard_state, .. } => (entries.len(), hard_state.commit),
        _ => (0, 0),
    });
    assert_eq!(commit_told.collect::<Vec<_>>(), [(0, 3)]);
    persist(&mut core);
    assert_eq!(applied(&core), 3);
    append(&mut core, 3, Vec::new());
    assert!(core.effects.writes.is_empty(), "nothing is written for what changes nobody");
}

/// A removed member may have applied and acknowledged everything that was committed until then.
#[test]
fn local_reads_wait_until_all_committed_entries_are_applied() {
    let mut core = member_that_takes(1, vec![1, 2], 1_000);
    for id in [1, 2] {
        let member = pb::Member { id, name: format!("m{id}"), ..Default::default() };
        core.shared.state.write().members.insert(id, member);
    }
    elect(&mut core);
    let all = pb::DeleteRangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let member = pb::Member { id: 2, ..Default::default() };
    let removal = MemberChange { kind: Kind::Remove.into(), member: Some(member), ..Default::default() };
    let propose = |core: &mut Core, op: Op| {
        let (proposal, _answered) = proposal(op);
        core.handle_input(Input::Propose(proposal)).expect("taken");
    };
    for op in [Op::MemberChange(removal), Op::DeleteRange(all.clone())] {
        propose(&mut core, op);
        core.process_inputs().expect("proposed");
        persist(&mut core);
    }
    hear(&mut core, MessageType::MsgAppendResponse, 1, 3);
    core.effects.messages.clear();
    // This leaves a message to send when the removal is applied.
    propose(&mut core, Op::DeleteRange(all));
    persist(&mut core);
    let applied = |core: &Core| core.shared.state.read().applied.index;
    assert_eq!((is_sole_member(&core.node.raft), core.has_deferred_entries(), applied(&core)), (true, true, 2));
    assert!(!core.shared.status.can_skip_read_index());
    core.effects.messages.clear();
    core.process_inputs().expect("goes on");
    persist(&mut core);
    assert_eq!((applied(&core), core.shared.status.can_skip_read_index()), (4, true));
}

fn learner(id: u64) -> Op {
    let member = pb::Member { id, is_learner: true, ..Default::default() };
    Op::MemberChange(MemberChange { kind: Kind::Add.into(), member: Some(member), ..Default::default() })
}

fn delivered(core: &mut Core) -> Vec<Result<(), RequestError>> {
    let applied = std::mem::take(&mut core.effects.deliveries).into_iter().flat_map(|delivery| match delivery {
        ClientNotification::Applied { answers, .. } => answers,
        _ => Vec::new(),
    });
    applied.map(|(_, answer)| answer.map(drop)).collect()
}

/// A follower may have applied a change and responded while the leader still waits for its disk.
#[test]
fn a_premature_membership_change_gets_a_response() {
    let mut follower = member(vec![1, 2, 3], 1_000);
    hear(&mut follower, MessageType::MsgHeartbeat, 1, 0);
    let (second, _answered) = proposal(learner(5));
    follower.handle_input(Input::Propose(second)).expect("taken");
    follower.process_inputs().expect("forwards");
    let entries = forwarded(&mut follower).into_iter().map(|(.., entry)| entry).collect();

    let mut leader = elected();
    leader.request_ids = RequestIds::starting_at(100);
    hear(&mut leader, MessageType::MsgAppendResponse, 1, 1);
    let (first, _answered) = proposal(learner(4));
    leader.handle_input(Input::Propose(first)).expect("taken");
    leader.process_inputs().expect("proposed");
    let mut message = Message { from: 2, to: 1, term: 1, entries, ..Message::default() };
    message.set_msg_type(MessageType::MsgPropose);
    leader.handle_input(Input::Messages(vec![message])).expect("taken");

    let entries = leader.node.raft.raft_log.all_entries();
    let mut message = Message { from: 2, to: 1, term: 1, commit: 3, entries, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    follower.handle_input(Input::Messages(vec![message])).expect("taken");
    follower.process_inputs().expect("goes on");
    persist(&mut follower);
    assert_eq!(delivered(&mut follower), [Err(RequestError::ConfChangePending)]);
    assert_eq!(follower.shared.state.read().conf.learners, [4]);
}

#[test]
fn of_two_changes_at_once_both_are_answered() {
    let mut core = leader(1_000);
    persist(&mut core);
    let _answered = [4, 5].map(|id| {
        let (proposal, answered) = proposal(learner(id));
        core.handle_input(Input::Propose(proposal)).expect("taken");
        answered
    });
    core.process_inputs().expect("proposed");
    persist(&mut core);
    persist(&mut core);
    assert_eq!(delivered(&mut core), [Ok(()), Err(RequestError::ConfChangePending)]);
}
