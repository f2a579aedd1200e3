//! Reads the history for a stream's watches: individually, or together for those that are far behind.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use mvcc::{KeyRange, Registry};
use prost::Message;

use super::WatchTask;
use super::fragments::fragments;
use crate::config::GRPC_OVERHEAD_BYTES;
use crate::convert;
use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::shared::SharedState;

/// A response may exceed these limits to complete a transaction.
const LIMITS: mvcc::Limits = mvcc::Limits { events: 1_000, bytes: 1 << 20 };
/// A watch that is this many revisions behind catches up together with the other unsynced watches.
const UNSYNCED_LAG_REVISIONS: i64 = 1_000;
/// The number of events that are scanned before the task yields.
const EVENTS_PER_YIELD: usize = 8_192;
/// Limits the number of events times the number of watches in one scan, because every watch may match every event.
const MAX_MATCHES_PER_SCAN: usize = 1 << 20;
const MIN_EVENTS_PER_SCAN: usize = 256;
const READ_COST_IN_EVENTS: usize = 64;

impl WatchTask {
    pub(super) async fn send_pending_events(&mut self) {
        let newest = self.context.shared.state.read().kv.revision();
        for (id, marked) in self.stream.take_unread() {
            let Some(watch) = self.watches.get_mut(&id).filter(|_| !self.unsynced.contains(id)) else { continue };
            // The hub recorded the watch's first unread revision, so everything before it can be skipped.
            watch.next = watch.next.max(marked);
            if newest - watch.next < UNSYNCED_LAG_REVISIONS {
                self.send_from_history(id, i64::MAX).await;
            } else {
                self.unsynced.insert(id, watch.filter.range.clone());
            }
        }
    }

    /// Scans one part of the history for all unsynced watches, and sends the events to those that match. Notifications
    /// that arrive meanwhile can be ignored, because the scan will still reach their revisions.
    pub(super) async fn sync_unsynced_watches(&mut self) {
        let states = self.unsynced.ids().filter_map(|id| self.watches.get(&id));
        let Some(from) = states.map(|watch| watch.next).min() else { return };
        // Scan in a separate task. This one is not polled while its client is not reading, so it could hold the scan
        // permit indefinitely.
        let (shared, unsynced) = (self.context.shared.clone(), std::mem::take(&mut self.unsynced));
        let scanning = tokio::spawn(scan_part(shared, unsynced, from));
        let (unsynced, part) = scanning.await.expect("it neither panics nor is stopped");
        self.unsynced = unsynced;
        match part {
            Ok(part) => self.send_scan_result(part).await,
            Err(mvcc::Error::Compacted { compact_revision }) => self.cancel_compacted(from, compact_revision).await,
            Err(error) => unreachable!("reading the history answered {error}"),
        }
        tokio::task::yield_now().await;
    }

    async fn send_scan_result(&mut self, part: Part) {
        for (id, revisions) in part.affected {
            if let Some(watch) = self.watches.get_mut(&id) {
                watch.next = watch.next.max(revisions.start);
                self.send_from_history(id, revisions.end).await;
            }
        }
        for id in self.unsynced.ids() {
            if let Some(watch) = self.watches.get_mut(&id) {
                watch.next = watch.next.max(part.next);
            }
        }
        if part.done {
            self.unsynced = Unsynced::default();
        }
    }

    /// Cancels the unsynced watches whose position `from` was compacted.
    async fn cancel_compacted(&mut self, from: i64, compact_revision: i64) {
        let is_at_position = |id: &i64| self.watches.get(id).is_some_and(|watch| watch.next == from);
        for id in self.unsynced.ids().filter(is_at_position).collect::<Vec<_>>() {
            self.compacted(id, compact_revision).await;
        }
    }

    /// Sends the events from the watch's position up to the revision `end`, or to the end of the history.
    async fn send_from_history(&mut self, id: i64, end: i64) {
        while let Some(watch) = self.watches.get_mut(&id) {
            let (read, revision) = {
                let state = self.context.shared.state.read();
                (state.kv.history().read(watch.next..end, &watch.filter, LIMITS, watch.prev_kv), state.kv.revision())
            };
            let batch = match read {
                Ok(batch) => batch,
                Err(mvcc::Error::Compacted { compact_revision }) => return self.compacted(id, compact_revision).await,
                Err(error) => unreachable!("reading the history answered {error}"),
            };
            watch.next = batch.next;
            if !batch.events.is_empty() {
                watch.sent_since_notify = true;
                watch.last_sent = batch.events.last().map_or(0, |last| last.kv.mod_revision);
                self.last_sent = self.last_sent.max(watch.last_sent);
                let has_prev_kv = |e: &mvcc::Event| watch.prev_kv && e.kv.mod_revision > watch.compacted;
                let events = batch.events.iter().map(|e| convert::event(e, has_prev_kv(e))).collect();
                let fragment = watch.fragment;
                let response = pb::WatchResponse { events, ..self.response(id, revision) };
                self.send_events(response, fragment).await;
            }
            self.maybe_yield(batch.scanned + READ_COST_IN_EVENTS).await;
            if batch.done {
                return;
            }
        }
    }

    async fn maybe_yield(&mut self, scanned: usize) {
        self.scanned += scanned;
        if self.scanned >= EVENTS_PER_YIELD {
            self.scanned = 0;
            tokio::task::yield_now().await;
        }
    }

    async fn send_events(&self, response: pb::WatchResponse, fragment: bool) {
        let max = self.context.config.max_request_bytes + GRPC_OVERHEAD_BYTES;
        if !fragment || response.encoded_len() < max {
            return self.send(response).await;
        }
        for part in fragments(response, max) {
            self.send(part).await;
        }
    }

    pub(super) async fn compacted(&mut self, id: i64, compact_revision: i64) {
        self.remove_watch(id);
        self.cancelled.insert(id);
        let revision = self.context.shared.state.read().kv.revision();
        let canceled = pb::WatchResponse {
            canceled: true,
            compact_revision: convert::compact_revision(compact_revision),
            cancel_reason: RequestError::Compacted.to_string(),
            ..self.response(id, revision)
        };
        self.send(canceled).await
    }
}

struct Part {
    /// The watches that have events in it, with the range of their revisions.
    affected: BTreeMap<i64, Range<i64>>,
    /// The first revision of the next part.
    next: i64,
    done: bool,
}

async fn scan_part(shared: Arc<SharedState>, unsynced: Unsynced, from: i64) -> (Unsynced, Result<Part, mvcc::Error>) {
    let events = (MAX_MATCHES_PER_SCAN / unsynced.watches.len().max(1)).clamp(MIN_EVENTS_PER_SCAN, EVENTS_PER_YIELD);
    let _permit = shared.hub.scan_permit().await;
    let part = shared.state.read().kv.history().read_keys_only(from, events);
    let part = part.map(|part| Part {
        affected: unsynced.ranges.affected_watchers(&part.transactions),
        next: part.next,
        done: part.done,
    });
    (unsynced, part)
}

/// The watches of a stream that are far behind.
#[derive(Default)]
pub struct Unsynced {
    watches: BTreeMap<i64, KeyRange>,
    ranges: Registry<i64>,
}

impl Unsynced {
    fn insert(&mut self, id: i64, range: KeyRange) {
        self.ranges.insert(range.clone(), id);
        self.watches.insert(id, range);
    }

    pub fn remove(&mut self, id: i64) {
        if let Some(range) = self.watches.remove(&id) {
            self.ranges.remove(&range, &id);
        }
    }

    pub fn contains(&self, id: i64) -> bool {
        self.watches.contains_key(&id)
    }

    pub fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    fn ids(&self) -> impl Iterator<Item = i64> {
        self.watches.keys().copied()
    }
}
