//! Queues Events in lanes. All Events about one object share a lane, and one task writes each lane.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{Action, Type};

const MAX_BYTES: usize = 32 << 20;
/// Further room that only Warning events can take.
const WARNING_RESERVE_BYTES: usize = 4 << 20;
/// The number of lanes in a namespace, which bounds its concurrent writes.
const LANES_PER_NAMESPACE: u64 = 64;
/// The approximate size of a lane's task while it waits.
const LANE_BYTES: usize = 1024;

pub(super) struct QueuedEvent {
    /// [`EventDetails`] as JSON, in one allocation instead of a dozen.
    details: Box<[u8]>,
    pub kind: Type,
    pub action: Option<&'static str>,
    pub at: Timestamp,
    pub since: Instant,
}

pub(super) struct EventDetails {
    pub about: ObjectReference,
    pub related: Option<ObjectReference>,
    pub reason: String,
    pub message: String,
}

impl QueuedEvent {
    pub fn new(about: &ObjectReference, kind: Type, reason: &str, message: &str, action: Option<&Action>) -> Self {
        let related = action.and_then(|action| action.related.as_ref());
        let details = serde_json::to_vec(&(about, related, reason, message)).expect("strings encode").into();
        Self { details, kind, action: action.map(|action| action.action), at: Timestamp::now(), since: Instant::now() }
    }

    pub fn details(&self) -> EventDetails {
        let (about, related, reason, message) = serde_json::from_slice(&self.details).expect("encoded by `new`");
        EventDetails { about, related, reason, message }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.details.len()
    }
}

/// The state that the lanes of one namespace share.
#[derive(Default)]
pub(super) struct NamespaceWriteLocks {
    pub name: String,
    /// Allows one write even while other namespaces hold all shared slots.
    pub own_slot: Mutex<()>,
    /// Held by the one lane that is retrying, so that an outage does not multiply requests.
    pub retrying: Mutex<()>,
}

pub(super) struct Lane {
    pub namespace: Arc<NamespaceWriteLocks>,
    number: u64,
}

#[derive(Debug)]
pub(super) struct BacklogFull;

/// The queue of Events of each writer task. An entry exists for exactly as long as its task runs.
type Lanes = BTreeMap<u64, VecDeque<QueuedEvent>>;

#[derive(Default)]
pub(super) struct Backlog {
    namespaces: BTreeMap<String, (Arc<NamespaceWriteLocks>, Lanes)>,
    /// The size of the queued Events, including those that are being written.
    bytes: usize,
}

impl Backlog {
    /// Queues an Event. Returns its lane if that needs a new task.
    pub fn push(&mut self, about: &ObjectReference, event: QueuedEvent) -> Result<Option<Lane>, BacklogFull> {
        let reserve = if event.kind == Type::Warning { WARNING_RESERVE_BYTES } else { 0 };
        if self.bytes + event.bytes() > MAX_BYTES + reserve {
            return Err(BacklogFull);
        }
        self.bytes += event.bytes();
        let name = about.namespace.as_deref().filter(|name| !name.is_empty()).unwrap_or("default");
        let new = || {
            (Arc::new(NamespaceWriteLocks { name: name.to_owned(), ..NamespaceWriteLocks::default() }), Lanes::new())
        };
        let (namespace, lanes) = self.namespaces.entry(name.to_owned()).or_insert_with(new);
        let number = BuildHasherDefault::<DefaultHasher>::new().hash_one(&about.name) % LANES_PER_NAMESPACE;
        match lanes.entry(number) {
            Entry::Occupied(lane) => {
                lane.into_mut().push_back(event);
                Ok(None)
            }
            Entry::Vacant(lane) => {
                lane.insert([event].into());
                self.bytes += LANE_BYTES;
                Ok(Some(Lane { namespace: namespace.clone(), number }))
            }
        }
    }

    /// Frees the room of the lane's `previous` Event and returns the next one. After `None`, the lane's task must exit.
    pub fn next(&mut self, lane: &Lane, previous: Option<&QueuedEvent>) -> Option<QueuedEvent> {
        self.bytes -= previous.map_or(0, QueuedEvent::bytes);
        let (_, lanes) = self.namespaces.get_mut(&lane.namespace.name)?;
        let next = lanes.get_mut(&lane.number)?.pop_front();
        if next.is_none() {
            lanes.remove(&lane.number);
            self.bytes -= LANE_BYTES;
            if lanes.is_empty() {
                self.namespaces.remove(&lane.namespace.name);
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_normal_events_leaves_room_for_warnings() {
        let (mut backlog, about) = (Backlog::default(), ObjectReference::default());
        let event = |kind| QueuedEvent {
            details: vec![0; MAX_BYTES / 32].into(),
            ..QueuedEvent::new(&about, kind, "", "", None)
        };
        let lane = backlog.push(&about, event(Type::Normal)).expect("empty").expect("a new lane");
        let accepted = [Type::Normal, Type::Warning]
            .map(|kind| (0..40).filter(|_| backlog.push(&about, event(kind)).is_ok()).count());
        assert_eq!(accepted, [30, 4]);
        let mut previous = None;
        while let Some(next) = backlog.next(&lane, previous.as_ref()) {
            previous = Some(next);
        }
        assert_eq!((backlog.bytes, backlog.namespaces.len()), (0, 0));
    }
}
