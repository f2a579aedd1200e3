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
/// The first page shows how large the objects are.
const FIRST_PAGE: u64 = 32;
const USUAL_PAGE: u64 = 1000;
/// Pages of large objects, such as CRDs, are shorter, so that the store and the decoders work at the same time.
const USUAL_PAGE_BYTES: u64 = 2 << 20;
const MAX_PAGE: u64 = 10_000;
/// Later objects may be much larger than the first ones.
const MIN_PAGES: u64 = 8;
/// etcd counts all remaining keys for every page, so many objects get longer pages.
const MAX_PAGES: u64 = 50;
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
        let (mut next, mut limit, mut decoding) = (Some(prefix.clone()), FIRST_PAGE, JoinSet::new());
        let mut total = 0;
        while let Some(start) = next {
            let page = self.store.page(&prefix, &start, revision, limit.cast_signed()).await?;
            let bytes: usize = page.items.iter().map(|item| item.value.len()).sum();
            total = total.max(page.count as usize);
            (revision, limit) = (page.revision, next_limit(total as u64, (bytes / page.items.len().max(1)) as u64));
            let Some(last) = page.items.last() else { break };
            next = page.more.then(|| format!("{}\0", last.key));
            let permit = self.decoders.clone().acquire_owned().await;
            let (position, contents) = (decoding.len(), decode(kind.clone(), prefix.len(), page.items, total));
            decoding.spawn(async move {
                let _permit = permit;
                (position, contents.await)
            });
            if let Some(other) = self.yields_to.filter(|_| page.more && position > 0) {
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

fn next_limit(total: u64, object_bytes: u64) -> u64 {
    let usual = USUAL_PAGE.min(USUAL_PAGE_BYTES / object_bytes.max(1)).min(total / MIN_PAGES);
    usual.max(total / MAX_PAGES).clamp(FIRST_PAGE, MAX_PAGE)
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

#[cfg(test)]
mod tests {
    #[test]
    fn pages_are_short_for_large_objects_and_long_for_many() {
        for (total, object_bytes, limit) in
            [(0, 0, 32), (9000, 500, 1000), (1000, 50_000, 41), (150_000, 5000, 3000), (1_000_000, 500, 10_000)]
        {
            assert_eq!(super::next_limit(total, object_bytes), limit, "{total} of {object_bytes}");
        }
    }
}
