//! Encodings of a cached object other than JSON, each made when a client first requests it.
//!
//! Table rows are small and are always kept. Protobuf messages and other API versions are as large as the object, and
//! are kept only within a shared budget, so that one full list cannot grow the cache by half.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use api::table::Resource;
use bytes::Bytes;

pub const DEFAULT_BUDGET_MIB: u32 = 32;

/// The budget and its use, in bytes. They are global because memory is limited per process.
static BUDGET: AtomicUsize = AtomicUsize::new((DEFAULT_BUDGET_MIB as usize) << 20);
static USED: AtomicUsize = AtomicUsize::new(0);

pub fn set_budget_mib(mib: u32) {
    BUDGET.store((mib as usize) << 20, Ordering::Relaxed);
}

/// A reservation of bytes from the budget, released on drop.
#[derive(Debug)]
pub(super) struct Reservation(usize);

impl Reservation {
    pub fn take(bytes: usize) -> Option<Self> {
        let more = |spent| Some(spent + bytes).filter(|all| *all <= BUDGET.load(Ordering::Relaxed));
        USED.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok().map(|_| Self(bytes))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        USED.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// An object's protobuf or YAML encoding, cached if the budget allows.
#[derive(Debug, Default)]
pub(super) struct CachedEncoding {
    kept: OnceLock<Box<(Bytes, Reservation)>>,
    /// The length of the message, once it has been encoded. A protobuf list starts with its total length.
    length: AtomicU32,
}

impl CachedEncoding {
    pub fn get(&self, make: impl FnOnce() -> Vec<u8>) -> Bytes {
        if let Some(kept) = self.kept.get() {
            return kept.0.clone();
        }
        let made = Bytes::from(make().into_boxed_slice());
        self.length.store(u32::try_from(made.len()).unwrap_or_default(), Ordering::Relaxed);
        if let Some(share) = Reservation::take(made.len()) {
            self.kept.get_or_init(|| Box::new((made.clone(), share)));
        }
        made
    }

    pub fn length(&self, make: impl FnOnce() -> Vec<u8>) -> usize {
        match self.length.load(Ordering::Relaxed) {
            0 => self.get(make).len(),
            length => length as usize,
        }
    }
}

/// A value cached for the first resource row that requests it. A changed CRD gets new rows, which do not match it.
#[derive(Debug)]
pub(super) struct PerResourceCache<T>(OnceLock<Box<(Weak<Resource>, T)>>);

impl<T> Default for PerResourceCache<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T> PerResourceCache<T> {
    pub fn get(&self, row: &Arc<Resource>) -> Option<&T> {
        let (of, form) = &**self.0.get()?;
        (of.as_ptr() == Arc::as_ptr(row)).then_some(form)
    }

    pub(crate) fn set_if_empty(&self, row: &Arc<Resource>, form: T) {
        self.0.get_or_init(|| Box::new((Arc::downgrade(row), form)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_beyond_the_budget_keep_their_length() {
        // Other tests use some of the budget too.
        let large = || vec![7; BUDGET.load(Ordering::Relaxed) / 3 * 2];
        let never = || unreachable!("it was made before");
        let messages: [CachedEncoding; 2] = Default::default();
        messages.iter().for_each(|message| drop(message.get(large)));
        assert_eq!(messages[0].get(never).len(), messages[1].length(never));
        assert!(messages[1].kept.get().is_none());
        drop(messages);
        let later = CachedEncoding::default();
        assert!(later.get(large) == later.get(never), "what has gone makes room");
    }

    #[test]
    fn a_cached_encoding_belongs_to_one_row() {
        let row = api::table::Table::builtin().rows()[0].clone();
        let (changed, form) = (Arc::new((*row).clone()), PerResourceCache::default());
        form.set_if_empty(&row, 1);
        form.set_if_empty(&changed, 2);
        assert_eq!((form.get(&row), form.get(&changed)), (Some(&1), None));
    }
}
