use apiserver_model::catalog::Catalog;
use apiserver_model::http::query::Query;
use apiserver_model::http::revocable::Revocable;
use futures::FutureExt as _;
use serde_json::json;

use super::watcher::{Start, WatchLost, Watcher};
use super::*;

/// A page with its objects unpacked.
pub(super) struct Listed {
    pub items: Vec<Arc<Entry>>,
    pub next_after: Option<String>,
    pub remaining: Option<u64>,
}

impl From<Snapshot> for Listed {
    fn from(Snapshot { items, next_after, remaining, .. }: Snapshot) -> Self {
        Self { items: items.into_vec(), next_after, remaining }
    }
}

impl Cache {
    pub(super) fn list(&self, selection: &Selection, after: Option<&str>, limit: usize) -> Listed {
        self.snapshot(selection, after, limit).into()
    }

    pub(super) fn list_at(
        &self,
        selection: &Selection,
        after: Option<&str>,
        limit: usize,
        revision: u64,
    ) -> Option<Listed> {
        self.snapshot_at(selection, after, limit, revision).map(Listed::from)
    }
}

fn pods() -> Arc<Cache> {
    Arc::new(Cache::new(Catalog::builtin().find("", "v1", "pods").expect("built in").clone()))
}

/// Puts a pod on a node, or deletes it.
fn write(cache: &Cache, key: &str, node: Option<&str>) {
    let value = node.map(|node| object::encode(&json!({"spec": {"nodeName": node}})));
    cache.apply(vec![RawChange { key: key.to_owned(), revision: cache.revision() + 1, value }]);
}

fn selection(cache: &Cache, namespace: &str, fields: &str) -> Selection {
    Selection::parse(&cache.kind.row, namespace, &Query::parse(&format!("fieldSelector={fields}"))).expect("valid")
}

fn watch(cache: &Arc<Cache>, start: Start, namespace: &str, fields: &str) -> Watcher {
    Watcher::open(cache, start, &selection(cache, namespace, fields)).expect("not too old").0
}

/// The revisions that are ready.
fn drain(watcher: &mut Watcher) -> Result<Vec<u64>, WatchLost> {
    let batch = watcher.next().now_or_never().transpose()?.flatten();
    Ok(batch.iter().flatten().map(|event| event.revision).collect())
}

#[test]
fn past_pages_match_the_list_at_that_revision() {
    let cache = pods();
    let shown = |items: &[Arc<Entry>]| items.iter().map(|e| (e.key.clone(), e.revision)).collect::<Vec<_>>();
    let mut lists = Vec::new();
    for n in 0..150 {
        let key = format!("{}/{}", ["a", "a-b", "a0"][n % 3], n * n % 7);
        write(&cache, &key, [Some("x"), Some("y"), None, Some("x"), None][n % 5]);
        for (namespace, fields) in
            [("", ""), ("a", ""), ("", "spec.nodeName=x"), ("a", "spec.nodeName=y"), ("a", "metadata.name=1")]
        {
            let selection = selection(&cache, namespace, fields);
            let then: Vec<_> = cache.all().into_iter().filter(|entry| selection.matches(entry)).collect();
            lists.push((cache.revision(), selection, then));
        }
    }
    for (revision, selection, then) in lists {
        let (mut items, mut after) = (Vec::new(), None);
        loop {
            let page = cache.list_at(&selection, after.as_deref(), 2, revision).expect("the ring has it");
            items.extend(page.items);
            let left = (then.len() - items.len()) as u64;
            assert_eq!(page.remaining, (left > 0 && selection.has_no_selectors()).then_some(left));
            after = page.next_after;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(shown(&items), shown(&then), "at {revision}");
    }
}

#[test]
fn a_page_stays_in_its_namespace_wherever_it_is_told_to_begin() {
    let cache = pods();
    ["a/p", "b/p", "c/p"].iter().for_each(|key| write(&cache, key, Some("x")));
    let found =
        ["", "a", "b/p", "b0", "z"].map(|after| cache.list(&Selection::in_namespace("b"), Some(after), 0).items.len());
    assert_eq!(found, [1, 1, 0, 0, 0]);
}

#[test]
fn a_watcher_wakes_for_objects_that_match_or_matched() {
    let cache = pods();
    let asked = [("", ""), ("a", ""), ("a", "metadata.name=p"), ("", "spec.nodeName=x"), ("", "spec.nodeName!=x")];
    let mut watchers = asked.map(|(namespace, fields)| watch(&cache, Start::Now, namespace, fields));
    let mut check = |key: &str, node: Option<&str>, expected: [usize; 5]| {
        write(&cache, key, node);
        assert_eq!(watchers.each_mut().map(|w| drain(w).expect("not lost").len()), expected, "{key} {node:?}");
    };
    check("b/q", Some("y"), [1, 0, 0, 0, 1]);
    check("a/q", Some("x"), [1, 1, 0, 1, 1]);
    check("a/q", Some("y"), [1, 1, 0, 1, 1]);
    check("a/p", Some("x"), [1, 1, 1, 1, 1]);
    check("a/p", None, [1, 1, 1, 1, 1]);
}

#[test]
fn only_a_watcher_that_missed_events_is_lost() {
    let cache = pods();
    let [mut idle, mut slow] = ["a", "b"].map(|namespace| watch(&cache, Start::Now, namespace, ""));
    while cache.list_at(&Selection::default(), None, 1, 0).is_some() {
        (0..1000).for_each(|_| write(&cache, "b/p", Some("x")));
    }
    assert!(idle.is_drained() && !slow.is_drained());
    write(&cache, "a/p", Some("x"));
    assert_eq!(drain(&mut idle), Ok(vec![cache.revision()]));
    assert!(drain(&mut slow).is_err());
    cache.replace_contents(Vec::new(), cache.revision() + 1);
    assert!(drain(&mut idle).is_err());
}

#[test]
fn a_watcher_that_is_ahead_of_the_cache_is_told_once_that_has_caught_up() {
    let cache = pods();
    let mut watcher = watch(&cache, Start::After(600), "", "");
    (0..601).for_each(|_| write(&cache, "a/p", Some("x")));
    assert_eq!(drain(&mut watcher), Ok(vec![601]));
    assert_eq!((watcher.seen, watch(&cache, Start::Now, "", "").seen), (601, 601));
}

#[tokio::test(start_paused = true)]
async fn a_reader_keeps_a_list_only_while_the_cache_has_all_of_it() {
    let (cache, period) = (pods(), Duration::from_secs(60));
    write(&cache, "a/p", Some("x"));
    let pod = Arc::downgrade(&cache.all()[0]);
    let loan = Revocable::until(cache.clone().until_evicted(1, period), cache.all());
    write(&cache, "a/p", None);
    tokio::time::sleep(period * 10).await;
    assert_eq!(loan.with_value(|list| list.len()), Ok(1));
    while cache.list_at(&Selection::default(), None, 1, 1).is_some() {
        (0..1000).for_each(|_| write(&cache, "b/p", Some("x")));
    }
    tokio::time::sleep(period * 2).await;
    assert!(pod.upgrade().is_none() && loan.with_value(|_| ()).is_err());
}

#[test]
fn a_cache_that_was_read_beside_another_catches_up_with_it() {
    let shown = |cache: &Cache| cache.all().iter().map(|entry| entry.body.clone()).collect::<Vec<_>>();
    let (old, new) = (pods(), pods());
    ["a/stays", "a/changes", "a/goes"].into_iter().for_each(|key| write(&old, key, Some("x")));
    new.replace_contents(old.all(), old.revision());
    for (key, node) in [("a/changes", Some("y")), ("a/goes", None), ("a/comes", Some("z"))] {
        write(&old, key, node);
    }
    assert!(new.copy_changes_from(&old));
    assert_eq!((shown(&new), new.revision()), (shown(&old), 6));
    old.replace_contents(Vec::new(), 9);
    assert!(!new.copy_changes_from(&old), "nobody knows what has happened up to 9");
}

#[test]
fn watchers_relist_when_readability_changes() {
    let cache = pods();
    write(&cache, "a/p", Some("x"));
    let mut before = watch(&cache, Start::Now, "a", "");
    cache.apply(vec![RawChange { key: "a/p".to_owned(), revision: 2, value: Some(Vec::new()) }]);
    assert!(
        drain(&mut before).is_err()
            && cache.in_namespace_checked("a").is_err()
            && cache.in_namespace_checked("ab").is_ok()
    );
    let mut meanwhile = watch(&cache, Start::After(2), "a", "");
    write(&cache, "a/p", Some("y"));
    assert!(drain(&mut meanwhile).is_err() && cache.in_namespace_checked("").is_ok_and(|all| all.len() == 1));
    assert!(cache.list_at(&Selection::default(), None, 0, 2).is_none(), "it was not absent then");
}

#[test]
fn a_retired_cache_is_never_drained() {
    let cache = pods();
    let watcher = watch(&cache, Start::Now, "", "");
    cache.retire();
    assert!(!watcher.is_drained());
}

#[test]
fn many_terms_over_many_labels_select_page_by_page() {
    let cache = pods();
    let labels: serde_json::Value = (0..30_000).map(|n| (format!("a{n}"), "")).collect();
    let value = Some(object::encode(&json!({"metadata": {"labels": labels}})));
    cache.apply(vec![RawChange { key: "a/p".to_owned(), revision: 1, value }]);
    ["a/q", "b/p"].iter().for_each(|key| write(&cache, key, Some("x")));
    let check = |last: &str, after: Option<&str>, expected: (&str, Option<&str>)| {
        let query = Query::parse(&format!("labelSelector={}{last}", "!b00000,".repeat(20_000)));
        let selection = Selection::parse(&cache.kind.row, "a", &query).expect("valid");
        let page = cache.list(&selection, after, 1);
        assert_eq!((&*page.items[0].key, page.next_after.as_deref()), expected);
    };
    check("a7", None, ("a/p", None));
    check("!c", None, ("a/p", Some("a/p")));
    check("!c", Some("a/p"), ("a/q", None));
}

#[test]
fn waiting_for_one_object_ignores_others() {
    let cache = pods();
    for node in [Some("made"), Some("moved"), None] {
        let mut waiting = Box::pin(cache.until_changed("n/a", cache.get("n/a").map(|entry| entry.revision)));
        write(&cache, "n/b", Some("other"));
        assert!(waiting.as_mut().now_or_never().is_none());
        write(&cache, "n/a", node);
        assert!(waiting.now_or_never().is_some(), "{node:?}");
    }
}

fn events() -> Arc<Cache> {
    Arc::new(Cache::new(Catalog::builtin().find("", "v1", "events").expect("built in").clone()))
}

fn event(about: &str, message_bytes: usize) -> Vec<u8> {
    let message = "m".repeat(message_bytes);
    object::encode(
        &json!({"metadata": {"labels": {"about": about}}, "involvedObject": {"name": about}, "message": message}),
    )
}

#[test]
fn events_are_decoded_once_for_all_readers_and_released_afterwards() {
    let (cache, mut contents) = (events(), ListedObjects::default());
    let stored = crate::store::StoredValue { key: String::new(), value: event("x", 500), revision: 1, is_stale: false };
    contents.add(&cache.kind, "a/loaded", &stored);
    cache.replace_contents(contents, 1);
    cache.apply(vec![RawChange { key: "a/watched".to_owned(), revision: 2, value: Some(stored.value) }]);
    let listed = cache.in_namespace("a");
    assert_eq!(listed.len(), 2);
    for entry in listed {
        assert!(Arc::ptr_eq(&entry, &cache.get(&entry.key).expect("cached")));
        assert_eq!(Arc::strong_count(&entry), 1, "{}", entry.key);
    }
}

#[test]
fn event_lists_and_watches_return_the_written_bytes() {
    let (cache, mut model, mut lists) = (events(), std::collections::BTreeMap::new(), Vec::new());
    let mut watcher = watch(&cache, Start::Now, "", "");
    for (revision, n) in (1..).zip(0..200) {
        let key = format!("{}/{}", ["a", "a-b", "a0"][n % 3], n * n % 11);
        let about = [Some("x"), Some("y"), None, Some("x"), Some("z")][n % 5];
        // The smallest are not packed.
        let value = about.map(|about| event(about, n % 7 * 150));
        let previous = match about.zip(value.as_ref()) {
            Some((about, value)) => model.insert(key.clone(), (about, object::with_revision(value, revision))),
            None => model.remove(&key),
        };
        cache.apply(vec![RawChange { key, revision, value }]);
        let batch = watcher.next().now_or_never().transpose().expect("not lost").flatten();
        let watched = batch.and_then(|batch| batch[0].previous.clone());
        assert_eq!(watched.map(|entry| entry.body.clone()), previous.map(|(_, body)| body));
        for (namespace, query, matching) in [
            ("", "", "xyz"),
            ("a", "", "xyz"),
            ("", "fieldSelector=involvedObject.name=x,reason=", "x"),
            ("a", "fieldSelector=involvedObject.name!=x", "yz"),
            ("", "labelSelector=about=y", "y"),
        ] {
            let selection = Selection::parse(&cache.kind.row, namespace, &Query::parse(query)).expect("valid");
            let selected =
                model.iter().filter(|(key, (about, _))| selection.may_select(key) && matching.contains(about));
            let expected: Vec<_> = selected.map(|(_, (_, body))| body.clone()).collect();
            let listed: Vec<_> = cache.list(&selection, None, 0).items.iter().map(|entry| entry.body.clone()).collect();
            assert_eq!(listed, expected, "{query} at {revision}");
            lists.push((revision, selection, expected));
        }
    }
    for (revision, selection, expected) in lists {
        let (mut bodies, mut after) = (Vec::new(), None);
        loop {
            let page = cache.list_at(&selection, after.as_deref(), 2, revision).expect("the ring has it");
            bodies.extend(page.items.iter().map(|entry| entry.body.clone()));
            let left = (expected.len() - bodies.len()) as u64;
            assert_eq!(page.remaining, (left > 0 && selection.has_no_selectors()).then_some(left));
            after = page.next_after;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(bodies, expected, "at {revision}");
    }
}

#[test]
fn the_ring_grows_with_pods_but_more_slowly_with_events() {
    let kept = [pods(), events()].map(|cache| {
        (0..33_000).for_each(|n| write(&cache, &format!("a/{n}"), Some("x")));
        cache.state.read().ring.after(0).count()
    });
    assert!(kept[0] > 8192);
    assert_eq!(kept[1], 8192);
}

#[test]
fn older_changes_of_events_are_compressed_and_replayed_unchanged() {
    let shown = |it: &Arc<Event>| {
        (it.revision, it.frame.clone(), it.entry.fields.clone(), it.previous.as_ref().map(|old| old.body.clone()))
    };
    let next = |watcher: &mut Watcher| watcher.next().now_or_never().transpose().expect("not lost").flatten();
    let (cache, mut sent, mut originals) = (events(), Vec::new(), Vec::new());
    let [mut prompt, mut late] = [(); 2].map(|()| watch(&cache, Start::Now, "", ""));
    for (revision, n) in (1..).zip(0..600) {
        let value = [Some("x"), Some("y"), None][n % 3].map(|about| event(about, n % 7 * 150));
        cache.apply(vec![RawChange { key: format!("a/{}", n / 3), revision, value }]);
        let event = next(&mut prompt).expect("a change").remove(0);
        sent.push(shown(&event));
        originals.push(Arc::downgrade(&event));
    }
    assert_eq!(originals.iter().position(|event| event.strong_count() > 0), Some(600 - 256));
    assert!(Vec::from_iter(std::iter::from_fn(|| next(&mut late)).flatten().map(|it| shown(&it))) == sent);
    let past = cache.list_at(&selection(&cache, "a", "involvedObject.name=y"), None, 0, 5).expect("the ring has it");
    assert_eq!(Vec::from_iter(past.items.iter().map(|entry| entry.revision)), [5]);
}
