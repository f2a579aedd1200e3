//! Keeps the caches in step with the store: reads everything at one revision, then follows one watch from there on;
//! reconnects where it stopped, and reads everything anew when that point has been compacted away.

use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _, stream};

use super::corrupt_objects::Contents;
use super::{Caches, RawChange};
use crate::store::{Change, Changes, Error, Store, Stored, WatchEnd};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
const PATIENCE_MIN: Duration = Duration::from_secs(3);
const PATIENCE_MAX: Duration = Duration::from_secs(120);

/// How long a watch may bring nothing while the caches are stalled. etcd sends a backlog as one message, which begins anew with
/// each watch: so one that begins where the last did gets twice the time.
#[derive(Default)]
struct Patience {
    revision: u64,
    time: Duration,
}

impl Patience {
    fn of_watch_from(&mut self, revision: u64) -> Duration {
        let earlier =
            if std::mem::replace(&mut self.revision, revision) == revision { self.time } else { Duration::ZERO };
        self.time = (earlier * 2).clamp(PATIENCE_MIN, PATIENCE_MAX);
        self.time
    }
}

impl Caches {
    /// Runs until it is dropped.
    pub async fn feed(self: Arc<Self>, store: Store) {
        let store = &store;
        let mut backoff = BACKOFF_MIN;
        let (mut reload, mut patience) = (true, Patience::default());
        loop {
            let outcome = if reload { self.load(store).await.map(drop) } else { Ok(()) };
            let ended = match outcome {
                Ok(()) => {
                    reload = false;
                    self.watch(store, &mut backoff, &mut patience).await
                }
                Err(error) => WatchEnd::Failed(error),
            };
            match ended {
                WatchEnd::Behind => {
                    tracing::warn!(
                        "watch cache fell behind etcd compaction, or etcd is out of space; relisting all objects"
                    );
                    reload = true;
                }
                WatchEnd::Closed => tracing::debug!("etcd closed the watch"),
                WatchEnd::Silent => tracing::warn!("etcd watch is stalled; opening a new watch"),
                WatchEnd::Failed(error) => {
                    use std::error::Error as _;
                    let cause = error.source().map(ToString::to_string);
                    tracing::warn!(%error, cause, "failed to update the watch cache from etcd; retrying");
                    if let Error::Decode { key, .. } | Error::Open { key, .. } = &error {
                        self.wait_out(store, key).await;
                        // What could not be read stays in the history, however it was mended.
                        reload = true;
                    }
                }
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Until an object can be read, or has gone.
    async fn wait_out(&self, store: &Store, key: &str) {
        while let Err(error) = store.get(key).await {
            self.hold_up();
            tracing::error!(
                %error,
                "failed to read object from etcd; no objects are served until it is readable or deleted"
            );
            tokio::time::sleep(BACKOFF_MAX).await;
        }
    }

    async fn load(&self, store: &Store) -> Result<u64, Error> {
        let mut found: HashMap<String, Contents> = HashMap::new();
        let prefix = format!("{}/", store.prefix());
        let revision = store.scan(&prefix, |stored| self.sort_in(&prefix, &stored, &mut found)).await?;
        for cache in self.all() {
            cache.install(found.remove(&cache.kind.storage_path).unwrap_or_default(), revision);
        }
        self.advance(revision);
        Ok(revision)
    }

    fn sort_in(&self, prefix: &str, stored: &Stored, found: &mut HashMap<String, Contents>) {
        let Some((cache, key)) = stored.key.strip_prefix(prefix).and_then(|key| self.route(key)) else { return };
        found.entry(cache.kind.storage_path.clone()).or_default().add(&cache.kind, key, stored);
    }

    async fn watch(&self, store: &Store, backoff: &mut Duration, patience: &mut Patience) -> WatchEnd {
        let mut changes = match store.watch(self.revision() + 1).await {
            Ok(changes) => changes,
            Err(error) => return WatchEnd::Failed(error),
        };
        let prefix = format!("{}/", store.prefix());
        let mut stalled = pin!(self.stay_stalled(patience.of_watch_from(self.revision())));
        let mut decryptable = pin!(stream::repeat(()).then(|()| store.next_decryptable()));
        loop {
            match self.step(store, &mut changes, &prefix, stalled.as_mut(), decryptable.as_mut()).await {
                Ok(()) => *backoff = BACKOFF_MIN,
                Err(end) => return end,
            }
        }
    }

    async fn step(
        &self,
        store: &Store,
        changes: &mut Changes,
        prefix: &str,
        stalled: impl Future,
        mut decryptable: Pin<&mut impl Stream<Item = String>>,
    ) -> Result<(), WatchEnd> {
        tokio::select! {
            next = changes.next() => {
                let (mut batch, reached) = next?;
                store.open_changes(&mut batch).await.map_err(WatchEnd::Failed)?;
                self.apply_all(prefix, batch);
                self.advance(reached);
                Ok(())
            }
            () = self.progress_wanted.notified() => store.request_progress(changes, self.revision()).await,
            _ = stalled => Err(WatchEnd::Silent),
            // While these are read nothing is applied: what happens meanwhile comes after it.
            wanted = self.customs.wanted() => self.customs.settle(wanted, store).await.map_err(WatchEnd::Failed),
            Some(key) = decryptable.next() => self.recover(store, prefix, &key).await.map_err(WatchEnd::Failed),
        }
    }

    /// Relists the kind of a key that can be decrypted again, if its cache still lacks the object.
    async fn recover(&self, store: &Store, prefix: &str, key: &str) -> Result<(), Error> {
        let route = |key: &str| {
            let (cache, name) = self.route(key.strip_prefix(prefix)?)?;
            cache.is_unreadable(name).then_some(cache)
        };
        // The relist records the key again if it still fails.
        store.forget_undecryptable(|other| other == key);
        if let Some(cache) = route(key) {
            tracing::info!(key, "object in etcd can be decrypted again; relisting its kind");
            cache.relist(store).await.inspect_err(|_| store.retry_undecryptable(key))?;
        }
        store.forget_undecryptable(|other| route(other).is_none());
        Ok(())
    }

    /// Applies a batch, keeping together what goes to the same cache.
    fn apply_all(&self, prefix: &str, batch: Vec<Change>) {
        let mut run: Option<(Arc<super::Cache>, Vec<RawChange>)> = None;
        for change in batch {
            let Some((cache, key)) = change.key().strip_prefix(prefix).and_then(|key| self.route(key)) else {
                continue;
            };
            let raw = RawChange { key: key.to_owned(), revision: change.revision(), value: None };
            let raw = match change {
                Change::Put(stored) => RawChange { value: Some(stored.value), ..raw },
                Change::Delete { .. } => raw,
            };
            match &mut run {
                Some((same, changes)) if Arc::ptr_eq(same, &cache) => changes.push(raw),
                _ => {
                    if let Some((cache, changes)) = run.replace((cache, vec![raw])) {
                        cache.apply_observed(changes, self.observer.get());
                    }
                }
            }
        }
        if let Some((cache, changes)) = run {
            cache.apply_observed(changes, self.observer.get());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_that_got_nowhere_is_followed_by_a_more_patient_one() {
        let mut patience = Patience::default();
        let seconds = [5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 6].map(|revision| patience.of_watch_from(revision).as_secs());
        assert_eq!(seconds, [3, 6, 12, 3, 6, 12, 24, 48, 96, 120, 120]);
    }
}
