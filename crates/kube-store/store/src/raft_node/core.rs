//! The Raft member as a state machine: inputs in, effects out. It does no I/O. [`node`](super::node) executes its
//! effects on threads, and the simulation executes them deterministically.
//!
//! The caller repeats [`Core::handle_input`] and [`Core::process_inputs`], and executes [`Core::effects`]. This file
//! routes inputs to the components and into Raft; [`ready`](super::ready) handles what comes out of Raft.

use std::sync::Arc;

use anyhow::{Context, Result};
use raft::prelude::{Entry, HardState, Message};
use raft::{RawNode, SnapshotStatus, StateRole};

use super::checkpoint_scheduler::CheckpointScheduler;
use super::clock::Clock;
use super::conf_change_barrier::ConfChangeBarrier;
use super::config::Config;
use super::disk::DiskMonitor;
use super::durability::WalSyncTracker;
use super::effects::{ClientNotification, Effects};
use super::entry::{RequestIds, encode_request_id};
use super::followers::{FollowerActivity, best_transferee, is_sole_member};
use super::input::{Input, Progress, ReceivedSnapshot};
use super::log_view::LogView;
use super::log_writer::entry_from_log;
use super::messages::{self, BlockedMessageKinds, MessageFilter};
use super::propose::{Proposals, report_backpressure};
use super::read_index::ReadIndexQueue;
use super::shutdown::Phase;
use super::snapshot_installer::SnapshotInstaller;
use crate::error::RequestError;
use crate::leader_loss;
use crate::shared::SharedState;

/// Coordinates raft-rs and the components, each of which owns the state of one concern.
pub struct Core {
    pub config: Config,
    pub(super) node: RawNode<LogView>,
    pub(super) shared: Arc<SharedState>,
    /// The I/O to execute. The caller takes it after [`Core::process_inputs`].
    pub effects: Effects,
    pub(super) clock: Clock,
    phase: Phase,

    // Requests and peers.
    pub(super) request_ids: RequestIds,
    pub(super) proposals: Proposals,
    pub(super) reads: ReadIndexQueue,
    filter: MessageFilter,
    pub(super) followers: FollowerActivity,
    /// Committed entries that are slow to apply, and wait until the queued messages are sent.
    pub(super) deferred: Vec<Entry>,

    // Storage.
    pub(super) durability: WalSyncTracker,
    pub(super) conf_changes: ConfChangeBarrier,
    pub(super) disk: DiskMonitor,
    pub(super) checkpoints: CheckpointScheduler,
    pub(super) snapshots: SnapshotInstaller,
}

impl Core {
    /// Restarts Raft from the checkpoint in `shared` and the WAL that continues it. `first_id` must differ between
    /// runs, because the log may still contain request IDs of an earlier one.
    pub fn new(config: Config, shared: Arc<SharedState>, recovered: raftlog::Recovered, first_id: u64) -> Result<Core> {
        let (applied, conf) = {
            let state = shared.state.read();
            (state.applied, state.conf.clone())
        };
        let recorded = recovered.hard_state;
        let hard_state = HardState {
            term: recorded.term.max(applied.term),
            vote: recorded.vote,
            // The WAL's commit index can lag, but everything in a checkpoint was committed.
            commit: recorded.commit.max(applied.index),
        };
        let entries: Vec<Entry> = recovered.entries.into_iter().map(entry_from_log).collect();
        let conf_changes = ConfChangeBarrier::new(hard_state.commit, &entries);
        let view = LogView::new(applied, conf, hard_state, entries, config.retention);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config.for_raft(applied.index), view, &logger)
            .context("cannot start Raft: the WAL does not match the checkpoint")?;
        Ok(Core {
            config,
            node,
            shared,
            effects: Effects::default(),
            clock: Clock::new(config.election_ticks),
            phase: Phase::Running,
            request_ids: RequestIds::starting_at(first_id),
            proposals: Proposals::default(),
            reads: ReadIndexQueue::default(),
            filter: MessageFilter::new(config.max_waiting_bytes),
            followers: FollowerActivity::default(),
            deferred: Vec::new(),
            durability: WalSyncTracker::default(),
            conf_changes,
            disk: DiskMonitor::default(),
            checkpoints: CheckpointScheduler::new(config.snapshot_count, config.max_unsaved_bytes, applied.index),
            snapshots: SnapshotInstaller::default(),
        })
    }

    /// A sole member starts an election at once instead of waiting for an election timeout.
    pub fn campaign_if_sole(&mut self) -> Result<()> {
        if is_sole_member(&self.node.raft) {
            self.node.campaign()?;
        }
        Ok(())
    }

    pub fn handle_input(&mut self, input: Input) -> Result<()> {
        match input {
            Input::Propose(proposal) => self.proposals.push(proposal),
            Input::Read(reader) => self.reads.push(reader),
            Input::Checkpoint(waiter) => {
                self.checkpoints.add_waiter(waiter);
                self.checkpoint_if_due();
            }
            Input::Messages(messages) => messages.into_iter().try_for_each(|message| self.step(message))?,
            Input::Snapshot(message, arrived) => self.step_snapshot(message, arrived)?,
            Input::Unreachable(id) => self.node.report_unreachable(id),
            // A result from an earlier term says nothing about a snapshot that is being sent now.
            Input::SnapshotSent { term, .. } if term != self.node.raft.term => {}
            Input::SnapshotSent { to, arrived, .. } => {
                let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
                self.node.report_snapshot(to, status);
            }
            Input::TransferLeader(to) => self.transfer_leadership(to),
            Input::Progress(id, answer) => {
                let raft = &self.node.raft;
                let peer = raft.prs().get(id).filter(|_| raft.state == StateRole::Leader);
                let leader = raft.raft_log.last_index();
                let _ = answer.send(peer.map(|peer| Progress { matched: peer.matched, leader }));
            }
            Input::Persisted { number } => self.on_wal_synced(number),
            Input::Checkpointed(entry_id) => {
                self.on_checkpoint_saved(entry_id);
                if let Some((message, arrived)) = self.snapshots.take_postponed() {
                    self.step_snapshot(message, arrived)?;
                }
            }
            Input::Failed(error) => return Err(error),
            Input::Drain => self.phase.drain(),
            Input::Stop => {
                self.phase = Phase::Stopping { since: self.clock.now() };
                // Transferring leadership saves the others an election timeout.
                if self.node.raft.state == StateRole::Leader
                    && let Some(to) = best_transferee(&self.node.raft)
                {
                    self.transfer_leadership(to);
                }
            }
        }
        Ok(())
    }

    /// Whether [`Core::tick`] must be called. A sole leader sends no heartbeats, so it needs ticks only to expire
    /// requests, which it may have forwarded before the other members were removed.
    pub fn needs_ticks(&self) -> bool {
        let is_sole_leader = is_sole_member(&self.node.raft) && self.node.raft.state == StateRole::Leader;
        !is_sole_leader || self.proposals.in_flight() > 0 || self.reads.requests_in_flight() > 0
    }

    pub fn tick(&mut self) {
        // Raft gets no ticks while a snapshot is being installed, because a tick could start an election.
        if !self.snapshots.is_unreported() {
            self.node.tick();
        }
        let raft = &self.node.raft;
        self.clock.tick(raft.leader_id);
        let now = self.clock.now();
        self.followers.on_tick(raft, now);
        // A leader with a stalled disk would keep committing through its followers and hold every entry in memory.
        if self.disk.check_too_slow(&self.clock, self.checkpoints.is_behind())
            && raft.state == StateRole::Leader
            && raft.lead_transferee.is_none()
            && let Some(to) = best_transferee(raft)
        {
            self.transfer_leadership(to);
            self.disk.on_leadership_transfer(now);
        }
        self.node.mut_store().expire_snapshot_state();
        self.proposals.drop_canceled();
        self.reads.on_tick(now);
    }

    /// Turns the inputs taken so far into effects. Returns true when a stopping member may exit.
    pub fn process_inputs(&mut self) -> Result<bool> {
        let deferred = std::mem::take(&mut self.deferred);
        self.apply(deferred)?;
        self.run_round()?;
        // The round may have unblocked queued requests, for example by electing a leader.
        let can_propose = self.proposals.has_queued() && !self.are_proposals_paused();
        if (can_propose || self.reads.can_request(&self.node.raft)) && !self.has_deferred_entries() {
            self.run_round()?;
        }
        let log = &self.node.raft.raft_log;
        self.shared.lessor.set_has_unapplied(log.applied < log.committed);
        self.release_ready_reads();
        if self.is_quiesced() {
            if self.shared.state.read().applied.index <= self.checkpoints.last_index() {
                return Ok(true);
            }
            self.begin_checkpoint();
        }
        self.checkpoint_if_due();
        Ok(false)
    }

    /// Whether the caller must call [`Core::process_inputs`] again as soon as the queued messages are sent.
    pub fn has_deferred_entries(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Passes queued requests to Raft and handles its output.
    fn run_round(&mut self) -> Result<()> {
        // A member that is shutting down waits for one election, but not for a lost quorum. A removed member gets no
        // responses at all.
        let gives_up = self.phase != Phase::Running && self.clock.is_leaderless_for(self.node.raft.leader_id, 1);
        if gives_up || self.shared.status.is_removed() {
            self.proposals.refuse_queued(RequestError::Stopped);
            self.proposals.refuse_in_flight(RequestError::Stopped);
            self.reads.fail_unconfirmed();
        }
        for message in self.filter.take_held_proposals(&self.node.raft) {
            self.step(message)?;
        }
        self.propose();
        if self.reads.can_request(&self.node.raft) {
            let id = self.request_ids.generate();
            self.reads.on_requested(id, self.clock.now(), self.shared.lessor.now_ms());
            self.node.read_index(encode_request_id(id));
        }
        self.process_readies()
    }

    fn step(&mut self, message: Message) -> Result<()> {
        let blocked = BlockedMessageKinds {
            campaigns: self.snapshots.is_unreported(),
            // A member that just restarted refuses to vote. It has forgotten the leader, which may still be renewing
            // leases on the assumption that no other leader can be elected yet.
            votes: self.clock.has_just_started(),
            appends: self.snapshots.blocks_appends()
                || self.checkpoints.is_behind()
                || self.disk.backlog_bytes() > self.config.max_waiting_bytes,
            proposals: self.is_log_full() || self.checkpoints.is_behind(),
        };
        if let Some(message) = self.filter.admit(&self.node.raft, message, blocked)? {
            messages::step(&mut self.node, &self.shared.lessor, message);
        }
        Ok(())
    }

    fn step_snapshot(&mut self, message: Message, arrived: ReceivedSnapshot) -> Result<()> {
        if self.checkpoints.is_in_progress() {
            self.snapshots.postpone(message, arrived);
            return Ok(());
        }
        self.step(message)?;
        self.snapshots.accept_if_wanted(arrived, self.node.snap());
        Ok(())
    }

    /// Proposes the queued proposals, refuses them, or leaves them queued.
    fn propose(&mut self) {
        report_backpressure(&self.shared.status, self.checkpoints.is_behind());
        let paused = self.are_proposals_paused();
        self.proposals.set_paused(paused);
        if paused {
            return;
        }
        self.proposals.refuse_outdated(&self.node.raft);
        if !self.proposals.has_queued() {
            return;
        }
        if self.phase.is_stopping() {
            self.proposals.refuse_queued(RequestError::Stopped);
        } else if self.node.raft.leader_id == raft::INVALID_ID {
            self.proposals.refuse_queued(RequestError::NoLeader);
        } else if self.is_log_full() {
            self.proposals.refuse_queued(RequestError::TooManyRequests);
        } else {
            self.proposals.propose_queued(&mut self.node.raft, &mut self.request_ids);
            self.shared.status.set_pending(self.proposals.in_flight());
        }
    }

    /// Proposals wait instead of failing during conditions that normally end soon: an election, a leadership transfer,
    /// or a checkpoint that is behind on the leader.
    fn are_proposals_paused(&self) -> bool {
        let raft = &self.node.raft;
        let is_electing = raft.leader_id == raft::INVALID_ID
            && !self.clock.is_leaderless_for(raft.leader_id, leader_loss::MAX_LEADERLESS_ELECTIONS.into());
        let is_behind = raft.state == StateRole::Leader && self.checkpoints.is_behind();
        !self.phase.is_stopping() && (is_behind || is_electing || raft.lead_transferee.is_some())
    }

    /// Whether too many entries wait for the local disk or for a quorum to accept more proposals.
    pub(super) fn is_log_full(&self) -> bool {
        self.node.store().pending_entry_bytes() > self.config.max_waiting_bytes
    }

    /// Releases the reads whose index has been applied. Their ReadIndex request also confirmed the leadership.
    fn release_ready_reads(&mut self) {
        if !self.reads.has_confirmed() {
            return;
        }
        let applied = self.shared.state.read().applied.index;
        if let Some(batch) = self.reads.take_readable(applied) {
            self.shared.lessor.confirm_leadership(batch.requested_ms, self.config.leader_lease_ms());
            self.effects.deliveries.push(ClientNotification::Readable(batch.readers));
        }
    }

    fn transfer_leadership(&mut self, to: u64) {
        self.shared.lessor.disable_confirmation_reuse();
        self.node.transfer_leader(to);
    }

    fn checkpoint_if_due(&mut self) {
        if self.checkpoints.is_due(self.node.raft.raft_log.applied) {
            self.begin_checkpoint();
        }
    }

    fn begin_checkpoint(&mut self) {
        self.checkpoints.begin_checkpoint(&mut self.shared.state.write(), &self.durability);
        self.effects.jobs.extend(self.checkpoints.take_job(&self.durability));
    }

    /// Whether the member is stopping and has nothing left to wait for, except a final checkpoint.
    fn is_quiesced(&self) -> bool {
        if !self.phase.is_stopping() {
            return false;
        }
        let raft = &self.node.raft;
        let is_busy = self.proposals.in_flight() > 0 || raft.lead_transferee.is_some();
        // A sole member depends only on its own disk, so it finishes its proposals however long they take.
        if is_busy && (is_sole_member(raft) || !self.phase.is_grace_period_over(&self.clock)) {
            return false;
        }
        !self.checkpoints.is_in_progress() && !self.snapshots.is_saving() && self.durability.is_idle()
    }
}
