//! Reads whole resources from the store. The next page is fetched while earlier ones are decoded on all CPUs.

use std::sync::Arc;
use std::time::Duration;

use apiserver_model::catalog::Kind;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::corrupt_objects::ListedObjects;
use super::feed::Feed;
use crate::store::{Error, Store, StoredValue};

const CONCURRENT_RESOURCES: usize = 4;
/// Each decoder holds one page.
const MAX_DECODERS: usize = 8;
const MIN_PAGE: u64 = 1000;
const MAX_PAGE: u64 = 10_000;
/// etcd counts all remaining keys for every page, so a page is at least this fraction (1/N) of them.
const PAGE_DIVISOR: u64 = 50;
/// How many objects are decoded before the task yields to others.
pub(super) const YIELD_INTERVAL: usize = 64;
/// The pause between the pages of a low-priority load.
const LOW_PRIORITY_PAUSE: Duration = Duration::from_millis(500);

/// Limits the concurrency of the reads that go through it.
pub(super) struct Loader<'a> {
    store: &'a Store,
    resources: Semaphore,
    decoders: Arc<Semaphore>,
    yields_to: Option<&'a Feed>,
}

impl<'a> Loader<'a> {
    pub fn new(store: &'a Store) -> Self {
        let decoders = tokio::runtime::Handle::current().metrics().num_workers().min(MAX_DECODERS);
        Self {
            store,
            resources: Semaphore::new(CONCURRENT_RESOURCES),
            decoders: Arc::new(Semaphore::new(decoders)),
            yields_to: None,
        }
    }

    /// Creates a loader that uses one CPU, and little of it until `other` has loaded.
    pub fn low_priority(store: &'a Store, other: &'a Feed) -> Self {
        Self { decoders: Arc::new(Semaphore::new(1)), yields_to: Some(other), ..Self::new(store) }
    }

    /// Reads all objects of a kind at `revision`, or at the newest one if that is 0. Also returns the revision.
    pub async fn read(&self, kind: &Arc<Kind>, mut revision: u64) -> Result<(ListedObjects, u64), Error> {
        let _permit = self.resources.acquire().await;
        let prefix = format!("{}/{}/", self.store.prefix(), kind.storage_path);
        let (mut next, mut limit, mut decoding) = (Some(prefix.clone()), MIN_PAGE, JoinSet::new());
        let mut total = 0;
        while let Some(start) = next {
            let page = self.store.page(&prefix, &start, revision, limit.cast_signed()).await?;
            (revision, limit) = (page.revision, (page.count / PAGE_DIVISOR).clamp(MIN_PAGE, MAX_PAGE));
            total = total.max(page.count as usize);
            let Some(last) = page.items.last() else { break };
            next = page.more.then(|| format!("{}\0", last.key));
            let permit = self.decoders.clone().acquire_owned().await;
            let (position, contents) = (decoding.len(), decode(kind.clone(), prefix.len(), page.items, total));
            decoding.spawn(async move {
                let _permit = permit;
                (position, contents.await)
            });
            if let Some(other) = self.yields_to.filter(|_| page.more) {
                let _ = tokio::time::timeout(LOW_PRIORITY_PAUSE, other.wait_loaded()).await;
            }
        }
        let (mut pages, mut contents) = (decoding.join_all().await, ListedObjects::default());
        // The index is built in linear time from sorted keys.
        pages.sort_unstable_by_key(|(position, _)| *position);
        pages.into_iter().for_each(|(_, page)| contents.append(page));
        Ok((contents, revision))
    }
}

async fn decode(kind: Arc<Kind>, prefix_length: usize, page: Vec<StoredValue>, total: usize) -> ListedObjects {
    let mut contents = ListedObjects::page_of(total);
    for (index, stored) in page.into_iter().enumerate() {
        if index % YIELD_INTERVAL == 0 {
            tokio::task::yield_now().await;
        }
        contents.add(&kind, &stored.key[prefix_length..], &stored);
    }
    contents
}
