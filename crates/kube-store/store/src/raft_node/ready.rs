//! Handles raft-rs's `Ready`, like the loop in etcd's `raftNode.start`: entries to write, messages to send, committed
//! entries to apply and snapshots to install. The order of these steps is what makes a write durable.
//!
//! Unlike etcd's, this loop does not wait for the WAL. [`Core::process_ready`] submits a write, and
//! [`Core::on_wal_synced`] continues when it is on disk.

use std::sync::atomic::Ordering;

use anyhow::Result;
use raft::prelude::{Entry, Message, MessageType, Ready};
use raft::{RawNode, StateRole};
use raftlog::EntryId;

use super::apply::{Applier, may_be_slow};
use super::core::Core;
use super::durability::is_safe_before_sync;
use super::effects::{CapturedState, CheckpointJob, ClientNotification, Effects, OutgoingSnapshot, WalWrite};
use super::followers::is_sole_member;
use super::log_view::{FollowerLag, LogView, bytes_of};
use super::snapshot_installer::WalReset;
use crate::error::RequestError;
use crate::pb::kvraft::Head;
use crate::shared::SharedState;

/// etcd's threshold for `etcd_server_slow_apply_total`.
const SLOW_APPLY_MS: u64 = 100;

impl Core {
    /// Processes every available `Ready`, then publishes Raft's status.
    pub(super) fn process_readies(&mut self) -> Result<()> {
        while !self.has_deferred_entries() {
            let limit = self.apply_limit();
            if !with_persisted_index(&mut self.node, limit, |node| node.has_ready()) {
                break;
            }
            if self.checkpoints.is_in_progress() && self.node.snap().is_some() {
                // Installing the snapshot needs a checkpoint, and only one is written at a time.
                return Ok(());
            }
            let ready = with_persisted_index(&mut self.node, limit, RawNode::ready);
            self.process_ready(ready)?;
        }
        capture_snapshot_if_wanted(self.node.mut_store(), &self.shared);
        self.shared.status.set_raft(&self.node.raft);
        self.shared.status.set_can_skip_read_index(can_skip_read_index(&self.node, &self.shared));
        Ok(())
    }

    /// The highest index that may be applied now. A committed entry is durable on a quorum, so it does not wait for the
    /// local sync. It must have been submitted to the WAL, and must not follow a blocked membership change or a
    /// snapshot that is still being installed.
    fn apply_limit(&self) -> u64 {
        let log = &self.node.raft.raft_log;
        if self.snapshots.is_unreported() || self.node.snap().is_some() {
            return log.persisted;
        }
        self.conf_changes.limit_apply_index(log.committed.min(log.unstable.offset.saturating_sub(1)))
    }

    fn process_ready(&mut self, mut ready: Ready) -> Result<()> {
        // 1. Take the messages and entries from the `Ready`.
        let number = ready.number();
        self.durability.on_ready(number);
        if let Some(soft_state) = ready.ss() {
            self.on_role_changed(soft_state.raft_state, soft_state.leader_id);
        }
        for response in ready.take_read_states() {
            self.reads.on_response(&response);
        }
        let (term, leader) = (self.node.raft.term, self.node.raft.leader_id);
        let leader_messages = self.proposals.bind_to_term(ready.take_messages(), term, leader);
        let follower_messages = self.proposals.bind_to_term(ready.take_persisted_messages(), term, leader);
        let (immediate, after_sync) = follower_messages.into_iter().partition(is_safe_before_sync);
        let snapshot = Some(ready.snapshot()).filter(|s| !s.is_empty()).and_then(|s| s.metadata.clone());
        let entries = ready.take_entries();
        let committed = ready.take_committed_entries();

        // 2. Update the in-memory log, which Raft reads from now on. Nothing is on disk yet.
        self.conf_changes.on_appended(&entries);
        let log = self.node.mut_store();
        if let Some(metadata) = &snapshot {
            log.restore(metadata);
        }
        log.append(&entries);
        if let Some(new) = ready.hs() {
            let old = log.hard_state();
            if (old.term, old.vote) != (new.term, new.vote) {
                self.durability.on_vote_changed(number);
            }
            log.set_hard_state(new.clone());
        }
        // Every write includes the commit index. A member that kept entries but lost the commit index would also lose
        // its later configurations, and could be elected by removed members. The commit index alone causes a write only
        // for a membership change.
        let hard_state = log.hard_state().clone();
        let must_write = ready.must_sync() || self.conf_changes.needs_write(hard_state.commit);
        self.node.advance_append_async(ready);

        // 3. Send or hold messages. A leader replicates entries while it writes them, unless its own vote is not synced
        // yet. A sole voter wins before that, and after a crash it could lead the same term with different entries.
        send(&mut self.node, &mut self.effects, immediate);
        if self.durability.is_vote_durable(number) {
            send(&mut self.node, &mut self.effects, leader_messages);
        } else {
            self.durability.hold_until_durable(number, leader_messages);
        }
        self.durability.hold_until_durable(number, after_sync);

        // 4. Submit the WAL write.
        if snapshot.is_some() || must_write {
            self.durability.on_submitted(number);
            self.conf_changes.on_submitted(number, hard_state.commit);
            let write = WalWrite::Append { number, entries, hard_state };
            if let Some(metadata) = snapshot {
                // A `Ready` with a snapshot has no committed entries.
                self.install_snapshot(EntryId { index: metadata.index, term: metadata.term }, number)?;
                self.write_wal(write);
                return Ok(());
            }
            self.write_wal(write);
        } else if self.durability.is_idle() {
            // There is nothing to write and nothing in flight, so this `Ready` is already durable.
            self.node.on_persist_ready(number);
            self.send_durable_messages();
        }

        // 5. Apply committed entries. Before a slow command, let the messages leave first. The followers then apply it
        // at the same time, and do not mistake the busy leader for a failed one.
        let mut local_commands = committed.iter().filter_map(|entry| self.proposals.command_of(entry));
        if !self.effects.messages.is_empty() && local_commands.any(may_be_slow) {
            self.deferred = committed;
            return Ok(());
        }
        self.apply(committed)
    }

    fn write_wal(&mut self, write: WalWrite) {
        let Some(write) = self.snapshots.buffer_if_saving(write) else { return };
        if let WalWrite::Append { number, entries, .. } = &write {
            self.disk.on_submitted(*number, entries.iter().map(bytes_of).sum(), self.clock.now());
        }
        self.effects.writes.push(write);
    }

    /// Called when the WAL has synced the writes up to `Ready` `number`. Only now do their entries count toward a
    /// quorum: a leader counts its own copy in `on_persist_ready`, and a follower sends its held acknowledgments.
    pub(super) fn on_wal_synced(&mut self, number: u64) {
        self.durability.on_synced(number);
        self.conf_changes.on_synced(number);
        self.disk.on_synced(number, self.clock.now());
        self.node.on_persist_ready(self.durability.last_durable());
        let log = &self.node.raft.raft_log;
        let applied_and_durable = log.applied.min(log.persisted);
        self.node.mut_store().set_applied_and_durable(applied_and_durable);
        if let Some(snapshot_index) = self.snapshots.on_wal_synced(number) {
            self.node.advance_apply_to(snapshot_index);
        }
        self.send_durable_messages();
        self.effects.jobs.extend(self.checkpoints.take_job(&self.durability));
    }

    fn send_durable_messages(&mut self) {
        while let Some(messages) = self.durability.pop_sendable() {
            send(&mut self.node, &mut self.effects, messages);
        }
    }

    /// Applies committed entries and queues the responses to their clients.
    pub(super) fn apply(&mut self, entries: Vec<Entry>) -> Result<()> {
        let Some(last) = entries.last().map(|entry| entry.index) else { return Ok(()) };
        let began_ms = self.shared.lessor.now_ms();
        let Core { node, shared, proposals, effects, .. } = self;
        let batch = Applier { node, shared, proposals, effects }.apply(entries)?;
        self.checkpoints.set_unsaved(batch.unsaved);
        let first_needed = self.followers.first_needed_index(&self.node.raft, &self.clock);
        if let Some(term) = batch.new_term {
            self.proposals.retry_earlier_terms(term);
        }
        if self.shared.lessor.now_ms() - began_ms > SLOW_APPLY_MS {
            self.shared.metrics.slow_applies.inc();
        }
        let durable = self.node.raft.raft_log.persisted;
        with_persisted_index(&mut self.node, durable.max(last), |node| node.advance_apply_to(last));
        // Unsynced entries stay in memory, because Raft looks them up when their sync is reported.
        self.node
            .mut_store()
            .trim(last.min(durable), FollowerLag { first: first_needed, state_bytes: batch.state_bytes });
        self.shared.status.set_pending(self.proposals.in_flight());
        failpoint!("raft-before-answer");
        self.effects.deliveries.push(batch.delivery);
        Ok(())
    }

    /// Replaces the state with the received snapshot and starts to save it as a checkpoint.
    fn install_snapshot(&mut self, entry_id: EntryId, number: u64) -> Result<()> {
        let state = self.snapshots.begin(entry_id, number)?;
        let head = Head { installed: true, ..state.checkpoint_header() };
        let (written, written_bytes) = (state.kv.snapshot(), state.kv.size_bytes());
        let changes = mvcc::UnsavedChanges { written, written_bytes, ..mvcc::UnsavedChanges::default() };
        let revision = state.kv.revision();
        tracing::info!(index = entry_id.index, revision, "installing a snapshot from the leader");
        self.effects.members = Some(state.member_list());
        let replaced = {
            let mut current = self.shared.state.write();
            self.shared.authenticator.reset_to(&state.auth);
            std::mem::replace(&mut *current, *state)
        };
        self.effects.deliveries.push(ClientNotification::SnapshotInstalled { revision });
        // The snapshot may or may not include these proposals, so they cannot be retried.
        self.proposals.refuse_in_flight(RequestError::TimedOut);
        self.checkpoints.begin_for_snapshot(head.applied_index);
        self.shared.metrics.snapshots_installing.store(1, Ordering::Relaxed);
        self.effects.jobs.push(CheckpointJob { head, changes, is_full: true, replaced: Some(Box::new(replaced)) });
        Ok(())
    }

    /// Called when a checkpoint is durable. Only now may the WAL drop the entries that it covers.
    pub(super) fn on_checkpoint_saved(&mut self, saved: EntryId) {
        self.checkpoints.on_saved();
        let Some(WalReset { entry_id, number, writes }) = self.snapshots.on_checkpoint_saved() else {
            self.effects.writes.push(WalWrite::Truncate(saved));
            return;
        };
        self.shared.metrics.snapshots_installing.store(0, Ordering::Relaxed);
        self.checkpoints.on_wal_reset(number);
        self.effects.writes.push(WalWrite::Reset(entry_id));
        writes.into_iter().for_each(|write| self.write_wal(write));
    }

    fn on_role_changed(&mut self, role: StateRole, leader: u64) {
        let term = self.node.raft.term;
        let leader_text = format!("{leader:x}");
        tracing::info!(?role, leader = leader_text, term, "Raft role or leader changed");
        let is_new_leader = leader != self.shared.status.leader();
        if leader != raft::INVALID_ID && is_new_leader {
            self.shared.status.leader_changed();
        }
        if role == StateRole::Leader {
            self.followers.on_elected(&self.node.raft, self.clock.now());
            self.shared.lessor.promote(self.shared.state.read().kv.leases());
            return;
        }
        self.shared.lessor.demote();
        self.effects.snapshots.clear();
        self.effects.lost_leadership = true;
        if is_new_leader {
            self.reads.on_leader_changed();
        }
    }
}

/// Runs `act` while raft-rs's `persisted` index is set to `index`. raft-rs hands out committed entries only up to that
/// index, so this is how entries are applied before the local sync.
///
/// Replace this with `max_apply_unpersisted_log_limit` once a release of raft-rs has that setting.
fn with_persisted_index<T>(node: &mut RawNode<LogView>, index: u64, act: impl FnOnce(&mut RawNode<LogView>) -> T) -> T {
    let persisted = std::mem::replace(&mut node.raft.raft_log.persisted, index);
    let result = act(node);
    node.raft.raft_log.persisted = persisted;
    result
}

/// Queues messages for the transport. A `MsgSnapshot` goes on its own stream, together with the captured state.
fn send(node: &mut RawNode<LogView>, effects: &mut Effects, messages: Vec<Message>) {
    for message in messages {
        if message.msg_type() != MessageType::MsgSnapshot {
            effects.messages.push(message);
            continue;
        }
        match node.store().snapshot_state() {
            Some(captured) => effects.snapshots.push(OutgoingSnapshot { captured, message }),
            None => node.report_snapshot(message.to, raft::SnapshotStatus::Failure),
        }
    }
}

/// Captures the state if Raft requested a snapshot for a follower and none was available. Raft retries the request.
fn capture_snapshot_if_wanted(log: &mut LogView, shared: &SharedState) {
    if log.wants_snapshot() {
        let state = shared.state.read();
        log.set_snapshot_state(CapturedState { head: state.checkpoint_header(), records: state.kv.snapshot() });
    }
}

/// Whether the state includes every acknowledged write, so that reads need no ReadIndex request. That holds for a sole
/// member that leads, has applied an entry of its own term (and so all earlier writes), and has applied everything
/// committed (which a removed member may have acknowledged). It turns false before any message goes to a new member.
fn can_skip_read_index(node: &RawNode<LogView>, shared: &SharedState) -> bool {
    let raft = &node.raft;
    let applied = shared.state.read().applied;
    let leads = raft.state == StateRole::Leader && applied.term == raft.term;
    is_sole_member(raft) && leads && applied.index == raft.raft_log.committed
}
