//! Compresses the objects of a large resource, a few after each change.
//!
//! The sweep cycles through the keys. It thus packs replicas one after another, which compresses them best, and skips
//! most versions that are soon replaced.

use std::ops::Bound;

use apiserver_model::catalog::Kind;

use super::State;
use super::slot::{self, Slot};

/// The number of objects visited per change. At most about one in this many is left uncompressed.
const OBJECTS_PER_CHANGE: usize = 16;

impl State {
    pub(super) fn compress_next_objects(&mut self, kind: &Kind) {
        if !slot::is_packed(kind, self.objects.len()) {
            return;
        }
        let (mut last, mut packed) = (None, Vec::new());
        for slot in self
            .objects
            .range::<str, _>((Bound::Excluded(self.last_swept_key.as_str()), Bound::Unbounded))
            .take(OBJECTS_PER_CHANGE)
        {
            match slot {
                Slot::Decoded(entry) => packed.extend(self.packer.pack(kind, entry)),
                Slot::Packed(entry) => entry.release(),
            }
            last = Some(slot);
        }
        last.map_or("", Slot::key).clone_into(&mut self.last_swept_key);
        packed.into_iter().for_each(|slot| self.put(slot));
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;
    use std::sync::Arc;

    use apiserver_model::catalog::Catalog;
    use apiserver_model::http::query::Query;
    use apiserver_model::object;
    use serde_json::json;

    use super::*;
    use crate::cache::{Cache, Entry, ListedObjects, RawChange, Selection, Start, Watcher};
    use crate::store::StoredValue;

    fn pod(n: usize) -> Vec<u8> {
        let metadata = json!({"uid": n.to_string(), "labels": {"app": (n / 10).to_string(), "tier": "web"}});
        let spec = json!({"nodeName": format!("n{}", n % 3), "containers": [{"name": "c".repeat(2000)}]});
        object::encode(&json!({"metadata": metadata, "spec": spec}))
    }

    fn key(n: usize) -> String {
        format!("{}/{n:04}", ["a", "a-b"][n % 2])
    }

    fn count_packed(cache: &Cache) -> usize {
        cache.state.read().objects.iter().filter(|slot| matches!(slot, Slot::Packed(_))).count()
    }

    /// Loads 40 pods as a part of `total`, then moves one to another node and deletes one.
    fn loaded(total: usize) -> Cache {
        let cache = Cache::new(Catalog::builtin().find("", "v1", "pods").expect("built in").clone());
        let mut contents = ListedObjects::page_of(total);
        for n in 0..40 {
            let stored = StoredValue { key: String::new(), value: pod(n), revision: 1, is_stale: false };
            contents.add(&cache.kind, &key(n), &stored);
        }
        cache.replace_contents(contents, 1);
        cache.apply(
            [(0, Some(pod(1))), (6, None)].map(|(n, value)| RawChange { key: key(n), revision: 2, value }).into(),
        );
        cache
    }

    #[test]
    fn compressed_pods_are_listed_like_others() {
        let caches = [40, usize::MAX].map(loaded);
        assert_eq!(caches.each_ref().map(count_packed), [0, 38]);
        let shown =
            |it: &Arc<Entry>| format!("{:?}", (&it.key, &it.uid, it.revision, &it.fields, it.label("app"), &it.body));
        for (namespace, query) in [
            ("", ""),
            ("a", "labelSelector=app!=1,tier"),
            ("", "fieldSelector=spec.nodeName=n0"),
            ("", "fieldSelector=metadata.namespace=a-b,metadata.name!=0003,spec.nodeName!=n1"),
        ] {
            let selection = Selection::parse(&caches[0].kind.row, namespace, &Query::parse(query)).expect("valid");
            for (after, limit, revision) in [(None, 0, 1), (None, 0, 2), (Some("a-b/0001"), 3, 2)] {
                let [plain, packed] = caches.each_ref().map(|cache| {
                    let page = cache.list_at(&selection, after, limit, revision).expect("the ring has it");
                    (Vec::from_iter(page.items.iter().map(shown)), page.next_after, page.remaining)
                });
                assert!(!plain.0.is_empty() && plain == packed, "{query} at {revision}");
            }
        }
        assert_eq!(caches[1].revisions_on_node("n0", "a"), [12, 18, 24, 30, 36].map(|n| (key(n).into_boxed_str(), 1)));
        assert_eq!(caches[1].revisions_on_node("n0", "").len(), 12);
    }

    #[test]
    fn a_table_row_outlives_the_unpacked_pod() {
        let cache = loaded(usize::MAX);
        let is_kept = |()| matches!(cache.get(&key(2)).expect("loaded").table_row(&cache.kind.row), Cow::Borrowed(_));
        assert_eq!([(); 2].map(is_kept), [false, true]);
    }

    #[test]
    fn a_resource_is_compressed_once_it_is_large() {
        let cache = Cache::new(Catalog::builtin().find("apps", "v1", "replicasets").expect("built in").clone());
        let least = slot::compression_threshold(&cache.kind).expect("a workload");
        let create = |n: usize| cache.apply(vec![RawChange { key: key(n), revision: n as u64, value: Some(pod(n)) }]);
        (1..least).for_each(create);
        assert_eq!(count_packed(&cache), 0);
        (least..least + 2 * least / OBJECTS_PER_CHANGE).for_each(create);
        assert!(count_packed(&cache) >= least);
        assert!(cache.all().iter().all(|it| it.body == object::with_revision(&pod(it.revision as usize), it.revision)));
    }

    #[test]
    fn a_long_list_is_unpacked_while_it_is_read() {
        let (cache, mut contents) = (Arc::new(loaded(0)), ListedObjects::page_of(usize::MAX));
        let numbers = (0..1200).step_by(2);
        for n in numbers.clone() {
            let stored = StoredValue { key: String::new(), value: pod(n), revision: 3, is_stale: false };
            contents.add(&cache.kind, &key(n), &stored);
        }
        cache.replace_contents(contents, 3);
        let all = Selection::default();
        let (_, initial, _) = Watcher::open(&cache, Start::Now, &all).expect("not too old");
        let lists = [cache.snapshot(&all, None, 0).items, initial];
        assert_eq!(cache.get(&key(1000)).as_ref().map(Arc::strong_count), Some(1), "no list holds it unpacked");
        cache.apply(vec![RawChange { key: key(1000), revision: 4, value: None }]);
        let expected = Vec::from_iter(numbers.map(|n| object::with_revision(&pod(n), 3)));
        for items in lists {
            assert_eq!(items.sum_by(|entry| entry.body.len()), expected.concat().len());
            assert!(Vec::from_iter(items.map(|entry| entry.body.clone())) == expected);
        }
    }
}
