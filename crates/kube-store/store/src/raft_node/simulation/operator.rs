//! A simulated operator, who makes one membership change at a time, each through a random member.

use tokio::sync::oneshot;

use super::clients::dummy_permit;
use super::rng::Rng;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;
use crate::pb::kvraft::{MemberChange, member_change::Kind};
use crate::raft_node::handle::{Proposal, ProposalResult};
use crate::raft_node::input::Input;
use crate::shared::SharedState;

/// The first ID of the members that are added later.
const FIRST_ID: u64 = 10;
const MAX_VOTERS: usize = 5;
/// Voters are removed only from a cluster with at least this many. Going from two to one is unsafe, because the removed
/// member may exit before the other learns that the change is committed.
const MIN_VOTERS: usize = 3;
const TIMEOUT: u64 = 1_500;

pub struct Operator {
    pub next_at: u64,
    next_id: u64,
    pending: Option<(u64, oneshot::Receiver<ProposalResult>)>,
    /// The number of changes that succeeded.
    pub done: u64,
}

pub fn add_member_change(id: u64, is_learner: bool) -> MemberChange {
    let member = pb::Member { id, name: format!("m{id}"), is_learner, ..pb::Member::default() };
    MemberChange { kind: Kind::Add.into(), member: Some(member), ..MemberChange::default() }
}

pub fn change_for_member(kind: Kind, id: u64) -> MemberChange {
    let member = pb::Member { id, ..pb::Member::default() };
    MemberChange { kind: kind.into(), member: Some(member), ..MemberChange::default() }
}

impl Operator {
    pub fn new(first: u64) -> Operator {
        Operator { next_at: first, next_id: FIRST_ID, pending: None, done: 0 }
    }

    /// Returns the next request for the member whose state is `shared`. `down` lists the members that are not running.
    pub fn next_request(
        &mut self,
        now: u64,
        shared: &SharedState,
        down: &[u64],
        rng: &mut Rng,
    ) -> Option<(&'static str, Input)> {
        self.next_at = now + rng.within(50..600);
        if let Some((until, answer)) = &mut self.pending {
            match answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) if now < *until => return None,
                Ok(Ok(_)) => self.done += 1,
                _ => {}
            }
            self.pending = None;
        }
        let (voters, learners) = {
            let state = shared.state.read();
            let (learners, voters): (Vec<_>, Vec<_>) = state.members.values().partition(|m| m.is_learner);
            let ids = |members: Vec<&pb::Member>| members.iter().map(|m| m.id).collect::<Vec<_>>();
            (ids(voters), ids(learners))
        };
        if rng.percent(20) {
            return Some(("leader transfers", Input::TransferLeader(rng.pick(&voters)?)));
        }
        let (what, change) = self.choose_change(&voters, &learners, down, rng)?;
        let (answer, answered) = oneshot::channel();
        self.pending = Some((now + TIMEOUT, answered));
        let op = Op::MemberChange(change);
        Some((what, Input::Propose(Proposal { op, required_term: None, answer, _permit: dummy_permit() })))
    }

    fn choose_change(
        &mut self,
        voters: &[u64],
        learners: &[u64],
        down: &[u64],
        rng: &mut Rng,
    ) -> Option<(&'static str, MemberChange)> {
        // Prefer to remove a member that is down.
        let dead: Vec<u64> = voters.iter().copied().filter(|id| down.contains(id)).collect();
        let victim = if dead.is_empty() || rng.percent(30) { rng.pick(voters)? } else { rng.pick(&dead)? };
        if let Some(learner) = rng.pick(learners).filter(|_| rng.percent(70)) {
            return Some(match rng.within(0..6) {
                0 => ("learners removed", change_for_member(Kind::Remove, learner)),
                1 | 2 if voters.len() >= MIN_VOTERS => {
                    let and = vec![change_for_member(Kind::Remove, victim)];
                    ("promoted in a joint change", MemberChange { and, ..change_for_member(Kind::Promote, learner) })
                }
                _ => ("learners promoted", change_for_member(Kind::Promote, learner)),
            });
        }
        let id = self.next_id;
        self.next_id += 1;
        Some(match rng.within(0..6) {
            0 | 1 if learners.is_empty() => ("learners added", add_member_change(id, true)),
            2 if voters.len() < MAX_VOTERS => ("voters added", add_member_change(id, false)),
            3 if voters.len() >= MIN_VOTERS => {
                let and = vec![add_member_change(id, false)];
                ("replaced in a joint change", MemberChange { and, ..change_for_member(Kind::Remove, victim) })
            }
            _ if voters.len() > MIN_VOTERS || (voters.len() == MIN_VOTERS && rng.percent(20)) => {
                ("voters removed", change_for_member(Kind::Remove, victim))
            }
            _ => return None,
        })
    }
}
