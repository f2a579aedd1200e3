//! A compressing store must answer every request exactly as a plain one does.

use bytes::Bytes;
use mvcc::{
    Compare, CompareOperand, CompareOperator, DeleteRange, Filter, KeyRange, KeyValue, Limits, Op, Order, Put, Range,
    SortTarget, Store, Txn,
};
use rand::prelude::*;

fn key(rng: &mut StdRng) -> Bytes {
    format!("/registry/pods/{}", rng.random_range(0..12)).into()
}

fn value(rng: &mut StdRng) -> Bytes {
    let filler = "spec".repeat([1, 500, 10_000, 20_000][rng.random_range(0..4)]);
    format!(r#"{{"{filler}":{}}}"#, rng.random_range(0..3)).into()
}

fn operation(rng: &mut StdRng, newest: i64) -> Op {
    let (keys, prev_kv) = (KeyRange::Between(key(rng), key(rng)), rng.random());
    match rng.random_range(0..10) {
        0 => Op::Delete(DeleteRange { keys, prev_kv }),
        1..4 => Op::Range(Range {
            revision: (newest - rng.random_range(0..20)).max(0),
            limit: rng.random_range(0..3),
            order: Order::Descend,
            target: if rng.random() { SortTarget::Value } else { SortTarget::Mod },
            ..Range::of(keys)
        }),
        n => Op::Put(Put { key: key(rng), value: value(rng), prev_kv, ignore_value: n == 4, ..Put::default() }),
    }
}

/// Returns all that watchers, checkpoints, snapshots and the quota see.
fn observe(store: &mut Store) -> impl PartialEq + use<> {
    let filter = Filter { range: KeyRange::From("/registry/pods/3".into()), no_put: false, no_delete: false };
    let limits = Limits { events: usize::MAX, bytes: usize::MAX };
    let batch = store.history().read(store.compacted()..i64::MAX, &filter, limits, true).expect("not compacted");
    let filter = Filter { range: KeyRange::all(), ..filter };
    let all = store.history().read(store.compacted()..i64::MAX, &filter, limits, true).expect("not compacted");
    assert!(all.done);
    let changes = store.take_unsaved();
    let written = Vec::from_iter(changes.written.iter().map(|(at, record)| (*at, record.load())));
    (batch.events, all.events, written, changes.removed, changes.written_bytes, store.records(), store.size_bytes())
}

#[test]
fn compression_changes_no_result() {
    for seed in 0..8 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let [mut plain, mut compressed] = [Store::default(), Store::compressed()];
        for step in 1..=600 {
            let compare = Compare {
                keys: KeyRange::Single(key(rng)),
                relation: CompareOperator::Less,
                value: CompareOperand::Value(value(rng)),
            };
            let [success, failure] = [1, 2].map(|n| (0..n).map(|_| operation(rng, plain.revision())).collect());
            let txn = Txn { compare: vec![compare], success, failure };
            assert!(plain.txn(txn.clone()) == compressed.txn(txn), "seed {seed}, step {step}");
            if step % 130 == 0 {
                let at = plain.revision() - rng.random_range(0..60);
                assert_eq!(plain.compact(at), compressed.compact(at));
            }
            if step % 250 == 0 {
                [plain, compressed] =
                    [(plain, Store::default()), (compressed, Store::compressed())].map(|(store, empty)| {
                        let records = store.records().into_iter().map(|(at, kv)| (at, KeyValue::clone(&kv)));
                        let (revision, compacted) = (store.revision(), store.compacted());
                        empty.restore(revision, compacted, [], records).expect("valid records")
                    });
            }
            assert!(step % 40 != 0 || observe(&mut plain) == observe(&mut compressed), "seed {seed}, step {step}");
        }
        let uncompressed_bytes = |store: &Store| {
            let part = store.history().read_keys_only(store.compacted(), usize::MAX).expect("not compacted");
            part.transactions
                .iter()
                .flat_map(|transaction| transaction.events())
                .map(mvcc::Event::size_bytes)
                .sum::<usize>()
        };
        assert!(uncompressed_bytes(&compressed) < uncompressed_bytes(&plain));
    }
}

#[test]
fn a_compressing_store_releases_the_request() {
    let request = Bytes::from(format!(r#"key{{"{}":1}}"#, "spec".repeat(100)));
    let mut store = Store::compressed();
    store.put(Put { key: request.slice(..3), value: request.slice(3..), ..Put::default() }).expect("no lease");
    assert!(request.is_unique());
}

#[test]
fn an_edit_of_a_large_value_is_not_held_whole() {
    let values = ["deployed", "superseded"].map(|status| Bytes::from(format!("{}{status}", "release".repeat(10_000))));
    let mut store = Store::compressed();
    for value in &values {
        store.put(Put { key: "key".into(), value: value.clone(), ..Put::default() }).expect("no lease");
    }
    assert_eq!(Vec::from_iter(store.records().iter().map(|(_, kv)| kv.value.clone())), values);
    assert!(values[1].is_unique());
}

#[test]
fn a_large_object_is_compressed() {
    let value = Bytes::from(format!(r#"{{"{}":1}}"#, "schema".repeat(20_000)));
    let mut store = Store::compressed();
    store.put(Put { key: "key".into(), value: value.clone(), ..Put::default() }).expect("no lease");
    assert!(value.is_unique());
    assert_eq!(store.records()[0].1.value, value);
}

#[test]
fn periodic_compaction_frees_old_events() {
    let (mut store, values) = (Store::compressed(), [1, 2, 3, 4].map(|byte| Bytes::from(vec![byte; 3 << 20])));
    for value in &values {
        store.put(Put { key: "key".into(), value: value.clone(), ..Put::default() }).expect("no lease");
    }
    store.compact(4).expect("a past revision");
    assert!(!values[0].is_unique(), "a watcher may be about to read it");
    store.compact(5).expect("the newest revision");
    assert!(values[0].is_unique());
}
