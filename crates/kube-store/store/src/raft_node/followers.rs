//! The leader's view of its followers: which entries they still need, and which of them could take over.

use std::collections::BTreeMap;

use raft::{ProgressState, Raft, StateRole, Storage};

use super::clock::Clock;

/// A follower that was active within this many election timeouts is expected to catch up from the log.
const ACTIVE_ELECTION_TIMEOUTS: u64 = 20;

/// When each follower was last active. Raft's own `recent_active` flag is reset after every election timeout.
#[derive(Default)]
pub struct FollowerActivity {
    last_active: BTreeMap<u64, u64>,
}

impl FollowerActivity {
    pub fn on_tick(&mut self, raft: &Raft<impl Storage>, now: u64) {
        let active = raft.prs().iter().filter(|(id, peer)| **id != raft.id && peer.recent_active);
        self.last_active.extend(active.map(|(id, _)| (*id, now)));
    }

    /// A new leader assumes that every follower is active.
    pub fn on_elected(&mut self, raft: &Raft<impl Storage>, now: u64) {
        let followers = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        self.last_active.extend(followers.map(|(id, _)| (*id, now)));
    }

    /// The lowest log index needed by a follower that is active or is receiving a snapshot. Returns `u64::MAX` if there
    /// is no such follower, or this member is not the leader.
    pub fn first_needed_index(&self, raft: &Raft<impl Storage>, clock: &Clock) -> u64 {
        if raft.state != StateRole::Leader {
            return u64::MAX;
        }
        let cutoff = clock.now().saturating_sub(clock.election_timeouts(ACTIVE_ELECTION_TIMEOUTS));
        let is_active = |id: &u64| self.last_active.get(id).is_some_and(|at| *at >= cutoff);
        let followers = raft.prs().iter().filter(|(id, _)| **id != raft.id);
        let last_indexes = followers.filter_map(|(id, peer)| match peer.state {
            ProgressState::Snapshot => Some(peer.pending_snapshot.max(peer.matched)),
            ProgressState::Probe | ProgressState::Replicate => is_active(id).then_some(peer.matched),
        });
        last_indexes.min().map_or(u64::MAX, |index| index + 1)
    }
}

/// The best target for a leadership transfer: the recently active voter with the longest log.
pub fn best_transferee(raft: &Raft<impl Storage>) -> Option<u64> {
    let voters = raft.prs().conf().voters();
    let others = raft.prs().iter().filter(|(id, _)| **id != raft.id && voters.contains(**id));
    others.filter(|(_, peer)| peer.recent_active).max_by_key(|(_, peer)| peer.matched).map(|(id, _)| *id)
}

/// Whether this member is a voter and the cluster has no other voter or learner.
pub fn is_sole_member(raft: &Raft<impl Storage>) -> bool {
    raft.prs().conf().voters().contains(raft.id) && raft.prs().iter().count() == 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_node::fixtures::leader;

    fn set(raft: &mut Raft<impl Storage>, id: u64, matched: u64, recent_active: bool) {
        let follower = raft.mut_prs().get_mut(id).expect("a member");
        (follower.matched, follower.recent_active) = (matched, recent_active);
    }

    #[test]
    fn entries_are_kept_for_an_inactive_follower_for_a_limited_time() {
        let (mut raft, mut clock, mut activity) = (leader(), Clock::new(10), FollowerActivity::default());
        activity.on_elected(&raft, clock.now());
        set(&mut raft, 2, 9, true);
        set(&mut raft, 3, 4, false);
        for tick in 1..=201 {
            clock.tick(1);
            activity.on_tick(&raft, clock.now());
            assert_eq!(activity.first_needed_index(&raft, &clock), if tick <= 200 { 5 } else { 10 });
        }
    }

    #[test]
    fn leadership_goes_to_the_active_voter_with_the_longest_log() {
        let mut raft = leader();
        for (active, expected) in [([true, true], Some(3)), ([true, false], Some(2)), ([false, false], None)] {
            set(&mut raft, 2, 4, active[0]);
            set(&mut raft, 3, 9, active[1]);
            assert_eq!(best_transferee(&raft), expected);
        }
    }
}
