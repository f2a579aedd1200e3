//! The watch on all keys that the API server has in one store.
//!
//! One stream serves all kinds. Its order is the store's order, so a single revision describes the progress of the
//! whole cache, and an idle kind needs no traffic of its own to be known as fresh.

use std::time::Duration;

use etcd_client::{EventType, WatchOptions, WatchStream};
use tokio::time::Instant;

use super::{Error, MAX_MESSAGE_BYTES, Store, StoredValue, lease_location, unsigned};

const PROBE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub enum Change {
    Put(StoredValue),
    Delete { key: String, revision: u64 },
}

impl Change {
    pub fn revision(&self) -> u64 {
        match self {
            Self::Put(stored) => stored.revision,
            Self::Delete { revision, .. } => *revision,
        }
    }

    pub fn key(&self) -> &str {
        match self {
            Self::Put(stored) => &stored.key,
            Self::Delete { key, .. } => key,
        }
    }
}

/// Why the stream stopped.
#[derive(Debug)]
pub enum WatchEnd {
    /// The next revision has been compacted, or a full store rejects the progress marker. The caches must relist.
    Behind,
    Closed,
    /// The store has advanced, but the stream delivers nothing.
    Silent,
    Failed(Error),
}

pub struct ChangeStream {
    pub(super) stream: WatchStream,
    pub(super) has_reliable_progress: bool,
    /// When to ask for the store's version again, while it is unknown.
    pub(super) next_probe: Option<Instant>,
    /// A key that holds no object. Its changes count only as progress.
    guard_key: String,
}

/// Returns whether this etcd version's progress notifications are reliable. Older ones can report a revision before
/// sending the events up to it (KEP-2340).
pub(super) fn has_reliable_progress(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-', '+']).map_while(|number| number.parse().ok()).collect();
    numbers >= vec![3, 5, 13] || (numbers.starts_with(&[3, 4]) && numbers >= vec![3, 4, 31])
}

impl ChangeStream {
    pub(super) async fn open(
        store: &Store,
        prefix: &str,
        options: WatchOptions,
        has_reliable_progress: bool,
    ) -> Result<Self, Error> {
        let mut watcher = store.client.load().watch_client().max_decoding_message_size(MAX_MESSAGE_BYTES);
        let stream = watcher.watch(prefix, Some(options.with_prefix())).await.map_err(Error::Watch)?;
        Ok(Self {
            stream,
            has_reliable_progress,
            next_probe: None,
            guard_key: lease_location::guard_key(&store.prefix),
        })
    }

    /// A probe can time out while nodes reconnect. It is repeated, because each progress marker delays the feed.
    pub(super) fn record_probe(&mut self, has_reliable_progress: Option<bool>) {
        self.has_reliable_progress = has_reliable_progress.unwrap_or(false);
        self.next_probe = has_reliable_progress.is_none().then(|| Instant::now() + PROBE_INTERVAL);
    }

    /// Returns the next changes in order, and the revision reached. An empty batch is a progress notification.
    pub async fn next(&mut self) -> Result<(Vec<Change>, u64), WatchEnd> {
        loop {
            let message = match self.stream.message().await {
                Ok(Some(message)) => message,
                Ok(None) => return Err(WatchEnd::Closed),
                Err(error) => return Err(WatchEnd::Failed(Error::Watch(error))),
            };
            if message.compact_revision() > 0 {
                return Err(WatchEnd::Behind);
            }
            if message.canceled() {
                return Err(WatchEnd::Closed);
            }
            if message.created() || (message.events().is_empty() && !self.has_reliable_progress) {
                continue;
            }
            let mut changes: Vec<_> = message.events().iter().filter_map(change).collect();
            let header = message.header().map_or(0, |h| unsigned(h.revision()));
            let reached = changes.last().map_or(header, Change::revision);
            changes.retain(|change| change.key() != self.guard_key);
            return Ok((changes, reached));
        }
    }

    pub(super) async fn request_progress(&mut self) -> Result<(), WatchEnd> {
        self.stream.request_progress().await.map_err(|e| WatchEnd::Failed(Error::Watch(e)))
    }
}

fn change(event: &etcd_client::Event) -> Option<Change> {
    let kv = event.kv()?;
    let (key, revision) = (String::from_utf8_lossy(kv.key()).into_owned(), unsigned(kv.mod_revision()));
    Some(match event.event_type() {
        EventType::Put => Change::Put(StoredValue { key, value: kv.value().to_vec(), revision, is_stale: false }),
        EventType::Delete => Change::Delete { key, revision },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fixed_etcd_versions_have_reliable_progress() {
        assert!(["3.4.31", "3.5.13", "3.6.0-rc.1", "4.0.0"].into_iter().all(has_reliable_progress));
        assert!(!["3.4.23", "3.5.12", "3.3.40", ""].into_iter().any(has_reliable_progress));
    }
}
