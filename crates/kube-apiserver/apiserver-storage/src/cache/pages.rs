//! Pages of a list, at any revision that the ring reaches back to.
//!
//! The objects at revision N are the current ones that were written by N, plus those written by N that a later event
//! replaced or deleted. So later pages of a list need not read the store, even for a busy resource.

use std::borrow::Cow;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use apiserver_model::blocking;
use apiserver_model::catalog::Kind;
use apiserver_model::object::EventType;
use parking_lot::RwLockReadGuard;

use super::items::{Items, MAX_DECODED_INLINE, MAX_UNPACKED};
use super::ring::Record;
use super::slot::{self, FieldFilter, Slot};
use super::{Selection, State};

/// One page of a list. Its objects may still be compressed.
pub struct Snapshot {
    pub items: Items,
    /// The items reflect all changes of this resource up to this revision.
    pub revision: u64,
    /// The key after which the next page begins.
    pub next_after: Option<String>,
    pub remaining: Option<u64>,
}

type Keys<'a> = (Bound<&'a str>, Bound<&'a str>);

/// Returns the selected objects at a revision that the ring still covers: in key order after `after`, and at most
/// `limit` (0: all). Long selectors and decoding run without the lock, because a blocked writer stalls all caches.
pub(super) fn read_page(
    kind: &Arc<Kind>,
    state: RwLockReadGuard<'_, State>,
    selection: &Selection,
    after: Option<&str>,
    limit: usize,
    revision: u64,
) -> Snapshot {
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
    // Fetch one extra object, to find out whether another page follows.
    let wanted = limit.saturating_add(1);
    let needs_decoding = !selection.has_no_selectors() && (selection.is_long || slot::is_events(kind));
    let mut slots: Vec<Slot> = if needs_decoding {
        let filter = FieldFilter::new(selection);
        state.objects_at(selection, keys, revision).filter(|slot| filter.may_match(slot)).map(Cow::into_owned).collect()
    } else {
        let matches = |slot: &Slot| slot.matches(selection).unwrap_or_else(|| selection.may_select(slot.key()));
        let found = state.objects_at(selection, keys, revision).filter(|slot| matches(slot));
        found.take(wanted).map(Cow::into_owned).collect()
    };
    let remaining =
        (slots.len() > limit && selection.has_no_selectors()).then(|| (state.count_at(keys, revision) - limit) as u64);
    drop(state);
    if needs_decoding {
        let is_slow = selection.is_long || slots.len() > MAX_DECODED_INLINE;
        let work = || filter_by_decoding(kind, &slots, selection, wanted);
        slots = if is_slow { blocking::run_blocking(work) } else { work() };
    }
    let next_after = (slots.len() > limit).then(|| slots[limit - 1].key().to_owned());
    slots.truncate(limit);
    Snapshot { items: Items::new(kind, slots), revision, next_after, remaining }
}

/// Returns up to `limit` candidates that match once they are decoded. Only the first ones stay decoded.
fn filter_by_decoding(kind: &Kind, candidates: &[Slot], selection: &Selection, limit: usize) -> Vec<Slot> {
    let found = candidates.iter().filter_map(|slot| Some((slot, slot.entry_if(kind, |it| selection.matches(it))?)));
    let numbered = found.take(limit).enumerate();
    numbered.map(|(n, (slot, entry))| if n < MAX_UNPACKED { Slot::Decoded(entry) } else { slot.clone() }).collect()
}

impl State {
    /// Returns the objects at `revision`: all that the selection matches, and possibly others.
    fn objects_at(&self, selection: &Selection, keys: Keys<'_>, revision: u64) -> impl Iterator<Item = Cow<'_, Slot>> {
        let replaced = self.ring.after(revision).filter(|e| within(keys, e.key())).filter_map(Record::previous);
        let mut replaced: Vec<Slot> = replaced.filter(|slot| slot.revision() <= revision).collect();
        replaced.sort_unstable();
        let mut replaced = replaced.into_iter().peekable();
        let today = self.by_node.candidates(selection).unwrap_or(&self.objects).range::<str, _>(keys);
        let mut kept = today.filter(move |slot| slot.revision() <= revision).peekable();
        std::iter::from_fn(move || {
            match replaced.next_if(|old| kept.peek().is_none_or(|next| old.key() < next.key())) {
                Some(old) => Some(Cow::Owned(old)),
                None => kept.next().map(Cow::Borrowed),
            }
        })
    }

    /// Counts the objects at `revision` without reading unchanged ones, which would dominate the cost of a page.
    fn count_at(&self, keys: Keys<'_>, revision: u64) -> usize {
        let since = |event_type| {
            self.ring.after(revision).filter(|e| e.event_type() == event_type && within(keys, e.key())).count()
        };
        self.objects.range::<str, _>(keys).count() + since(EventType::Deleted) - since(EventType::Added)
    }
}

fn within(keys: Keys<'_>, key: &str) -> bool {
    RangeBounds::<str>::contains(&keys, key)
}
