//! The caches and stores of all resources. Revisions here are those of the core feed, which excludes Leases and Events.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::ApiError;
use apiserver_model::catalog::Kind;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::custom_resources::CustomCaches;
use super::dedicated_feed::DedicatedFeed;
use super::feed::{Feed, MAX_WAITERS, Phase, RevisionRequest, serve_revision_requests};
use super::namespace_fence::NamespaceFence;
use super::resource_store::{Backend, CacheSource, FeedKind, ResourceStore};
use super::{Cache, Observer};
use crate::store::Store;
use crate::store::memory::MemoryStore;

/// Caches that are stalled for this long are no longer trusted. It allows for the relist of a large kind, which takes
/// seconds.
const MAX_STALL: Duration = Duration::from_secs(15);

pub struct Caches {
    by_path: HashMap<String, Arc<Cache>>,
    resources: HashMap<String, Arc<ResourceStore>>,
    main: Backend,
    pub(super) custom_caches: Arc<CustomCaches>,
    pub(super) observer: OnceLock<Observer>,
    pub(super) core: Arc<Feed>,
    /// The feeds of Leases and Events.
    pub(super) dedicated_feeds: Vec<DedicatedFeed>,
    /// Set while an unreadable object of a critical kind blocks the feed.
    is_blocked: AtomicBool,
}

impl Caches {
    /// Creates the caches. Leases and Events get their own feeds, and their own stores if any are passed. The future
    /// must be driven: it reads the stores' revisions.
    pub fn new(
        kinds: Vec<Arc<Kind>>,
        main: Store,
        leases: Option<Store>,
        events: Option<Store>,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let mut readers = Vec::new();
        let mut revisions_of = |store: &Store| {
            let (ask, asked) = mpsc::channel(MAX_WAITERS);
            readers.push(serve_revision_requests(store.clone(), asked));
            ask
        };
        let mut caches = Self::empty(kinds, Backend::Etcd(Arc::new(main.clone())), revisions_of(&main));
        for (path, class, separate) in [("leases", FeedKind::Leases, leases), ("events", FeedKind::Events, events)] {
            let Some(cache) = caches.get(path).cloned() else { continue };
            caches.add_dedicated(match &separate {
                Some(store) => DedicatedFeed::new(class, cache, Feed::new(revisions_of(store)), store),
                None => DedicatedFeed::new(class, cache, Feed::sharing_watch_of(&caches.core), &main),
            });
        }
        (Arc::new(caches), futures::future::join_all(readers).map(drop))
    }

    /// Creates caches over an in-memory store, which are always fresh.
    pub(crate) fn without_store(kinds: Vec<Arc<Kind>>) -> Self {
        let ((ask, mut asked), memory) = (mpsc::channel(MAX_WAITERS), Arc::<Mutex<MemoryStore>>::default());
        let caches = Self::empty(kinds, Backend::Memory(memory.clone()), ask);
        caches.advance_revision(1);
        tokio::spawn(async move {
            while let Some(waiter) = asked.recv().await {
                let _ = waiter.send(Ok(memory.lock().revision()));
            }
        });
        caches
    }

    fn empty(kinds: Vec<Arc<Kind>>, main: Backend, ask: mpsc::Sender<RevisionRequest>) -> Self {
        let (core, mut by_path, mut resources) = (Arc::new(Feed::new(ask)), HashMap::new(), HashMap::new());
        for kind in kinds {
            let cache = Arc::new(Cache::new(kind.clone()));
            by_path.insert(kind.storage_path.clone(), cache.clone());
            let resource =
                ResourceStore::new(&kind, FeedKind::Core, main.clone(), CacheSource::Builtin(cache), core.clone());
            resources.insert(kind.storage_path.clone(), Arc::new(resource));
        }
        Self {
            by_path,
            resources,
            main,
            custom_caches: Arc::default(),
            observer: OnceLock::new(),
            core,
            dedicated_feeds: Vec::new(),
            is_blocked: AtomicBool::new(false),
        }
    }

    fn add_dedicated(&mut self, dedicated: DedicatedFeed) {
        let (kind, backend) = (&dedicated.cache.kind, Backend::Etcd(Arc::new(dedicated.store.clone())));
        let namespaces = self.get("namespaces").filter(|_| !dedicated.feed.shares_watch());
        let namespaces = namespaces.map(|cache| {
            NamespaceFence::new(dedicated.store.clone(), &kind.storage_path, cache.clone(), self.core.clone())
        });
        let resource = ResourceStore::new(
            kind,
            dedicated.class,
            backend,
            CacheSource::Builtin(dedicated.cache.clone()),
            dedicated.feed.clone(),
        );
        self.resources.insert(kind.storage_path.clone(), Arc::new(resource.with_namespace_fence(namespaces)));
        self.dedicated_feeds.push(dedicated);
    }

    /// Returns the storage of a resource. All versions of a kind share it.
    pub fn resource(&self, kind: &Kind) -> Arc<ResourceStore> {
        self.resources.get(&kind.storage_path).filter(|_| kind.custom.is_none()).cloned().unwrap_or_else(|| {
            let cache = CacheSource::Custom(self.custom_caches.clone());
            Arc::new(ResourceStore::new(kind, FeedKind::Core, self.main.clone(), cache, self.core.clone()))
        })
    }

    fn dedicated_feed_of(&self, cache: &Cache) -> Option<&DedicatedFeed> {
        self.dedicated_feeds.iter().find(|dedicated| std::ptr::eq(&*dedicated.cache, cache))
    }

    pub(super) fn core_caches(&self) -> Vec<Arc<Cache>> {
        self.all().filter(|cache| self.dedicated_feed_of(cache).is_none()).collect()
    }

    pub fn get(&self, storage_path: &str) -> Option<&Arc<Cache>> {
        self.by_path.get(storage_path)
    }

    pub fn custom_resource_cache(&self, storage_path: &str) -> Option<Arc<Cache>> {
        self.custom_caches.get(storage_path)
    }

    /// Sets the cached custom resources, keeping the caches of unchanged kinds. `on_replace` runs atomically with
    /// the replacement.
    pub async fn set_custom_kinds(
        &self,
        kinds: Vec<Arc<Kind>>,
        store: &Store,
        on_replace: impl FnOnce() + Send + 'static,
    ) -> Result<(), ApiError> {
        self.custom_caches.request_replacement(kinds, store, Box::new(on_replace)).await
    }

    pub fn all(&self) -> impl Iterator<Item = Arc<Cache>> {
        self.by_path.values().cloned().chain(self.custom_caches.all())
    }

    /// Returns the core cache for a key that lacks the store's prefix and slash, and the key within that cache.
    pub(super) fn cache_for_key<'a>(&self, key: &'a str) -> Option<(Arc<Cache>, &'a str)> {
        let (first, rest) = key.split_once('/')?;
        if let Some(cache) = self.by_path.get(first) {
            return self.dedicated_feed_of(cache).is_none().then(|| (cache.clone(), rest));
        }
        let (second, rest) = rest.split_once('/')?;
        let path = &key[..first.len() + 1 + second.len()];
        self.by_path.get(path).cloned().or_else(|| self.custom_resource_cache(path)).map(|cache| (cache, rest))
    }

    /// Returns the revision up to which every change of a core object has been applied.
    pub fn revision(&self) -> u64 {
        self.core.revision()
    }

    /// Sets the observer of all caches. Panics if there already is one.
    pub fn set_observer(&self, observer: Observer) {
        assert!(self.observer.set(observer).is_ok(), "the caches already have an observer");
    }

    /// Returns the last revision at which a core cache was filled from a list. The observer sees every later change.
    pub fn last_loaded(&self) -> u64 {
        self.core_caches().iter().map(|cache| cache.state.read().loaded).max().unwrap_or(0)
    }

    /// Returns the revision of this server's last write of a core object.
    pub fn last_written(&self) -> u64 {
        self.core_caches().iter().map(|cache| cache.last_written_revision()).max().unwrap_or(0)
    }

    pub fn is_loaded(&self) -> bool {
        self.revision() > 0
    }

    /// Marks the caches as blocked by an unreadable object, until they advance again.
    pub(super) fn mark_blocked(&self) {
        self.is_blocked.store(true, Ordering::Release);
    }

    /// Fails if the caches cannot follow the store, because a revoked permission would then still apply here.
    pub fn check_not_stalled(&self) -> Result<(), &'static str> {
        if self.is_blocked.load(Ordering::Acquire) {
            return Err("an object in etcd cannot be read; see the API server log for its key");
        }
        let is_silent = self.core.stalled_since().is_some_and(|since| since.elapsed() >= MAX_STALL);
        if is_silent { Err("the etcd watch is stalled") } else { Ok(()) }
    }

    /// Returns the revision of this server's last write that may have revoked a permission or a token.
    pub fn last_revocation(&self) -> u64 {
        self.core.last_revocation.load(Ordering::Acquire)
    }

    /// Waits until a cache has this server's own writes to its resource, so that clients can read their writes. Returns
    /// at once if none is pending.
    pub async fn wait_for_own_writes(&self, cache: &Cache) -> Result<(), ApiError> {
        let dedicated = self.dedicated_feed_of(cache);
        if dedicated.is_some() {
            self.resource(&cache.kind).ready().await?;
        }
        dedicated
            .map_or(&self.core, |dedicated| &dedicated.feed)
            .wait_for_committed(cache.last_written_revision())
            .await
    }

    pub(super) fn advance_revision(&self, revision: u64) {
        self.is_blocked.store(false, Ordering::Release);
        self.core.advance(revision);
        if self.core.phase() == Phase::Loading {
            self.core.set_phase(Phase::Following);
        }
    }

    /// Clears a stall of the core feed. While the store is down, nothing newer than the caches is available.
    pub fn clear_stall(&self) {
        self.core.clear_stall();
    }

    /// Waits until everything committed to the main store before this call is in the caches. Leases and Events are left
    /// out while they load or stall; to read those, use [`ResourceStore::feed`].
    pub async fn wait_until_fresh(&self) -> Result<u64, ApiError> {
        let revision = self.core.wait_until_fresh().await?;
        for DedicatedFeed { feed, .. } in &self.dedicated_feeds {
            if feed.shares_watch() && feed.phase() == Phase::Following {
                drop(feed.reach_soon(revision).await);
            }
        }
        Ok(revision)
    }

    /// Reads the main store's revision.
    pub async fn store_revision(&self) -> Result<u64, ApiError> {
        self.core.latest().await
    }

    /// Calls [`Feed::wait_for_committed`] on the core feed.
    pub async fn wait_for_committed(&self, revision: u64) -> Result<(), ApiError> {
        self.core.wait_for_committed(revision).await
    }

    /// Calls [`Feed::reach_soon`] on the core feed.
    pub async fn reach_soon(&self, revision: u64) -> Result<(), ApiError> {
        self.core.reach_soon(revision).await
    }

    /// Waits until the core caches are loaded.
    pub async fn wait_loaded(&self) {
        self.core.wait_loaded().await;
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;

    use super::*;
    use crate::cache::feed::FRESH_TIMEOUT;
    use crate::cache::resource_store::{REVOKING_ON_DELETE, REVOKING_RESOURCES};
    use crate::store;

    #[tokio::test]
    async fn pod_deletions_and_all_secret_writes_count_as_revocations() {
        let catalog = Catalog::builtin();
        let caches = caches_of(catalog.stored_kinds().collect()).await;
        assert!(REVOKING_RESOURCES.iter().chain(&REVOKING_ON_DELETE).all(|path| caches.get(path).is_some()));
        let [pods, secrets] = ["pods", "secrets"].map(|plural| catalog.find("", "v1", plural).expect("built in"));
        caches.resource(secrets).record_write(1, false);
        caches.resource(pods).record_write(2, false);
        assert_eq!(caches.last_revocation(), 1);
        caches.resource(pods).record_write(3, true);
        assert_eq!(caches.last_revocation(), 3);
    }

    async fn caches_of(kinds: Vec<Arc<Kind>>) -> Arc<Caches> {
        let config = store::Config {
            servers: vec!["http://127.0.0.1:1".to_owned()],
            prefix: "/registry".to_owned(),
            ca: None,
            identity: None,
            encryption: None,
            follows_encryption: false,
        };
        let (metrics, dialer) = Default::default();
        let store = Store::connect(&config, &Catalog::builtin(), &metrics, dialer).await;
        Caches::new(kinds, store.expect("nothing is contacted yet"), None, None).0
    }

    #[tokio::test(start_paused = true)]
    async fn events_have_their_own_readiness_and_revision() {
        let catalog = Catalog::builtin();
        let caches = caches_of(catalog.stored_kinds().collect()).await;
        let kind = catalog.find("events.k8s.io", "v1", "events").expect("built in");
        let (events, cache) = (caches.resource(kind), caches.get("events").expect("a cache"));
        caches.advance_revision(100);
        assert!(caches.is_loaded());
        assert_eq!(events.ready().await.expect_err("an empty list would be wrong").code(), 429);
        assert_eq!(caches.wait_for_own_writes(cache).await.expect_err("also for admission").code(), 429);

        events.feed().restart_at(4, 0);
        caches.resource(kind).record_write(5, false);
        assert_eq!(caches.wait_for_own_writes(cache).await.expect_err("the write has not arrived").code(), 504);
        assert_eq!((caches.core.stalled_since(), caches.last_written()), (None, 0));
        events.feed().advance(5);
        caches.wait_for_own_writes(cache).await.expect("the write has arrived");
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_caches_are_distrusted_until_they_advance() {
        let caches = caches_of(Vec::new()).await;
        let is_given_up =
            async || tokio::time::timeout(MAX_STALL, caches.core.wait_for_stall(FRESH_TIMEOUT)).await.is_ok();
        caches.advance_revision(4);
        caches.core.wait_for(9).await.expect_err("a client may name any revision");
        let slowly = async { caches.advance_revision(5) };
        tokio::join!(biased; caches.wait_for_committed(9), slowly).0.expect_err("too slow, but moving");
        assert!(!is_given_up().await);

        caches.wait_for_committed(9).await.expect_err("in vain");
        assert!(caches.reach_soon(9).now_or_never().is_some_and(|reached| reached.is_err()));
        assert!(is_given_up().await && caches.check_not_stalled().is_ok());
        tokio::time::advance(MAX_STALL).await;
        assert!(caches.check_not_stalled().is_err());
        caches.advance_revision(6);
        assert!(caches.check_not_stalled().is_ok() && !is_given_up().await);

        caches.wait_for_committed(9).await.expect_err("in vain");
        caches.clear_stall();
        assert!(!is_given_up().await && caches.check_not_stalled().is_ok());
    }

    #[tokio::test]
    async fn a_reader_waits_for_the_own_writes_of_its_resource_only() {
        let catalog = Catalog::builtin();
        let kinds = ["namespaces", "pods"].map(|plural| catalog.find("", "v1", plural).expect("built in").clone());
        let [namespaces, pods] = kinds.clone();
        let caches = caches_of(kinds.into()).await;
        let cache = |kind: &Kind| caches.get(&kind.storage_path).expect("a cache").clone();
        caches.advance_revision(4);
        caches.resource(&namespaces).record_write(5, false);
        caches.wait_for_own_writes(&cache(&pods)).await.expect("no pod was written");
        let namespaces = cache(&namespaces);
        let mut waiting = std::pin::pin!(caches.wait_for_own_writes(&namespaces));
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        caches.advance_revision(5);
        waiting.await.expect("the write has arrived");
    }
}
