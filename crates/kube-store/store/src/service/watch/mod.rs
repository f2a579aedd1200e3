//! The Watch service. Each stream has one task and any number of watches.
//!
//! A watch is a position in the history. When the task is woken, it reads from there and sends whole transactions, so a
//! slow client delays only its own stream. Watches that are far behind (unsynced) catch up together, one part of the
//! history at a time, and the task yields in between. The connection's task polls the stream's task, so an event wakes
//! one runtime task per connection.

mod fragments;
mod reading;
mod responses;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use futures::stream::BoxStream;
use mvcc::{Filter, KeyRange};
use tokio::time::MissedTickBehavior;
use tonic::{Request, Response, Status, Streaming};

use super::authentication::Credentials;
use super::{Context, requires_leader};
use crate::error::RequestError;
use crate::leader_loss;
use crate::metrics::CountedStream;
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::watch_create_request::FilterType;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::server;
use crate::watch_hub;
use reading::Unsynced;
use responses::{ResponseStream, Responses, WatchResult};

const SERVICE: &str = "etcdserverpb.Watch";
/// The watch ID in responses that concern the whole stream, or a watch that could not be created.
const NO_WATCH: i64 = -1;

pub struct Watch(pub Context);

#[tonic::async_trait]
impl pb::watch_server::Watch for Watch {
    type WatchStream = CountedStream<BoxStream<'static, WatchResult>>;

    async fn watch(&self, r: Request<Streaming<pb::WatchRequest>>) -> Result<Response<Self::WatchStream>, Status> {
        self.0.check_voter()?;
        let responses = Responses::default();
        let connection = r.extensions().get().copied().unwrap_or_default();
        self.0.shared.hub.stream_opened();
        let task = WatchTask {
            context: self.0.clone(),
            credentials: Credentials::of(&r),
            requires_leader: requires_leader(r.metadata().as_ref()),
            stream: Arc::new(watch_hub::Stream::new(connection)),
            watches: BTreeMap::new(),
            cancelled: BTreeSet::new(),
            next_id: 0,
            progress_watches: 0,
            responses: responses.clone(),
            last_sent: 0,
            progress_requests: 0,
            unsynced: Unsynced::default(),
            scanned: 0,
        };
        let stream: BoxStream<'static, WatchResult> =
            Box::pin(ResponseStream::new(task.run(r.into_inner()), responses));
        Ok(self.0.stream_response(SERVICE, "Watch", stream))
    }
}

/// One watch of a stream.
struct WatchState {
    filter: Filter,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// Whether anything was sent since the last progress notification.
    sent_since_notify: bool,
    /// The revision of the newest event sent.
    last_sent: i64,
    /// The next revision to read from the history.
    next: i64,
    /// The compact revision when the watch was created. Events up to it carry no previous value, because that may have
    /// been compacted.
    compacted: i64,
}

struct WatchTask {
    context: Context,
    /// The credentials with which the stream was opened. Each watch is authorized with them when it is created.
    credentials: Credentials,
    requires_leader: bool,
    stream: Arc<watch_hub::Stream>,
    watches: BTreeMap<i64, WatchState>,
    /// The watches that a compaction has cancelled. Their IDs are reserved until the client cancels them too.
    cancelled: BTreeSet<i64>,
    next_id: i64,
    /// The number of watches that get periodic progress notifications.
    progress_watches: usize,
    responses: Responses,
    /// The revision of the newest event sent.
    last_sent: i64,
    /// The number of progress requests that are not answered yet.
    progress_requests: usize,
    unsynced: Unsynced,
    /// The number of events scanned since the task last yielded.
    scanned: usize,
}

impl WatchTask {
    /// `drop` unregisters the watches however this ends, even if it is never polled.
    async fn run(mut self, mut requests: Streaming<pb::WatchRequest>) {
        let mut progress = tokio::time::interval(self.context.config.progress_interval);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (drain, stream) = (self.context.drain.child_token(), self.stream.clone());
        let mut draining = pin!(drain.cancelled());
        let shared = self.context.shared.clone();
        let mut leaderless = pin!(leader_loss::wait_for_leader_loss(&shared, self.requires_leader));
        let mut is_client_sending = true;
        loop {
            tokio::select! {
                request = requests.message(), if is_client_sending => match request {
                    Ok(Some(request)) => {
                        shared.metrics.calls.count_received(SERVICE, "Watch");
                        let notifies = self.progress_watches > 0;
                        self.handle_request(request).await;
                        // If the request canceled the last unsynced watch, nothing else would answer pending progress
                        // requests.
                        self.answer_progress_requests().await;
                        if !notifies {
                            progress.reset();
                        }
                    }
                    // The client has closed its side, but still receives events.
                    Ok(None) => is_client_sending = false,
                    Err(status) => {
                        // Report the error, in case the client is still connected.
                        let status = server::oversized_message_status(&status).unwrap_or(status);
                        return self.responses.send(Err(status)).await;
                    }
                },
                () = stream.wait_for_unread() => {
                    self.send_pending_events().await;
                    self.answer_progress_requests().await;
                }
                () = ready(()), if !self.unsynced.is_empty() => {
                    self.sync_unsynced_watches().await;
                    self.answer_progress_requests().await;
                }
                _ = progress.tick(), if self.progress_watches > 0 => {
                    self.notify_progress().await;
                }
                () = &mut draining => return self.responses.send(Err(RequestError::Stopped.into())).await,
                () = &mut leaderless => return self.responses.send(Err(RequestError::NoLeader.into())).await,
            }
        }
    }

    async fn handle_request(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(r)) => self.create(r).await,
            Some(RequestUnion::CancelRequest(r)) => self.cancel(r.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => self.progress_requests += 1,
            None => {}
        }
    }

    async fn send(&self, response: pb::WatchResponse) {
        self.responses.send(Ok(response)).await;
    }

    fn response(&self, watch_id: i64, revision: i64) -> pb::WatchResponse {
        let header = Some(self.context.shared.header(revision));
        pb::WatchResponse { header, watch_id, ..Default::default() }
    }

    async fn create(&mut self, r: pb::WatchCreateRequest) {
        let filter = filter(&r);
        if filter.range.is_empty() {
            return self.refuse("mvcc: watcher range is empty").await;
        }
        if r.watch_id != 0 && self.is_id_taken(r.watch_id) {
            return self.refuse("mvcc: duplicate watch ID provided on the WatchStream").await;
        }
        if let Err(refusal) = self.authorize(&filter.range).await {
            // The reason is formatted as grpc-go formats an error.
            let status = Status::from(refusal);
            return self.refuse(&format!("rpc error: code = {:?} desc = {}", status.code(), status.message())).await;
        }
        let id = if r.watch_id == 0 { self.next_free_id() } else { r.watch_id };
        // Register before reading the revision, so that the watch is notified of a change in between. Reading starts at
        // the watch's position in any case.
        self.context.shared.hub.register(filter.range.clone(), &self.stream, id);
        let (revision, compacted, next, admitted) = {
            let kv = &self.context.shared.state.read().kv;
            let next = match r.start_revision {
                0 => kv.revision() + 1,
                // Before the first compaction, etcd's compact revision is -1, so this means the whole history.
                -1 if kv.compacted() == 0 => 1,
                start => start,
            };
            (kv.revision(), kv.compacted(), next, kv.history().check_watch_start(next))
        };
        let watch = WatchState {
            filter,
            prev_kv: r.prev_kv,
            fragment: r.fragment,
            progress_notify: r.progress_notify,
            sent_since_notify: false,
            last_sent: 0,
            next,
            compacted,
        };
        self.progress_watches += usize::from(watch.progress_notify);
        self.watches.insert(id, watch);
        let created = pb::WatchResponse { created: true, ..self.response(id, revision) };
        self.send(created).await;
        if let Err(mvcc::Error::Compacted { compact_revision }) = admitted {
            return self.compacted(id, compact_revision).await;
        }
        if next <= revision {
            self.stream.mark_unread(id, next);
        }
    }

    async fn authorize(&self, keys: &KeyRange) -> Result<(), RequestError> {
        let principal = self.context.authenticate_credentials(&self.credentials).await?;
        Ok(self.context.shared.state.read().auth.permission_checker(&principal).check_read(keys)?)
    }

    fn is_id_taken(&self, id: i64) -> bool {
        self.watches.contains_key(&id) || self.cancelled.contains(&id)
    }

    fn next_free_id(&mut self) -> i64 {
        while self.is_id_taken(self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    async fn refuse(&self, reason: &str) {
        let revision = self.context.shared.state.read().kv.revision();
        let refused = pb::WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..self.response(NO_WATCH, revision)
        };
        self.send(refused).await
    }

    fn remove_watch(&mut self, id: i64) -> bool {
        let Some(watch) = self.watches.remove(&id) else {
            return false;
        };
        self.progress_watches -= usize::from(watch.progress_notify);
        self.unsynced.remove(id);
        self.context.shared.hub.unregister(&watch.filter.range, &self.stream, id);
        true
    }

    async fn cancel(&mut self, id: i64) {
        if !self.remove_watch(id) && !self.cancelled.remove(&id) {
            return;
        }
        let revision = self.context.shared.state.read().kv.revision();
        self.send(pb::WatchResponse { canceled: true, ..self.response(id, revision) }).await
    }

    /// Answers each pending progress request with a revision up to which all events were sent.
    ///
    /// It takes the hub's published revision and first sends all unread events. If one of those is from a later
    /// revision, it tries again, so that the reported revision is never below that of a delivered event.
    async fn answer_progress_requests(&mut self) {
        while self.progress_requests > 0 && self.unsynced.is_empty() {
            let revision = self.context.shared.hub.published_revision();
            self.send_pending_events().await;
            if self.last_sent > revision {
                tokio::task::yield_now().await;
            } else if self.unsynced.is_empty() {
                for _ in 0..std::mem::take(&mut self.progress_requests) {
                    self.send(self.response(NO_WATCH, revision)).await;
                }
            }
        }
    }

    async fn notify_progress(&mut self) {
        let revision = self.context.shared.hub.published_revision();
        self.send_pending_events().await;
        let mut quiet = Vec::new();
        for (id, watch) in &mut self.watches {
            let sent_since_notify = std::mem::take(&mut watch.sent_since_notify);
            if watch.progress_notify
                && !sent_since_notify
                && watch.last_sent <= revision
                && !self.unsynced.contains(*id)
            {
                quiet.push(*id);
            }
        }
        for id in quiet {
            self.send(self.response(id, revision)).await;
        }
    }
}

impl Drop for WatchTask {
    fn drop(&mut self) {
        let hub = &self.context.shared.hub;
        for (id, watch) in &self.watches {
            hub.unregister(&watch.filter.range, &self.stream, *id);
        }
        hub.stream_closed();
    }
}

/// As in etcd, an empty key means the smallest key.
fn filter(r: &pb::WatchCreateRequest) -> Filter {
    let key = if r.key.is_empty() { bytes::Bytes::from_static(&[0]) } else { r.key.clone() };
    // Copy the keys, because a slice of the request would keep the connection's buffer alive.
    let own = |bytes: &bytes::Bytes| bytes::Bytes::copy_from_slice(bytes);
    Filter {
        range: KeyRange::from_wire(own(&key), own(&r.range_end)),
        no_put: r.filters().any(|f| f == FilterType::Noput),
        no_delete: r.filters().any(|f| f == FilterType::Nodelete),
    }
}
