//! The versions of one key, like etcd's `keyIndex`.
//!
//! A generation begins with the put that creates the key, and ends with the tombstone of its deletion. Tombstones
//! separate the generations, so all versions are in one list. Most keys have exactly one version, which needs no list.
//!
//! # Worked example
//!
//! `put k` at revision 2, `put k` at 4, `delete k` at 6, `put k` at 8, `delete k` at 10:
//!
//! ```text
//! generations:  { 2, 4, 6(t) }   { 8, 10(t) }
//! ```
//!
//! A read at a revision takes the last version that is not newer, and finds nothing if that is a tombstone. A read at 5
//! finds version 4, one at 7 nothing, and one at 9 version 8.
//!
//! `compact(c)` drops everything that no read at or after `c` can reach: each version that was superseded by `c`, and
//! tombstones older than `c`. A tombstone *at* `c` stays, because a watcher may still resume from `c`.
//!
//! ```text
//! compact(3):  { 2, 4, 6(t) }   { 8, 10(t) }     2 is what a read at 3 finds
//! compact(4):  { 4, 6(t) }      { 8, 10(t) }
//! compact(6):  { 6(t) }         { 8, 10(t) }     no read finds 6(t), but a watch can start at 6
//! compact(7):                   { 8, 10(t) }
//! compact(10):                  { 10(t) }
//! compact(11): the index is empty and the key forgotten
//! ```

use crate::kv::Revision;
use crate::record::{HasFields as _, StoredVersion};

/// The uncompacted versions of one key, oldest first. The store removes an index that a compaction has emptied.
#[derive(Debug, Default)]
pub struct KeyIndex {
    versions: Versions,
}

#[derive(Debug)]
enum Versions {
    One(Version),
    Many(Vec<Version>),
}

/// A version and its sub revision. Its main revision is the `mod_revision` of `kv`.
#[derive(Debug)]
struct Version {
    sub: i64,
    kv: StoredVersion,
}

impl Version {
    fn main_revision(&self) -> i64 {
        self.kv.fields().mod_revision
    }

    fn revision(&self) -> Revision {
        Revision { main: self.main_revision(), sub: self.sub }
    }
}

impl Default for Versions {
    fn default() -> Versions {
        Versions::Many(Vec::new())
    }
}

impl Versions {
    fn list(&self) -> &[Version] {
        match self {
            Versions::One(version) => std::slice::from_ref(version),
            Versions::Many(versions) => versions,
        }
    }

    /// Passes the versions to `change` as a `Vec`, and stores a single remaining version inline again.
    fn modify_as_vec(&mut self, change: impl FnOnce(&mut Vec<Version>)) {
        let mut list = match std::mem::take(self) {
            Versions::One(version) => vec![version],
            Versions::Many(versions) => versions,
        };
        change(&mut list);
        *self = match list.pop() {
            Some(only) if list.is_empty() => Versions::One(only),
            last => {
                list.extend(last);
                Versions::Many(list)
            }
        };
    }
}

impl KeyIndex {
    /// Appends a version, which must be newer than all others.
    pub fn push(&mut self, revision: Revision, kv: StoredVersion) {
        assert!(
            self.last().is_none_or(|last| last.revision() < revision),
            "a version must be newer than all before it"
        );
        assert_eq!(revision.main, kv.fields().mod_revision, "a version is written under its own revision");
        let version = Version { sub: revision.sub, kv };
        match self.versions.list() {
            // Store the first version inline, without allocating a list.
            [] => self.versions = Versions::One(version),
            _ => self.versions.modify_as_vec(|list| list.push(version)),
        }
    }

    fn last(&self) -> Option<&Version> {
        self.versions.list().last()
    }

    /// Returns whether the newest version has this main revision.
    pub fn changed_at(&self, main: i64) -> bool {
        self.last().is_some_and(|last| last.main_revision() == main)
    }

    /// Returns the current version, unless the key is deleted.
    pub fn current(&self) -> Option<&StoredVersion> {
        self.last().map(|v| &v.kv).filter(|kv| !kv.fields().is_tombstone())
    }

    /// Returns the version that was current at the main revision `at`.
    pub fn get(&self, at: i64) -> Option<&StoredVersion> {
        let versions = self.versions.list();
        let next = versions.partition_point(|v| v.main_revision() <= at);
        let found = &versions[next.checked_sub(1)?];
        (!found.kv.fields().is_tombstone()).then_some(&found.kv)
    }

    /// Removes the versions that no read or watch at or after `at` needs, and passes them to `dropped`.
    pub fn compact(&mut self, at: i64, mut dropped: impl FnMut(Revision, StoredVersion)) {
        let versions = self.versions.list();
        let not_newer = versions.partition_point(|v| v.main_revision() <= at);
        let Some(kept) = not_newer.checked_sub(1) else {
            return;
        };
        let watchable = |v: &Version| v.kv.fields().is_tombstone() && v.main_revision() == at;
        let is_dropped = versions[kept].kv.fields().is_tombstone() && !watchable(&versions[kept]);
        let end = kept + usize::from(is_dropped);
        if end == 0 {
            return;
        }
        self.versions.modify_as_vec(|list| {
            for v in list.extract_if(..end, |v| !watchable(v)) {
                dropped(v.revision(), v.kv);
            }
            list.shrink_to_fit();
        });
    }

    pub fn is_empty(&self) -> bool {
        self.versions.list().is_empty()
    }

    /// Returns every version, oldest first.
    pub fn versions(&self) -> impl Iterator<Item = (Revision, &StoredVersion)> {
        self.versions.list().iter().map(|v| (v.revision(), &v.kv))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::KeyValue;
    use bytes::Bytes;

    /// The worked example above.
    fn example() -> KeyIndex {
        let mut index = KeyIndex::default();
        for (main, version) in [(2, 1), (4, 2), (6, 0), (8, 1), (10, 0)] {
            let kv = KeyValue { key: Bytes::from_static(b"k"), mod_revision: main, version, ..KeyValue::default() };
            index.push(Revision { main, sub: 0 }, StoredVersion::new(kv, None));
        }
        index
    }

    fn shape(index: &KeyIndex) -> Vec<Vec<i64>> {
        let generations = index.versions.list().split_inclusive(|v| v.kv.fields().is_tombstone());
        generations.map(|g| g.iter().map(Version::main_revision).collect()).collect()
    }

    #[test]
    fn reads_between_generations() {
        let index = example();
        let found = |at| index.get(at).map(|kv| kv.fields().mod_revision);
        let expected = [None, Some(2), Some(2), Some(4), Some(4), None, None, Some(8)];
        for (at, expected) in (1..).zip(expected) {
            assert_eq!(found(at), expected, "at {at}");
        }
        assert_eq!(found(10), None);
    }

    #[test]
    fn compaction_of_the_worked_example() {
        let check = |at, expected: Vec<Vec<i64>>| {
            let mut index = example();
            index.compact(at, |_, _| {});
            assert_eq!(shape(&index), expected, "compact({at})");
        };
        check(3, vec![vec![2, 4, 6], vec![8, 10]]);
        check(4, vec![vec![4, 6], vec![8, 10]]);
        check(6, vec![vec![6], vec![8, 10]]);
        check(7, vec![vec![8, 10]]);
        check(10, vec![vec![10]]);
        check(11, vec![]);
    }
}
