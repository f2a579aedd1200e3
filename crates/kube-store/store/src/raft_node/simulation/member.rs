//! A simulated member: its core, disk, clock and pending work.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use raft::StateRole;
use raft::prelude::ConfState;

use super::disk::Disk;
use super::injected_bug::InjectedBug;
use super::network::Packet;
use super::rng::Rng;
use crate::authenticator::Authenticator;
use crate::raft_node::Retention;
use crate::raft_node::config::Config;
use crate::raft_node::core::Core;
use crate::shared::SharedState;
use crate::state::State;
use crate::token;

/// The length of a tick on an accurate clock, in milliseconds.
const TICK: u64 = 10;
/// This limit is small, so that checkpoints often fall behind.
const MAX_UNSAVED_BYTES: usize = 500;
const MAX_WAITING_BYTES: u64 = 1_500;
const ELECTION_TICKS: usize = 10;
/// How long a removed member keeps running, as in the real node.
pub const REMOVED_GRACE: u64 = TICK * 10 * 3;

/// The settings of all members, which are derived from the seed.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    pub seed: u64,
    pub snapshot_count: u64,
    pub retention: Retention,
    pub max_applied_bytes: u64,
}

pub struct Member {
    pub id: u64,
    pub disk: Disk,
    pub core: Option<Core>,
    pub shared: Arc<SharedState>,
    pub next_tick: u64,
    pub drive_at: Option<u64>,
    pub synced_at: Option<u64>,
    pub saved_at: Option<u64>,
    pub start_at: Option<u64>,
    pub exits_at: Option<u64>,
    /// When the node stops, if the member is draining.
    pub stop_at: Option<u64>,
    /// The process is paused until then, and incoming messages are queued.
    pub paused_until: u64,
    pub inbox: VecDeque<Packet>,
    /// The core is not driven until then, so that its messages can leave first.
    pub sends_until: u64,
    /// The disk is slow until then, and full until `full_until`.
    pub slow_until: u64,
    pub full_until: u64,
    /// The member knows that it was removed, and does not restart.
    pub knows_removal: bool,
    /// The length of this member's tick, in milliseconds.
    tick: u64,
    starts: u64,
    bug: Option<InjectedBug>,
    /// The time of the next check for expired leases.
    pub expire_at: u64,
    /// Expired leases: when the revocation reaches the Raft thread, the term, and the lease ID.
    pub expired: VecDeque<(u64, u64, i64)>,
    /// The applied index at which the state was last compared with other members'.
    pub compared: u64,
    /// The term and the commit index when it was last driven, if it was the leader.
    pub last_leader_state: Option<(u64, u64)>,
}

/// Authentication is not simulated.
fn authenticator() -> Authenticator {
    Authenticator::new(token::Config::Simple { ttl: Duration::from_secs(300) }, 4)
}

impl Member {
    pub fn new(id: u64, state: State, start_at: u64, bug: Option<InjectedBug>) -> Member {
        Member {
            id,
            disk: Disk::new(&state, bug),
            core: None,
            shared: Arc::new(SharedState::new(id, state, authenticator())),
            next_tick: 0,
            drive_at: None,
            synced_at: None,
            saved_at: None,
            start_at: Some(start_at),
            exits_at: None,
            stop_at: None,
            paused_until: 0,
            inbox: VecDeque::new(),
            sends_until: 0,
            slow_until: 0,
            full_until: 0,
            knows_removal: false,
            tick: TICK,
            starts: 0,
            bug,
            expire_at: 0,
            expired: VecDeque::new(),
            compared: 0,
            last_leader_state: None,
        }
    }

    pub fn start(&mut self, now: u64, settings: Settings, rng: &mut Rng) -> Result<(), String> {
        self.starts += 1;
        self.start_at = None;
        let (state, recovered) = self.disk.open().map_err(|why| format!("member {} cannot start: {why}", self.id))?;
        let shared = Arc::new(SharedState::new(self.id, state, authenticator()));
        let config = Config {
            member_id: self.id,
            snapshot_count: settings.snapshot_count,
            election_ticks: ELECTION_TICKS,
            tick_ms: if self.bug == Some(InjectedBug::ConfirmationNeverExpires) { TICK * 1_000 } else { TICK },
            max_unsaved_bytes: MAX_UNSAVED_BYTES,
            max_waiting_bytes: MAX_WAITING_BYTES,
            max_applied_bytes: settings.max_applied_bytes,
            retention: settings.retention,
        };
        // Request IDs must differ from those of every other start.
        let first_id = self.starts << 48 | self.id << 32;
        let mut core = Core::new(config, shared.clone(), recovered, first_id).map_err(|e| format!("{e:#}"))?;
        core.campaign_if_sole().map_err(|e| format!("{e:#}"))?;
        (self.shared, self.core) = (shared, Some(core));
        (self.synced_at, self.saved_at, self.exits_at) = (None, None, None);
        // A clock may drift by up to a third.
        self.tick = if rng.percent(30) { rng.within(TICK * 2 / 3..TICK * 4 / 3 + 1) } else { TICK };
        self.next_tick = now + self.tick;
        self.drive_at = Some(now);
        Ok(())
    }

    /// Crashes the member, which loses a random suffix of its unsynced writes.
    pub fn crash(&mut self, rng: &mut Rng) {
        (self.core, self.last_leader_state) = (None, None);
        self.expired.clear();
        let kept = rng.index(self.disk.unsynced_count() + 1);
        self.disk.crash(kept, rng.percent(50));
        (self.paused_until, self.sends_until) = (0, 0);
        (self.drive_at, self.synced_at, self.saved_at, self.stop_at) = (None, None, None, None);
    }

    pub fn is_running(&self, now: u64) -> bool {
        self.core.is_some() && self.paused_until <= now
    }

    /// Returns the time of this member's next timer.
    pub fn next_event(&self, now: u64) -> u64 {
        let Some(core) = &self.core else { return self.start_at.unwrap_or(u64::MAX) };
        if self.paused_until > now {
            return self.paused_until;
        }
        let tick = core.needs_ticks().then_some(self.next_tick);
        let expiry = self.leads().then_some(self.expire_at);
        let expired = self.expired.front().map(|(at, ..)| *at);
        let events = [tick, self.drive_at, self.synced_at, self.saved_at, self.exits_at, self.stop_at, expiry, expired];
        events.into_iter().flatten().min().unwrap_or(u64::MAX)
    }

    /// Ticks the core if a tick is due, and returns whether it did. Missed ticks are skipped.
    pub fn tick(&mut self, now: u64) -> bool {
        let Some(core) = self.core.as_mut().filter(|core| core.needs_ticks()) else { return false };
        let due = self.next_tick <= now;
        if due {
            core.tick();
            self.next_tick = now + self.tick;
        }
        due
    }

    /// Replaces Raft's randomized election timeout, which uses the process's RNG, with one that follows from the seed.
    pub fn seed_election_timeout(&mut self, settings: Settings) {
        let Some(core) = &mut self.core else { return };
        let mut own = Rng::new(settings.seed ^ self.id << 40 ^ core.node.raft.term << 20 ^ self.starts);
        core.node.raft.set_randomized_election_timeout(ELECTION_TICKS + own.index(ELECTION_TICKS));
    }

    pub fn leads(&self) -> bool {
        self.core.as_ref().is_some_and(|core| core.node.raft.state == StateRole::Leader)
    }

    pub fn leader_term_and_commit(&self) -> Option<(u64, u64)> {
        self.core.as_ref().filter(|_| self.leads()).map(|core| (core.node.raft.term, core.node.raft.raft_log.committed))
    }

    pub fn term(&self) -> u64 {
        self.core.as_ref().map_or(0, |core| core.node.raft.term)
    }

    pub fn conf(&self) -> ConfState {
        self.shared.state.read().conf.clone()
    }

    pub fn has_removed(&self, id: u64) -> bool {
        self.shared.state.read().is_fully_removed(id)
    }

    pub fn describe(&self) -> String {
        let state = self.shared.state.read();
        let role = self.core.as_ref().map(|core| {
            let raft = &core.node.raft;
            (raft.state, raft.term, raft.leader_id, raft.raft_log.committed, raft.raft_log.last_index())
        });
        let conf = &state.conf;
        format!(
            "{}: applied {}, voters {:?}, outgoing {:?}, learners {:?}, (role, term, leader, committed, last) {role:?}",
            self.id, state.applied.index, conf.voters, conf.voters_outgoing, conf.learners
        )
    }
}
