//! Decides whether this node has the virtual IP. Pure.
//!
//! - The leader has the address and announces it regularly. Releases before this module do only that.
//! - A node that loses the Lease keeps the address until another node announces it.
//! - A standby takes the address if no node has answered for it for a while.
//! - A node that hears nothing on the link does not hold the address, because the others have probably elected a leader.

use std::time::Duration;

/// The interval of [`OwnershipPolicy::tick`]. Timers count ticks, so a process that was frozen probes before it acts.
pub const TICK: Duration = Duration::from_millis(200);
const TICKS_PER_SECOND: u32 = 5;
/// The leader repeats its announcement, because it can get lost and a network manager can remove the address.
const ANNOUNCE_PERIOD: u32 = 2 * TICKS_PER_SECOND;
/// After this long without an announcement, there may be no leader, so nodes probe the link.
const LEADER_TIMEOUT_TICKS: u32 = 3 * TICKS_PER_SECOND;
const PROBE_PERIOD: u32 = TICKS_PER_SECOND;
const ISOLATION_TIMEOUT_TICKS: u32 = 4 * TICKS_PER_SECOND;
/// A standby waits longer than the Lease lasts, so that the address moves only once while the API works.
const TAKEOVER_DELAY_TICKS: u32 = 8 * TICKS_PER_SECOND;
/// Separates the standbys' takeovers, so that each hears the announcement of the one before.
const TAKEOVER_STAGGER_TICKS: u32 = 2 * TICKS_PER_SECOND;
/// How long two nodes have the address before one announces it. A leader would have done so by then.
const CONFLICT_ANNOUNCE_TICKS: u32 = 3 * TICKS_PER_SECOND;
/// After a conflict this long, a node releases the address, because the other host ignores its announcements.
const CONFLICT_RELEASE_TICKS: u32 = 6 * TICKS_PER_SECOND;

/// The health of this node's ingress controller, compared with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngressHealth {
    /// It responds, or the cluster has none.
    Up,
    /// It responds, and the one at the virtual IP does not.
    UpButHolderDown,
    /// It does not respond, and no other node's is known to.
    Down,
    /// It does not respond, and another node's does.
    DownButPeerUp,
}

/// What other hosts have sent since the last tick. Later variants include the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Received {
    Nothing,
    /// Some other host has sent a frame.
    Neighbor,
    /// A host that has the virtual IP has sent a frame.
    Holder,
    /// A host has announced the virtual IP.
    Announcement,
}

#[derive(Clone, Copy, Debug)]
pub struct TickInput {
    pub is_leader: bool,
    pub received: Received,
    pub ingress: IngressHealth,
    /// The number of other control-plane nodes.
    pub peers: usize,
    /// The number of those that take the address before this node.
    pub rank: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TickActions {
    /// Whether the interface must have the address.
    pub has_address: bool,
    /// Whether to announce it now.
    pub announce: bool,
    /// Whether to ask now who has it.
    pub probe_address: bool,
    /// Whether to ask other hosts now for any answer, which shows that the link works.
    pub probe_neighbors: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnershipState {
    /// Holds the Lease and the address. Becomes `HoldingWithoutLease` without the Lease.
    Leading { ticks: u32 },
    /// Holds only the address. Becomes `Standby` on an announcement, a lasting conflict or isolation.
    HoldingWithoutLease { conflict: u32 },
    /// Holds neither. Becomes `HoldingWithoutLease` when the address has been `unserved` for long enough.
    Standby { unserved: u32 },
}

#[derive(Debug)]
pub struct OwnershipPolicy {
    state: OwnershipState,
    since_announcement: u32,
    since_holder: u32,
    since_neighbor: u32,
    since_probe: u32,
}

impl OwnershipPolicy {
    pub fn new() -> Self {
        Self {
            state: OwnershipState::Standby { unserved: 0 },
            since_announcement: u32::MAX,
            since_holder: u32::MAX,
            since_neighbor: 0,
            since_probe: u32::MAX,
        }
    }

    pub fn tick(&mut self, input: TickInput) -> TickActions {
        let age = |ticks: u32, is_reset: bool| if is_reset { 0 } else { ticks.saturating_add(1) };
        self.since_announcement = age(self.since_announcement, input.received == Received::Announcement);
        self.since_holder = age(self.since_holder, input.received >= Received::Holder);
        // A leader is not isolated, because it reaches a quorum. A node without peers cannot be isolated either.
        let is_connected = input.received >= Received::Neighbor || input.is_leader || input.peers == 0;
        self.since_neighbor = age(self.since_neighbor, is_connected);
        let (state, announce) = self.next(input);
        self.state = state;
        let is_leaderless = !input.is_leader && self.since_announcement >= LEADER_TIMEOUT_TICKS;
        let probe_address = is_leaderless && self.since_probe >= PROBE_PERIOD - 1;
        self.since_probe = age(self.since_probe, probe_address);
        TickActions {
            has_address: !matches!(state, OwnershipState::Standby { .. }),
            announce,
            probe_address,
            probe_neighbors: probe_address && self.since_neighbor > PROBE_PERIOD,
        }
    }

    /// Returns the next state, and whether to announce the address.
    fn next(&self, input: TickInput) -> (OwnershipState, bool) {
        const STANDBY: (OwnershipState, bool) = (OwnershipState::Standby { unserved: 0 }, false);
        match self.state {
            OwnershipState::Leading { ticks } if input.is_leader => {
                let ticks = (ticks + 1) % ANNOUNCE_PERIOD;
                (OwnershipState::Leading { ticks }, ticks == 0)
            }
            _ if input.is_leader => (OwnershipState::Leading { ticks: 0 }, true),
            _ if input.received == Received::Announcement || self.since_neighbor >= ISOLATION_TIMEOUT_TICKS => STANDBY,
            OwnershipState::Leading { .. } => (OwnershipState::HoldingWithoutLease { conflict: 0 }, false),
            OwnershipState::HoldingWithoutLease { conflict }
                if input.received == Received::Holder && conflict >= CONFLICT_RELEASE_TICKS =>
            {
                STANDBY
            }
            OwnershipState::HoldingWithoutLease { conflict } => {
                let is_contested =
                    input.received == Received::Holder || (conflict > 0 && self.since_holder <= 2 * PROBE_PERIOD);
                let conflict = if is_contested { conflict + 1 } else { 0 };
                (OwnershipState::HoldingWithoutLease { conflict }, conflict == CONFLICT_ANNOUNCE_TICKS)
            }
            OwnershipState::Standby { .. }
                if input.received == Received::Holder && input.ingress != IngressHealth::UpButHolderDown =>
            {
                STANDBY
            }
            OwnershipState::Standby { unserved } if unserved >= takeover_delay(input) => {
                (OwnershipState::HoldingWithoutLease { conflict: 0 }, true)
            }
            OwnershipState::Standby { unserved } => (OwnershipState::Standby { unserved: unserved + 1 }, false),
        }
    }
}

/// Nodes whose ingress controller is down come after all others.
fn takeover_delay(input: TickInput) -> u32 {
    let ahead = input.rank + if input.ingress == IngressHealth::DownButPeerUp { input.peers + 1 } else { 0 };
    TAKEOVER_DELAY_TICKS.saturating_add(TAKEOVER_STAGGER_TICKS.saturating_mul(u32::try_from(ahead).unwrap_or(u32::MAX)))
}

#[cfg(test)]
mod tests;
