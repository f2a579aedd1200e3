//! A watch event in the ring buffer. Those about Event objects or large objects share the cache's compressed copies.

use std::sync::Arc;

use apiserver_model::catalog::Kind;
use apiserver_model::object::{self, EventType};

use super::summary::{EvictedSummary, ValueHash};
use crate::cache::Event;
use crate::cache::slot::Slot;

#[derive(Clone)]
pub(in crate::cache) enum Record {
    Plain(Arc<Event>),
    /// A compressed event. A recent one is also kept uncompressed, so that up-to-date watchers can share it.
    Packed(Arc<PackedEvent>, Option<Arc<Event>>),
}

pub(in crate::cache) struct PackedEvent {
    event_type: EventType,
    revision: u64,
    weight: usize,
    /// The object after the change, or before a deletion.
    object: Slot,
    previous: Option<Slot>,
    /// Hashes of a large object's selectable values. For Events, they would be as large as the compressed object.
    values: Option<Box<[ValueHash]>>,
}

impl Record {
    pub fn new_packed(event: Arc<Event>, object: Slot, previous: Option<Slot>) -> Self {
        let (event_type, revision, weight) = (event.event_type, event.revision, event.retained_bytes());
        let is_large = object.is_large() || previous.as_ref().is_some_and(Slot::is_large);
        let values = is_large.then(|| ValueHash::of_event(&event).collect());
        Self::Packed(Arc::new(PackedEvent { event_type, revision, weight, object, previous, values }), Some(event))
    }

    pub fn is_large(&self) -> bool {
        matches!(self, Self::Packed(packed, _) if packed.values.is_some())
    }

    pub fn drop_uncompressed(&mut self) {
        if let Self::Packed(_, recent) = self {
            *recent = None;
        }
    }

    /// Adds the event to the summary of evicted events, or starts one at `floor`. Returns `None` if it would have to be
    /// decoded for that.
    pub(super) fn add_to_evicted_summary(&self, evicted: Option<EvictedSummary>, floor: u64) -> Option<EvictedSummary> {
        let values = match self {
            Self::Plain(event) => &Vec::from_iter(ValueHash::of_event(event)),
            Self::Packed(packed, _) => packed.values.as_deref()?,
        };
        let mut evicted = evicted.unwrap_or_else(|| EvictedSummary::new(floor));
        evicted.record_values(self.revision(), values.iter().copied());
        Some(evicted)
    }

    pub fn revision(&self) -> u64 {
        match self {
            Self::Plain(event) => event.revision,
            Self::Packed(packed, _) => packed.revision,
        }
    }

    pub fn event_type(&self) -> EventType {
        match self {
            Self::Plain(event) => event.event_type,
            Self::Packed(packed, _) => packed.event_type,
        }
    }

    pub fn key(&self) -> &str {
        match self {
            Self::Plain(event) => &event.entry.key,
            Self::Packed(packed, _) => packed.object.key(),
        }
    }

    pub fn uncompressed_bytes(&self) -> usize {
        match self {
            Self::Plain(event) => event.retained_bytes(),
            Self::Packed(packed, _) => packed.weight,
        }
    }

    pub fn previous(&self) -> Option<Slot> {
        match self {
            Self::Plain(event) => event.previous.clone().map(Slot::Decoded),
            Self::Packed(packed, _) => packed.previous.clone(),
        }
    }

    pub fn into_event(self, kind: &Kind) -> Arc<Event> {
        let packed = match self {
            Self::Plain(event) | Self::Packed(_, Some(event)) => return event,
            Self::Packed(packed, None) => packed,
        };
        let entry = packed.object.entry(kind);
        if packed.event_type == EventType::Deleted {
            return Arc::new(Event::deleted(entry, packed.revision));
        }
        let previous = packed.previous.as_ref().map(|slot| slot.entry(kind));
        let frame = object::frame_from_served(packed.event_type, &entry.body);
        Arc::new(Event::new(packed.event_type, entry, previous, packed.revision, frame))
    }
}
