//! Creates an Event or raises the count of an earlier one, and retries the request.
//!
//! Retries are idempotent: the name of an Event follows from its time, and a patch sets an absolute count.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use futures::FutureExt as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::Error::BuildRequest;
use kube::api::{Patch, PatchParams, PostParams, Request};
use kube::{Client, Resource as _};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

use super::backlog::{EventDetails, NamespaceWriteLocks, QueuedEvent};
use crate::backoff;
use crate::metrics::count_dropped_events;

/// Concurrent writes that any namespace can use, in addition to one of its own.
pub(super) const SHARED_WRITE_SLOTS: usize = 64;
/// Writes can hang in 256 namespaces without stalling the others.
const MAX_WRITES: usize = SHARED_WRITE_SLOTS + 256;
/// This is longer than the API server's default `--request-timeout`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(70);
/// An Event of this age is no longer retried.
pub(super) const MAX_AGE: Duration = Duration::from_secs(15 * 60);
/// The number of distinct Events that are remembered for counting. A full table is cleared.
const MAX_SERIES: usize = 4096;
/// Events about one object with one reason are combined once there are this many different messages, each within
/// [`COMBINE_WINDOW`] of the last.
pub(super) const COMBINE_THRESHOLD: usize = 10;
const COMBINE_WINDOW: SignedDuration = SignedDuration::from_mins(10);
/// An Event with a higher count is written only once per [`THROTTLE_INTERVAL`].
pub(super) const THROTTLE_ABOVE_COUNT: i32 = 25;
const THROTTLE_INTERVAL: SignedDuration = SignedDuration::from_mins(1);

/// An Event and its repetitions.
#[derive(Clone, Copy)]
struct Series {
    first: Timestamp,
    written: Timestamp,
    count: i32,
}

struct SeriesUpdate {
    key: u64,
    series: Series,
    is_combined: bool,
}

pub(super) struct Writer {
    client: Client,
    source: EventSource,
    hasher: RandomState,
    /// The known series, keyed by a hash of the object, type, reason and message.
    series: Mutex<HashMap<u64, Series>>,
    /// The number of distinct messages and the time of the last, by a hash without the message.
    similar: Mutex<HashMap<u64, (usize, Timestamp)>>,
    shared_slots: Semaphore,
    all_slots: Semaphore,
}

impl Writer {
    pub fn new(client: Client, source: EventSource) -> Self {
        Self {
            client,
            source,
            hasher: RandomState::new(),
            series: Mutex::default(),
            similar: Mutex::default(),
            shared_slots: Semaphore::new(SHARED_WRITE_SLOTS),
            all_slots: Semaphore::new(MAX_WRITES),
        }
    }

    /// Calls for the same object must not overlap.
    pub async fn write_or_drop(&self, namespace: &NamespaceWriteLocks, event: &QueuedEvent) {
        let Some(mut write) = self.correlate(event) else { return };
        let (mut errors, mut retrying) = (0, None);
        loop {
            let is_patch = write.series.count > 1;
            let delay = match self.try_write(namespace, event, &write).await {
                Ok(()) => break,
                // An earlier attempt has created the Event, and only its response was lost.
                Err(kube::Error::Api(status)) if status.code == 409 && !is_patch => break,
                // The first Event of the series has expired.
                Err(kube::Error::Api(status)) if status.code == 404 && is_patch => {
                    write.series = Series { first: event.at, written: event.at, count: 1 };
                    continue;
                }
                // A 429, a 5xx or a connection error is retried.
                Err(error) if backoff::is_transient(&error) && event.since.elapsed() < MAX_AGE => {
                    errors += 1;
                    backoff::delay_after_error(&error, errors)
                }
                Err(error) => return record_dropped(event, &error),
            };
            let due = Instant::now() + delay;
            if retrying.is_none() {
                retrying = Some(namespace.retrying.lock().await);
            }
            sleep_until(due).await;
        }
        cleared_if_full(&mut self.series.lock()).insert(write.key, write.series);
    }

    /// Counts an Event, and returns `None` if it need not be written. As in events.k8s.io, Events with an action are
    /// never combined.
    fn correlate(&self, event: &QueuedEvent) -> Option<SeriesUpdate> {
        let (EventDetails { about, reason, message, .. }, at) = (event.details(), event.at);
        let ObjectReference { kind, namespace, name, uid, field_path, .. } = about;
        let similar_key = self.hasher.hash_one((kind, namespace, name, uid, field_path, event.kind, reason));
        let (exact, mut known) = (self.hasher.hash_one((similar_key, message)), self.series.lock());
        let is_combined = event.action.is_none()
            && !known.contains_key(&exact)
            && self.count_similar(similar_key, at) >= COMBINE_THRESHOLD;
        let key = if is_combined { similar_key } else { exact };
        let Some(series) = known.get_mut(&key) else {
            return Some(SeriesUpdate { key, series: Series { first: at, written: at, count: 1 }, is_combined });
        };
        series.count = series.count.saturating_add(1);
        if series.count > THROTTLE_ABOVE_COUNT && at.duration_since(series.written) < THROTTLE_INTERVAL {
            return None;
        }
        series.written = at;
        Some(SeriesUpdate { key, series: *series, is_combined })
    }

    fn count_similar(&self, key: u64, at: Timestamp) -> usize {
        let mut similar = self.similar.lock();
        let (count, last) = cleared_if_full(&mut similar).entry(key).or_insert((0, at));
        (*count, *last) = (if at.duration_since(*last) > COMBINE_WINDOW { 1 } else { *count + 1 }, at);
        *count
    }

    async fn try_write(
        &self,
        namespace: &NamespaceWriteLocks,
        event: &QueuedEvent,
        write: &SeriesUpdate,
    ) -> kube::Result<()> {
        let _slot = tokio::select! {
            biased;
            own = namespace.own_slot.lock() => (Some(own), None),
            shared = self.shared_slots.acquire() => (None, Some(shared)),
        };
        let _counted = self.all_slots.acquire().await;
        // The request future is built late and boxed, so that a waiting task needs little memory.
        let send = async {
            let body = backoff::send(&self.client, self.request(&namespace.name, event, write)?).await?;
            // Dropping the body unread would reset the stream.
            body.collect_bytes().await.map(drop)
        }
        .boxed();
        timeout(REQUEST_TIMEOUT, send).await.unwrap_or_else(|late| Err(kube::Error::Service(late.into())))
    }

    fn request(
        &self,
        namespace: &str,
        queued: &QueuedEvent,
        write: &SeriesUpdate,
    ) -> kube::Result<http::Request<Vec<u8>>> {
        let EventDetails { about, related, reason, mut message } = queued.details();
        let (Series { first, count, .. }, at) = (write.series, queued.at);
        if write.is_combined {
            message.insert_str(0, "(combined from similar events): ");
        }
        let api = Request::new(Event::url_path(&(), Some(namespace)));
        let name = format!("{}.{:x}", about.name.as_deref().unwrap_or("unknown"), first.as_nanosecond());
        if count > 1 {
            let patch = match queued.action {
                Some(_) => json!({"series": {"count": count, "lastObservedTime": MicroTime(at)}}),
                None => json!({"count": count, "lastTimestamp": Time(at), "message": message}),
            };
            return api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).map_err(BuildRequest);
        }
        let mut event = Event {
            involved_object: about,
            related,
            reason: Some(reason),
            message: Some(message),
            reporting_component: self.source.component.clone(),
            reporting_instance: self.source.host.clone(),
            type_: Some(queued.kind.name().to_owned()),
            ..Event::default()
        };
        if let Some(action) = queued.action {
            (event.action, event.event_time) = (Some(action.into()), Some(MicroTime(at)));
        } else {
            (event.count, event.source) = (Some(1), Some(self.source.clone()));
            (event.first_timestamp, event.last_timestamp) = (Some(Time(at)), Some(Time(at)));
        }
        (event.metadata.namespace, event.metadata.name) = (Some(namespace.to_owned()), Some(name));
        let body = codec::to_vec(&event).map_err(kube::Error::SerdeError)?;
        api.create(&PostParams::default(), body).map_err(BuildRequest)
    }
}

fn cleared_if_full<T>(table: &mut HashMap<u64, T>) -> &mut HashMap<u64, T> {
    if table.len() >= MAX_SERIES {
        table.clear();
    }
    table
}

fn record_dropped(event: &QueuedEvent, error: &kube::Error) {
    count_dropped_events(event.kind.name(), 1);
    let reason = event.details().reason;
    if backoff::is_transient(error) {
        tracing::warn!(%error, reason, "dropped Event after repeated failures to write it");
    } else {
        tracing::debug!(%error, reason, "failed to write Event");
    }
}
