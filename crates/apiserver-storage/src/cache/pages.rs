//! Pages of a list, as of any revision that the ring reaches back to.
//!
//! The objects of revision 10 are those of today that were written by then, and those written by then that a later event has
//! replaced or deleted. So the later pages of a list need not ask the store, however busy their resource is.

use std::borrow::Cow;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use apiserver_model::blocking;
use apiserver_model::catalog::Kind;
use apiserver_model::object::EventType;
use parking_lot::RwLockReadGuard;

use super::slot::{self, FieldFilter, Slot};
use super::{Entry, Selection, State};

/// One page of a list.
pub struct Listed {
    pub items: Vec<Arc<Entry>>,
    /// The items include all changes of this resource up to here.
    pub revision: u64,
    /// The key after which the next page begins.
    pub next_after: Option<String>,
    pub remaining: Option<u64>,
}

type Keys<'a> = (Bound<&'a str>, Bound<&'a str>);

/// Decoding more packed objects than this would delay the other requests of a runtime thread.
const DECODED_INLINE: usize = 100;

/// Returns the selected objects at a revision that is not below the ring's floor: in key order after `after`, and at most
/// `limit` (0: all). Long selectors and decoding run without the lock, because a blocked writer stalls all caches.
pub(super) fn read(
    kind: &Kind,
    state: RwLockReadGuard<'_, State>,
    selection: &Selection,
    after: Option<&str>,
    limit: usize,
    revision: u64,
) -> Listed {
    // A slash ends the namespace in a key, and `0` is the character after it.
    let (first, beyond) = (selection.key_prefix(), format!("{}0", selection.namespace));
    let keys = match after.filter(|after| *after >= first.as_str()) {
        None if first.is_empty() => (Bound::Unbounded, Bound::Unbounded),
        Some(after) if first.is_empty() => (Bound::Excluded(after), Bound::Unbounded),
        None => (Bound::Included(&*first), Bound::Excluded(&*beyond)),
        Some(after) if after < beyond.as_str() => (Bound::Excluded(after), Bound::Excluded(&*beyond)),
        Some(_) => (Bound::Included(&*beyond), Bound::Excluded(&*beyond)),
    };
    let only = selection.only_key().filter(|_| after.is_none());
    let keys = only.as_deref().map_or(keys, |key| (Bound::Included(key), Bound::Included(key)));
    let limit = if limit == 0 { usize::MAX } else { limit };
    let remaining =
        |has_more: bool| (has_more && selection.is_plain()).then(|| (state.count_at(keys, revision) - limit) as u64);
    if !selection.is_long && !slot::is_packed(kind) {
        let (items, next_after) = select(kind, state.objects_at(selection, keys, revision), selection, limit);
        return Listed { items, revision, remaining: remaining(next_after.is_some()), next_after };
    }
    let filter = FieldFilter::new(selection);
    let candidates: Vec<Slot> = state
        .objects_at(selection, keys, revision)
        .filter(|slot| filter.may_match(slot))
        .take(if selection.is_plain() { limit.saturating_add(1) } else { usize::MAX })
        .map(Cow::into_owned)
        .collect();
    let remaining = remaining(candidates.len() > limit);
    drop(state);
    let work = || select(kind, candidates.iter().map(Cow::Borrowed), selection, limit);
    let is_slow = selection.is_long || candidates.len() > DECODED_INLINE;
    let (items, next_after) = if is_slow { blocking::apart(work) } else { work() };
    Listed { items, revision, next_after, remaining }
}

/// With the last key, if there are more.
fn select<'a>(
    kind: &Kind,
    all: impl Iterator<Item = Cow<'a, Slot>>,
    selection: &Selection,
    limit: usize,
) -> (Vec<Arc<Entry>>, Option<String>) {
    let mut found = all.filter_map(|slot| slot.entry_if(kind, |entry| selection.matches(entry)));
    let items: Vec<_> = found.by_ref().take(limit).collect();
    let next_after = found.next().and(items.last()).map(|last| last.key.to_string());
    (items, next_after)
}

impl State {
    /// At least those that the selection takes.
    fn objects_at(&self, selection: &Selection, keys: Keys<'_>, revision: u64) -> impl Iterator<Item = Cow<'_, Slot>> {
        let was_there = move |entry: &&Arc<Entry>| entry.revision <= revision;
        let replaced = self.ring.after(revision).filter_map(|event| event.previous.as_ref()).filter(was_there);
        let mut replaced: Vec<_> = replaced.filter(|entry| within(keys, entry)).collect();
        replaced.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let mut replaced = replaced.into_iter().peekable();
        let today = self.by_node.among(selection).unwrap_or(&self.objects).range::<str, _>(keys);
        let mut kept = today.filter(move |slot| slot.revision() <= revision).peekable();
        std::iter::from_fn(move || {
            match replaced.next_if(|old| kept.peek().is_none_or(|next| &*old.key < next.key())) {
                Some(old) => Some(Cow::Owned(Slot::Decoded(old.clone()))),
                None => kept.next().map(Cow::Borrowed),
            }
        })
    }

    /// Without a look at any object that has not changed: that would be most of what a page costs.
    fn count_at(&self, keys: Keys<'_>, revision: u64) -> usize {
        let since = |event_type| {
            self.ring.after(revision).filter(|e| e.event_type == event_type && within(keys, &e.entry)).count()
        };
        self.objects.range::<str, _>(keys).count() + since(EventType::Deleted) - since(EventType::Added)
    }
}

fn within(keys: Keys<'_>, entry: &Entry) -> bool {
    RangeBounds::<str>::contains(&keys, &*entry.key)
}
