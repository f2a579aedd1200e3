//! Internal invariants, checked at every step and where they could break first, before clients can notice.

use std::collections::{BTreeMap, BTreeSet, hash_map::DefaultHasher};
use std::hash::{Hash, Hasher};

use raft::prelude::{ConfState, Message, MessageType};

use super::disk::Disk;
use super::member::Member;
use crate::state::State;

#[derive(Default)]
pub struct InvariantChecker {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The term, the revision and a digest of the state after each entry.
    applied: BTreeMap<u64, (u64, i64, u64)>,
    /// Raft configurations, by the index at which they were first seen.
    confs: BTreeMap<u64, Voters>,
    /// The highest index that was verified to be durable on a quorum.
    durable: u64,
}

/// The incoming and outgoing voters. In a joint configuration, a quorum needs a majority of both.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Voters(Vec<u64>, Vec<u64>);

impl Voters {
    fn of(conf: &ConfState) -> Voters {
        let sorted = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
        Voters(sorted(&conf.voters), sorted(&conf.voters_outgoing))
    }

    fn is_quorum(&self, agrees: impl Fn(u64) -> bool) -> bool {
        let majority = |ids: &[u64]| ids.iter().filter(|id| agrees(**id)).count() > ids.len() / 2;
        majority(&self.0) && (self.1.is_empty() || majority(&self.1))
    }

    /// Returns whether every quorum of this configuration intersects every quorum of `other`.
    fn overlaps(&self, other: &Voters) -> bool {
        let all: BTreeSet<u64> = [&self.0, &self.1, &other.0, &other.1].into_iter().flatten().copied().collect();
        let all: Vec<u64> = all.into_iter().collect();
        let within = |side: u64, id: u64| all.iter().position(|known| *known == id).is_some_and(|n| side >> n & 1 == 1);
        (0..1_u64 << all.len())
            .all(|side| !(self.is_quorum(|id| within(side, id)) && other.is_quorum(|id| !within(side, id))))
    }
}

impl InvariantChecker {
    pub fn election_count(&self) -> usize {
        self.leaders.len()
    }

    pub fn last_applied_index(&self) -> u64 {
        self.applied.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Checks that there is one leader per term and one state per entry, and that successive configurations overlap.
    pub fn check_member(&mut self, member: &mut Member) -> Result<(), String> {
        let id = member.id;
        if member.leads() {
            let known = *self.leaders.entry(member.term()).or_insert(id);
            if known != id {
                return Err(format!("members {known} and {id} both lead in term {}", member.term()));
            }
        }
        let state = member.shared.state.read();
        let index = state.applied.index;
        if index == member.compared {
            return Ok(());
        }
        member.compared = index;
        let seen = (state.applied.term, state.kv.revision(), digest(&state));
        let known = *self.applied.entry(index).or_insert(seen);
        if known != seen {
            return Err(format!(
                "member {id} is at {seen:?} (term, revision, digest) behind entry {index}, another was at {known:?}"
            ));
        }
        if state.conf.voters.is_empty() { Ok(()) } else { self.check_quorum_overlap(index, Voters::of(&state.conf)) }
    }

    fn check_quorum_overlap(&mut self, index: u64, voters: Voters) -> Result<(), String> {
        let before = self.confs.range(..=index).next_back().map(|(_, known)| known.clone());
        if before.as_ref() == Some(&voters) {
            return Ok(());
        }
        let after = self.confs.range(index + 1..).next().map(|(_, known)| known.clone());
        for other in before.iter().chain(&after) {
            if !voters.overlaps(other) {
                return Err(format!("{voters:?} behind entry {index} and {other:?} have quorums that do not meet"));
            }
        }
        self.confs.insert(index, voters);
        Ok(())
    }

    /// Checks that an entry which a leader has just committed is on the disks of a quorum. `confs` are the
    /// configurations before and after that step.
    pub fn committed(&mut self, leader: &Member, members: &[Member], confs: [&ConfState; 2]) -> Result<(), String> {
        let Some(core) = &leader.core else { return Ok(()) };
        let index = core.node.raft.raft_log.committed;
        if index <= self.durable {
            return Ok(());
        }
        let Ok(term) = core.node.raft.raft_log.term(index) else { return Ok(()) };
        let holds = |id: u64| members.iter().any(|m| m.id == id && m.disk.has_durable_entry(index, term));
        if !confs.iter().any(|conf| Voters::of(conf).is_quorum(holds)) {
            let holding: Vec<u64> = members.iter().map(|m| m.id).filter(|id| holds(*id)).collect();
            return Err(format!(
                "member {} takes entry {index} (term {term}) for committed, which the disks of {holding:?} hold, no \
                 quorum of {confs:?}",
                leader.id
            ));
        }
        self.durable = index;
        Ok(())
    }
}

/// Checks that a vote or an acknowledgment is sent only after it is durable.
pub fn check_sent_after_sync(disk: &Disk, message: &Message) -> Result<(), String> {
    let (from, term) = (message.from, message.term);
    let (durable_term, vote) = disk.durable_vote();
    // With a later term on disk, it can never vote in this term again.
    let voted = |whom: u64| durable_term > term || (durable_term, vote) == (term, whom);
    let kept = match message.msg_type() {
        // A later leader may have overwritten the entries since. They were durable then, and the response is only late.
        MessageType::MsgAppendResponse if !message.reject => message.index <= disk.last_index() || durable_term > term,
        MessageType::MsgRequestVoteResponse if !message.reject => voted(message.to),
        // A leader's own vote must be durable, or it could lead the same term again with different entries.
        MessageType::MsgRequestVote | MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
            voted(from)
        }
        _ => true,
    };
    let what = || format!("member {from} promises what its disk does not hold: {message:?}");
    if kept { Ok(()) } else { Err(what()) }
}

/// A cheap digest of what members must agree on after the same entry. The records are compared at the end.
fn digest(state: &State) -> u64 {
    let mut hasher = DefaultHasher::new();
    let sorted = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<_>>();
    let conf = &state.conf;
    (sorted(&conf.voters), sorted(&conf.voters_outgoing), sorted(&conf.learners)).hash(&mut hasher);
    for member in state.members.values() {
        (member.id, member.is_learner).hash(&mut hasher);
    }
    state.removed.hash(&mut hasher);
    let kv = &state.kv;
    (kv.compacted(), kv.size_bytes(), kv.live_keys(), kv.leases().len()).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorums_that_meet() {
        let check = |a: (&[u64], &[u64]), b: (&[u64], &[u64]), meet: bool| {
            let (a, b) = (Voters(a.0.to_vec(), a.1.to_vec()), Voters(b.0.to_vec(), b.1.to_vec()));
            assert_eq!(a.overlaps(&b), meet, "{a:?} {b:?}");
        };
        check((&[1, 2, 3], &[]), (&[1, 2, 3, 4], &[]), true);
        check((&[1, 2, 3], &[]), (&[1, 2, 3, 4, 5], &[]), false);
        check((&[1, 2, 3], &[]), (&[1, 4, 5], &[1, 2, 3]), true);
        check((&[1], &[]), (&[2], &[]), false);
    }
}
