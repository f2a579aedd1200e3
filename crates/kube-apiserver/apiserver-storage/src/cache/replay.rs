//! Extends a cache's event history to before its load, so that clients can resume their watches after a restart.
//!
//! The store's history is read on demand, backwards in growing steps. A failure costs only a relist.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use apiserver_model::catalog::Kind;
use apiserver_model::object::EventType;
use tokio::sync::Mutex;

use super::loader::YIELD_INTERVAL;
use super::{Cache, Entry, Event};
use crate::store::past::{Past, PastChange};
use crate::store::{Store, StoredValue, WatchEnd};

const FIRST_STEP: u64 = 2048;
/// How many revisions before a load a watch may resume. 5,000 nodes renew that many Leases in about nine minutes.
const MAX_DEPTH: u64 = 1 << 18;
/// The limit on the values that are replayed after one load.
const MAX_BYTES: usize = 192 << 20;
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// Serializes the replays of one resource, so that concurrent watches share them.
#[derive(Default)]
pub(super) struct HistoryReplay(Mutex<Budget>);

#[derive(Default)]
struct Budget {
    /// The cache epoch that this budget is for.
    epoch: u64,
    bytes: usize,
}

impl HistoryReplay {
    /// Tries to make the history reach back to `revision`. It never extends to before `earliest`.
    pub async fn extend_history(&self, cache: &Cache, store: &Store, prefix: &str, revision: u64, earliest: u64) {
        let step = || {
            let state = cache.state.read();
            let through = state.ring.history_start_revision();
            next_replay_start(revision, earliest, through, state.loaded).map(|since| (since, through, state.epoch))
        };
        while step().is_some() {
            let mut budget = self.0.lock().await;
            let Some((since, through, epoch)) = step() else { return };
            if budget.epoch != epoch {
                *budget = Budget { epoch, bytes: MAX_BYTES };
            }
            if budget.bytes == 0 {
                return;
            }
            let read =
                tokio::time::timeout(STEP_TIMEOUT, Box::pin(store.past_changes(prefix, since, through, budget.bytes)));
            let past = read.await.unwrap_or(Err(WatchEnd::Silent)).unwrap_or_else(|error| {
                tracing::warn!(prefix, ?error, "failed to read past changes from etcd; older watches must relist");
                Past { since: through, ..Past::default() }
            });
            let remaining = budget.bytes - past.bytes;
            let (events, start) = decode(&cache.kind, prefix, past).await;
            let mut state = cache.state.write();
            if state.epoch == epoch && state.ring.history_start_revision() == through {
                let objects = state.objects_for_ring_size(&cache.kind);
                state.ring.extend_history(events, start, objects);
            }
            budget.bytes = if state.ring.history_start_revision() == since { remaining } else { 0 };
        }
    }
}

/// Returns the revision after which the next step starts, if a watch from `wanted` needs one and may have it.
fn next_replay_start(wanted: u64, earliest: u64, known_since: u64, loaded: u64) -> Option<u64> {
    let depth = loaded.checked_sub(known_since)?;
    let earliest = loaded.saturating_sub(MAX_DEPTH).max(earliest).max(1);
    (earliest..known_since).contains(&wanted).then(|| known_since.saturating_sub(depth.max(FIRST_STEP)).max(earliest))
}

/// Returns the watch events, and the revision after which they are complete.
async fn decode(kind: &Kind, prefix: &str, past: Past) -> (Vec<Arc<Event>>, u64) {
    let (mut events, mut since, mut newest) = (Vec::new(), past.since, HashMap::new());
    for (index, change) in past.changes.into_iter().enumerate() {
        if index % YIELD_INTERVAL == 0 {
            tokio::task::yield_now().await;
        }
        let revision = change.revision;
        match event(kind, prefix, change, &mut newest) {
            Some(event) => events.push(Arc::new(event)),
            None => since = revision,
        }
    }
    events.retain(|event| event.revision > since);
    (events, since)
}

/// `newest` has the last decoded version of each key, which the next change of that key shares.
fn event(kind: &Kind, prefix: &str, change: PastChange, newest: &mut HashMap<String, Arc<Entry>>) -> Option<Event> {
    let decode = |event_type, stored: &StoredValue| {
        let decoded = Entry::decode(kind, event_type, stored.key.strip_prefix(prefix)?, &stored.value, stored.revision);
        decoded.ok().map(|(entry, frame)| (Arc::new(entry), frame))
    };
    let previous = match &change.previous {
        Some(stored) => Some(newest.remove(&stored.key).or_else(|| Some(decode(EventType::Added, stored)?.0))?),
        None => None,
    };
    let Some(current) = change.current else { return Some(Event::deleted(previous?, change.revision)) };
    let event_type = if previous.is_some() { EventType::Modified } else { EventType::Added };
    let (entry, frame) = decode(event_type, &current)?;
    newest.insert(current.key, entry.clone());
    Some(Event::new(event_type, entry, previous, change.revision, frame))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_grow_and_stay_within_their_limits() {
        const LOADED: u64 = 1_000_000;
        let steps = |wanted, earliest, known_since| {
            let starts =
                std::iter::successors(Some(known_since), |known| next_replay_start(wanted, earliest, *known, LOADED));
            Vec::from_iter(starts.skip(1).map(|start| LOADED - start))
        };
        assert_eq!(steps(LOADED - 5000, 0, LOADED), [2048, 4096, 8192]);
        assert_eq!(steps(LOADED - 5, LOADED - 9, LOADED), [9]);
        assert!(steps(LOADED, 0, LOADED).is_empty(), "the cache has everything");
        assert!(steps(LOADED - 10, LOADED - 9, LOADED).is_empty(), "the resource was in another store");
        assert!(steps(LOADED - MAX_DEPTH - 1, 0, LOADED).is_empty(), "too old");
        assert!(steps(LOADED - 1, 0, LOADED + 1).is_empty(), "the cache has dropped newer events");
    }
}
