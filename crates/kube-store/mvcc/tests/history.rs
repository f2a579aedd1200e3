//! Reading the event history: batch limits, and reads across a compaction.

use std::sync::Arc;

use mvcc::{Batch, Error, Filter, KeyRange, Limits, Put, Store};

fn put(store: &mut Store, size: usize) {
    store.put(Put { key: "k".into(), value: vec![b'v'; size].into(), ..Put::default() }).expect("a plain put");
}

fn read(store: &Store, from: i64, bytes: usize) -> Result<Batch, Error> {
    let filter = Filter { range: KeyRange::all(), no_put: false, no_delete: false };
    store.history().read(from..i64::MAX, &filter, Limits { events: 100, bytes }, true)
}

/// The byte limit includes previous versions, because they are sent with the events.
#[test]
fn a_history_batch_is_bounded_in_bytes() {
    let mut store = Store::default();
    for size in [10, 10, 40, 0, 0, 100, 1] {
        put(&mut store, size);
    }
    let (mut next, mut batches) = (0, Vec::new());
    loop {
        let batch = read(&store, next, 50).expect("nothing is compacted");
        batches.push(batch.events.len());
        next = batch.next;
        if batch.done {
            break;
        }
    }
    // The event sizes in each batch are: 11 and 22; 52; 42 and 2; 102; 103.
    assert_eq!(batches, [2, 1, 2, 1, 1]);
}

/// An existing watcher keeps reading across a compaction, unless much was written meanwhile. A new watcher cannot start
/// before the compacted revision.
#[test]
fn a_slightly_lagging_watcher_survives_a_compaction() {
    let mut store = Store::default();
    (0..20).for_each(|_| put(&mut store, 10));
    for at in [5, 6, 15] {
        store.compact(at).expect("in the past");
    }
    let seen = |from: i64, store: &Store| read(store, from, usize::MAX).map(|batch| batch.events[0].kv.mod_revision);
    let compacted = |at: i64| Error::Compacted { compact_revision: at };
    assert_eq!((seen(2, &store), seen(14, &store), seen(15, &store)), (Ok(2), Ok(14), Ok(15)));
    assert_eq!(
        (store.history().check_watch_start(14), store.history().check_watch_start(15)),
        (Err(compacted(15)), Ok(()))
    );

    (0..20).for_each(|_| put(&mut store, 1 << 20));
    store.compact(store.revision()).expect("the newest");
    let newest = store.revision();
    assert_eq!((seen(14, &store), seen(newest - 1, &store)), (Err(compacted(newest)), Ok(newest - 1)));

    let records = store.records().into_iter().map(|(at, kv)| (at, (*kv).clone()));
    let restored = Store::default().restore(newest, newest, [], records).expect("valid");
    assert_eq!((seen(newest - 1, &restored), seen(newest, &restored)), (Err(compacted(newest)), Ok(newest)));
}

#[test]
fn a_compaction_frees_versions_that_no_checkpoint_has_saved() {
    let mut store = Store::default();
    put(&mut store, 1);
    let saved = store.take_unsaved().written[0].0;
    // The history keeps 16 MiB of compacted events, and each event holds the version before it.
    [1, 1, 17 << 20, 1].into_iter().for_each(|size| put(&mut store, size));
    let unsaved = Arc::downgrade(&store.records()[1].1);
    assert!(unsaved.upgrade().is_some());
    store.compact(store.revision()).expect("the current revision");
    assert!(unsaved.upgrade().is_none());
    assert_eq!(store.unsaved_record_count(), 8, "four writes and four removals count towards the next checkpoint");
    let changes = store.take_unsaved();
    let written = Vec::from_iter(changes.written.iter().map(|(at, record)| (*at, record.load())));
    assert_eq!((written, changes.removed, store.unsaved_record_count()), (store.records(), vec![saved], 0));
}
