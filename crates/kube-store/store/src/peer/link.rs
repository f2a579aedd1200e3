//! The stream of Raft messages to one peer. Queued messages are sent as one batch, and a broken stream is reopened.

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;
use prost::Message as _;
use raft::prelude::Message;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;

use super::client::PeerClient;
use super::identity::is_permanent_rejection;
use super::wire;
use crate::metrics::PeerLinkMetrics;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::MessageBatch;
use crate::raft_node::Input;

/// The most batches that are queued for a slow peer. Further ones are dropped, and Raft resends them.
const MAX_QUEUED: usize = 4_096;
/// The most batches that the gRPC stream has accepted but not sent yet.
const MAX_UNSENT_BATCHES: usize = 4;
pub const MAX_BATCH_BYTES: usize = 4 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The interval at which the peer's round-trip time is probed, as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// A connection failure is logged once per this many attempts.
const FAILURES_PER_LOG: u32 = 100;

pub(crate) struct Link {
    pub urls: Vec<String>,
    pub channel: Channel,
    queue: mpsc::Sender<Vec<Message>>,
    connected: Arc<AtomicBool>,
    task: JoinHandle<()>,
    metrics: PeerLinkMetrics,
}

impl Link {
    /// Must be called within a Tokio runtime.
    pub fn start(
        member: &pb::Member,
        channel: Channel,
        client: PeerClient,
        inputs: UnboundedSender<Input>,
        (removed, metrics): (CancellationToken, PeerLinkMetrics),
    ) -> Link {
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        let connected = Arc::new(AtomicBool::new(false));
        let runner =
            LinkTask { client, inputs, removed, connected: connected.clone(), failures: 0, metrics: metrics.clone() };
        let task = tokio::spawn(runner.run(queued));
        Link { urls: member.peer_ur_ls.clone(), channel, queue, connected, task, metrics }
    }

    /// Returns false, and drops the messages, if the queue is full.
    pub fn send(&self, messages: Vec<Message>) -> bool {
        let taken = self.queue.try_send(messages).is_ok();
        if !taken {
            self.metrics.failures.inc();
        }
        taken
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
        set_disconnected(&self.connected, &self.metrics);
    }
}

struct LinkTask {
    client: PeerClient,
    inputs: UnboundedSender<Input>,
    removed: CancellationToken,
    connected: Arc<AtomicBool>,
    failures: u32,
    metrics: PeerLinkMetrics,
}

impl LinkTask {
    async fn run(mut self, mut queued: mpsc::Receiver<Vec<Message>>) {
        loop {
            let ended = self.send_batches(&mut queued).await;
            set_disconnected(&self.connected, &self.metrics);
            let _ = self.inputs.send(Input::Unreachable(self.client.to));
            match ended {
                Ok(()) => return,
                Err(status) if is_permanent_rejection(&status) => {
                    tracing::error!("{}", status.message());
                    return self.removed.cancel();
                }
                Err(status) => self.record_failure(&status),
            }
            // Messages that were queued for the broken connection are stale.
            while queued.try_recv().is_ok() {
                self.metrics.failures.inc();
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    fn record_failure(&mut self, status: &Status) {
        if self.failures.is_multiple_of(FAILURES_PER_LOG) {
            let peer = format!("{:x}", self.client.to);
            tracing::warn!(peer, why = status.message(), "connection to a Raft peer failed; retrying");
        }
        self.failures += 1;
        // The messages in flight are lost with the stream.
        self.metrics.failures.inc();
    }

    /// Sends batches until the connection fails or the link is dropped.
    async fn send_batches(&mut self, queued: &mut mpsc::Receiver<Vec<Message>>) -> Result<(), Status> {
        let (batches, receiver) = mpsc::channel(MAX_UNSENT_BATCHES);
        let mut client = self.client.clone();
        let mut call = Box::pin(async move { client.messages(ReceiverStream::new(receiver)).await });
        let mut asked = Box::pin(probe(self.client.clone(), self.metrics.round_trip_seconds.clone()));
        let mut answered = false;
        let mut again = tokio::time::interval_at(Instant::now() + PROBE_INTERVAL, PROBE_INTERVAL);
        let mut left = VecDeque::new();
        loop {
            // `left` holds the messages that did not fit into the last batch.
            let messages = tokio::select! {
                biased;
                ended = &mut call => {
                    return Err(ended.err().unwrap_or_else(|| Status::unavailable("the peer closed the connection")));
                }
                is_reachable = &mut asked, if !answered => {
                    answered = true;
                    if is_reachable {
                        self.set_connected();
                    }
                    continue;
                }
                _ = again.tick(), if answered => {
                    asked = Box::pin(probe(self.client.clone(), self.metrics.round_trip_seconds.clone()));
                    answered = false;
                    continue;
                }
                messages = queued.recv(), if left.is_empty() => match messages {
                    Some(messages) => messages,
                    None => return Ok(()),
                },
                () = ready(()), if !left.is_empty() => Vec::new(),
            };
            left.extend(messages);
            let batch = take_batch(&mut left, queued);
            self.metrics.sent_bytes.inc_by(u64::try_from(batch.encoded_len()).unwrap_or(u64::MAX));
            tokio::select! {
                ended = &mut call => {
                    return Err(ended.err().unwrap_or_else(|| Status::unavailable("the peer closed the connection")));
                }
                // A send error means that the call has ended, and `call` reports why.
                _ = batches.send(batch) => {}
            }
        }
    }

    /// Marks the link as connected, once the peer has answered a probe and has not rejected the stream.
    fn set_connected(&mut self) {
        if !self.connected.swap(true, Ordering::Relaxed) {
            tracing::info!(peer = format!("{:x}", self.client.to), "connected to a peer");
            self.failures = 0;
            self.metrics.active.inc();
        }
    }
}

/// Returns whether the peer answers a request on the connection of the message stream, which itself has no replies. It
/// waits before returning, so that the caller first sees any rejection of that stream.
///
/// The first request may have to connect, so a second one measures the round trip.
async fn probe(mut peer: PeerClient, round_trip_seconds: Histogram) -> bool {
    let answered = peer.members().await.is_ok();
    let start = Instant::now();
    if answered && peer.members().await.is_ok() {
        round_trip_seconds.observe(start.elapsed().as_secs_f64());
    }
    tokio::time::sleep(RETRY_DELAY).await;
    answered
}

fn set_disconnected(connected: &AtomicBool, metrics: &PeerLinkMetrics) {
    if connected.swap(false, Ordering::Relaxed) {
        metrics.active.dec();
        metrics.disconnected.inc();
    }
}

/// Takes messages until the batch reaches [`MAX_BATCH_BYTES`]. Messages are never split, so a batch can exceed that
/// size by one message.
fn take_batch(left: &mut VecDeque<Message>, queued: &mut mpsc::Receiver<Vec<Message>>) -> MessageBatch {
    let mut batch = MessageBatch::default();
    let mut bytes = 0;
    while bytes < MAX_BATCH_BYTES {
        let Some(message) = left.pop_front() else {
            let Ok(more) = queued.try_recv() else { break };
            left.extend(more);
            continue;
        };
        bytes += message.entries.iter().map(|e| e.data.len()).sum::<usize>();
        batch.messages.push(wire::to_wire(message));
    }
    batch
}

#[cfg(test)]
mod tests {
    use raft::prelude::Entry;

    use super::*;

    /// A lagging follower is sent hundreds of megabytes at once.
    #[test]
    fn a_batch_is_not_larger_than_peers_take() {
        let message = |bytes: usize| Message {
            entries: vec![Entry { data: vec![0; bytes], ..Entry::default() }],
            ..Message::default()
        };
        let (queue, mut queued) = mpsc::channel(4);
        let mut left: VecDeque<Message> = (0..10).map(|_| message(1 << 20)).collect();
        queue.try_send(vec![message(1 << 10), message(5 << 20), message(1 << 20)]).expect("there is room");
        let mut sizes = Vec::new();
        loop {
            let batch = take_batch(&mut left, &mut queued);
            if batch.messages.is_empty() {
                break;
            }
            sizes.push(batch.messages.len());
        }
        assert_eq!(sizes, [4, 4, 4, 1]);
    }
}
