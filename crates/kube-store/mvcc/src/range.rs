//! Reading a range of keys at one revision.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::kv::{KeyRange, KeyValue};
use crate::record::{HasFields, StoredVersion, VersionFields};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    #[default]
    None,
    Ascend,
    Descend,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// Filters on the create and mod revisions. 0 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Bounds {
    pub min_mod: i64,
    pub max_mod: i64,
    pub min_create: i64,
    pub max_create: i64,
}

impl Bounds {
    fn contain(&self, kv: VersionFields<'_>) -> bool {
        let within = |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
        within(kv.mod_revision, self.min_mod, self.max_mod)
            && within(kv.create_revision, self.min_create, self.max_create)
    }
}

#[derive(Debug, Clone)]
pub struct Range {
    pub keys: KeyRange,
    /// The most keys to return. 0 means no limit.
    pub limit: usize,
    /// 0 means the latest revision.
    pub revision: i64,
    pub order: Order,
    pub target: SortTarget,
    pub bounds: Bounds,
    /// The caller needs no values. The result may still hold them, so the caller must omit them from its response.
    pub keys_only: bool,
    pub count_only: bool,
}

impl Range {
    /// Returns a read of these keys at the latest revision, without a limit or an order.
    pub fn of(keys: KeyRange) -> Range {
        Range {
            keys,
            limit: 0,
            revision: 0,
            order: Order::None,
            target: SortTarget::Key,
            bounds: Bounds::default(),
            keys_only: false,
            count_only: false,
        }
    }

    /// Returns how many versions must be collected before sorting and limiting. One more than the limit shows whether
    /// there are more.
    pub(crate) fn fetch_limit(&self) -> usize {
        let all = self.limit == 0 || self.order != Order::None || self.bounds != Bounds::default();
        if all { usize::MAX } else { self.limit + 1 }
    }

    /// Returns the sort that is needed, given that keys are collected in ascending order. As in etcd, a target other
    /// than the key without an order means ascending.
    fn effective_order(&self) -> Order {
        match (self.target, self.order) {
            (SortTarget::Key, Order::Ascend) => Order::None,
            (SortTarget::Key, order) => order,
            (_, Order::None) => Order::Ascend,
            (_, order) => order,
        }
    }

    fn compare(&self, a: VersionFields<'_>, b: VersionFields<'_>) -> Ordering {
        match self.target {
            SortTarget::Key => a.key.cmp(b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(b.value),
        }
    }
}

/// The versions that a range request found, before they are sorted and decompressed.
#[derive(Debug)]
pub struct Selection<'a> {
    pub(crate) range: &'a Range,
    pub(crate) records: Vec<StoredVersion>,
    pub(crate) count: usize,
    pub(crate) revision: i64,
}

impl Selection<'_> {
    /// Applies the request's bounds, order and limit, and decompresses the result. This needs no access to the store.
    pub fn into_result(mut self) -> RangeResult {
        let records = std::mem::take(&mut self.records);
        match self.range.target {
            SortTarget::Value => self.sort_and_limit(records.iter().map(StoredVersion::load).collect(), Arc::clone),
            _ if self.range.keys_only => self.sort_and_limit(records, StoredVersion::load_ignoring_value),
            _ => self.sort_and_limit(records, StoredVersion::load),
        }
    }

    fn sort_and_limit<R: HasFields>(&self, mut kvs: Vec<R>, load: fn(&R) -> Arc<KeyValue>) -> RangeResult {
        let Selection { range, count, revision, .. } = *self;
        kvs.retain(|kv| range.bounds.contain(kv.fields()));
        match range.effective_order() {
            Order::None => {}
            Order::Ascend => kvs.sort_by(|a, b| range.compare(a.fields(), b.fields())),
            Order::Descend => kvs.sort_by(|a, b| range.compare(b.fields(), a.fields())),
        }
        let more = range.limit > 0 && kvs.len() > range.limit;
        if more {
            kvs.truncate(range.limit);
        }
        RangeResult { kvs: kvs.iter().map(load).collect(), more, keys_only: range.keys_only, count, revision }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RangeResult {
    pub kvs: Vec<Arc<KeyValue>>,
    pub more: bool,
    pub keys_only: bool,
    /// The number of keys in the range, ignoring the limit and the bounds.
    pub count: usize,
    /// The store's revision at the time of reading.
    pub revision: i64,
}
