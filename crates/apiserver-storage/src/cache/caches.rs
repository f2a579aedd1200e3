//! All caches, how far they have come together, and waiting for them to be fresh.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::ApiError;
use apiserver_model::catalog::Kind;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;

use super::custom_resources::CustomCaches;
use super::{Cache, Observer};
use crate::store::{self, Store};

/// How long a read waits for the cache to reach the store.
const FRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// Between two questions to the store how far the stream has come; the events themselves mostly answer first.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// Caches that stand still for this long are believed no longer. Reading a large kind anew takes some seconds, too.
const LONGEST_STALL: Duration = Duration::from_secs(15);
/// Readers waiting for one read of the store's revision.
const MAX_WAITERS: usize = 10_000;
/// Kinds of which a write may end a right or a token, and those of which only a removal may.
const DECISIVE: [&str; 7] =
    ["roles", "clusterroles", "rolebindings", "clusterrolebindings", "serviceaccounts", "secrets", "persistentvolumes"];
const DECISIVE_WHEN_GONE: [&str; 4] = ["pods", "minions", "volumeattachments", "resourceslices"];

pub struct Caches {
    by_path: HashMap<String, Arc<Cache>>,
    /// Of kinds that come and go.
    pub(super) customs: CustomCaches,
    pub(super) observer: OnceLock<Observer>,
    progress: watch::Sender<u64>,
    pub(super) progress_wanted: Notify,
    decisive: AtomicU64,
    /// By an object of a vital kind that cannot be read.
    held_up: AtomicBool,
    /// Since when they are known to be behind the store, and have not moved.
    stalled: watch::Sender<Option<Instant>>,
    ask: mpsc::Sender<oneshot::Sender<Result<u64, Arc<store::Error>>>>,
}

impl Caches {
    /// The future must be driven: it reads the store's revision for those who wait for it.
    pub fn new(kinds: Vec<Arc<Kind>>, store: Store) -> (Arc<Self>, impl Future<Output = ()>) {
        let (ask, asked) = mpsc::channel(MAX_WAITERS);
        (Arc::new(Self::empty(kinds, ask)), answer_revisions(store, asked))
    }

    /// Creates caches that follow no store and always count as fresh.
    pub(crate) fn without_store(kinds: Vec<Arc<Kind>>) -> Self {
        let (ask, mut asked) = mpsc::channel(MAX_WAITERS);
        let caches = Self::empty(kinds, ask);
        caches.advance(1);
        tokio::spawn(async move {
            while let Some(waiter) = asked.recv().await {
                let _ = waiter.send(Ok(1));
            }
        });
        caches
    }

    fn empty(kinds: Vec<Arc<Kind>>, ask: mpsc::Sender<oneshot::Sender<Result<u64, Arc<store::Error>>>>) -> Self {
        let by_path = kinds.into_iter().map(|kind| (kind.storage_path.clone(), Arc::new(Cache::new(kind)))).collect();
        Self {
            by_path,
            customs: CustomCaches::default(),
            observer: OnceLock::new(),
            progress: watch::Sender::new(0),
            progress_wanted: Notify::new(),
            decisive: AtomicU64::new(0),
            held_up: AtomicBool::new(false),
            stalled: watch::Sender::new(None),
            ask,
        }
    }

    pub fn get(&self, storage_path: &str) -> Option<&Arc<Cache>> {
        self.by_path.get(storage_path)
    }

    pub fn custom(&self, storage_path: &str) -> Option<Arc<Cache>> {
        self.customs.get(storage_path)
    }

    /// Has exactly these custom resources cached, once it returns. Those whose kind is the same are left alone.
    /// `with` runs in the same step in which the caches are exchanged.
    pub async fn serve(
        &self,
        kinds: Vec<Arc<Kind>>,
        store: &Store,
        with: impl FnOnce() + Send + 'static,
    ) -> Result<(), ApiError> {
        self.customs.ask(kinds, store, Box::new(with)).await
    }

    pub fn all(&self) -> impl Iterator<Item = Arc<Cache>> {
        self.by_path.values().cloned().chain(self.customs.all())
    }

    /// The cache that a key (without the store's prefix and slash) belongs to, and the key within it.
    pub(super) fn route<'a>(&self, key: &'a str) -> Option<(Arc<Cache>, &'a str)> {
        let (first, rest) = key.split_once('/')?;
        if let Some(cache) = self.by_path.get(first) {
            return Some((cache.clone(), rest));
        }
        let (second, rest) = rest.split_once('/')?;
        let path = &key[..first.len() + 1 + second.len()];
        self.by_path.get(path).cloned().or_else(|| self.custom(path)).map(|cache| (cache, rest))
    }

    /// Every change up to this revision has been applied.
    pub fn revision(&self) -> u64 {
        *self.progress.borrow()
    }

    /// Sets the observer of all caches. Panics if there already is one.
    pub fn set_observer(&self, observer: Observer) {
        assert!(self.observer.set(observer).is_ok(), "the caches already have an observer");
    }

    /// Returns the last revision at which a cache was filled from a list. The observer sees every later change.
    pub fn last_loaded(&self) -> u64 {
        self.all().map(|cache| cache.state.read().loaded).max().unwrap_or(0)
    }

    /// Returns the revision of this server's last write of an object.
    pub fn last_written(&self) -> u64 {
        self.all().map(|cache| cache.written()).max().unwrap_or(0)
    }

    pub fn is_loaded(&self) -> bool {
        self.revision() > 0
    }

    /// Until the caches advance again.
    pub(super) fn hold_up(&self) {
        self.held_up.store(true, Ordering::Release);
    }

    /// While the store goes on and the caches cannot, a right that has been taken away would still hold here.
    pub fn check_following(&self) -> Result<(), &'static str> {
        if self.held_up.load(Ordering::Acquire) {
            return Err("an object in etcd cannot be read; see the API server log for its key");
        }
        let is_silent = self.stalled.borrow().is_some_and(|since| since.elapsed() >= LONGEST_STALL);
        if is_silent { Err("the etcd watch is stalled") } else { Ok(()) }
    }

    /// Ends when the caches are stalled, and stay so for that long.
    pub(super) async fn stay_stalled(&self, patience: Duration) {
        let mut stalled = self.stalled.subscribe();
        loop {
            // The sender lives as long as this future.
            drop(stalled.wait_for(Option::is_some).await);
            self.progress_wanted.notify_one();
            if tokio::time::timeout(patience, stalled.wait_for(Option::is_none)).await.is_err() {
                return;
            }
        }
    }

    pub fn note_written(&self, kind: &Kind, revision: u64) {
        let custom = || self.custom(&kind.storage_path);
        if let Some(cache) = self.get(&kind.storage_path).cloned().or_else(custom) {
            cache.written.fetch_max(revision, Ordering::AcqRel);
        }
        if DECISIVE.contains(&&*kind.storage_path) {
            self.decisive.fetch_max(revision, Ordering::AcqRel);
        }
    }

    pub fn note_removed(&self, kind: &Kind, revision: u64) {
        self.note_written(kind, revision);
        if DECISIVE_WHEN_GONE.contains(&&*kind.storage_path) {
            self.decisive.fetch_max(revision, Ordering::AcqRel);
        }
    }

    /// This server's last write that may have ended a right or a token.
    pub fn decisive(&self) -> u64 {
        self.decisive.load(Ordering::Acquire)
    }

    /// Waits until a cache holds what this server itself has written of its resource: a client that was told of a
    /// change must not be answered as if it had not happened. Costs nothing while nothing is on its way.
    pub async fn own_writes(&self, cache: &Cache) -> Result<(), ApiError> {
        self.reach(cache.written()).await
    }

    pub(super) fn advance(&self, revision: u64) {
        self.held_up.store(false, Ordering::Release);
        let grows = self.progress.send_if_modified(|current| {
            let grows = revision > *current;
            *current = (*current).max(revision);
            grows
        });
        if grows {
            self.excuse();
        }
    }

    /// They are not stalled: they have moved, or the store itself is away and they are the best that there is.
    pub fn excuse(&self) {
        self.stalled.send_if_modified(|since| since.take().is_some());
    }

    /// Waits until everything committed before this call is in the caches.
    pub async fn fresh(&self) -> Result<u64, ApiError> {
        let revision = self.latest().await?;
        self.reach(revision).await.map(|()| revision)
    }

    /// The store's revision.
    pub async fn latest(&self) -> Result<u64, ApiError> {
        let (tx, rx) = oneshot::channel();
        self.ask
            .try_send(tx)
            .map_err(|_| ApiError::too_many_requests("too many requests, please try again later", 1))?;
        let revision = rx.await.map_err(|_| ApiError::service_unavailable("the server is shutting down"))?;
        revision.map_err(|error| ApiError::from(&*error))
    }

    /// [`Caches::wait_for`] a revision that the store is known to have, so that waiting in vain says something about the caches.
    pub async fn reach(&self, revision: u64) -> Result<(), ApiError> {
        let before = self.revision();
        if before >= revision {
            return Ok(());
        }
        self.wait_for(revision).await.inspect_err(|_| {
            // Asked under the lock that `advance` takes after it has moved on.
            self.stalled.send_if_modified(|since| {
                let begins = since.is_none() && before > 0 && self.revision() == before;
                *since = since.or(begins.then(Instant::now));
                begins
            });
        })
    }

    /// The same for who can ask the store instead, and does not wait where others have waited in vain.
    pub async fn reach_soon(&self, revision: u64) -> Result<(), ApiError> {
        if self.revision() < revision && self.stalled.borrow().is_some() {
            return Err(ApiError::too_large_resource_version(revision, self.revision()));
        }
        self.reach(revision).await
    }

    /// Waits until the caches have reached a revision.
    pub async fn wait_for(&self, revision: u64) -> Result<(), ApiError> {
        let mut progress = self.progress.subscribe();
        let deadline = Instant::now() + FRESH_TIMEOUT;
        loop {
            if *progress.borrow_and_update() >= revision {
                return Ok(());
            }
            tokio::select! {
                changed = progress.changed() => {
                    changed.map_err(|_| ApiError::service_unavailable("the server is shutting down"))?;
                }
                () = tokio::time::sleep(PROGRESS_INTERVAL) => self.progress_wanted.notify_one(),
                () = tokio::time::sleep_until(deadline) => {
                    return Err(ApiError::too_large_resource_version(revision, self.revision()));
                }
            }
        }
    }

    pub async fn wait_loaded(&self) {
        let mut progress = self.progress.subscribe();
        // An error means that the caches are gone, and with them whoever waits.
        let _ = progress.wait_for(|revision| *revision > 0).await;
    }
}

/// Answers everyone who asked before a read of the store began with that one read.
async fn answer_revisions(store: Store, mut asked: mpsc::Receiver<oneshot::Sender<Result<u64, Arc<store::Error>>>>) {
    let mut waiting = Vec::new();
    while asked.recv_many(&mut waiting, MAX_WAITERS).await > 0 {
        let answer = store.revision().await.map_err(Arc::new);
        for waiter in waiting.drain(..) {
            // Whoever went away needs no answer.
            let _ = waiter.send(answer.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_pod_decides_on_rights_when_it_goes_and_a_secret_whenever_it_changes() {
        let catalog = Catalog::builtin();
        let caches = caches_of(catalog.stored().collect()).await;
        assert!(DECISIVE.iter().chain(&DECISIVE_WHEN_GONE).all(|path| caches.get(path).is_some()));
        let [pods, secrets] = ["pods", "secrets"].map(|plural| catalog.find("", "v1", plural).expect("built in"));
        caches.note_written(secrets, 1);
        caches.note_written(pods, 2);
        assert_eq!(caches.decisive(), 1);
        caches.note_removed(pods, 3);
        assert_eq!(caches.decisive(), 3);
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
        let store = Store::connect(&config, &Catalog::builtin(), &daemon::metrics::Metrics::default()).await;
        Caches::new(kinds, store.expect("nothing is contacted yet")).0
    }

    #[tokio::test(start_paused = true)]
    async fn caches_that_stand_still_behind_the_store_are_given_up_until_they_move() {
        let caches = caches_of(Vec::new()).await;
        let is_given_up =
            async || tokio::time::timeout(LONGEST_STALL, caches.stay_stalled(FRESH_TIMEOUT)).await.is_ok();
        caches.advance(4);
        caches.wait_for(9).await.expect_err("a client may name any revision");
        let slowly = async { caches.advance(5) };
        tokio::join!(biased; caches.reach(9), slowly).0.expect_err("too slow, but moving");
        assert!(!is_given_up().await);

        caches.reach(9).await.expect_err("in vain");
        assert!(caches.reach_soon(9).now_or_never().is_some_and(|reached| reached.is_err()));
        assert!(is_given_up().await && caches.check_following().is_ok());
        tokio::time::advance(LONGEST_STALL).await;
        assert!(caches.check_following().is_err());
        caches.advance(6);
        assert!(caches.check_following().is_ok() && !is_given_up().await);

        caches.reach(9).await.expect_err("in vain");
        caches.excuse();
        assert!(!is_given_up().await && caches.check_following().is_ok());
    }

    #[tokio::test]
    async fn a_reader_waits_for_the_own_writes_of_its_resource_only() {
        let catalog = Catalog::builtin();
        let kinds = ["namespaces", "pods"].map(|plural| catalog.find("", "v1", plural).expect("built in").clone());
        let [namespaces, pods] = kinds.clone();
        let caches = caches_of(kinds.into()).await;
        let cache = |kind: &Kind| caches.get(&kind.storage_path).expect("a cache").clone();
        caches.advance(4);
        caches.note_written(&namespaces, 5);
        caches.own_writes(&cache(&pods)).await.expect("no pod was written");
        let namespaces = cache(&namespaces);
        let mut waiting = std::pin::pin!(caches.own_writes(&namespaces));
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        caches.advance(5);
        waiting.await.expect("the write has arrived");
    }
}
