//! Sends audit events to a webhook in batches. Events that overflow the buffer or fail every attempt are dropped and
//! counted.

use std::time::Duration;

use apiserver_model::webhook::RemoteClient;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc::Receiver;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Upstream's number of attempts.
pub const MAX_ATTEMPTS: u32 = 5;
/// A batch is sent as soon as it reaches this size.
pub const BATCH_BYTES: usize = 4 << 20;

pub struct Sender {
    pub remote: RemoteClient,
    pub max_size: usize,
    /// A batch above this size accepts no more events.
    pub full_bytes: usize,
    pub max_wait: Duration,
    /// The interval between batches. After an idle period, `burst` batches may be sent without it.
    pub batch_interval: Duration,
    pub burst: u32,
    pub tries: u32,
    pub backoff: Duration,
    pub lost: Counter,
}

/// A queued event: its JSON, its reservation of the queue's memory, and a channel that reports its delivery.
pub type QueuedEvent = (String, tokio::sync::OwnedSemaphorePermit, tokio::sync::oneshot::Sender<()>);

impl Sender {
    /// Sends batches until `stop` is cancelled, then sends the remaining events at once.
    pub async fn run(self, mut events: Receiver<QueuedEvent>, stop: CancellationToken) {
        // The time up to which the batches sent so far have used up the rate limit.
        let mut spent = Instant::now();
        loop {
            let early =
                spent.saturating_duration_since(Instant::now()).saturating_sub(self.batch_interval * (self.burst - 1));
            if !early.is_zero() {
                stop.run_until_cancelled(tokio::time::sleep(early)).await;
            }
            let batch = self.next_batch(&mut events, &stop).await;
            spent = spent.max(Instant::now()) + self.batch_interval;
            if batch.is_empty() {
                return;
            }
            let items: Vec<&str> = batch.iter().map(|(event, ..)| event.as_str()).collect();
            let list = format!(
                r#"{{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{{}},"items":[{}]}}"#,
                items.join(",")
            );
            if let Err(error) = self.send(list.into(), &stop).await {
                tracing::error!(error, events = batch.len(), "failed to send to the audit webhook; events dropped");
                self.lost.inc_by(batch.len() as u64);
                continue;
            }
            for (.., delivered) in batch {
                // In batch mode, no request waits for the delivery.
                let _ = delivered.send(());
            }
        }
    }

    async fn next_batch(&self, events: &mut Receiver<QueuedEvent>, stop: &CancellationToken) -> Vec<QueuedEvent> {
        let (mut batch, mut bytes, mut due) = (Vec::new(), 0, Instant::now());
        while batch.len() < self.max_size && bytes <= self.full_bytes {
            let event = tokio::select! {
                biased;
                Some(event) = events.recv() => event,
                () = tokio::time::sleep_until(due), if !batch.is_empty() => break,
                () = stop.cancelled() => break,
            };
            if batch.is_empty() {
                due = Instant::now() + self.max_wait;
            }
            bytes += event.0.len();
            batch.push(event);
        }
        batch
    }

    async fn send(&self, list: bytes::Bytes, stop: &CancellationToken) -> Result<(), String> {
        for nth in 1..self.tries {
            match self.remote.post(list.clone()).await {
                Ok(_) => return Ok(()),
                Err(_) => drop(stop.run_until_cancelled(tokio::time::sleep(self.backoff * nth)).await),
            }
        }
        self.remote.post(list).await.map(drop)
    }
}
