//! Remembers how many keys follow a page, so that a paged list counts its range once instead of once per page.
//!
//! The keys of a range at a committed revision never change, so an entry never becomes wrong.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use crate::kv::KeyRange;

const MAX_CACHED_LISTS: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct RemainingKeyCounts(Mutex<VecDeque<(i64, KeyRange, usize)>>);

impl RemainingKeyCounts {
    /// Records that `count` of `keys` are greater than `last` at `revision`.
    pub fn insert(&self, revision: i64, keys: &KeyRange, last: &[u8], count: usize) {
        let start = Bytes::from([last, &[0]].concat());
        let rest = match keys {
            KeyRange::Single(_) => return,
            KeyRange::Between(_, end) => KeyRange::Between(start, Bytes::copy_from_slice(end)),
            KeyRange::From(_) => KeyRange::From(start),
        };
        let mut lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lists.truncate(MAX_CACHED_LISTS - 1);
        lists.push_front((revision, rest, count));
    }

    /// Removes and returns the number of `keys` at `revision`, if it is known.
    pub fn take(&self, revision: i64, keys: &KeyRange) -> Option<usize> {
        let mut lists = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = lists.iter().position(|(at, rest, _)| *at == revision && rest == keys)?;
        lists.remove(found).map(|(_, _, count)| count)
    }
}
