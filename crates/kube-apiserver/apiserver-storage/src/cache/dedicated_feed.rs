//! Keeps the cache of Leases or Events current, on a task of its own.

use std::convert::Infallible;
use std::error::Error as _;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{StreamExt as _, stream};

use super::feed::{Feed, Phase};
use super::loader::Loader;
use super::reconnect::{Backoff, IdleTimeout};
use super::relay::Relay;
use super::resource_store::FeedKind;
use super::{Cache, Observer, RawChange};
use crate::store::lease_location::{self, Location};
use crate::store::lease_users::{self, LeaseStoreUser};
use crate::store::{Change, ChangeStream, Error, Store, WatchEnd};

/// How often a separate store's revision is awaited. That detects a stalled watch, and keeps an idle feed ahead of
/// compaction.
const FRESHNESS_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct DedicatedFeed {
    pub class: FeedKind,
    pub cache: Arc<Cache>,
    pub feed: Arc<Feed>,
    pub store: Store,
    /// Receives this resource's changes from the main store's watch. It is unused if the resource has a separate store.
    pub relay: Relay,
    prefix: String,
    /// The etcd key of the marker that records which store holds the Leases.
    marker: Option<String>,
    /// Set for Leases in a separate store.
    user: Option<LeaseStoreUser>,
}

impl DedicatedFeed {
    pub fn new(class: FeedKind, cache: Arc<Cache>, feed: Feed, store: &Store) -> Self {
        Self {
            prefix: format!("{}/{}/", store.prefix(), cache.kind.storage_path),
            marker: (class == FeedKind::Leases).then(|| lease_location::key(store.prefix())),
            user: (class == FeedKind::Leases && !feed.shares_watch()).then(LeaseStoreUser::new),
            class,
            cache,
            feed: Arc::new(feed),
            store: store.clone_for_feed(),
            relay: Relay::default(),
        }
    }

    pub fn owns_key(&self, key: &str) -> bool {
        key.starts_with(&self.prefix) || self.marker.as_deref() == Some(key)
    }

    /// Runs until it is dropped.
    pub async fn run(&self, main: &Store, core: &Feed, observer: &OnceLock<Observer>) -> Infallible {
        let (mut backoff, mut idle_timeout) = (Backoff::default(), IdleTimeout::default());
        let resource = &self.cache.kind.storage_path;
        let mut needs_relist = false;
        loop {
            let result = if self.feed.phase() != Phase::Following {
                needs_relist = false;
                Box::pin(self.load(main, core)).await.map_err(WatchEnd::Failed)
            } else if needs_relist {
                match self.store.revision().await {
                    Ok(_) => {
                        tracing::info!(resource, "reconnected to the etcd override; relisting");
                        self.feed.set_phase(Phase::Loading);
                        continue;
                    }
                    Err(error) => Err(WatchEnd::Failed(error)),
                }
            } else {
                // The watch of a separate store is never resumed. The store may have been emptied or restored
                // meanwhile, and its revision does not show that once it has passed the old one.
                needs_relist = !self.feed.shares_watch();
                tokio::select! {
                    Err(end) = Box::pin(self.follow_changes(observer, &mut backoff, &mut idle_timeout)) => Err(end),
                    never = self.check_freshness(), if !self.feed.shares_watch() => match never {},
                    () = Box::pin(self.detect_lease_store_copy(main)) => Err(WatchEnd::Behind),
                }
            };
            match result {
                Ok(()) if self.feed.phase() == Phase::Following => continue,
                Ok(()) | Err(WatchEnd::Closed) => {}
                Err(WatchEnd::Behind) => {
                    tracing::warn!(resource, "watch cache cannot resume; relisting");
                    self.feed.set_phase(Phase::Loading);
                }
                Err(WatchEnd::Silent) => tracing::warn!(resource, "etcd watch is stalled; opening a new watch"),
                Err(WatchEnd::Failed(error)) => {
                    let cause = error.source().map(ToString::to_string);
                    tracing::warn!(resource, %error, cause, "failed to update the watch cache from etcd; retrying");
                }
            }
            backoff.wait().await;
        }
    }

    async fn check_freshness(&self) -> Infallible {
        loop {
            tokio::time::sleep(FRESHNESS_CHECK_INTERVAL).await;
            if self.store.is_healthy() {
                drop(self.feed.wait_until_fresh().await);
            }
        }
    }

    /// Writes heartbeats, and returns if an earlier server uses another copy of the Lease store.
    async fn detect_lease_store_copy(&self, main: &Store) {
        let Some(user) = &self.user else { return std::future::pending().await };
        loop {
            tokio::time::sleep(lease_users::PERIOD).await;
            // Leases stay available while the main store is not.
            if let Ok(Ok(Some(_))) = tokio::time::timeout(lease_users::PERIOD, user.heartbeat(main, &self.store)).await
            {
                return;
            }
        }
    }

    /// Whether another server uses a different copy of the Lease store.
    async fn is_other_copy_in_use(&self, main: &Store) -> Result<bool, Error> {
        let Some(user) = &self.user else { return Ok(false) };
        Ok(!Box::pin(user.register(main, &self.store)).await?)
    }

    /// Lists the resource into the cache, unless this store must not serve it.
    async fn load(&self, main: &Store, core: &Feed) -> Result<(), Error> {
        if self.feed.shares_watch() {
            self.relay.attach().await;
        } else {
            self.store.forget_ttl_lease().await;
        }
        // The list includes all earlier writes, and a store that was reset would not reach their revisions.
        self.cache.written.store(0, Ordering::Release);
        let (loader, fence, revision) = if self.class == FeedKind::Leases {
            match lease_location::verify(main, (!self.feed.shares_watch()).then_some(&self.store)).await? {
                Location::Verified { .. } if self.is_other_copy_in_use(main).await? => {
                    self.mark_unavailable(lease_users::OTHER_COPY);
                    return Ok(());
                }
                Location::Verified { fence, revision } => (Loader::new(&self.store), fence, revision),
                Location::Refused(reason) => {
                    self.mark_unavailable(reason);
                    return Ok(());
                }
            }
        } else {
            (Loader::low_priority(&self.store, core), 0, 0)
        };
        let (contents, revision) = loader.read(&self.cache.kind, revision).await?;
        self.cache.replace_contents(contents, revision);
        self.feed.restart_at(revision, fence);
        Ok(())
    }

    fn mark_unavailable(&self, reason: &'static str) {
        if self.feed.phase() != Phase::Refused(reason) {
            tracing::error!(reason, "cannot serve Leases");
            self.feed.set_phase(Phase::Refused(reason));
        }
        self.cache.expire_watches();
    }

    /// Starts the watch of a separate store after a load.
    async fn open_watch(&self) -> Result<ChangeStream, WatchEnd> {
        if self.store.revision().await.map_err(WatchEnd::Failed)? < self.feed.revision() {
            // The store was emptied or restored.
            return Err(WatchEnd::Behind);
        }
        self.store.watch(self.feed.revision() + 1).await.map_err(WatchEnd::Failed)
    }

    async fn follow_changes(
        &self,
        observer: &OnceLock<Observer>,
        backoff: &mut Backoff,
        idle_timeout: &mut IdleTimeout,
    ) -> Result<Infallible, WatchEnd> {
        let Self { feed, store, .. } = self;
        let mut watch = if feed.shares_watch() { None } else { Some(self.open_watch().await?) };
        let mut stalled = pin!(feed.wait_for_stall(idle_timeout.for_start_revision(feed.revision())));
        let mut decryptable = pin!(stream::repeat(()).then(|()| store.next_decryptable()));
        loop {
            tokio::select! {
                next = self.next(watch.as_mut()) => {
                    let (batch, reached) = next?;
                    self.apply(batch, observer.get()).await?;
                    feed.advance(reached);
                    backoff.reset();
                }
                () = feed.progress_wanted.notified(), if !feed.shares_watch() => {
                    if let Some(watch) = &mut watch {
                        store.request_progress(watch, feed.revision()).await?;
                    }
                }
                () = &mut stalled, if !feed.shares_watch() => return Err(WatchEnd::Silent),
                Some(key) = decryptable.next() => {
                    if key.strip_prefix(&self.prefix).is_some_and(|name| self.cache.is_unreadable(name)) {
                        // Forget all undecryptable keys. The relist records those that still fail to decrypt.
                        store.forget_undecryptable(|_| true);
                        return Err(WatchEnd::Behind);
                    }
                    store.forget_undecryptable(|other| other == key);
                }
            }
        }
    }

    async fn next(&self, watch: Option<&mut ChangeStream>) -> Result<(Vec<Change>, u64), WatchEnd> {
        match watch {
            Some(watch) => watch.next().await,
            None => self.relay.next().await,
        }
    }

    /// Fails only with [`WatchEnd::Behind`], because a relay cannot repeat a batch.
    async fn apply(&self, mut batch: Vec<Change>, observer: Option<&Observer>) -> Result<(), WatchEnd> {
        let applied = self.feed.revision();
        batch.retain(|change| change.revision() > applied && self.owns_key(change.key()));
        // Moving Leases to another store changes the marker, then deletes them here. Watchers must not see that.
        if batch.iter().any(|change| self.marker.as_deref() == Some(change.key())) {
            return Err(WatchEnd::Behind);
        }
        if !batch.is_empty() {
            self.store.decode_changes(&mut batch).await.map_err(|_| WatchEnd::Behind)?;
            let relative = |change: Change| RawChange::new(change.key()[self.prefix.len()..].to_owned(), change);
            self.cache.apply_observed(batch.into_iter().map(relative).collect(), observer);
        }
        Ok(())
    }
}
