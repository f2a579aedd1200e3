//! Large Helm releases are compressed in the cache and in its history, and readers see no difference.

use apiserver_model::catalog::Catalog;
use apiserver_model::http::query::Query;
use futures::FutureExt as _;
use serde_json::json;

use super::*;

fn secret(revision: u64, bytes: usize) -> Vec<u8> {
    let metadata = json!({"labels": {"version": revision.to_string()}});
    object::encode(
        &json!({"metadata": metadata, "type": "helm.sh/release.v1", "data": {"release": "abcd".repeat(bytes / 4)}}),
    )
}

fn cache() -> Arc<Cache> {
    Arc::new(Cache::new(Catalog::builtin().find("", "v1", "secrets").expect("built in").clone()))
}

/// Writes or deletes a Secret at the next revision.
fn write(cache: &Cache, key: &str, bytes: Option<usize>) {
    let revision = cache.revision() + 1;
    cache.apply(vec![RawChange { key: key.to_owned(), revision, value: bytes.map(|bytes| secret(revision, bytes)) }]);
}

#[test]
fn no_uncompressed_copy_outlives_a_tick() {
    let (cache, sizes) = (cache(), [Some(100_000), Some(100), Some(100_000), None, Some(100_000)]);
    let mut written = Vec::new();
    for bytes in sizes {
        write(&cache, "a/x", bytes);
        written.extend(cache.get("a/x").filter(|entry| entry.body.len() > 1000).as_ref().map(Arc::downgrade));
    }
    cache.state.write().ring.tick(1);
    assert_eq!(Vec::from_iter(written.iter().map(std::sync::Weak::strong_count)), [0; 3]);

    let served = |revision: u64, bytes| object::with_revision(&secret(revision, bytes), revision);
    let query = Query::parse("labelSelector=version=3&fieldSelector=type=helm.sh/release.v1");
    let third = Selection::parse(&cache.kind.row, "a", &query).expect("valid");
    assert!(cache.list(&third, None, 0).items.is_empty());
    assert_eq!(cache.list_at(&third, None, 0, 3).expect("the ring has it").items[0].body, served(3, 100_000));
    let (mut watcher, ..) = Watcher::open(&cache, Start::After(0), &Selection::default()).expect("the ring has it");
    let batches = std::iter::from_fn(|| watcher.next().now_or_never()?.expect("not lost"));
    let frames = Vec::from_iter(batches.flatten().map(|event| event.frame.clone()));
    let expected = [
        (EventType::Added, served(1, 100_000)),
        (EventType::Modified, served(2, 100)),
        (EventType::Modified, served(3, 100_000)),
        (EventType::Deleted, object::at_revision(&served(3, 100_000), 4)),
        (EventType::Added, served(5, 100_000)),
    ];
    assert!(frames == expected.map(|(event_type, body)| object::frame_from_served(event_type, &body)));
}

#[test]
fn a_watch_of_one_secret_resumes_after_large_ones_were_evicted() {
    let cache = cache();
    (0..1000).for_each(|n| write(&cache, &format!("a/{n}"), Some(4)));
    (0..120).for_each(|_| write(&cache, "b/release", Some(100_000)));
    assert!(cache.state.read().ring.floor_revision() > 1001);
    let resumes = |namespace| Watcher::open(&cache, Start::After(1000), &Selection::in_namespace(namespace)).is_ok();
    assert_eq!(["a", "b"].map(resumes), [true, false]);
}

#[test]
fn the_values_of_other_secrets_are_not_decoded() {
    let (cache, secret) = (cache(), json!({"type": "Opaque", "data": {"key": "abcd".repeat(25_000)}}));
    cache.apply(vec![RawChange { key: "a/x".to_owned(), revision: 1, value: Some(object::encode(&secret)) }]);
    assert!(cache.state.read().objects.first().is_some_and(|slot| !slot.is_large()));
}

#[test]
fn metadata_and_table_rows_are_listed_without_the_releases() {
    let cache = cache();
    ["a/x", "a/y"].into_iter().for_each(|key| write(&cache, key, Some(100_000)));
    let list = |detail| cache.snapshot(&Selection::default(), None, 0).items.with_detail(detail).into_vec();
    let cells = |entry: &Entry| format!("{:?}", entry.table_row(&cache.kind.row));
    let [whole, metadata, rows] = [Detail::Whole, Detail::Metadata, Detail::TableRow].map(list);
    for (at, whole) in whole.iter().enumerate() {
        assert_eq!([metadata[at].metadata(), rows[at].metadata()], [whole.metadata(), whole.metadata()]);
        assert_eq!(cells(&rows[at]), cells(whole));
        assert_eq!([whole, &metadata[at], &rows[at]].map(|entry| entry.body.len() > 1000), [true, false, false]);
    }
}
