//! WATCH: the initial state if it is requested, then events as they happen. All watchers that match an event share the
//! same bytes.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::ApiError;
use apiserver_model::http::gzip;
use apiserver_model::http::query::Query;
use apiserver_model::http::reply::{BoxError, Reply};
use apiserver_model::http::revocable::Revocable;
use apiserver_model::http::stall::{self, PendingFrame};
use apiserver_model::metrics;
use apiserver_model::object::EventType;
use apiserver_request::connections;
use apiserver_storage::cache::{Entry, Event, Feed, Items, Selection, Start, Watcher};
use apiserver_storage::conversion;
use apiserver_storage::objects::Storage;
use bytes::Bytes;
use features::Gate;
use futures::{FutureExt as _, Stream};
use http::{HeaderValue, header};
use tokio::time::{Instant, Sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::frames::Encoder;
use super::list_options;
use crate::call::Call;
use crate::websocket;

/// The limit on the initial objects that are converted and encoded at once, not counting the last.
const BATCH_BYTES: usize = 64 << 10;
const HTTP2_FRAME_BYTES: usize = 16 << 10;
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// The bookmark interval is divided into this many time slots, and each connection gets its bookmarks in one of them.
const BOOKMARK_SLOTS: u32 = 600;
/// A resumed watch with at most this timeout is about to end, so it gets a bookmark as soon as it has caught up.
const SHORT_WATCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Caps the client's timeout, which could otherwise overflow the clock.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// The query parameters of a watch.
struct Options {
    start: Start,
    /// The requested resourceVersion, or zero.
    revision: u64,
    fresh: Freshness,
    is_short: bool,
    bookmarks: bool,
    /// Whether a bookmark marks the end of the initial events.
    initial_end: bool,
    timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Freshness {
    Any,
    Latest,
    Reached(u64),
}

impl Options {
    /// Without timeoutSeconds a watch ends after a random time between `min_timeout` and its double.
    fn parse(query: &Query, min_timeout: Duration) -> Result<Self, ApiError> {
        let version = query.non_empty("resourceVersion").unwrap_or_default();
        // Upstream reports this as an internal error.
        let why = "strconv.ParseUint: parsing";
        let invalid = || {
            ApiError::new(
                500,
                "",
                format!("resourceVersion: Invalid value: {version:?}: {why} {version:?}: invalid syntax"),
            )
        };
        let revision: u64 = if version.is_empty() { 0 } else { version.parse().map_err(|_| invalid())? };
        let bookmarks = query.boolean("allowWatchBookmarks");
        let initial = query.get("sendInitialEvents").map(|_| query.boolean("sendInitialEvents"));
        list_options::check(query, true)?;
        let (start, fresh) = match (initial, version, revision) {
            (Some(true), "", _) => (Start::Now, Freshness::Latest),
            (Some(true), _, revision) => (Start::Now, Freshness::Reached(revision)),
            (Some(false), "" | "0", _) => (Start::After(u64::MAX), Freshness::Latest),
            (None, "", _) => (Start::Now, Freshness::Latest),
            (None, _, 0) => (Start::Now, Freshness::Any),
            (_, _, revision) => (Start::After(revision), Freshness::Any),
        };
        let timeout = match query.integer("timeoutSeconds")?.unwrap_or(0) {
            0 => min_timeout.mul_f64(1.0 + rand::random::<f64>()),
            seconds => Duration::from_secs(seconds.try_into().unwrap_or(0)),
        };
        let timeout = timeout.min(MAX_TIMEOUT);
        let is_short = bookmarks && timeout <= SHORT_WATCH_TIMEOUT && start == Start::After(revision);
        let fresh = if is_short { Freshness::Latest } else { fresh };
        Ok(Self {
            start,
            revision,
            fresh,
            is_short,
            bookmarks,
            initial_end: bookmarks && initial == Some(true),
            timeout,
        })
    }
}

pub async fn watch(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let options = Options::parse(&request.query, api.rest_options().min_watch_timeout)?;
    // Ignore the namespace for cluster-scoped kinds: a request for a Namespace has its name there.
    let namespace = if kind.row.namespaced() { &request.info.namespace } else { "" };
    let mut selection = Selection::parse(&kind.row, namespace, &request.query)?;
    // The watch was authorized only for this name.
    if !request.info.name.is_empty() {
        selection = selection.with_object_name(&request.info.name)?;
    }
    let resource = api.caches().resource(kind);
    resource.ready().await?;
    let feed = resource.feed();
    match options.fresh {
        Freshness::Any => {}
        Freshness::Latest => drop(feed.wait_until_fresh().await?),
        Freshness::Reached(revision) => feed.wait_for(revision).await?,
    }
    let resumable = match options.start {
        Start::After(revision) if revision != u64::MAX => Box::pin(resource.prepare_watch(revision)).await?,
        _ => Ok(()),
    };
    // Look up the cache only after waiting, because that of a custom resource may have been replaced.
    let cache = api.cache(kind).ok_or_else(ApiError::no_such_path)?;
    let start = match options.start {
        Start::After(u64::MAX) => Start::After(feed.revision()),
        start => start,
    };
    let encoder = Encoder::new(kind, request)?;
    let content_type = encoder.content_type();
    let first = if kind.converter.is_some() { selection.without_versioned_fields() } else { selection.clone() };
    // Read this first, so that a bookmark never covers events that have not been sent.
    let reached = feed.revision();
    let opened =
        cache.read_checked(|corrupt_key| first.may_select(corrupt_key), || Watcher::open(&cache, start, &first))?;
    match resumable.and(opened) {
        Ok((mut watcher, initial, revision)) => {
            if !options.bookmarks {
                watcher.hold_history();
            }
            let (revision, initial) = (revision.max(reached), initial.with_detail(encoder.detail()));
            // Cloning the selection drops its spare capacity, which a long watch would otherwise keep.
            let mut session = Session::new(call, feed.clone(), watcher, selection.clone(), encoder, &options, revision);
            match initial.len() {
                0 => {}
                1 if kind.converter.is_none()
                    && initial.sum_by(|entry| entry.body.len()) <= stall::MAX_BUFFERED_BYTES =>
                {
                    session.ready.extend(initial.map(|entry| session.encoder.entry_frame(EventType::Added, &entry)));
                }
                _ => {
                    // Like a list, a larger initial state keeps its seat until it is sent or the request times out.
                    let (seat, timeout) = (request.seat.lock().take(), api.rest_options().request_timeout);
                    let seated = tokio::time::sleep(timeout).map(move |()| drop(seat));
                    let due = futures::future::join(seated, cache.until_evicted(revision, timeout)).map(drop);
                    session.initial = Some(Revocable::until(due, initial));
                }
            }
            let may_compress = options.initial_end && api.catalog().features.is_on(Gate::WatchListCompression);
            Ok(if websocket::is_upgrade_request(&request.headers) {
                Reply::stream(content_type, session.stream(ChunkMode::Messages))
            } else if may_compress && request.accept.gzip {
                Reply::stream(content_type, session.stream(ChunkMode::Gzip))
                    .with_header(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))
                    .with_header(header::VARY, HeaderValue::from_static("Accept-Encoding"))
            } else {
                Reply::stream(content_type, session.stream(ChunkMode::Plain))
            })
        }
        Err(lost) => {
            let frame = encoder.expired_frame(&lost);
            Ok(Reply::stream(content_type, futures::stream::once(async move { Ok(frame) })))
        }
    }
}

fn next_initial_batch(entries: &mut Items) -> Vec<Arc<Entry>> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH_BYTES
        && let Some(entry) = entries.next()
    {
        bytes += entry.body.len();
        batch.push(entry);
    }
    batch
}

/// Appends waiting frames up to `max_bytes`. A copy costs less than sending each by itself.
fn joined(first: Bytes, waiting: &mut std::collections::VecDeque<Bytes>, max_bytes: usize) -> Bytes {
    let sizes = waiting.iter().scan(first.len(), |bytes, frame| {
        *bytes += frame.len();
        Some(*bytes)
    });
    match sizes.take_while(|bytes| *bytes <= max_bytes).count() {
        0 => first,
        count => Vec::from_iter(std::iter::once(first).chain(waiting.drain(..count))).concat().into(),
    }
}

/// Returns the next time after `now` at which the watches in a slot get a bookmark.
fn next_bookmark(slot: u32, now: Instant) -> Instant {
    static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
    let shifted = now.saturating_duration_since(*EPOCH) + BOOKMARK_INTERVAL / BOOKMARK_SLOTS * slot;
    now + BOOKMARK_INTERVAL - Duration::from_nanos((shifted.as_nanos() % BOOKMARK_INTERVAL.as_nanos()) as u64)
}

/// Like [`next_bookmark`], but a new watch first gets at least half an interval without one.
fn first_bookmark(slot: u32, now: Instant) -> Instant {
    Some(next_bookmark(slot, now)).filter(|at| *at >= now + BOOKMARK_INTERVAL / 2).unwrap_or(now + BOOKMARK_INTERVAL)
}

/// How frames become the chunks of the response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChunkMode {
    Plain,
    /// Each frame is one WebSocket message, and is neither joined nor cut.
    Messages,
    /// Each chunk is a gzip member. Only the initial objects are compressed, since later events go to many watchers.
    Gzip,
}

struct Session {
    api: Arc<dyn Storage>,
    feed: Arc<Feed>,
    request_timeout: Duration,
    watcher: Watcher,
    selection: Selection,
    encoder: Encoder,
    /// The lowest revision for a bookmark, if bookmarks are requested. The client may come from a server that is ahead.
    bookmarks_from: Option<u64>,
    /// Set for a [`SHORT_WATCH_TIMEOUT`] watch until it has sent its bookmark.
    is_bookmark_due: bool,
    /// The same for all watches of a connection, so that their bookmarks share writes.
    bookmark_slot: u32,
    deadline: Instant,
    /// Fires at the next bookmark or at the deadline.
    timer: Pin<Box<Sleep>>,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Frames ready to be sent.
    ready: std::collections::VecDeque<Bytes>,
    initial: Option<Revocable<Items>>,
    initial_end: Option<u64>,
    done: bool,
    _count: Option<Arc<metrics::GaugeGuard>>,
}

impl Session {
    fn new(
        &Call { api, request, .. }: &Call<'_>,
        feed: Arc<Feed>,
        watcher: Watcher,
        selection: Selection,
        encoder: Encoder,
        options: &Options,
        revision: u64,
    ) -> Self {
        let now = Instant::now();
        let connection = BuildHasherDefault::<DefaultHasher>::new().hash_one(Arc::as_ptr(&request.caller));
        let (bookmark_slot, deadline) = (connection as u32 % BOOKMARK_SLOTS, now + options.timeout);
        let first_tick = if options.bookmarks { deadline.min(first_bookmark(bookmark_slot, now)) } else { deadline };
        Self {
            api: api.shared_storage(),
            feed,
            request_timeout: api.rest_options().request_timeout,
            watcher,
            selection,
            bookmarks_from: options.bookmarks.then_some(options.revision),
            is_bookmark_due: options.is_short,
            bookmark_slot,
            deadline,
            timer: Box::pin(tokio::time::sleep_until(first_tick)),
            stopped: Box::pin(request.caller.stop_token(api.stop()).cancelled_owned()),
            ready: std::collections::VecDeque::new(),
            initial_end: options.initial_end.then_some(revision),
            initial: None,
            done: false,
            _count: request.long_running.clone(),
            encoder,
        }
    }

    fn stream(self, chunks: ChunkMode) -> impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static {
        futures::stream::unfold((Box::new(self), None::<PendingFrame>), move |(mut session, last)| async move {
            drop(last);
            let mut frame = session.next_frame().await?;
            let compresses = chunks == ChunkMode::Gzip && session.initial.is_some();
            if chunks != ChunkMode::Messages {
                frame = joined(frame, &mut session.ready, if compresses { BATCH_BYTES } else { HTTP2_FRAME_BYTES });
                if let Some(rest) = stall::split_frame(&mut frame) {
                    session.ready.push_front(rest);
                }
            }
            let chunk = match chunks {
                ChunkMode::Gzip if compresses => gzip::gzip_member(&frame).map_err(BoxError::from),
                ChunkMode::Gzip => Ok(gzip::uncompressed_member(&frame)),
                ChunkMode::Plain | ChunkMode::Messages => Ok(frame),
            };
            let handed = PendingFrame::within(session.request_timeout);
            Some((chunk, (session, Some(handed))))
        })
    }

    async fn next_frame(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                return Some(frame);
            }
            if let Some(initial) = self.initial.take() {
                if let Err(error) = Box::pin(self.queue_initial_events(initial)).await {
                    self.initial_end = None;
                    self.end_with_frame(self.encoder.error(&error));
                }
                continue;
            }
            if let Some(revision) = self.initial_end.take() {
                return Some(self.encoder.bookmark(revision, true));
            }
            if self.done {
                return None;
            }
            if self.is_bookmark_due
                && let Some(bookmark) = self.bookmark()
            {
                self.is_bookmark_due = false;
                return Some(bookmark);
            }
            // An idle watch keeps no buffer.
            self.ready.shrink_to_fit();
            connections::report_idle_watch();
            self.wait().await;
        }
    }

    /// Encodes the next batch of initial events.
    async fn queue_initial_events(&mut self, initial: Revocable<Items>) -> Result<(), ApiError> {
        let mut batch =
            initial.with_value(next_initial_batch).map_err(|recalled| ApiError::expired(recalled.to_string()))?;
        self.initial = (!batch.is_empty()).then_some(initial);
        // Without a webhook, objects are converted as they are encoded.
        if self.encoder.kind.converter.is_some() {
            batch = conversion::convert_entries(&*self.api, &self.encoder.kind, batch).await?;
            batch.retain(|entry| self.selection.matches(entry));
        }
        self.ready.extend(batch.iter().map(|entry| self.encoder.entry_frame(EventType::Added, entry)));
        Ok(())
    }

    /// Waits for something to send, or for the end.
    async fn wait(&mut self) {
        tokio::select! {
            biased;
            () = &mut self.stopped => {
                // The last bookmark lets the client resume without older history.
                self.deadline = Instant::now();
                self.on_timer();
            }
            () = &mut self.timer => self.on_timer(),
            batch = self.watcher.next() => match batch {
                // The kind is no longer served.
                Ok(None) => self.done = true,
                Ok(Some(batch)) => self.queue_events(batch).await,
                Err(lost) => self.end_with_frame(self.encoder.expired_frame(&lost)),
            },
        }
    }

    async fn queue_events(&mut self, batch: Vec<Arc<Event>>) {
        let converted = match self.encoder.kind.converter {
            // Boxed, or every watch would reserve memory for a webhook call.
            Some(_) => Box::pin(conversion::convert_events(&*self.api, &self.encoder.kind, batch)).await,
            None => Ok(batch),
        };
        match converted {
            Ok(batch) => {
                let frames = batch.iter().filter_map(|event| self.encoder.event_frame(event, &self.selection));
                self.ready.extend(frames);
            }
            Err(error) => self.end_with_frame(self.encoder.error(&error)),
        }
    }

    fn end_with_frame(&mut self, frame: Bytes) {
        self.ready.push_back(frame);
        self.done = true;
    }

    fn bookmark(&mut self) -> Option<Bytes> {
        // Read the revision first. If the watcher has no pending events afterwards, it has seen all changes up to it.
        let revision = self.feed.revision().max(self.watcher.seen);
        (revision >= self.bookmarks_from? && self.watcher.is_drained()).then(|| self.encoder.bookmark(revision, false))
    }

    fn on_timer(&mut self) {
        let now = Instant::now();
        self.done = now >= self.deadline;
        let bookmark = self.bookmark();
        self.ready.extend(bookmark);
        self.timer.as_mut().reset(self.deadline.min(next_bookmark(self.bookmark_slot, now)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watches_of_a_connection_get_bookmarks_together_and_at_least_once_per_interval() {
        let start = next_bookmark(7, Instant::now() + BOOKMARK_INTERVAL);
        for opened in [0, 1, 29, 31, 59].map(|seconds| start + Duration::from_secs(seconds)) {
            let first = first_bookmark(7, opened);
            assert!((BOOKMARK_INTERVAL / 2..=BOOKMARK_INTERVAL).contains(&(first - opened)));
            assert_eq!(next_bookmark(7, first), start + 2 * BOOKMARK_INTERVAL);
        }
        assert_ne!(next_bookmark(7, start), next_bookmark(8, start));
    }

    #[test]
    fn small_frames_are_joined_in_order() {
        let large = Bytes::from(vec![0; 16 << 10]);
        let mut waiting = ["b".into(), "c".into(), large.clone(), "d".into()].into();
        assert_eq!(joined("a".into(), &mut waiting, HTTP2_FRAME_BYTES), "abc");
        assert_eq!(waiting, [large, "d".into()]);
    }
}
