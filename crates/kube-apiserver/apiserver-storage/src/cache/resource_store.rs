//! The storage of one resource: its backend, its watch cache and its readiness.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::ApiError;
use apiserver_model::catalog::Kind;
use parking_lot::Mutex;

use super::custom_resources::CustomCaches;
use super::feed::{FRESH_TIMEOUT, Feed, Phase};
use super::namespace_fence::NamespaceFence;
use super::replay::HistoryReplay;
use super::{Cache, Entry, RawChange, WatchLost};
use crate::store::memory::MemoryStore;
use crate::store::{Error, Page, Precondition, Readability, Store, StoredValue, Written, lease_location};

/// Any write to these resources may revoke a permission or a token. For `REVOKING_ON_DELETE`, only a deletion may.
pub(super) const REVOKING_RESOURCES: [&str; 7] =
    ["roles", "clusterroles", "rolebindings", "clusterrolebindings", "serviceaccounts", "secrets", "persistentvolumes"];
pub(super) const REVOKING_ON_DELETE: [&str; 4] = ["pods", "minions", "volumeattachments", "resourceslices"];

/// A create in a separate store starts over whenever any namespace is emptied meanwhile.
const MAX_CREATE_ATTEMPTS: usize = 10;

/// The feed that a resource belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FeedKind {
    Core,
    Leases,
    Events,
}

impl FeedKind {
    /// Converts a store error to a response. client-go discards an Event after a 500 without `Retry-After`. Other
    /// writes get no such header, because repeating one that the store did apply may not be harmless.
    fn response(self, error: &Error) -> ApiError {
        let response = ApiError::from(error);
        if self == Self::Events && error.is_outage() { response.with_retry_after(1) } else { response }
    }
}

#[derive(Clone)]
pub(super) enum Backend {
    Etcd(Arc<Store>),
    Memory(Arc<Mutex<MemoryStore>>),
}

pub(super) enum CacheSource {
    Builtin(Arc<Cache>),
    /// The cache is replaced when the CRD changes.
    Custom(Arc<CustomCaches>),
}

/// Reads and writes the encoded objects of one resource, in whichever store holds them.
///
/// Get one from [`Caches::resource`](super::Caches::resource). In unit tests,
/// [`StaticListers`](crate::listers::StaticListers) provides one that is kept in memory.
pub struct ResourceStore {
    path: String,
    prefix: String,
    is_namespaced: bool,
    class: FeedKind,
    backend: Backend,
    cache: CacheSource,
    feed: Arc<Feed>,
    /// Set if the backend is not the main store.
    namespaces: Option<NamespaceFence>,
    /// The etcd key of the marker that records which store holds the Leases.
    fence_key: Option<String>,
    replay: HistoryReplay,
    is_cache_paused: AtomicBool,
}

impl ResourceStore {
    pub(super) fn new(kind: &Kind, class: FeedKind, backend: Backend, cache: CacheSource, feed: Arc<Feed>) -> Self {
        let root = if let Backend::Etcd(store) = &backend { store.prefix() } else { "/registry" };
        Self {
            path: kind.storage_path.clone(),
            prefix: [root, "/", &kind.storage_path, "/"].concat(),
            fence_key: (class == FeedKind::Leases).then(|| lease_location::key(root)),
            is_namespaced: kind.row.namespaced(),
            class,
            backend,
            cache,
            feed,
            namespaces: None,
            replay: HistoryReplay::default(),
            is_cache_paused: AtomicBool::new(false),
        }
    }

    pub(super) fn with_namespace_fence(self, namespaces: Option<NamespaceFence>) -> Self {
        Self { namespaces, ..self }
    }

    /// Returns the start of all store keys of this resource, including the trailing slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the store key of an object. A cluster-scoped resource ignores `namespace`.
    pub fn key(&self, namespace: &str, name: &str) -> String {
        if self.is_namespaced { [self.prefix(), namespace, "/", name].concat() } else { [self.prefix(), name].concat() }
    }

    /// Returns the feed whose revisions are this resource's resourceVersions.
    pub fn feed(&self) -> &Arc<Feed> {
        &self.feed
    }

    /// Returns whether the resource is in the same store as the core objects.
    pub fn is_in_main_store(&self) -> bool {
        self.class == FeedKind::Core || self.feed.shares_watch()
    }

    /// Returns the watch cache, or `None` if the resource is not stored. Call [`Self::ready`] before you list it.
    pub fn cache(&self) -> Option<Arc<Cache>> {
        match &self.cache {
            CacheSource::Builtin(cache) => Some(cache.clone()),
            CacheSource::Custom(all) => all.get(&self.path),
        }
    }

    /// Returns an object from the cache. `None` does not prove that the store lacks it.
    pub fn cached(&self, namespace: &str, name: &str) -> Option<Arc<Entry>> {
        let cache = self.cache().filter(|_| self.phase() == Phase::Following)?;
        if self.is_namespaced { cache.get(&[namespace, "/", name].concat()) } else { cache.get(name) }
    }

    /// Core resources always count as `Following`, because the server accepts no request before they have loaded.
    fn phase(&self) -> Phase {
        if self.class == FeedKind::Core { Phase::Following } else { self.feed.phase() }
    }

    /// Fails with 429 while the cache loads, and with 503 if the store cannot serve the resource.
    pub fn check_ready(&self) -> Result<(), ApiError> {
        self.check_healthy()?;
        match self.phase() {
            Phase::Following => Ok(()),
            Phase::Loading => Err(ApiError::too_many_requests("storage is (re)initializing", 1)),
            Phase::Refused(reason) => Err(unavailable(reason)),
        }
    }

    /// Like [`Self::check_ready`], but first waits up to three seconds for a load to finish.
    pub async fn ready(&self) -> Result<(), ApiError> {
        if self.phase() == Phase::Loading && self.check_healthy().is_ok() {
            let _ = Box::pin(tokio::time::timeout(FRESH_TIMEOUT, self.feed.wait_until_not_loading())).await;
        }
        self.check_ready()
    }

    /// Waits until the cache has loaded. Fails if the configured store turns out not to hold the resource.
    pub async fn wait_until_loaded(&self) -> Result<(), &'static str> {
        if let Phase::Refused(reason) = self.feed.wait_until_not_loading().await { Err(reason) } else { Ok(()) }
    }

    /// Returns the separate Events store. Requests do not wait for it while it is down, because they would use up the
    /// flow control seats that their clients need for other resources.
    fn separate_events_store(&self) -> Option<&Store> {
        match &self.backend {
            Backend::Etcd(store) if self.class == FeedKind::Events && !self.is_in_main_store() => Some(store),
            _ => None,
        }
    }

    fn check_healthy(&self) -> Result<(), ApiError> {
        if self.separate_events_store().is_none_or(Store::is_healthy) {
            Ok(())
        } else {
            Err(unavailable("the Events store is unavailable"))
        }
    }

    /// Waits until the backend may be used. Returns the key and the revision that must stay unchanged meanwhile.
    async fn lease_marker_precondition(&self) -> Result<Option<(&str, u64)>, ApiError> {
        let Some(key) = &self.fence_key else { return self.check_healthy().map(|()| None) };
        self.ready().await?;
        Ok(Some((key, self.feed.lease_marker_revision())))
    }

    /// Reads an object from the backend.
    pub async fn get(&self, key: &str) -> Result<Option<StoredValue>, ApiError> {
        let store = match &self.backend {
            Backend::Etcd(store) => store,
            Backend::Memory(memory) => return Ok(memory.lock().get(key)),
        };
        let fence = self.lease_marker_precondition().await?;
        let (stored, _) = store.get(key).await.map_err(|e| self.class.response(&e))?;
        check_leases_not_moved(store, fence).await.map(|()| stored)
    }

    /// Like [`Self::get`], but reports a value that cannot be read instead of failing.
    pub(crate) async fn readability(&self, key: &str) -> Result<Readability, ApiError> {
        let store = match &self.backend {
            Backend::Etcd(store) => store,
            Backend::Memory(memory) => {
                return Ok(memory.lock().get(key).map_or(Readability::Absent, Readability::Readable));
            }
        };
        let fence = self.lease_marker_precondition().await?;
        let found = store.readability(key).await.map_err(|e| self.class.response(&e))?;
        check_leases_not_moved(store, fence).await.map(|()| found)
    }

    /// Reads up to `limit` keys under `prefix`, from `start` on. Returns `None` if `revision` has been compacted.
    pub async fn page(&self, prefix: &str, start: &str, revision: u64, limit: u16) -> Result<Option<Page>, ApiError> {
        let store = match &self.backend {
            Backend::Etcd(store) => store,
            Backend::Memory(memory) => {
                let page = memory.lock().page(prefix, start, limit.into());
                return Ok(Some(page).filter(|page| revision == 0 || revision == page.revision));
            }
        };
        let fence = self.lease_marker_precondition().await?;
        let page = unless_compacted(store.page(prefix, start, revision, limit.into()).await)?;
        check_leases_not_moved(store, fence).await.map(|()| page)
    }

    /// Returns whether the backend can still list the resource at a past revision.
    pub async fn has_revision(&self, revision: u64) -> Result<bool, ApiError> {
        match &self.backend {
            // At that revision, the Leases were in another store.
            Backend::Etcd(_) if revision < self.feed.lease_marker_revision() => Ok(false),
            Backend::Etcd(store) => Ok(unless_compacted(store.check_revision(revision).await)?.is_some()),
            Backend::Memory(memory) => Ok(revision == memory.lock().revision()),
        }
    }

    /// Writes an object if `precondition` holds. Its `guard` must name a new object's namespace. Events can be written
    /// while their cache loads.
    pub async fn put(
        &self,
        key: &str,
        precondition: Precondition<'_>,
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<Written, ApiError> {
        let Some((fence, namespace)) = self.namespaces.as_ref().zip(precondition.guard) else {
            return self.swap(key, precondition, Some(value), ttl).await;
        };
        for _ in 0..MAX_CREATE_ATTEMPTS {
            let Some(condition) = fence.condition(namespace).await? else { return Ok(Written::Conflict(None)) };
            let written =
                self.swap(key, Precondition { guard: Some(condition), ..precondition }, Some(value), ttl).await?;
            if !matches!(written, Written::Conflict(None)) {
                return Ok(written);
            }
            Box::pin(fence.refresh()).await?;
        }
        Err(ApiError::too_many_requests("too many namespaces are being deleted, please try again later", 1))
    }

    /// Deletes an object if it has the revision `at`.
    pub async fn delete(&self, key: &str, at: u64) -> Result<Written, ApiError> {
        self.swap(key, at.into(), None, None).await
    }

    /// Must precede a consistent list. If the namespace is terminating, no object can enter it afterwards.
    pub async fn prepare_list(&self, namespace: &str) -> Result<(), ApiError> {
        match &self.namespaces {
            Some(fence) if !namespace.is_empty() => Box::pin(fence.abort_pending_creates(namespace)).await,
            _ => Ok(()),
        }
    }

    async fn swap(
        &self,
        key: &str,
        precondition: Precondition<'_>,
        value: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<Written, ApiError> {
        let store = match &self.backend {
            Backend::Etcd(store) => store,
            Backend::Memory(memory) => return Ok(self.swap_in_memory(&mut memory.lock(), key, precondition, value)),
        };
        let fence = self.lease_marker_precondition().await?;
        let written = tokio::select! {
            biased;
            written = store.write(key, precondition, fence, value, ttl) => written.map_err(|e| self.class.response(&e))?,
            () = store.wait_unhealthy(), if self.separate_events_store().is_some() => return Err(Error::Timeout.into()),
        };
        match &written {
            Written::At(revision) => self.record_write(*revision, value.is_none()),
            Written::Conflict(Some(current)) if current.revision != precondition.at => {}
            Written::Conflict(_) => check_leases_not_moved(store, fence).await?,
        }
        Ok(written)
    }

    /// Records a write of this server, so that later requests wait for it.
    pub(super) fn record_write(&self, revision: u64, is_deletion: bool) {
        if let Some(cache) = self.cache() {
            cache.written.fetch_max(revision, Ordering::AcqRel);
        }
        if REVOKING_RESOURCES.contains(&&*self.path) || is_deletion && REVOKING_ON_DELETE.contains(&&*self.path) {
            self.feed.last_revocation.fetch_max(revision, Ordering::AcqRel);
        }
    }

    /// Prepares the cache for a watch that resumes after `revision`. The inner error makes the client relist.
    pub async fn prepare_watch(&self, revision: u64) -> Result<Result<(), WatchLost>, ApiError> {
        // The revision may predate a restore, or come from the store that held the resource before. Such a watch would
        // miss changes. Only the store can tell that from a cache that lags.
        if revision > self.feed.revision() {
            // Clients retry a watch after 429, but relist after other errors.
            let latest = self.feed.latest().await.map_err(|error| ApiError::too_many_requests(error.to_string(), 1))?;
            if revision > latest {
                return Ok(Err(WatchLost { asked: revision, oldest: latest }));
            }
        }
        // Only some history is replayed. Watchers of a custom resource must relist after its CRD changes, and no marker
        // records that Events have moved to another store.
        if let (Backend::Etcd(store), CacheSource::Builtin(cache)) = (&self.backend, &self.cache)
            && self.class != FeedKind::Events
        {
            self.replay.extend_history(cache, store, &self.prefix, revision, self.feed.lease_marker_revision()).await;
        }
        Ok(Ok(()))
    }

    /// Keeps later writes to an in-memory backend out of the cache, to test code against a stale cache.
    pub fn pause_cache(&self) {
        self.is_cache_paused.store(true, Ordering::Release);
    }

    /// Stores an object in an in-memory backend, replacing any other.
    pub(crate) fn seed(&self, key: &str, value: &[u8]) {
        if let Backend::Memory(memory) = &self.backend {
            let mut memory = memory.lock();
            let at = memory.get(key).map_or(0, |stored| stored.revision);
            self.swap_in_memory(&mut memory, key, at.into(), Some(value));
        }
    }

    fn swap_in_memory(
        &self,
        memory: &mut MemoryStore,
        key: &str,
        precondition: Precondition<'_>,
        value: Option<&[u8]>,
    ) -> Written {
        let written = memory.swap(key, precondition, value);
        if let Written::At(revision) = written {
            let cache = self.cache().filter(|_| !self.is_cache_paused.load(Ordering::Acquire));
            if let Some((cache, key)) = cache.zip(key.strip_prefix(&self.prefix)) {
                cache.apply(vec![RawChange { key: key.to_owned(), revision, value: value.map(<[u8]>::to_vec) }]);
            }
            self.feed.advance(revision);
        }
        written
    }
}

/// Fails if the Leases have been moved. A response that the store gave before may then have lacked them.
async fn check_leases_not_moved(store: &Store, fence: Option<(&str, u64)>) -> Result<(), ApiError> {
    let Some((key, expected)) = fence else { return Ok(()) };
    let (marker, _) = Box::pin(store.get(key)).await?;
    if marker.map_or(0, |marker| marker.revision) == expected {
        Ok(())
    } else {
        Err(unavailable(lease_location::MOVED))
    }
}

fn unavailable(reason: &'static str) -> ApiError {
    ApiError::service_unavailable(reason).with_retry_after(1)
}

fn unless_compacted<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Compacted) => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Status};

    use super::*;

    #[test]
    fn clients_are_asked_to_repeat_an_event_after_a_store_outage() {
        for wrap in [Error::Read, Error::Write, Error::Lease] {
            let retry_after = |class: FeedKind, code| {
                let error = wrap(etcd_client::Error::GRpcStatus(Status::new(code, "")));
                class.response(&error).into_status().details?.retry_after_seconds
            };
            assert_eq!(retry_after(FeedKind::Events, Code::Unavailable), Some(1));
            assert_eq!(retry_after(FeedKind::Events, Code::ResourceExhausted), None);
            assert_eq!(retry_after(FeedKind::Core, Code::Unavailable), None);
        }
    }
}
