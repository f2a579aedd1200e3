//! The event loop of the simulation, which owns the members, the clients and the clock.

mod final_checks;
mod leases;

use std::ops::Range;

use history::History;
use raft::StateRole;
use raft::prelude::{Message, MessageType};

use super::checks::{self, InvariantChecker};
use super::clients::Client;
use super::injected_bug::InjectedBug;
use super::member::{Member, REMOVED_GRACE, Settings};
use super::network::{Network, Packet};
use super::operator::Operator;
use super::rng::Rng;
use super::stats::Stats;
use super::watcher::Watcher;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::Bootstrap;
use crate::raft_node::Retention;
use crate::raft_node::config::MAX_APPLIED_BYTES;
use crate::raft_node::effects::Effects;
use crate::raft_node::followers::is_sole_member;
use crate::raft_node::input::Input;
use crate::state::State;

pub const CLUSTER_ID: u64 = 1;
const CLIENTS: u32 = 4;
const WATCHERS: u32 = 3;
/// How long faults are injected, and how long the cluster may then take to recover.
const FAULT_PERIOD: u64 = 6_000;
const RECOVERY_TIMEOUT_MS: u64 = 30_000;
/// A member crashes once in this many steps. Steps that occur often and those that are rare have different odds.
const FREQUENT_STEP_CRASH_ODDS: u64 = 4_000;
const RARE_STEP_CRASH_ODDS: u64 = 25;
/// The time that messages take to leave before a slow command is applied.
const SEND_DELAY: Range<u64> = 1..30;

pub struct Cluster {
    pub settings: Settings,
    pub rng: Rng,
    pub now: u64,
    pub members: Vec<Member>,
    pub network: Network,
    pub clients: Vec<Client>,
    watchers: Vec<Watcher>,
    pub history: History,
    pub checks: InvariantChecker,
    /// Whether internal invariants are checked too, and not only what clients observe.
    pub checks_internals: bool,
    pub operator: Operator,
    /// Whether faults are injected.
    pub faulty: bool,
    /// Whether clients send requests.
    pub sends_requests: bool,
    pub next_fault: u64,
    /// Whether members reject messages from removed members.
    refuses_removed: bool,
    pub bug: Option<InjectedBug>,
    pub stats: Stats,
}

fn bootstrapped(ids: &[u64]) -> State {
    let member = |id: &u64| pb::Member { id: *id, name: format!("m{id}"), ..pb::Member::default() };
    State::bootstrapped(Bootstrap { cluster_id: CLUSTER_ID, member_id: 0, members: ids.iter().map(member).collect() })
}

impl Cluster {
    pub fn new(seed: u64, bug: Option<InjectedBug>) -> Cluster {
        let mut rng = Rng::new(seed);
        let size = match rng.within(0..20) {
            0 | 1 => 1,
            2..=5 => 5,
            _ => 3,
        };
        let entries = rng.within(0..80);
        // In half of the runs, the leader keeps no extra log entries for active followers that lag.
        let retention =
            Retention { entries, for_active_followers: if rng.percent(50) { entries } else { rng.within(0..400) } };
        let snapshot_count = rng.within(5..60);
        let max_applied_bytes = if rng.percent(50) { rng.within(1..500) } else { MAX_APPLIED_BYTES };
        let settings = Settings { seed, snapshot_count, retention, max_applied_bytes };
        let mut cluster = Cluster::without_faults(settings, size, bug);
        // In some runs, the membership never changes.
        cluster.operator.next_at = if rng.percent(80) { rng.within(100..1_500) } else { u64::MAX };
        cluster.refuses_removed = rng.percent(75);
        cluster.watchers = (0..WATCHERS)
            .map(|n| {
                let from = if n == 0 { i64::try_from(rng.within(3..60)).unwrap_or(3) } else { 2 };
                Watcher::new(CLIENTS + n, 1 + u64::from(n) % size, from, bug)
            })
            .collect();
        cluster.network.unreliable = true;
        cluster.faulty = true;
        cluster.sends_requests = true;
        cluster.rng = rng;
        cluster
    }

    /// Creates a cluster without faults, whose clients send no requests by themselves.
    pub fn without_faults(settings: Settings, size: u64, bug: Option<InjectedBug>) -> Cluster {
        let ids: Vec<u64> = (1..=size).collect();
        Cluster {
            settings,
            now: 0,
            members: ids.iter().map(|id| Member::new(*id, bootstrapped(&ids), 0, bug)).collect(),
            network: Network::new(bug),
            clients: (0..CLIENTS).map(|n| Client::new(n, bug)).collect(),
            watchers: Vec::new(),
            history: History { ticks_per_second: 1_000, ..History::default() },
            checks: InvariantChecker::default(),
            checks_internals: true,
            operator: Operator::new(u64::MAX),
            faulty: false,
            sends_requests: false,
            next_fault: 0,
            refuses_removed: true,
            bug,
            stats: Stats::default(),
            rng: Rng::new(settings.seed),
        }
    }

    pub fn run(mut self) -> Result<Stats, String> {
        while self.now < FAULT_PERIOD {
            self.step()?;
        }
        self.recover()?;
        self.run_final_checks()
    }

    /// Stops injecting faults, and runs until the cluster has recovered.
    pub fn recover(&mut self) -> Result<(), String> {
        (self.faulty, self.sends_requests, self.network.unreliable) = (false, false, false);
        self.operator.next_at = u64::MAX;
        self.network.heal();
        let now = self.now;
        for member in &mut self.members {
            (member.paused_until, member.slow_until, member.full_until) = (0, 0, 0);
            if member.core.is_none() && !member.knows_removal {
                member.start_at = Some(now);
            }
        }
        while !self.is_settled() {
            if self.now > now + RECOVERY_TIMEOUT_MS {
                return Err(format!("the cluster does not recover:\n{}", self.describe()));
            }
            if self.now > now + RECOVERY_TIMEOUT_MS / 2 {
                self.restart_removed();
            }
            self.step()?;
        }
        Ok(())
    }

    /// Restarts removed members. A configuration takes effect when it is applied, so members that do not know that a
    /// removal is committed may still need the removed member, if it went down together with all that knew.
    fn restart_removed(&mut self) {
        for member in self.members.iter_mut().filter(|m| m.core.is_none() && m.start_at.is_none()) {
            self.stats.count("removed members called back");
            member.start_at = Some(self.now);
        }
    }

    pub fn describe(&self) -> String {
        self.members.iter().map(Member::describe).collect::<Vec<_>>().join("\n")
    }

    /// Advances to the next event, and handles it.
    pub fn step(&mut self) -> Result<(), String> {
        self.now = self.next_event().max(self.now + 1);
        self.set_lease_clocks();
        if self.faulty && self.next_fault <= self.now {
            self.inject_fault()?;
        }
        while let Some(packet) = self.network.pop_arrived(self.now) {
            self.deliver(packet)?;
        }
        for announced in self.network.take_lost_snapshots() {
            self.report_snapshot(&announced, false)?;
        }
        for n in 0..self.members.len() {
            self.run_timers(n)?;
        }
        self.poll_clients();
        self.send_request()?;
        self.step_operator()?;
        self.poll_watchers();
        Ok(())
    }

    fn next_event(&self) -> u64 {
        let members = self.members.iter().map(|m| m.next_event(self.now)).min().unwrap_or(u64::MAX);
        let clients = self.clients.iter().filter(|c| self.sends_requests || !c.is_idle()).map(Client::next_event).min();
        let network = self.network.next_arrival().unwrap_or(u64::MAX);
        let fault = if self.faulty { self.next_fault } else { u64::MAX };
        // Advance at most 100 ms, so that recovery is noticed even without events.
        members.min(clients.unwrap_or(u64::MAX)).min(network).min(fault).min(self.operator.next_at).min(self.now + 100)
    }

    pub fn position(&self, id: u64) -> Option<usize> {
        self.members.iter().position(|m| m.id == id)
    }

    fn deliver(&mut self, packet: Packet) -> Result<(), String> {
        let (from, to) = (packet.message().from, packet.message().to);
        let Some(n) = self.position(to) else { return Ok(()) };
        let member = &mut self.members[n];
        if member.core.is_none() {
            return match packet {
                Packet::Snapshot(outgoing) => self.report_snapshot(&outgoing.message, false),
                Packet::Message(_) => Ok(()),
            };
        }
        if member.paused_until > self.now {
            // Messages to a paused process are delivered when it resumes.
            member.inbox.push_back(packet);
            return Ok(());
        }
        if self.refuses_removed && member.has_removed(from) {
            self.stats.count("removed members refused");
            self.stop_removed(from);
            return Ok(());
        }
        match packet {
            Packet::Message(mut message) => {
                let append = message.msg_type() == MessageType::MsgAppend;
                if append && self.bug == Some(InjectedBug::ApplyUncommitted) {
                    message.commit = message.entries.last().map_or(message.commit, |entry| entry.index);
                }
                self.send_input(n, Input::Messages(vec![message]))
            }
            Packet::Snapshot(outgoing) => {
                let captured = &outgoing.captured;
                let records = captured.records.iter().map(|(at, kv)| (*at, mvcc::KeyValue::clone(&kv.load())));
                let state = State::restore(captured.head.clone(), records).map_err(|e| e.to_string())?;
                self.stats.count("snapshots");
                self.send_input(n, Input::Snapshot(outgoing.message.clone(), state.into()))?;
                self.report_snapshot(&outgoing.message, true)
            }
        }
    }

    fn report_snapshot(&mut self, announced: &Message, arrived: bool) -> Result<(), String> {
        match self.position(announced.from) {
            Some(sender) => {
                self.send_input(sender, Input::SnapshotSent { to: announced.to, term: announced.term, arrived })
            }
            None => Ok(()),
        }
    }

    /// Passes an input to a member, which is driven at once, or a little later together with other inputs.
    pub fn send_input(&mut self, n: usize, input: Input) -> Result<(), String> {
        let member = &mut self.members[n];
        let Some(core) = &mut member.core else { return Ok(()) };
        core.handle_input(input).map_err(|e| format!("{e:#}"))?;
        let busy = self.faulty && self.rng.percent(30);
        if busy {
            let at = self.now + self.rng.within(1..4);
            member.drive_at = Some(member.drive_at.unwrap_or(at).min(at));
            return Ok(());
        }
        self.drive_member(n)
    }

    fn run_timers(&mut self, n: usize) -> Result<(), String> {
        let now = self.now;
        let member = &mut self.members[n];
        if member.start_at.is_some_and(|at| at <= now) && member.core.is_none() {
            return self.start(n);
        }
        if !member.is_running(now) {
            return Ok(());
        }
        if member.exits_at.take_if(|at| *at <= now).is_some() {
            let id = member.id;
            self.stop_removed(id);
            return Ok(());
        }
        if member.stop_at.take_if(|at| *at <= now).is_some() {
            self.send_input(n, Input::Stop)?;
        }
        // A resumed member may check for expired leases before it reads its queued messages.
        self.expire_leases(n)?;
        while let Some(packet) = self.members[n].inbox.pop_front() {
            self.deliver(packet)?;
        }
        self.finish_sync(n)?;
        self.finish_checkpoint(n)?;
        let member = &mut self.members[n];
        let ticked = member.tick(now);
        if member.drive_at.is_some_and(|at| at <= now) || ticked {
            self.drive_member(n)?;
        }
        Ok(())
    }

    fn start(&mut self, n: usize) -> Result<(), String> {
        self.members[n].start(self.now, self.settings, &mut self.rng)?;
        self.set_lease_clocks();
        let known = self.members[n].shared.state.read().member_list();
        self.start_new_members(&known);
        Ok(())
    }

    fn finish_sync(&mut self, n: usize) -> Result<(), String> {
        let member = &mut self.members[n];
        if member.synced_at.take_if(|at| *at <= self.now).is_none() {
            return Ok(());
        }
        if member.full_until > self.now {
            self.stats.count("disks full");
            return self.fail_disk(n, "no space left on device");
        }
        let synced = member.disk.finish_sync();
        if self.maybe_crash(n, "crash: synced, nobody knows yet", FREQUENT_STEP_CRASH_ODDS / 4) {
            return Ok(());
        }
        self.begin_sync(n);
        match synced {
            Some(number) => self.send_input(n, Input::Persisted { number }),
            None => Ok(()),
        }
    }

    /// Starts a sync of all writes that were queued during the previous one.
    fn begin_sync(&mut self, n: usize) {
        let member = &mut self.members[n];
        if member.synced_at.is_none() && member.disk.begin_sync() {
            let took = if member.slow_until > self.now { 100..800 } else { 1..15 };
            member.synced_at = Some(self.now + self.rng.within(took));
        }
    }

    fn finish_checkpoint(&mut self, n: usize) -> Result<(), String> {
        let member = &mut self.members[n];
        if member.saved_at.take_if(|at| *at <= self.now).is_none() {
            return Ok(());
        }
        if member.full_until > self.now {
            self.stats.count("disks full");
            return self.fail_disk(n, "the checkpoint cannot be written");
        }
        if self.maybe_crash(n, "crash: in a checkpoint", RARE_STEP_CRASH_ODDS) {
            return Ok(());
        }
        let saved = self.members[n].disk.finish_checkpoint();
        if self.maybe_crash(n, "crash: checkpoint saved, log not cut", RARE_STEP_CRASH_ODDS) {
            return Ok(());
        }
        match saved {
            Some(entry_id) => self.send_input(n, Input::Checkpointed(entry_id)),
            None => Ok(()),
        }
    }

    /// Reports a disk error to the core, checks that it fails, and crashes the member.
    fn fail_disk(&mut self, n: usize, why: &'static str) -> Result<(), String> {
        let Some(core) = &mut self.members[n].core else { return Ok(()) };
        if core.handle_input(Input::Failed(anyhow::anyhow!(why))).is_ok() {
            return Err(format!("a member goes on although {why}"));
        }
        self.crash(n);
        Ok(())
    }

    pub fn crash(&mut self, n: usize) {
        let member = &mut self.members[n];
        member.inbox.drain(..).for_each(|packet| self.network.lose(&packet));
        member.crash(&mut self.rng);
        member.start_at = (!member.knows_removal).then(|| self.now + self.rng.within(10..800));
        let id = member.id;
        for client in &mut self.clients {
            // A response that was already produced may or may not have been sent.
            if self.rng.percent(50) {
                self.history.operations.extend(client.on_member_crash(self.now, id));
            }
        }
    }

    /// Returns whether the member crashed.
    fn maybe_crash(&mut self, n: usize, place: &'static str, odds: u64) -> bool {
        let crashes = self.faulty && self.rng.one_in(odds);
        if crashes {
            self.stats.count(place);
            self.crash(n);
        }
        crashes
    }

    /// Permanently stops a member that knows that it was removed.
    fn stop_removed(&mut self, id: u64) {
        let Some(n) = self.position(id).filter(|n| self.members[*n].is_running(self.now)) else { return };
        self.stats.count("removed members gone");
        self.members[n].knows_removal = true;
        self.crash(n);
    }

    pub fn drive_member(&mut self, n: usize) -> Result<(), String> {
        let member = &mut self.members[n];
        if member.sends_until > self.now {
            member.drive_at = Some(member.sends_until);
            return Ok(());
        }
        member.drive_at = None;
        let Some(core) = &mut member.core else { return Ok(()) };
        let before = self.checks_internals.then(|| core.node.raft.prs().conf().to_conf_state());
        if self.bug == Some(InjectedBug::ProposeTwice) {
            core.proposals.retry_earlier_terms(core.node.raft.term);
        }
        let done = core.process_inputs().map_err(|e| format!("member {}: {e:#}", member.id))?;
        self.stats.add("log too far ahead", u64::from(core.is_log_full()));
        self.stats.add("checkpoints too far behind", u64::from(core.checkpoints.is_behind()));
        let mut effects = std::mem::take(&mut core.effects);
        if core.has_deferred_entries() {
            member.sends_until = self.now + self.rng.within(SEND_DELAY);
            member.drive_at = Some(member.sends_until);
        }
        if self.bug == Some(InjectedBug::RenewBeforeApply) {
            member.shared.lessor.set_has_unapplied(false);
        }
        if self.bug == Some(InjectedBug::SkipReadIndexBeforeApply) {
            let of_this_term = member.shared.state.read().applied.term == core.node.raft.term;
            let is_sole_leader = is_sole_member(&core.node.raft) && core.node.raft.state == StateRole::Leader;
            member.shared.status.set_can_skip_read_index(is_sole_leader && of_this_term);
        }
        if self.bug == Some(InjectedBug::SendBeforeSync) {
            effects.messages.extend(core.durability.drain_held_messages());
        }
        let after = before.as_ref().map(|_| core.node.raft.prs().conf().to_conf_state());
        member.seed_election_timeout(self.settings);
        self.checks.check_member(&mut self.members[n])?;
        let leading = self.members[n].leader_term_and_commit();
        let last_leader_state = std::mem::replace(&mut self.members[n].last_leader_state, leading);
        let commit_advanced = last_leader_state
            .zip(leading)
            .is_some_and(|(last_leader_state, leads)| last_leader_state.0 == leads.0 && last_leader_state.1 < leads.1);
        if let (Some(before), Some(after), true) = (&before, &after, commit_advanced) {
            self.checks.committed(&self.members[n], &self.members, [before, after])?;
        }
        self.execute_effects(n, effects)?;
        if done { self.finish_shutdown(n) } else { Ok(()) }
    }

    /// Executes effects in the same order as the real node. The member may crash between any two steps.
    fn execute_effects(&mut self, n: usize, effects: Effects) -> Result<(), String> {
        if self.maybe_crash(n, "crash: decided and applied, nothing sent", FREQUENT_STEP_CRASH_ODDS) {
            return Ok(());
        }
        if let Some(members) = effects.members {
            self.start_new_members(&members);
        }
        for message in effects.messages {
            if self.checks_internals {
                checks::check_sent_after_sync(&self.members[n].disk, &message)?;
            }
            self.network.send(self.now, Packet::Message(message), &mut self.rng);
            if self.maybe_crash(n, "crash: between two messages", 2 * FREQUENT_STEP_CRASH_ODDS) {
                return Ok(());
            }
        }
        let core = self.members[n].core.as_ref().expect("it was driven, and did not crash");
        effects.deliveries.into_iter().for_each(|delivery| delivery.deliver(&core.shared.hub));
        for outgoing in effects.snapshots {
            self.network.send(self.now, Packet::Snapshot(outgoing), &mut self.rng);
            if self.maybe_crash(n, "crash: snapshot sent", RARE_STEP_CRASH_ODDS) {
                return Ok(());
            }
        }
        let writes = !effects.writes.is_empty();
        for write in effects.writes {
            if self.maybe_crash(n, "crash: sent, not written", FREQUENT_STEP_CRASH_ODDS / 2) {
                return Ok(());
            }
            self.members[n].disk.write(write);
        }
        if writes && self.maybe_crash(n, "crash: written, not synced", FREQUENT_STEP_CRASH_ODDS / 2) {
            return Ok(());
        }
        for job in effects.jobs {
            if job.is_full && self.maybe_crash(n, "crash: snapshot taken, not saved", RARE_STEP_CRASH_ODDS / 2) {
                return Ok(());
            }
            self.members[n].disk.begin_checkpoint(job);
            self.members[n].saved_at = Some(self.now + self.rng.within(1..100));
        }
        if effects.removed && self.members[n].exits_at.is_none() {
            self.members[n].exits_at = Some(self.now + REMOVED_GRACE);
        }
        self.begin_sync(n);
        self.inject_early_sync(n)
    }

    /// For the injected bugs that do not wait for the disk, reports a write or a checkpoint as durable too early.
    fn inject_early_sync(&mut self, n: usize) -> Result<(), String> {
        let disk = &self.members[n].disk;
        let input = match self.bug {
            Some(InjectedBug::CommitBeforeSync) => disk.newest_unsynced().map(|number| Input::Persisted { number }),
            Some(InjectedBug::CheckpointBeforeSync) => disk.pending_checkpoint().map(Input::Checkpointed),
            _ => None,
        };
        let Some(core) = &mut self.members[n].core else { return Ok(()) };
        let is_new = match &input {
            Some(Input::Persisted { number }) => *number > core.durability.last_synced(),
            Some(_) => core.checkpoints.is_in_progress(),
            None => false,
        };
        match input {
            Some(input) if is_new => self.send_input(n, input),
            _ => Ok(()),
        }
    }

    /// Starts newly added members, with an empty state.
    fn start_new_members(&mut self, members: &[pb::Member]) {
        for member in members {
            if self.position(member.id).is_none() {
                self.stats.count("members joined");
                let bootstraps = self.bug == Some(InjectedBug::JoinerBootstraps);
                let state = if bootstraps {
                    bootstrapped(&[member.id])
                } else {
                    State { cluster_id: CLUSTER_ID, ..State::default() }
                };
                let start_at = self.now + self.rng.within(1..300);
                self.members.push(Member::new(member.id, state, start_at, self.bug));
            }
        }
    }

    fn poll_clients(&mut self) {
        let members = &self.members;
        let shared = |id: u64| members.iter().find(|m| m.id == id && m.core.is_some()).map(|m| m.shared.clone());
        for client in &mut self.clients {
            self.history.operations.extend(client.poll(self.now, shared));
        }
    }

    fn send_request(&mut self) -> Result<(), String> {
        for c in 0..self.clients.len() {
            let client = &self.clients[c];
            if !self.sends_requests || !client.is_idle() || client.next_at > self.now {
                continue;
            }
            let n = self.rng.index(self.members.len());
            let member = &self.members[n];
            if !member.is_running(self.now) {
                self.clients[c].next_at = self.now + self.rng.within(1..10);
                continue;
            }
            let (id, shared) = (member.id, member.shared.clone());
            let (input, at_once) = self.clients[c].send_request(self.now, id, &shared, &mut self.rng);
            self.history.operations.extend(at_once);
            if let Some(input) = input {
                self.send_input(n, input)?;
            }
        }
        Ok(())
    }

    fn step_operator(&mut self) -> Result<(), String> {
        if self.operator.next_at > self.now {
            return Ok(());
        }
        let n = self.rng.index(self.members.len());
        if !self.members[n].is_running(self.now) {
            self.operator.next_at = self.now + 10;
            return Ok(());
        }
        let down: Vec<u64> = self.members.iter().filter(|m| m.core.is_none()).map(|m| m.id).collect();
        let shared = self.members[n].shared.clone();
        match self.operator.next_request(self.now, &shared, &down, &mut self.rng) {
            Some((what, input)) => {
                self.stats.count(what);
                self.send_input(n, input)
            }
            None => Ok(()),
        }
    }

    fn poll_watchers(&mut self) {
        for watcher in &mut self.watchers {
            let member = self.members.iter().find(|m| m.id == watcher.member && m.core.is_some());
            match member {
                Some(member) if member.paused_until <= self.now => watcher.read(self.now, &member.shared),
                Some(_) => {}
                None => watcher.move_to(self.members[self.rng.index(self.members.len())].id),
            }
        }
    }
}
