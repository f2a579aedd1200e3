//! Frees watch history by age, and when all resources together have more than one budget.
//!
//! Each ring also has its own limits, which apply at every write.

use std::cmp::Reverse;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Cache, Caches};

/// The interval at which events age. All ages in this module are counted in these ticks.
const TICK: Duration = Duration::from_secs(30);
/// Events expire after ten minutes. By default, the store has compacted their revisions by then too.
const MAX_AGE_TICKS: usize = 20;
/// Younger events are kept even beyond the budget: a client's last bookmark can be a minute old.
const MIN_AGE_TICKS: usize = 3;
const MIN_BUDGET_BYTES: usize = 32 << 20;
/// Relists cost more in a large cluster, so its budget is larger.
const BUDGET_BYTES_PER_OBJECT: usize = 4 << 10;

pub(super) async fn run(caches: Arc<Caches>) -> Infallible {
    loop {
        tokio::time::sleep(TICK).await;
        let all: Vec<_> = caches.all().collect();
        age_and_trim_history(
            &all,
            MIN_BUDGET_BYTES.max(BUDGET_BYTES_PER_OBJECT * all.iter().map(|cache| cache.len()).sum::<usize>()),
        );
    }
}

/// Ages all events, and takes what exceeds the budget from the largest rings.
fn age_and_trim_history(caches: &[Arc<Cache>], budget_bytes: usize) {
    let mut sizes: Vec<_> = caches.iter().map(|cache| (cache.age_history(), cache)).collect();
    let mut excess = sizes.iter().map(|(bytes, _)| bytes).sum::<usize>().saturating_sub(budget_bytes);
    sizes.sort_by_key(|(bytes, _)| Reverse(*bytes));
    for (_, cache) in sizes {
        if excess == 0 {
            break;
        }
        excess = excess.saturating_sub(cache.shed_history(excess));
    }
}

impl Cache {
    /// Ages the events by one tick, and returns the size in bytes of those that remain.
    fn age_history(&self) -> usize {
        let is_held = self.history_hold.swap(false, Ordering::AcqRel) || Arc::strong_count(&self.history_hold) > 1;
        let state = &mut *self.state.write();
        state.ring.tick(MAX_AGE_TICKS);
        state.held_ticks = if is_held { MAX_AGE_TICKS + 1 } else { state.held_ticks.saturating_sub(1) };
        if state.held_ticks == 0 {
            state.ring.expire(MAX_AGE_TICKS, 0, state.objects_for_ring_size(&self.kind));
        }
        state.ring.bytes()
    }

    /// Tries to free `bytes` of history, and returns how many it has freed.
    fn shed_history(&self, bytes: usize) -> usize {
        let state = &mut *self.state.write();
        let before = state.ring.bytes();
        state.ring.expire(MIN_AGE_TICKS, before.saturating_sub(bytes), state.objects_for_ring_size(&self.kind));
        before - state.ring.bytes()
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::object;
    use futures::FutureExt as _;
    use serde_json::json;

    use super::*;
    use crate::cache::{RawChange, Selection, Start, Watcher};

    fn cache(plural: &str) -> Arc<Cache> {
        Arc::new(Cache::new(Catalog::builtin().find("", "v1", plural).expect("built in").clone()))
    }

    /// Creates an object of about this size, at the next revision.
    fn create(cache: &Cache, bytes: usize) {
        let (revision, value) = (cache.revision() + 1, object::encode(&json!({"data": "x".repeat(bytes)})));
        cache.apply(vec![RawChange { key: format!("a/{revision}"), revision, value: Some(value) }]);
    }

    fn resume(cache: &Arc<Cache>, revision: u64) -> Option<Watcher> {
        Watcher::open(cache, Start::After(revision), &Selection::default()).ok().map(|(watcher, ..)| watcher)
    }

    fn floor(cache: &Cache) -> u64 {
        cache.state.read().ring.floor_revision()
    }

    fn age(cache: &Arc<Cache>, ticks: usize) {
        (0..ticks).for_each(|_| age_and_trim_history(std::slice::from_ref(cache), usize::MAX));
    }

    #[test]
    fn old_events_are_freed_and_current_watches_go_on() {
        let cache = cache("secrets");
        create(&cache, 1);
        let deleted = Arc::downgrade(&cache.get("a/1").expect("it was created"));
        cache.apply(vec![RawChange { key: "a/1".to_owned(), revision: 2, value: None }]);
        let open = resume(&cache, 2);
        age(&cache, MAX_AGE_TICKS);
        assert!(resume(&cache, 0).is_some() && deleted.upgrade().is_some());
        age(&cache, 1);
        assert!(resume(&cache, 1).is_none() && deleted.upgrade().is_none());
        let resumed = resume(&cache, 2);
        create(&cache, 1);
        age(&cache, 1);
        for watcher in [open, resumed] {
            let batch = watcher.expect("it has seen all events").next().now_or_never().expect("an event is ready");
            assert_eq!(batch.expect("it is not lost").expect("it has not ended")[0].revision, 3);
        }
    }

    #[test]
    fn a_watch_without_bookmarks_keeps_old_events() {
        let cache = cache("secrets");
        create(&cache, 1);
        let mut watcher = resume(&cache, 0).expect("nothing was evicted");
        watcher.hold_history();
        age(&cache, 3 * MAX_AGE_TICKS);
        drop(watcher);
        age(&cache, MAX_AGE_TICKS);
        // This one starts and ends between two ticks.
        resume(&cache, 0).expect("the client has time to return").hold_history();
        age(&cache, MAX_AGE_TICKS + 1);
        assert_eq!(floor(&cache), 0);
        age(&cache, 1);
        assert_eq!(floor(&cache), 1);
    }

    #[test]
    fn the_largest_ring_pays_for_the_budget_but_keeps_recent_events() {
        let caches = ["configmaps", "secrets"].map(cache);
        create(&caches[0], 10_000);
        (0..5).for_each(|_| create(&caches[1], 10_000));
        let floors_within = |budget_bytes| {
            age_and_trim_history(&caches, budget_bytes);
            caches.each_ref().map(|cache| floor(cache))
        };
        (0..MIN_AGE_TICKS).for_each(|_| assert_eq!(floors_within(0), [0, 0]));
        assert_eq!(floors_within(45_000), [0, 2]);
        create(&caches[1], 10_000);
        assert_eq!(floors_within(0), [1, 5]);
    }
}
