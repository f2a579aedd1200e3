//! Keeps the core caches current: reads them at one revision, then follows one watch from there on. After an
//! interruption it resumes where it stopped, and relists only if that revision has been compacted.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;

use futures::future::try_join_all;
use futures::{Stream, StreamExt as _, stream};
use tokio::task::JoinSet;

use super::loader::Loader;
use super::reconnect::{BACKOFF_MAX, Backoff, IdleTimeout};
use super::{Caches, RawChange, retention};
use crate::store::{Change, ChangeStream, Error, Store, WatchEnd};

impl Caches {
    /// Runs all feeds until it is dropped. `store` is the main store.
    pub async fn run_feeds(self: Arc<Self>, store: Store) {
        let mut tasks = JoinSet::new();
        for index in 0..self.dedicated_feeds.len() {
            let (caches, main) = (self.clone(), store.clone());
            tasks.spawn(async move { caches.dedicated_feeds[index].run(&main, &caches.core, &caches.observer).await });
        }
        tasks.spawn(retention::run(self.clone()));
        tasks.spawn(async move { Box::pin(self.run_core_feed(&store)).await });
        if let Some(Err(error)) = tasks.join_next().await
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
    }

    async fn run_core_feed(&self, store: &Store) -> Infallible {
        let mut backoff = Backoff::default();
        let (mut reload, mut idle_timeout) = (true, IdleTimeout::default());
        loop {
            // Reads are retried at short intervals, so the watch resumes as soon as a restarted store answers.
            let outcome = if reload { self.load(store).await } else { store.revision().await.map(drop) };
            let ended = match outcome {
                Ok(()) => {
                    reload = false;
                    self.watch(store, &mut backoff, &mut idle_timeout).await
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
                        self.wait_until_readable(store, key).await;
                        // The unreadable value stays in the store's history even after a repair, so the watch cannot
                        // resume.
                        reload = true;
                    }
                }
            }
            backoff.wait().await;
        }
    }

    /// Waits until an object is readable or deleted.
    async fn wait_until_readable(&self, store: &Store, key: &str) {
        while let Err(error) = store.get(key).await {
            self.mark_blocked();
            tracing::error!(
                %error,
                "failed to read object from etcd; no objects are served until it is readable or deleted"
            );
            tokio::time::sleep(BACKOFF_MAX).await;
        }
    }

    async fn load(&self, store: &Store) -> Result<(), Error> {
        let revision = store.revision().await?;
        self.dedicated_feeds.iter().for_each(|dedicated| dedicated.relay.reset());
        let (loader, mut caches) = (Loader::new(store), self.core_caches());
        // Load pods first, because they take the longest.
        caches.sort_by_key(|cache| !cache.kind.is("", "pods"));
        let reads = Vec::from_iter(caches.iter().map(|cache| loader.read(&cache.kind, revision)));
        let found = try_join_all(reads).await?;
        for (cache, (contents, _)) in caches.iter().zip(found) {
            cache.replace_contents(contents, revision);
        }
        self.advance_revision(revision);
        Ok(())
    }

    async fn watch(&self, store: &Store, backoff: &mut Backoff, idle_timeout: &mut IdleTimeout) -> WatchEnd {
        let mut changes = match store.watch(self.revision() + 1).await {
            Ok(changes) => changes,
            Err(error) => return WatchEnd::Failed(error),
        };
        let prefix = format!("{}/", store.prefix());
        let mut stalled = pin!(self.core.wait_for_stall(idle_timeout.for_start_revision(self.revision())));
        let mut decryptable = pin!(stream::repeat(()).then(|()| store.next_decryptable()));
        loop {
            match self.handle_next_event(store, &mut changes, &prefix, stalled.as_mut(), decryptable.as_mut()).await {
                Ok(()) => backoff.reset(),
                Err(end) => return end,
            }
        }
    }

    async fn handle_next_event(
        &self,
        store: &Store,
        changes: &mut ChangeStream,
        prefix: &str,
        stalled: impl Future,
        mut decryptable: Pin<&mut impl Stream<Item = String>>,
    ) -> Result<(), WatchEnd> {
        tokio::select! {
            next = changes.next() => {
                let (mut batch, reached) = next?;
                for dedicated in &self.dedicated_feeds {
                    // If the feed has a separate store, its relay is detached and drops what the main store still has.
                    let changes = batch.extract_if(.., |change| dedicated.owns_key(change.key())).collect();
                    dedicated.relay.send(changes, reached, &dedicated.feed);
                }
                store.decode_changes(&mut batch).await.map_err(WatchEnd::Failed)?;
                self.apply_all(prefix, batch);
                self.advance_revision(reached);
                Ok(())
            }
            () = self.core.progress_wanted.notified() => store.request_progress(changes, self.revision()).await,
            _ = stalled => Err(WatchEnd::Silent),
            // No changes are applied while these are listed. Changes made meanwhile are applied afterwards.
            wanted = self.custom_caches.next_replacement() => self.custom_caches.replace(wanted, store).await.map_err(WatchEnd::Failed),
            Some(key) = decryptable.next() => self.recover(store, prefix, &key).await.map_err(WatchEnd::Failed),
        }
    }

    /// Relists the kind of a key that can be decrypted again, if its cache still lacks the object.
    async fn recover(&self, store: &Store, prefix: &str, key: &str) -> Result<(), Error> {
        let route = |key: &str| {
            let (cache, name) = self.cache_for_key(key.strip_prefix(prefix)?)?;
            cache.is_unreadable(name).then_some(cache)
        };
        // The relist records the key again if it still fails.
        store.forget_undecryptable(|other| other == key);
        if let Some(cache) = route(key) {
            tracing::info!(key, "object in etcd can be decrypted again; relisting its kind");
            let read = Loader::new(store).read(&cache.kind, 0).await;
            let (contents, revision) = read.inspect_err(|_| store.retry_undecryptable(key))?;
            cache.replace_contents(contents, revision);
        }
        store.forget_undecryptable(|other| route(other).is_none());
        Ok(())
    }

    /// Applies a batch, grouping consecutive changes of the same cache.
    fn apply_all(&self, prefix: &str, batch: Vec<Change>) {
        let mut run: Option<(Arc<super::Cache>, Vec<RawChange>)> = None;
        for change in batch {
            let Some((cache, key)) = change.key().strip_prefix(prefix).and_then(|key| self.cache_for_key(key)) else {
                continue;
            };
            let raw = RawChange::new(key.to_owned(), change);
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
