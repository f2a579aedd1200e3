//! Runs the member on three threads: one drives the core and applies entries, one writes the WAL, and one writes
//! checkpoints.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use anyhow::Result;
use parking_lot::RwLock;
use raft::prelude::{Message, MessageType};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::checkpointer;
use super::config::Config;
use super::core::Core;
use super::effects::{CheckpointJob, ClientNotification, OutgoingSnapshot, WalWrite};
use super::handle::Handle;
use super::input::Input;
use super::log_writer::Log;
use super::threads::{RaftThread, Threads, spawn};
use crate::checkpoint::Checkpoint;
use crate::pb::etcdserverpb as pb;
use crate::shared::SharedState;

/// The limits on the number and size of the inputs that are handled in one round, and so written in one WAL batch.
const MAX_INPUTS: usize = 1_024;
const MAX_INPUT_BYTES: usize = 32 << 20;
/// A removed member keeps running for this many election timeouts, without serving clients. Its peers may need its
/// votes or acknowledgments to learn that the removal is committed.
const REMOVAL_GRACE_ELECTION_TIMEOUTS: u32 = 3;

/// The time that the peer links get to write their queued messages before a slow command is applied.
const SEND_DELAY: Duration = Duration::from_millis(2);

/// The transport to the peers. No method blocks.
pub trait Transport: Send {
    fn send(&self, messages: Vec<Message>);
    fn send_snapshot(&self, outgoing: OutgoingSnapshot);
    /// Cancels all snapshots that are being sent.
    fn cancel_snapshots(&self);
    /// Opens links to the members that have none.
    fn add_members(&self, members: &[pb::Member]);
    /// Closes the links to all peers that are not in `members`, after sending what is queued.
    fn retain_members(&self, members: &[pb::Member]);
    /// Reports that this member was removed.
    fn set_removed(&self);
}

pub struct NodeDependencies {
    pub config: Config,
    pub tick: Duration,
    pub shared: Arc<SharedState>,
    pub wal: raftlog::Wal,
    pub recovered: raftlog::Recovered,
    pub checkpoint: Checkpoint,
    pub peers: Box<dyn Transport>,
    /// Cancelled when the node ends, whether it failed or was removed.
    pub failed: CancellationToken,
}

/// Starts the node on a WAL and a checkpoint that belong together. The caller creates the input queue, because the
/// peer links need it first.
///
/// It also spawns the task that notifies clients and watchers, on the caller's runtime. Waking their tasks from within
/// that runtime is cheaper than from the Raft thread.
pub fn start(
    raft: RaftThread,
    parts: NodeDependencies,
    (inputs_tx, inputs): (UnboundedSender<Input>, UnboundedReceiver<Input>),
) -> Result<(Handle, Threads)> {
    let NodeDependencies { config, tick, shared, wal, recovered, checkpoint, peers, failed } = parts;
    let (writes, writes_rx) = channel();
    let (jobs, jobs_rx) = channel();
    let core = Core::new(config, shared.clone(), recovered, rand::random())?;
    let next_tick = Instant::now() + tick;
    let (deliveries, deliveries_rx) = unbounded_channel();
    tokio::spawn(notify_clients(deliveries_rx, shared.clone()));
    let election_ticks = u32::try_from(config.election_ticks).unwrap_or(u32::MAX);
    let handle = Handle::new(inputs_tx.clone(), tick.saturating_mul(election_ticks));
    let log = Arc::new(Log { wal: wal.into(), queued: 0.into(), metrics: shared.metrics.clone() });
    let (writer_log, writer_inputs) = (log.clone(), inputs_tx.clone());
    let syncing = handle.syncing.clone();
    let node =
        Node { core, inputs, log, syncing, writes, jobs, deliveries, peers, failed, tick, next_tick, removed_at: None };
    let (checkpoint_inputs, metrics) = (inputs_tx.clone(), shared.metrics.clone());
    let others = vec![
        spawn("log", move || writer_log.run(&writes_rx, &writer_inputs))?,
        spawn("checkpoint", move || checkpointer::run(checkpoint, &jobs_rx, &checkpoint_inputs, &metrics))?,
    ];
    Ok((handle, raft.run_node(node, inputs_tx, others)))
}

/// Notifies clients until the Raft thread exits. The queue needs no limit, because the number of requests in flight is
/// limited and each waits for its notification.
async fn notify_clients(mut deliveries: UnboundedReceiver<ClientNotification>, shared: Arc<SharedState>) {
    while let Some(delivery) = deliveries.recv().await {
        delivery.deliver(&shared.hub);
    }
}

pub(super) struct Node {
    core: Core,
    inputs: UnboundedReceiver<Input>,
    log: Arc<Log>,
    syncing: Arc<RwLock<bool>>,
    writes: Sender<WalWrite>,
    jobs: Sender<CheckpointJob>,
    deliveries: UnboundedSender<ClientNotification>,
    peers: Box<dyn Transport>,
    failed: CancellationToken,
    tick: Duration,
    next_tick: Instant,
    removed_at: Option<Instant>,
}

impl Node {
    pub async fn run(mut self) {
        // The guard also cancels the token on a panic.
        let _ended = self.failed.clone().drop_guard();
        if let Err(error) = self.drive().await {
            tracing::error!(error = format!("{error:#}"), "the Raft node failed; shutting down the store");
            self.core.shared.status.set_failed();
        }
    }

    async fn drive(&mut self) -> Result<()> {
        self.core.campaign_if_sole()?;
        let ticks = u32::try_from(self.core.config.election_ticks).unwrap_or(u32::MAX);
        let grace = self.tick.saturating_mul(ticks).saturating_mul(REMOVAL_GRACE_ELECTION_TIMEOUTS);
        loop {
            let done = self.core.process_inputs()?;
            if self.write_wal_inline()? {
                continue;
            }
            let has_appends = self.core.effects.messages.iter().any(|m| m.msg_type() == MessageType::MsgAppend);
            let deliveries = std::mem::take(&mut self.core.effects.deliveries);
            let executed = self.execute_effects();
            self.queue_notifications(deliveries, has_appends).await;
            executed?;
            if done || self.removed_at.is_some_and(|at| at.elapsed() > grace) {
                return Ok(());
            }
            if self.core.has_deferred_entries() {
                // The peer connections run on this thread, so sleeping lets them send their queued messages.
                tokio::time::sleep(SEND_DELAY).await;
                continue;
            }
            self.take_inputs().await?;
        }
    }

    /// Writes a single entry on this thread if a sole member has nothing else to do, which saves two thread wake-ups.
    /// Returns whether it did. Under load the log thread writes, so that applying and syncing overlap.
    fn write_wal_inline(&mut self) -> Result<bool> {
        let effects = &mut self.core.effects;
        let is_single = matches!(&effects.writes[..], [WalWrite::Append { entries, .. }] if entries.len() == 1);
        let is_idle = effects.deliveries.is_empty() && effects.messages.is_empty() && effects.jobs.is_empty();
        if !(is_single && is_idle && self.core.shared.status.can_skip_read_index())
            || self.log.queued.load(Ordering::Acquire) > 0
        {
            return Ok(false);
        }
        let mut syncing = self.syncing.write();
        // This also ensures that the log thread's last `Persisted` has been handled.
        if !self.inputs.is_empty() {
            return Ok(false);
        }
        *syncing = true;
        drop(syncing);
        let Some(WalWrite::Append { number, entries, hard_state }) = effects.writes.pop() else {
            unreachable!("matched above")
        };
        let appended = self.log.append_now(entries, &hard_state);
        *self.syncing.write() = false;
        appended?;
        self.core.handle_input(Input::Persisted { number })?;
        Ok(true)
    }

    fn execute_effects(&mut self) -> Result<()> {
        let effects = std::mem::take(&mut self.core.effects);
        if let Some(members) = &effects.members {
            self.peers.add_members(members);
        }
        failpoint!("raft-before-send");
        // Send messages first, so that the peers write in parallel with this member.
        if !effects.messages.is_empty() {
            self.peers.send(effects.messages);
        }
        // Close links only now, so that a removed member still gets the messages above.
        if let Some(members) = &effects.members {
            self.peers.retain_members(members);
        }
        if effects.lost_leadership {
            self.peers.cancel_snapshots();
        }
        effects.snapshots.into_iter().for_each(|outgoing| self.peers.send_snapshot(outgoing));
        failpoint!("raft-after-send");
        for write in effects.writes {
            self.log.queued.fetch_add(1, Ordering::Relaxed);
            if self.writes.send(write).is_err() {
                return Err(self.log_thread_error());
            }
        }
        for job in effects.jobs {
            // If the checkpoint thread has exited, it has already reported why.
            let _ = self.jobs.send(job);
        }
        if effects.removed && self.removed_at.is_none() {
            tracing::warn!("this member was removed from its cluster; shutting down");
            self.removed_at = Some(Instant::now());
            self.peers.set_removed();
        }
        Ok(())
    }

    /// Queues client notifications, after yielding so that peer messages leave first. The thread that is woken here may
    /// take this thread's CPU, and the followers' watchers would then wait until all of the leader's are served.
    async fn queue_notifications(&mut self, deliveries: Vec<ClientNotification>, has_appends: bool) {
        if has_appends && !deliveries.is_empty() {
            tokio::task::yield_now().await;
        }
        for delivery in deliveries {
            // This fails only if the runtime has shut down.
            let _ = self.deliveries.send(delivery);
        }
    }

    /// Returns the error that the log thread reported before it exited.
    fn log_thread_error(&mut self) -> anyhow::Error {
        while let Ok(input) = self.inputs.try_recv() {
            if let Input::Failed(error) = input {
                return error;
            }
        }
        anyhow::anyhow!("the WAL writer thread exited unexpectedly")
    }

    /// Waits for one input, and then takes the others that are already queued.
    async fn take_inputs(&mut self) -> Result<()> {
        let mut next = self.next_input().await;
        let (mut taken, mut bytes) = (0, 0);
        while let Some(input) = next {
            bytes += input.log_bytes();
            taken += 1;
            self.core.handle_input(input)?;
            let more = taken < MAX_INPUTS && bytes < MAX_INPUT_BYTES;
            next = more.then(|| self.inputs.try_recv().ok()).flatten();
        }
        Ok(())
    }

    /// Waits for an input, or for the next tick if the core needs ticks.
    async fn next_input(&mut self) -> Option<Input> {
        if !self.core.needs_ticks() {
            return Some(self.inputs.recv().await.unwrap_or(Input::Stop));
        }
        let input = timeout_at(self.next_tick, self.inputs.recv()).await;
        let now = Instant::now();
        if self.next_tick <= now {
            self.core.tick();
            // Skip missed ticks. Catching up after a pause would trigger timeouts although the peers did nothing wrong.
            self.next_tick = now + self.tick;
        }
        input.ok().map(|input| input.unwrap_or(Input::Stop))
    }
}
