//! Collects changes from the watch cache and decides when to write them.

use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_model::catalog::Kind;
use apiserver_model::object::EventType;
use apiserver_storage::cache::{Caches, Event};
use apiserver_storage::listers::Listers;
use apiserver_storage::store::{Error, HistoryStore, Store};
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::author::{self, RecentAuthors};
use crate::buffer::{Buffer, Change};
use crate::content;
use crate::cursor::Cursor;
use crate::flags::HistoryFlags;
use crate::metrics::Metrics;
use crate::writer::{Batch, Writer};

/// How long a change waits for others to share its segment.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// The batch delay of a server that did not write the last batch. Usually another server writes the change first.
const STANDBY_DELAY: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A batch that the store rejects is dropped once it is this old, so that it cannot block later changes.
const RETRY_LIMIT: Duration = Duration::from_secs(30);
/// How long a read or a shutdown waits for buffered changes to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_READS: usize = 2;

/// Records the history of all objects.
pub struct Recorder {
    pub(crate) flags: HistoryFlags,
    pub(crate) store: HistoryStore,
    pub(crate) reads: Semaphore,
    buffer: Mutex<Buffer>,
    authors: Mutex<RecentAuthors>,
    /// Signals the first buffered change, and a full batch.
    wake: Notify,
    writer: tokio::sync::Mutex<Writer>,
    metrics: Metrics,
}

impl Recorder {
    /// Starts to buffer the changes that `caches` see. Returns `None` if the history is disabled.
    pub fn new(
        flags: HistoryFlags,
        store: &Store,
        caches: &Caches,
        metrics: &daemon::metrics::Metrics,
    ) -> Option<Arc<Self>> {
        if flags.retention.is_zero() {
            return None;
        }
        let recorder = Arc::new(Self {
            flags,
            store: HistoryStore::new(store.clone(), flags.retention),
            reads: Semaphore::new(MAX_CONCURRENT_READS),
            buffer: Mutex::new(Buffer::new(flags.retention, Instant::now())),
            authors: Mutex::default(),
            wake: Notify::new(),
            writer: Writer::new(flags).into(),
            metrics: Metrics::register(metrics),
        });
        let observer = recorder.clone();
        caches.set_observer(Box::new(move |kind, event| observer.observe(kind, event)));
        Some(recorder)
    }

    /// Remembers the user of a write that the current task has committed. See [`crate::with_request_author`].
    pub fn record_commit(&self, kind: &Kind, revision: u64) {
        if content::is_tracked(kind) {
            let user = author::current_user(kind);
            self.authors.lock().insert(revision, user, Instant::now());
        }
    }

    fn observe(&self, kind: &Arc<Kind>, event: &Arc<Event>) {
        let is_recorded = || match &event.previous {
            None => !content::has_controller(&event.entry.body),
            Some(_) if event.event_type != EventType::Modified => true,
            Some(previous) => content::has_changed(&previous.body, &event.entry.body, content::omits_status(kind)),
        };
        if !content::is_tracked(kind) || !is_recorded() {
            return;
        }
        let mut buffer = self.buffer.lock();
        if !buffer.push(kind, event, Timestamp::now().as_second(), Instant::now()) {
            self.metrics.count_changes("buffer_full", 1);
        } else if buffer.changes().len() == 1 || buffer.has_full_batch() {
            self.wake.notify_one();
        }
    }

    /// Writes buffered changes until the future is dropped.
    pub fn run(self: Arc<Self>, listers: Arc<dyn Listers>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut delay = BATCH_DELAY;
            loop {
                match self.time_until_due(delay) {
                    None => {
                        self.authors.lock().expire(Instant::now());
                        if tokio::time::timeout(author::MAX_AGE, self.wake.notified()).await.is_err() {
                            self.buffer.lock().shrink(Instant::now());
                            self.writer.lock().await.forget_expired(Timestamp::now().as_second());
                        }
                    }
                    Some(Duration::ZERO) => match self.write_batch(&*listers, false).await {
                        Ok(next) => delay = next,
                        Err(error) => {
                            log_failure(&error);
                            tokio::time::sleep(RETRY_DELAY).await;
                        }
                    },
                    Some(wait) => _ = tokio::time::timeout(wait, self.wake.notified()).await,
                }
            }
        })
    }

    /// Returns `None` if the buffer is empty.
    fn time_until_due(&self, delay: Duration) -> Option<Duration> {
        let buffer = self.buffer.lock();
        let age = buffer.changes().first()?.queued.elapsed();
        Some(if buffer.has_full_batch() { Duration::ZERO } else { delay.saturating_sub(age) })
    }

    /// Writes the remaining changes, including those of the last requests. Gives up after a few seconds.
    pub fn shutdown<'a>(&'a self, listers: &'a dyn Listers) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // If the watch is stalled, write what has arrived.
            let _ = listers.caches().reach_soon(listers.caches().last_written()).await;
            self.flush(listers, &|_| true).await;
        })
    }

    /// Writes the buffer if it has a change that `matches`. Returns false if that fails.
    pub(crate) async fn flush(&self, listers: &dyn Listers, matches: &(dyn Fn(&Change) -> bool + Sync)) -> bool {
        let newest = self.buffer.lock().changes().iter().rfind(|change| matches(change)).map(|c| c.event.revision);
        let Some(newest) = newest else { return true };
        let is_pending = || self.buffer.lock().changes().first().is_some_and(|first| first.event.revision <= newest);
        let flushed = tokio::time::timeout(FLUSH_TIMEOUT, async {
            while is_pending() {
                self.write_batch(listers, true).await?;
            }
            Ok(())
        });
        flushed.await.unwrap_or(Err(Error::Timeout)).inspect_err(log_failure).is_ok()
    }

    /// Discards what other servers have written, and tries once to write the rest if it is due or `is_urgent`. Returns
    /// the delay for the next batch. Changes stay buffered until they are committed, so this can be cancelled.
    async fn write_batch(&self, listers: &dyn Listers, is_urgent: bool) -> Result<Duration, Error> {
        let mut writer = self.writer.lock().await;
        // A watch event can arrive before its write has reported its user. Reading the cursor leaves time for that.
        let through = listers.caches().revision();
        let (cursor, cursor_revision) = self.store.cursor().await?;
        let cursor = Cursor::parse(&cursor, cursor_revision);
        self.buffer.lock().attach_authors(&self.authors.lock(), cursor, through);
        let delay = if cursor_revision == writer.last_commit() { BATCH_DELAY } else { STANDBY_DELAY };
        if !is_urgent && self.time_until_due(delay) != Some(Duration::ZERO) {
            return Ok(delay);
        }
        let after = if listers.has_loaded_crds() { listers.caches().last_loaded().min(through) } else { through };
        let is_included = |change: &&Change| change.event.revision <= through;
        let changes = Vec::from_iter(self.buffer.lock().changes().iter().take_while(is_included).cloned());
        let Some(oldest) = changes.first().map(|change| change.queued) else { return Ok(delay) };
        let batch = Batch { changes, observed: Cursor { after, through }, cursor, cursor_revision };
        let result = Box::pin(writer.write(&self.store, &self.metrics, &batch, Timestamp::now().as_second())).await;
        match result {
            Ok(true) => {}
            Ok(false) => return Ok(STANDBY_DELAY),
            Err(error) if oldest.elapsed() < RETRY_LIMIT => return Err(error),
            Err(_) => self.metrics.count_changes("error", batch.changes.len()),
        }
        self.buffer.lock().remove(|revision| revision <= through);
        result.map(|_| BATCH_DELAY)
    }
}

fn log_failure(error: &Error) {
    let cause = error.source().map(ToString::to_string);
    if cause.as_ref().is_some_and(|cause| cause.contains("etcdserver: permission denied")) {
        let message = "object history is not recorded: grant the etcd user access to PREFIX.history/, where PREFIX is \
                       --etcd-prefix, or set --history-retention=0";
        daemon::telemetry::warn_once(message.to_owned());
    } else {
        tracing::warn!(%error, cause, "failed to write object history");
    }
}
