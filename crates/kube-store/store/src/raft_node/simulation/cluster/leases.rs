//! Simulates the task that revokes expired leases, which runs outside the Raft core.

use tokio::sync::oneshot;

use super::Cluster;
use crate::auth::Principal;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;
use crate::raft_node::handle::Proposal;
use crate::raft_node::input::Input;
use crate::raft_node::simulation::clients::dummy_permit;
use crate::raft_node::simulation::injected_bug::InjectedBug;

/// The longest interval between two checks for expired leases.
const MAX_CHECK_INTERVAL: u64 = 60;
const MAX_REVOCATION_DELAY_MS: u64 = 20;

impl Cluster {
    /// Sets the lessors' clocks. They have no drift, because leases depend only on durations.
    pub fn set_lease_clocks(&self) {
        let now = if self.bug == Some(InjectedBug::FastLeaseClock) { 2 * self.now } else { self.now };
        self.members.iter().for_each(|member| member.shared.lessor.set_now_ms(now));
    }

    /// Proposes the revocation of each expired lease, only in the term in which it expired.
    pub fn expire_leases(&mut self, n: usize) -> Result<(), String> {
        let now = self.now;
        let member = &mut self.members[n];
        if member.leads() && member.expire_at <= now {
            member.expire_at = now + self.rng.within(1..MAX_CHECK_INTERVAL);
            let (term, arrives_at) = (member.shared.status.term(), now + self.rng.within(0..MAX_REVOCATION_DELAY_MS));
            let expired = member.shared.lessor.expired_now();
            self.stats.add("leases found to have run out", u64::try_from(expired.len()).expect("a few"));
            member.expired.extend(expired.into_iter().map(|id| (arrives_at, term, id)));
        }
        while let Some((_, term, id)) = self.members[n].expired.pop_front_if(|(arrives_at, ..)| *arrives_at <= now) {
            let op = Principal::Member.attach_to(Op::LeaseRevoke(pb::LeaseRevokeRequest { id }));
            // The result is ignored, because the next check finds the lease again if this fails.
            let required_term = (self.bug != Some(InjectedBug::ForwardLeaseExpiry)).then_some(term);
            let proposal = Proposal { op, required_term, answer: oneshot::channel().0, _permit: dummy_permit() };
            self.send_input(n, Input::Propose(proposal))?;
        }
        Ok(())
    }
}
