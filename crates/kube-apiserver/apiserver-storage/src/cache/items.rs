//! The objects of a list. In a long one, compressed objects are unpacked one at a time, while they are sent.

use std::sync::Arc;

use apiserver_model::blocking;
use apiserver_model::catalog::Kind;

use super::Entry;
use super::slot::{self, Detail, Slot};

/// A list of up to this many objects is unpacked up front, so that two-pass encoders do not unpack each object twice.
pub(super) const MAX_UNPACKED: usize = 500;
/// Decoding more Events than this would delay the other requests of a runtime thread.
pub(super) const MAX_DECODED_INLINE: usize = 100;

/// The most large Helm releases or CRDs that are decoded on a runtime thread.
const MAX_LARGE_INLINE: usize = 10;

/// One version of a cached object, which stays compressed if it is.
#[derive(Clone)]
pub struct CachedObjectRef {
    slot: Slot,
    /// The kind, which is needed to unpack the object. It is set only if the object is compressed.
    packed_kind: Option<Arc<Kind>>,
}

impl CachedObjectRef {
    pub(super) fn new(kind: &Arc<Kind>, slot: Slot) -> Self {
        Self { packed_kind: matches!(slot, Slot::Packed(_)).then(|| kind.clone()), slot }
    }

    /// Returns `namespace/name`, or the name alone.
    pub fn key(&self) -> &str {
        self.slot.key()
    }

    pub fn revision(&self) -> u64 {
        self.slot.revision()
    }

    /// Returns the object, unpacking it if necessary.
    pub fn entry(&self) -> Arc<Entry> {
        match &self.slot {
            Slot::Decoded(entry) => entry.clone(),
            Slot::Packed(_) => self.slot.entry(self.packed_kind.as_ref().expect("set for a compressed object")),
        }
    }
}

impl From<Arc<Entry>> for CachedObjectRef {
    fn from(entry: Arc<Entry>) -> Self {
        Self { slot: Slot::Decoded(entry), packed_kind: None }
    }
}

/// An iterator over listed objects. Later changes of the cache do not affect it.
#[derive(Clone, Default)]
pub struct Items {
    slots: std::vec::IntoIter<Slot>,
    /// The kind, which is needed to unpack objects. It is set only if any of them is compressed.
    packed_kind: Option<Arc<Kind>>,
    detail: Detail,
}

impl Items {
    pub(super) fn new(kind: &Arc<Kind>, slots: Vec<Slot>) -> Self {
        let packed = slots.iter().filter(|slot| matches!(slot, Slot::Packed(_))).count();
        let is_short = (1..=MAX_UNPACKED).contains(&packed) && (packed == 1 || !slots.iter().any(Slot::is_large));
        let items =
            Self { slots: slots.into_iter(), packed_kind: (packed > 0).then(|| kind.clone()), detail: Detail::Whole };
        if is_short { items.into_vec().into() } else { items }
    }

    /// Lets the objects lack everything beyond `detail`, so that large ones stay compressed.
    #[must_use]
    pub fn with_detail(self, detail: Detail) -> Self {
        Self { detail, ..self }
    }

    /// Returns whether each pass over the objects has to unpack them.
    pub fn is_packed(&self) -> bool {
        self.packed_kind.is_some()
    }

    /// Returns the sum of `measure` over the remaining objects, without consuming them.
    pub fn sum_by(&self, measure: impl Fn(&Entry) -> usize) -> usize {
        let sizes = self.slots.as_slice().iter().map(|slot| match slot {
            Slot::Decoded(entry) => measure(entry),
            Slot::Packed(_) => measure(&self.unpack(slot)),
        });
        sizes.sum()
    }

    /// Unpacks all objects.
    pub fn into_vec(self) -> Vec<Arc<Entry>> {
        let inline = |kind: &Kind| if slot::is_events(kind) { MAX_DECODED_INLINE } else { MAX_UNPACKED };
        let large = || self.slots.as_slice().iter().filter(|slot| slot.is_large()).count();
        let is_slow =
            self.packed_kind.as_ref().is_some_and(|kind| self.len() > inline(kind) || large() > MAX_LARGE_INLINE);
        if is_slow { blocking::run_blocking(|| self.collect()) } else { self.collect() }
    }

    fn unpack(&self, slot: &Slot) -> Arc<Entry> {
        slot.entry_with(self.packed_kind.as_ref().expect("set for compressed objects"), self.detail)
    }
}

impl From<Vec<Arc<Entry>>> for Items {
    fn from(entries: Vec<Arc<Entry>>) -> Self {
        Self { slots: Vec::from_iter(entries.into_iter().map(Slot::Decoded)).into_iter(), ..Self::default() }
    }
}

impl Iterator for Items {
    type Item = Arc<Entry>;

    fn next(&mut self) -> Option<Arc<Entry>> {
        Some(match self.slots.next()? {
            Slot::Decoded(entry) => entry,
            packed @ Slot::Packed(_) => self.unpack(&packed),
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.slots.size_hint()
    }
}

impl ExactSizeIterator for Items {}
