//! Range options, one table row each.

use bytes::Bytes;
use mvcc::{Bounds, DeleteRange, KeyRange, Op, OpResult, Order, Put, Range, SortTarget, Store, Txn};

/// Keys a=3, b=1, c=2 at revisions 2, 3, 4; then b again, at 5, as 9.
fn store() -> Store {
    let mut store = Store::default();
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2"), ("b", "9")] {
        let put = Put { key: Bytes::from(key), value: Bytes::from(value), ..Put::default() };
        store.put(put).expect("a plain put");
    }
    store
}

fn check(edit: impl Fn(&mut Range), expected: &str, more: bool, count: usize) {
    let mut range = Range::of(KeyRange::all());
    edit(&mut range);
    let found = store().range(&range).expect("readable");
    let keys: Vec<&str> = found.kvs.iter().map(|kv| std::str::from_utf8(&kv.key).expect("ascii")).collect();
    let got = (keys.concat(), found.more, found.count);
    assert_eq!(got, (expected.to_owned(), more, count), "{range:?}");
    assert_eq!(found.revision, 5, "the header tells the newest revision");
}

#[test]
fn range_options() {
    check(|_| {}, "abc", false, 3);
    check(|r| r.limit = 2, "ab", true, 3);
    check(|r| r.limit = 3, "abc", false, 3);
    check(|r| r.count_only = true, "", false, 3);
    check(|r| r.order = Order::Descend, "cba", false, 3);
    check(|r| r.target = SortTarget::Value, "cab", false, 3);
    check(|r| (r.target, r.revision) = (SortTarget::Value, 4), "bca", false, 3);
    check(|r| (r.target, r.order) = (SortTarget::Mod, Order::Descend), "bca", false, 3);
    check(|r| (r.target, r.limit) = (SortTarget::Create, 1), "a", true, 3);
    check(|r| (r.target, r.order) = (SortTarget::Version, Order::Descend), "bac", false, 3);
    check(|r| r.revision = 3, "ab", false, 2);
    let min_mod = |min_mod| Bounds { min_mod, ..Bounds::default() };
    check(|r| r.bounds = min_mod(4), "bc", false, 3);
    check(|r| (r.bounds, r.limit) = (min_mod(4), 1), "b", true, 3);
    check(|r| r.bounds = Bounds { max_mod: 4, ..Bounds::default() }, "ac", false, 3);
    let create = Bounds { min_create: 3, max_create: 3, ..Bounds::default() };
    check(|r| r.bounds = create, "b", false, 3);
    check(|r| r.keys = KeyRange::Single(Bytes::from("b")), "b", false, 1);
    check(|r| r.keys = KeyRange::Between(Bytes::from("c"), Bytes::from("a")), "", false, 0);
}

/// A transaction is atomic, so the previous version in each of its events is the one before the whole transaction.
#[test]
fn prev_kv_is_the_version_before_the_transaction() {
    let mut store = Store::default();
    let put = |key: &'static str, value: &'static str| Put { key: key.into(), value: value.into(), ..Put::default() };
    store.put(put("old", "1")).expect("a plain put");
    let all = DeleteRange { keys: KeyRange::all(), prev_kv: true };
    let success = vec![Op::Put(put("old", "2")), Op::Put(put("new", "1")), Op::Delete(all)];
    let result = store.txn(Txn { compare: Vec::new(), success, failure: Vec::new() }).expect("valid");
    let [.., OpResult::Delete(deleted)] = &result.results[..] else { panic!("{result:?}") };
    let answered: Vec<i64> = deleted.prev_kvs.iter().map(|kv| kv.mod_revision).collect();
    assert_eq!(answered, [3, 3], "who deletes is told of what is deleted");
    let told = |key: &str, store: &Store| -> Vec<Option<i64>> {
        let filter = mvcc::Filter { range: KeyRange::Single(key.to_owned().into()), no_put: false, no_delete: false };
        let limits = mvcc::Limits { events: usize::MAX, bytes: usize::MAX };
        let batch = store.history().read(3..i64::MAX, &filter, limits, true).expect("not compacted");
        batch.events.iter().map(|event| event.prev.as_ref().map(|prev| prev.mod_revision)).collect()
    };
    assert_eq!((told("old", &store), told("new", &store)), (vec![Some(2), Some(2)], vec![None, None]));
    // A newly created key has no previous version.
    store.put(put("again", "1")).expect("a plain put");
    let deleted = DeleteRange { keys: KeyRange::Single("again".into()), prev_kv: false };
    let success = vec![Op::Delete(deleted), Op::Put(put("again", "2"))];
    store.txn(Txn { compare: Vec::new(), success, failure: Vec::new() }).expect("valid");
    assert_eq!(told("again", &store), [None, Some(4), None]);
}

#[test]
fn each_page_counts_the_remaining_keys_at_its_own_revision() {
    let put = |store: &mut Store, key: String| {
        store.put(Put { key: key.into(), ..Put::default() }).expect("a plain put").revision
    };
    let page = |store: &Store, start: &Bytes, end: &'static str, revision| {
        let keys = KeyRange::from_wire(start.clone(), end.into());
        store.range(&Range { limit: 3, revision, ..Range::of(keys) }).expect("readable")
    };
    for end in ["z", "\0"] {
        let mut store = Store::default();
        for n in 0..10 {
            put(&mut store, n.to_string());
        }
        let (revision, mut start) = (store.revision(), Bytes::from("0"));
        for (added, left) in (1..).zip([10_usize, 7, 4, 1]) {
            let newest = put(&mut store, format!("new{added}"));
            assert_eq!(page(&store, &start, end, newest).count, left + added);
            assert_eq!(page(&store, &start, "9", revision).count, left - 1);
            let found = page(&store, &start, end, revision);
            assert_eq!((found.count, found.kvs.len(), found.more), (left, left.min(3), left > 3));
            start = [&found.kvs.last().expect("not empty").key[..], &[0]].concat().into();
        }
    }
}
