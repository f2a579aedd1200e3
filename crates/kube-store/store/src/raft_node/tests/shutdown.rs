//! Tests of members that shut down or are removed.

use super::*;
use crate::auth::Principal;
use crate::pb::kvraft::MemberChange;
use crate::pb::kvraft::member_change::Kind;
use crate::raft_node::entry::member_change_entry;

/// A member that shuts down waits for one election, but not for a lost quorum.
#[test]
fn shutdown_without_a_quorum_fails_pending_requests() {
    let mut core = member(vec![1, 2, 3], 1_000);
    hear(&mut core, MessageType::MsgHeartbeat, 1, 0);
    let (put, mut forwarded) = proposal(put_op("a"));
    core.handle_input(Input::Propose(put)).expect("taken");
    core.process_inputs().expect("forwards");
    while core.node.raft.leader_id != raft::INVALID_ID {
        core.tick();
    }
    let (put, mut arrived) = proposal(put_op("b"));
    let (ready, mut readable) = oneshot::channel();
    for input in [Input::Propose(put), Input::Read(ready), Input::Drain] {
        core.handle_input(input).expect("taken");
    }
    for _ in 0..9 {
        core.process_inputs().expect("goes on");
        assert!(forwarded.try_recv().is_err() && arrived.try_recv().is_err(), "another may be elected");
        core.tick();
    }
    core.process_inputs().expect("goes on");
    for answered in [&mut forwarded, &mut arrived] {
        assert!(matches!(answered.try_recv(), Ok(Err(RequestError::Stopped))));
    }
    assert!(matches!(readable.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
}

/// A leader forgets a removed member, and answers none of its requests.
#[test]
fn a_removed_member_fails_pending_requests() {
    let mut core = member(vec![1, 2, 3], 1_000);
    let of = |id| pb::Member { id, ..pb::Member::default() };
    core.shared.state.write().members = (1..=3).map(|id| (id, of(id))).collect();
    hear(&mut core, MessageType::MsgHeartbeat, 1, 0);
    let (put, mut forwarded) = proposal(put_op("a"));
    let (ready, mut readable) = oneshot::channel();
    for input in [Input::Propose(put), Input::Read(ready)] {
        core.handle_input(input).expect("taken");
    }
    core.process_inputs().expect("asks the leader");
    assert_eq!((core.proposals.in_flight(), core.reads.requests_in_flight()), (1, 1));
    let removal = MemberChange { kind: Kind::Remove.into(), member: Some(of(1)), ..MemberChange::default() };
    let entry = member_change_entry(Principal::Member.attach_to(Op::MemberChange(removal)));
    let entries = vec![Entry { index: 1, term: 1, ..entry }];
    let mut message = Message { from: 2, to: 1, term: 1, commit: 1, entries, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppend);
    core.handle_input(Input::Messages(vec![message])).expect("taken");
    core.process_inputs().expect("takes it down");
    assert!(forwarded.try_recv().is_err(), "it may still be answered");
    persist(&mut core);
    assert!(core.effects.removed && core.shared.status.is_removed());
    let (put, mut arrived) = proposal(put_op("b"));
    core.handle_input(Input::Propose(put)).expect("taken");
    core.process_inputs().expect("goes on");
    for answered in [&mut forwarded, &mut arrived] {
        assert!(matches!(answered.try_recv(), Ok(Err(RequestError::Stopped))));
    }
    assert!(matches!(readable.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
}
