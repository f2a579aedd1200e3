//! The caches of custom resources, which come and go while the server runs.
//!
//! Only the feed changes them, between two batches of events, so a new cache misses none: it is read at some revision,
//! and events that are not newer are skipped.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::{Cache, Entry};
use crate::catalog::Kind;
use crate::object::EventType;
use crate::store::{Error, Store};

#[derive(Default)]
pub struct Customs {
    by_path: ArcSwap<HashMap<String, Arc<Cache>>>,
    /// The newest wish counts for all who wait.
    asked: Mutex<Option<Wanted>>,
    changed: Notify,
}

pub(super) struct Wanted {
    kinds: Vec<Arc<Kind>>,
    with: Box<dyn FnOnce() + Send>,
    waiting: Vec<oneshot::Sender<()>>,
}

impl Customs {
    pub fn get(&self, storage_path: &str) -> Option<Arc<Cache>> {
        self.by_path.load().get(storage_path).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Cache>> {
        self.by_path.load().values().cloned().collect()
    }

    /// An error means that the feed has ended.
    pub async fn ask(
        &self,
        kinds: Vec<Arc<Kind>>,
        with: Box<dyn FnOnce() + Send>,
    ) -> Result<(), oneshot::error::RecvError> {
        let (done, settled) = oneshot::channel();
        {
            let mut asked = self.asked.lock();
            let mut waiting = asked.take().map(|wanted| wanted.waiting).unwrap_or_default();
            waiting.push(done);
            *asked = Some(Wanted { kinds, with, waiting });
        }
        self.changed.notify_one();
        settled.await
    }

    pub async fn wanted(&self) -> Wanted {
        loop {
            if let Some(wanted) = self.asked.lock().take() {
                return wanted;
            }
            self.changed.notified().await;
        }
    }

    /// Reads what is not cached yet. After an error it is still wanted.
    pub async fn settle(&self, wanted: Wanted, store: &Store) -> Result<(), Error> {
        let before = self.by_path.load_full();
        let mut after = HashMap::new();
        for kind in &wanted.kinds {
            let same = before.get(&kind.storage_path).filter(|cache| Arc::ptr_eq(&cache.kind, kind));
            let cache = match same {
                Some(cache) => cache.clone(),
                None => match load(kind, store).await {
                    Ok(cache) => cache,
                    Err(error) => {
                        self.asked.lock().get_or_insert(wanted);
                        self.changed.notify_one();
                        return Err(error);
                    }
                },
            };
            after.insert(kind.storage_path.clone(), cache);
        }
        let gone = before.values().filter(|cache| !after.values().any(|kept| Arc::ptr_eq(cache, kept)));
        let gone: Vec<Arc<Cache>> = gone.cloned().collect();
        self.by_path.store(Arc::new(after));
        (wanted.with)();
        gone.iter().for_each(|cache| cache.retire());
        for waiter in wanted.waiting {
            // Whoever went away needs no answer.
            let _ = waiter.send(());
        }
        Ok(())
    }
}

async fn load(kind: &Arc<Kind>, store: &Store) -> Result<Arc<Cache>, Error> {
    let prefix = format!("{}/{}/", store.prefix(), kind.storage_path);
    let mut entries = Vec::new();
    let revision = store
        .scan(&prefix, |stored| {
            let Some(key) = stored.key.strip_prefix(&prefix) else { return };
            match Entry::decode(kind, EventType::Added, key, &stored.value, stored.revision) {
                Ok((entry, _)) => entries.push(Arc::new(entry)),
                Err(error) => tracing::error!(key, %error, "the store holds an object that does not decode"),
            }
        })
        .await?;
    let cache = Arc::new(Cache::new(kind.clone()));
    cache.install(entries, revision);
    Ok(cache)
}
