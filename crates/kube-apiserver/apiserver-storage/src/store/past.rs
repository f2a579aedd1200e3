//! Reads past changes, with the values that they replaced, from the store's revision history.

use std::collections::VecDeque;
use std::time::Duration;

use etcd_client::{EventType, WatchOptions};

use super::{ChangeStream, Error, Store, StoredValue, WatchEnd, signed, to_stored_value, unsigned};

/// The idle time after which a progress notification is requested again. etcd drops the request of a watch that is
/// catching up, and serves such watches every 100 ms.
const PROGRESS_RETRY: Duration = Duration::from_millis(150);
/// An old etcd has to send the changes of all resources, so it is asked for at most this many revisions.
const MAX_UNFILTERED: u64 = 4096;

/// A creation has no `previous`, and a deletion no `current`.
pub(crate) struct PastChange {
    pub revision: u64,
    pub previous: Option<StoredValue>,
    pub current: Option<StoredValue>,
}

impl PastChange {
    fn size(&self) -> usize {
        self.previous.iter().chain(&self.current).map(|stored| stored.value.len()).sum()
    }
}

/// Every change after the revision `since`, oldest first.
#[derive(Default)]
pub(crate) struct Past {
    pub since: u64,
    pub changes: VecDeque<PastChange>,
    pub bytes: usize,
}

impl Past {
    fn push(&mut self, change: PastChange, max_bytes: usize) {
        if change.revision > self.since {
            self.bytes += change.size();
            self.changes.push_back(change);
        }
        while self.bytes > max_bytes {
            self.drop_through(self.changes[0].revision);
        }
    }

    fn drop_through(&mut self, revision: u64) {
        self.since = self.since.max(revision);
        let count = self.changes.partition_point(|change| change.revision <= revision);
        self.bytes -= self.changes.drain(..count).map(|change| change.size()).sum::<usize>();
    }
}

impl Store {
    /// Returns the changes under `prefix` after `since` and up to `through`. The result starts later if older ones are
    /// compacted, unreadable or beyond `max_bytes`.
    pub(crate) async fn past_changes(
        &self,
        prefix: &str,
        since: u64,
        through: u64,
        max_bytes: usize,
    ) -> Result<Past, WatchEnd> {
        let has_reliable_progress = self.has_reliable_progress().await.unwrap_or(false);
        // Without reliable progress notifications, only a later event shows that the range is complete.
        let watched = if has_reliable_progress { prefix.to_owned() } else { format!("{}/", self.prefix) };
        let since = if has_reliable_progress { since } else { since.max(through.saturating_sub(MAX_UNFILTERED)) };
        let mut past = Past { since, ..Past::default() };
        while past.since < through {
            let options = WatchOptions::new().with_start_revision(signed(past.since + 1)).with_prev_key();
            let watch = ChangeStream::open(self, &watched, options, has_reliable_progress).await;
            match self.collect_past(watch.map_err(WatchEnd::Failed)?, prefix, through, max_bytes, &mut past).await? {
                Some(compacted) => past = Past { since: compacted.max(past.since + 1).min(through), ..Past::default() },
                // Some etcd versions omit a deletion at the compacted revision without an error.
                None => return self.check_revision(past.since).await.map(|()| past).map_err(WatchEnd::Failed),
            }
        }
        Ok(past)
    }

    /// Reads a watch up to `through`. If compaction ends it first, returns the compacted revision.
    async fn collect_past(
        &self,
        mut watch: ChangeStream,
        prefix: &str,
        through: u64,
        max_bytes: usize,
        past: &mut Past,
    ) -> Result<Option<u64>, WatchEnd> {
        let mut reached = past.since;
        while reached < through {
            let Ok(message) = tokio::time::timeout(PROGRESS_RETRY, watch.stream.message()).await else {
                self.request_progress(&mut watch, reached).await?;
                continue;
            };
            let message = message.map_err(|error| WatchEnd::Failed(Error::Watch(error)))?.ok_or(WatchEnd::Closed)?;
            if message.compact_revision() > 0 {
                return Ok(Some(unsigned(message.compact_revision())));
            }
            if message.canceled() {
                return Err(WatchEnd::Closed);
            }
            if watch.has_reliable_progress && message.created() {
                watch.request_progress().await?;
            } else if watch.has_reliable_progress && message.events().is_empty() {
                reached = message.header().map_or(reached, |header| unsigned(header.revision()));
            }
            for event in message.events() {
                let kv = event.kv().ok_or(WatchEnd::Failed(Error::Protocol))?;
                reached = unsigned(kv.mod_revision());
                if reached <= through && kv.key().starts_with(prefix.as_bytes()) {
                    match self.decode_past(event, reached).await {
                        Some(change) => past.push(change, max_bytes),
                        None => past.drop_through(reached),
                    }
                }
            }
        }
        Ok(None)
    }

    /// Returns `None` if a value is compacted or unreadable.
    async fn decode_past(&self, event: &etcd_client::Event, revision: u64) -> Option<PastChange> {
        let current = event.kv().filter(|_| event.event_type() == EventType::Put);
        let is_creation = current.is_some_and(|kv| kv.create_revision() == kv.mod_revision());
        let mut previous = if is_creation { None } else { Some(to_stored_value(event.prev_kv()?.clone())) };
        let mut current = current.cloned().map(to_stored_value);
        self.decode(previous.as_mut_slice()).await.ok()?;
        self.decode(current.as_mut_slice()).await.ok()?;
        Some(PastChange { revision, previous, current })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_byte_limit_drops_whole_transactions() {
        let mut past = Past::default();
        let kept = [1, 2, 2, 2, 2, 3].map(|revision| {
            let current = Some(StoredValue { key: String::new(), value: vec![0], revision, is_stale: false });
            past.push(PastChange { revision, previous: None, current }, 2);
            (past.since, past.changes.len())
        });
        assert_eq!(kept, [(0, 1), (0, 2), (1, 2), (2, 0), (2, 0), (2, 1)]);
    }
}
