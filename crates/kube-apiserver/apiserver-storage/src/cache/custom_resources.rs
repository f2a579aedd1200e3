//! The caches of custom resources, which are added and removed while the server runs.
//!
//! Only the feed replaces them, between two batches of events, so a new cache misses no event: it is listed at some
//! revision, and skips the events up to it. A changed CRD has all its objects listed again. That happens outside the
//! feed, which then applies only the changes made meanwhile.

use std::collections::HashMap;
use std::sync::Arc;

use api::ApiError;
use apiserver_model::catalog::Kind;
use arc_swap::ArcSwap;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::Cache;
use super::loader::Loader;
use crate::store::{Error, Store};

#[derive(Default)]
pub struct CustomCaches {
    by_path: ArcSwap<HashMap<String, Arc<Cache>>>,
    /// The latest request, which also answers the waiters of earlier ones.
    pending: Mutex<Option<Replacement>>,
    changed: Notify,
}

pub(super) struct Replacement {
    /// Each kind, with its preloaded cache if it has one.
    kinds: Vec<(Arc<Kind>, Option<Arc<Cache>>)>,
    on_replace: Box<dyn FnOnce() + Send>,
    waiting: Vec<oneshot::Sender<()>>,
}

impl CustomCaches {
    pub fn get(&self, storage_path: &str) -> Option<Arc<Cache>> {
        self.by_path.load().get(storage_path).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Cache>> {
        self.by_path.load().values().cloned().collect()
    }

    pub async fn request_replacement(
        &self,
        pending: Vec<Arc<Kind>>,
        store: &Store,
        on_replace: Box<dyn FnOnce() + Send>,
    ) -> Result<(), ApiError> {
        let mut kinds = Vec::with_capacity(pending.len());
        for kind in pending {
            let has_changed = self.get(&kind.storage_path).is_some_and(|cache| !Arc::ptr_eq(&cache.kind, &kind));
            let read = if has_changed { Some(load(&kind, &Loader::new(store)).await?) } else { None };
            kinds.push((kind, read));
        }
        let (done, settled) = oneshot::channel();
        {
            let mut pending = self.pending.lock();
            let mut waiting = pending.take().map(|replacement| replacement.waiting).unwrap_or_default();
            waiting.push(done);
            *pending = Some(Replacement { kinds, on_replace, waiting });
        }
        self.changed.notify_one();
        settled.await.map_err(|_| ApiError::service_unavailable("the server is shutting down"))
    }

    pub async fn next_replacement(&self) -> Replacement {
        loop {
            if let Some(replacement) = self.pending.lock().take() {
                return replacement;
            }
            self.changed.notified().await;
        }
    }

    /// Lists the kinds that are not cached yet. After an error, the request stays pending.
    pub async fn replace(&self, replacement: Replacement, store: &Store) -> Result<(), Error> {
        let before = self.by_path.load_full();
        let (loader, mut after, mut loads) =
            (Loader::new(store), HashMap::with_capacity(replacement.kinds.len()), Vec::new());
        for (kind, read) in &replacement.kinds {
            let old = before.get(&kind.storage_path);
            let same = old.filter(|cache| Arc::ptr_eq(&cache.kind, kind));
            match same.or_else(|| read.as_ref().filter(|read| old.is_some_and(|old| read.copy_changes_from(old)))) {
                Some(cache) => drop(after.insert(kind.storage_path.clone(), cache.clone())),
                None => loads.push(load(kind, &loader)),
            }
        }
        let loaded = try_join_all(loads).await;
        match loaded {
            Ok(caches) => after.extend(caches.into_iter().map(|cache| (cache.kind.storage_path.clone(), cache))),
            Err(error) => {
                self.pending.lock().get_or_insert(replacement);
                self.changed.notify_one();
                return Err(error);
            }
        }
        let gone = before.iter().filter(|(path, cache)| after.get(*path).is_none_or(|kept| !Arc::ptr_eq(cache, kept)));
        let gone: Vec<Arc<Cache>> = gone.map(|(_, cache)| cache.clone()).collect();
        self.by_path.store(Arc::new(after));
        (replacement.on_replace)();
        gone.iter().for_each(|cache| cache.retire());
        for waiter in replacement.waiting {
            // The waiter may have been cancelled.
            let _ = waiter.send(());
        }
        Ok(())
    }
}

async fn load(kind: &Arc<Kind>, loader: &Loader<'_>) -> Result<Arc<Cache>, Error> {
    let cache = Arc::new(Cache::new(kind.clone()));
    let (contents, revision) = loader.read(kind, 0).await?;
    cache.replace_contents(contents, revision);
    Ok(cache)
}
