//! The replicated key space, which combines the index, the history and the leases.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use packed::Packer;

use crate::error::Error;
use crate::history::{History, UNCOMPRESSED_EVENT_BYTES};
use crate::key_index::KeyIndex;
use crate::kv::{KeyRange, KeyValue, Revision};
use crate::lease::{LEASE_BYTES, Leases};
use crate::page_counts::RemainingKeyCounts;
use crate::range::{Range, RangeResult, Selection};
use crate::record::{HasFields as _, StoredEvent, StoredVersion};

/// The size of a version in addition to its key and value, for its entries in the index, history and checkpoint.
const VERSION_OVERHEAD_BYTES: usize = 256;

#[derive(Debug, Clone, Default)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: i64,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PutResult {
    pub prev_kv: Option<Arc<KeyValue>>,
    pub revision: i64,
}

#[derive(Debug, Clone)]
pub struct DeleteRange {
    pub keys: KeyRange,
    pub prev_kv: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeleteResult {
    pub deleted: usize,
    pub prev_kvs: Vec<Arc<KeyValue>>,
    pub revision: i64,
}

/// The versions that the next checkpoint must write and remove.
#[derive(Debug, Default)]
pub struct UnsavedChanges {
    pub written: Vec<(Revision, StoredVersion)>,
    pub removed: Vec<Revision>,
    /// The total size of the written versions, including those that were compacted since.
    pub written_bytes: usize,
}

#[derive(Debug)]
pub struct Store {
    index: BTreeMap<Bytes, KeyIndex>,
    history: History,
    leases: Leases,
    revision: i64,
    compacted: i64,
    size_bytes: usize,
    live_keys: usize,
    changes: UnsavedChanges,
    /// The number of records that compactions removed from `changes`. They still count towards triggering a checkpoint.
    cancelled_changes: usize,
    packer: Option<Packer>,
    page_counts: RemainingKeyCounts,
}

impl Default for Store {
    /// An empty store is at revision 1, as etcd's is.
    fn default() -> Store {
        Store {
            index: BTreeMap::new(),
            history: History::default(),
            leases: Leases::default(),
            revision: 1,
            compacted: 0,
            size_bytes: 0,
            live_keys: 0,
            changes: UnsavedChanges::default(),
            cancelled_changes: 0,
            packer: None,
            page_counts: RemainingKeyCounts::default(),
        }
    }
}

impl Store {
    /// Creates an empty store that keeps Kubernetes objects compressed in memory. Sizes still count uncompressed bytes.
    pub fn compressed() -> Store {
        Store { packer: Some(Packer::default()), ..Store::default() }
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Reads and watches below this revision are refused; 0 if nothing was ever compacted.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    /// Returns the size of all versions and leases, as the storage quota counts it.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes + self.leases.len() * LEASE_BYTES
    }

    /// Returns the number of keys that are not deleted.
    pub fn live_keys(&self) -> usize {
        self.live_keys
    }

    pub fn range(&self, range: &Range) -> Result<RangeResult, Error> {
        self.select_range(range).map(Selection::into_result)
    }

    /// Like [`Store::range`], so that the caller can release its lock before values are decompressed.
    pub fn select_range<'a>(&self, range: &'a Range) -> Result<Selection<'a>, Error> {
        self.check_revision(range.revision)?;
        let continues = range.limit > 0 && range.revision > 0;
        let known = if continues { self.page_counts.take(range.revision, &range.keys) } else { None };
        let selection = self.collect_range(range, self.revision, known);
        if range.limit > 0 && selection.records.len() > range.limit {
            let at = if range.revision > 0 { range.revision } else { self.revision };
            let last = selection.records[range.limit - 1].fields().key;
            self.page_counts.insert(at, &range.keys, last, selection.count - range.limit);
        }
        Ok(selection)
    }

    pub(crate) fn check_revision(&self, revision: i64) -> Result<(), Error> {
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        if revision > 0 && revision < self.compacted {
            let compact_revision = self.compacted;
            return Err(Error::Compacted { compact_revision });
        }
        Ok(())
    }

    /// In a transaction, a negative revision does not mean the latest, and counts as compacted. As in etcd, -1 is
    /// accepted before the first compaction.
    pub(crate) fn check_txn_revision(&self, revision: i64) -> Result<(), Error> {
        let oldest = if self.compacted == 0 { -1 } else { self.compacted };
        if revision < 0 && revision < oldest {
            return Err(Error::Compacted { compact_revision: self.compacted });
        }
        self.check_revision(revision)
    }

    /// Finds the versions in a range. It walks the whole range to count the keys, unless their number is `known`.
    fn collect_range<'a>(&self, range: &'a Range, newest: i64, known: Option<usize>) -> Selection<'a> {
        let at = if range.revision > 0 { range.revision } else { newest };
        let limit = if range.count_only { 0 } else { range.fetch_limit() };
        let mut kvs = Vec::new();
        let mut count = 0;
        for (_, key) in self.index.range::<[u8], _>(range.keys.bounds()) {
            let found = if at == newest { key.current() } else { key.get(at) };
            let Some(kv) = found else { continue };
            count += 1;
            if kvs.len() < limit {
                kvs.push(kv.clone());
            } else if known.is_some() {
                break;
            }
        }
        Selection { range, records: kvs, count: known.unwrap_or(count), revision: newest }
    }

    /// Returns the current versions of a range, in key order.
    pub(crate) fn current_versions(&self, keys: &KeyRange) -> impl Iterator<Item = &StoredVersion> {
        self.index.range::<[u8], _>(keys.bounds()).filter_map(|(_, key)| key.current())
    }

    pub fn put(&mut self, put: Put) -> Result<PutResult, Error> {
        self.check_lease(&put)?;
        self.check_key_exists(&put)?;
        let mut write = self.begin_write();
        let result = write.put(put);
        write.commit();
        Ok(result)
    }

    /// As in etcd, a transaction checks the key before the lease, and [`Store::put`] the lease before the key.
    pub(crate) fn check_txn_put(&self, put: &Put) -> Result<(), Error> {
        self.check_key_exists(put)?;
        self.check_lease(put)
    }

    fn check_lease(&self, put: &Put) -> Result<(), Error> {
        let known = put.lease == 0 || self.leases.get(put.lease).is_some();
        if known { Ok(()) } else { Err(Error::LeaseNotFound) }
    }

    /// `ignore_value` and `ignore_lease` require that the key exists.
    fn check_key_exists(&self, put: &Put) -> Result<(), Error> {
        let needs_key = put.ignore_value || put.ignore_lease;
        if needs_key && self.index.get(&put.key).and_then(KeyIndex::current).is_none() {
            Err(Error::KeyNotFound)
        } else {
            Ok(())
        }
    }

    pub fn delete_range(&mut self, delete: &DeleteRange) -> DeleteResult {
        let mut write = self.begin_write();
        let result = write.delete_range(delete);
        write.commit();
        result
    }

    pub fn grant_lease(&mut self, id: i64, ttl_seconds: i64) -> Result<(), Error> {
        self.leases.grant(id, ttl_seconds)
    }

    /// Revokes a lease and deletes its keys, in one transaction.
    pub fn revoke_lease(&mut self, id: i64) -> Result<(), Error> {
        let lease = self.leases.remove(id).ok_or(Error::LeaseNotFound)?;
        let mut write = self.begin_write();
        for key in lease.keys {
            write.delete(key);
        }
        write.commit();
        Ok(())
    }

    /// Drops the history before `at`. The cost depends on the writes since the last compaction and not on the number of
    /// keys, because only changed keys have versions to drop.
    pub fn compact(&mut self, at: i64) -> Result<(), Error> {
        if at <= self.compacted {
            let compact_revision = self.compacted;
            return Err(Error::Compacted { compact_revision });
        }
        if at > self.revision {
            return Err(Error::FutureRevision);
        }
        self.compacted = at;
        let known_removals = self.changes.removed.len();
        for key in self.history.compact(at) {
            self.compact_key(&key, at);
        }
        self.drop_compacted_unsaved(known_removals);
        self.packer.iter_mut().for_each(Packer::forget_unused);
        Ok(())
    }

    /// Raises the revision to at least `revision`, and compacts all history, so that skipped revisions are refused.
    pub fn bump_revision(&mut self, revision: i64) -> Result<(), Error> {
        self.revision = revision.max(self.revision + 1);
        self.compact(self.revision)
    }

    /// Frees the versions that were compacted before a checkpoint saved them. It looks at the removals from `start` on.
    fn drop_compacted_unsaved(&mut self, start: usize) {
        let UnsavedChanges { written, removed, .. } = &mut self.changes;
        let Some(&(first, _)) = written.first() else { return };
        let mut unsaved: Vec<Revision> = removed.extract_if(start.., |revision| *revision >= first).collect();
        if !unsaved.is_empty() {
            unsaved.sort_unstable();
            written.retain(|(revision, _)| unsaved.binary_search(revision).is_err());
            self.cancelled_changes += 2 * unsaved.len();
        }
    }

    fn compact_key(&mut self, key: &Bytes, at: i64) {
        let Some(index) = self.index.get_mut(key) else {
            return;
        };
        index.compact(at, |revision, kv| {
            self.size_bytes -= quota_bytes(&kv);
            self.changes.removed.push(revision);
        });
        if index.is_empty() {
            self.index.remove(key);
        }
    }

    pub(crate) fn begin_write(&mut self) -> WriteTxn<'_> {
        WriteTxn { main: self.revision + 1, events: Vec::new(), store: self }
    }

    /// Returns the changes since the last call, for a checkpoint. Versions that were written and compacted in between
    /// are omitted.
    pub fn take_unsaved(&mut self) -> UnsavedChanges {
        self.cancelled_changes = 0;
        self.changes.removed.sort_unstable();
        std::mem::take(&mut self.changes)
    }

    /// Returns an upper bound of the number of records in the next [`Store::take_unsaved`].
    pub fn unsaved_record_count(&self) -> usize {
        self.changes.written.len() + self.changes.removed.len() + self.cancelled_changes
    }

    /// Returns the size of the versions written since the last checkpoint.
    pub fn unsaved_bytes(&self) -> usize {
        self.changes.written_bytes
    }

    /// Returns all uncompacted versions of all keys, in revision order.
    pub fn records(&self) -> Vec<(Revision, Arc<KeyValue>)> {
        self.snapshot().iter().map(|(at, record)| (*at, record.load())).collect()
    }

    /// Like [`Store::records`], but leaves it to the caller to decompress one value at a time.
    pub fn snapshot(&self) -> Vec<(Revision, StoredVersion)> {
        let versions = self.index.values().flat_map(KeyIndex::versions);
        let mut records: Vec<_> = versions.map(|(rev, kv)| (rev, kv.clone())).collect();
        records.sort_unstable_by_key(|(revision, _)| *revision);
        records
    }

    /// Fills this empty store with what [`Store::records`] and [`Store::take_unsaved`] returned. Records must come in
    /// revision order.
    pub fn restore(
        self,
        revision: i64,
        compacted: i64,
        leases: impl IntoIterator<Item = (i64, i64)>,
        records: impl IntoIterator<Item = (Revision, KeyValue)>,
    ) -> Result<Store, Error> {
        let mut packer = self.packer.is_some().then(Packer::default);
        let records = records.into_iter().map(|(at, kv)| (at, StoredVersion::new(kv, packer.as_mut())));
        self.restore_records(revision, compacted, leases, records)
    }

    /// Like [`Store::restore`], for records that a [`Compressor`](crate::Compressor) has prepared.
    pub fn restore_records(
        self,
        revision: i64,
        compacted: i64,
        leases: impl IntoIterator<Item = (i64, i64)>,
        records: impl IntoIterator<Item = (Revision, StoredVersion)>,
    ) -> Result<Store, Error> {
        let mut store = Store { revision: 0, ..self };
        for (id, ttl_seconds) in leases {
            store.leases.grant(id, ttl_seconds)?;
        }
        let mut events = Vec::new();
        // Collect the keys with versions below the compact revision. Only an etcd snapshot has any, because etcd may
        // save one in the middle of a compaction.
        let mut compactable = Vec::new();
        for (at, record) in records {
            assert!(at.main <= revision, "a record from after the checkpoint");
            if at.main != store.revision {
                store.close_transaction(&mut events, 0);
                store.revision = at.main;
            }
            let key = Bytes::copy_from_slice(record.fields().key);
            let (event, before) = store.insert_version(at, key, |key, _, _| record.with_shared_key(key));
            if at.main >= compacted {
                events.push(event);
            } else if before.is_some() || event.kv.fields().is_tombstone() {
                compactable.push(event.kv.fields().key.clone());
            }
        }
        store.close_transaction(&mut events, 0);
        store.revision = revision;
        if compacted > 0 {
            compactable.iter().for_each(|key| store.compact_key(key, compacted));
            store.compact(compacted)?;
            store.history.drop_compacted();
        }
        Ok(store)
    }

    fn close_transaction(&mut self, events: &mut Vec<StoredEvent>, recent_bytes: usize) {
        if events.is_empty() {
            return;
        }
        self.history.push(std::mem::take(events), if self.packer.is_some() { recent_bytes } else { usize::MAX });
    }

    /// Adds a version to the index and moves its key between leases. `next` builds it from the key that all versions
    /// share and from the current version. Returns the event and the replaced version. `key` may be kept, so it must
    /// not be a slice of a request.
    fn insert_version(
        &mut self,
        at: Revision,
        key: Bytes,
        next: impl FnOnce(Bytes, Option<&StoredVersion>, Option<&mut Packer>) -> StoredVersion,
    ) -> (StoredEvent, Option<StoredVersion>) {
        let entry = self.index.entry(key);
        let key = entry.key().clone();
        let index = entry.or_default();
        let prev = index.current().cloned();
        let record = next(key, prev.as_ref(), self.packer.as_mut());
        let kv = record.fields();
        // For a watcher, the previous version is the one from before the whole transaction. A newly created key has
        // none, even if the same transaction deleted it first.
        let seen = match () {
            () if kv.create_revision == at.main && !kv.is_tombstone() => None,
            () if index.changed_at(at.main) => index.get(at.main - 1).cloned(),
            () => prev.clone(),
        };
        index.push(at, record.clone());
        let before = prev.as_ref().map_or(0, |prev| prev.fields().lease);
        self.leases.reattach_key(kv.key, before, kv.lease);
        self.size_bytes += quota_bytes(&record);
        self.live_keys += usize::from(prev.is_none() && !kv.is_tombstone());
        self.live_keys -= usize::from(prev.is_some() && kv.is_tombstone());
        (StoredEvent { kv: record, prev: seen }, prev)
    }
}

fn total_bytes(kv: &StoredVersion) -> usize {
    kv.uncompressed_bytes() + VERSION_OVERHEAD_BYTES
}

/// Returns the size that a version counts against the quota.
///
/// Tombstones are free, so that deleting and compacting everything makes room, although the newest tombstones stay
/// until the next compaction. They are still bounded, because each follows a version that counts until it is compacted.
fn quota_bytes(kv: &StoredVersion) -> usize {
    if kv.fields().is_tombstone() { 0 } else { total_bytes(kv) }
}

/// A write transaction in progress. Its changes enter the index at once, so that its own reads see them, and enter the
/// history on [`WriteTxn::commit`].
pub(crate) struct WriteTxn<'a> {
    store: &'a mut Store,
    main: i64,
    events: Vec<StoredEvent>,
}

impl WriteTxn<'_> {
    /// Returns the revision that reads within this transaction see.
    pub(crate) fn visible_revision(&self) -> i64 {
        self.main - i64::from(self.events.is_empty())
    }

    pub(crate) fn range(&self, range: &Range) -> RangeResult {
        self.store.collect_range(range, self.visible_revision(), None).into_result()
    }

    pub(crate) fn put(&mut self, put: Put) -> PutResult {
        let main = self.main;
        let Put { key, value, lease, prev_kv, ignore_value, ignore_lease } = put;
        let prev = self.push_version(key, |key, kept| KeyValue {
            create_revision: kept.map_or(main, |kv| kv.fields().create_revision),
            mod_revision: main,
            version: kept.map_or(1, |kv| kv.fields().version + 1),
            value: match kept {
                Some(kv) if ignore_value => kv.load().value.clone(),
                _ => value,
            },
            lease: match kept {
                Some(kv) if ignore_lease => kv.fields().lease,
                _ => lease,
            },
            key,
        });
        PutResult { prev_kv: prev.filter(|_| prev_kv).map(|prev| prev.load()), revision: main }
    }

    pub(crate) fn delete_range(&mut self, delete: &DeleteRange) -> DeleteResult {
        let deleted: Vec<StoredVersion> = self.store.current_versions(&delete.keys).cloned().collect();
        for kv in &deleted {
            self.delete(kv.fields().key.clone());
        }
        DeleteResult {
            deleted: deleted.len(),
            revision: self.visible_revision(),
            prev_kvs: if delete.prev_kv { deleted.iter().map(StoredVersion::load).collect() } else { Vec::new() },
        }
    }

    /// Deletes a key that exists.
    fn delete(&mut self, key: Bytes) {
        let main = self.main;
        self.push_version(key, |key, _| KeyValue::tombstone(key, main));
    }

    /// Adds a version, and returns the one that it replaces.
    fn push_version(
        &mut self,
        key: Bytes,
        next: impl FnOnce(Bytes, Option<&StoredVersion>) -> KeyValue,
    ) -> Option<StoredVersion> {
        let sub = i64::try_from(self.events.len()).expect("fewer changes than i64 can count");
        let (at, key) = (Revision { main: self.main, sub }, Bytes::copy_from_slice(&key));
        let (event, prev) = self.store.insert_version(at, key, |key, prev, packer| {
            StoredVersion::new_after_previous(prev, next(key, prev), packer)
        });
        self.store.changes.written.push((at, event.kv.clone()));
        self.store.changes.written_bytes += total_bytes(&event.kv);
        self.events.push(event);
        prev
    }

    pub(crate) fn commit(mut self) {
        if self.events.is_empty() {
            return;
        }
        self.store.revision = self.main;
        self.store.close_transaction(&mut self.events, UNCOMPRESSED_EVENT_BYTES);
    }
}
