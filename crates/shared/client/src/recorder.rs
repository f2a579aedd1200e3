//! Records Events in the background.
//!
//! Events about one object are written in order, and those about different objects concurrently. A repeated Event
//! raises the count of the first, and many that differ only in their message are combined. Writes are retried while the
//! API server is unreachable or overloaded.

mod backlog;
mod pending;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::{Arc, LazyLock};

use k8s_openapi::api::core::v1::{EventSource, ObjectReference};
use kube::{Client, Resource};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use self::backlog::{Backlog, Lane, QueuedEvent};
use self::pending::PendingEventCount;
use self::writer::Writer;
use crate::metrics::count_dropped_events;

/// The unwritten Events of all recorders, including those that were dropped at the end of a leader's term.
static PENDING: LazyLock<PendingEventCount> = LazyLock::new(PendingEventCount::default);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    Normal,
    Warning,
}

impl Type {
    fn name(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// The additional fields of an `events.k8s.io` Event: the action, and a related object.
#[derive(Clone, Debug)]
pub struct Action {
    pub action: &'static str,
    pub related: Option<ObjectReference>,
}

/// Records Events. Cheap to clone, and must be created in a tokio runtime. Queued Events are still written after it is
/// dropped.
#[derive(Clone)]
pub struct Recorder {
    shared: Arc<Shared>,
}

struct Shared {
    writer: Writer,
    backlog: Mutex<Backlog>,
    pending: PendingEventCount,
    runtime: Handle,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").finish_non_exhaustive()
    }
}

impl Recorder {
    /// `component` is the daemon's name, and `host` is its node, if it runs on one. Events with an [`Action`] need a
    /// host.
    pub fn new(client: Client, component: &str, host: Option<&str>) -> Self {
        let source = EventSource { component: Some(component.to_owned()), host: host.map(ToOwned::to_owned) };
        Self::with_pending(Writer::new(client, source), PENDING.clone())
    }

    fn with_pending(writer: Writer, pending: PendingEventCount) -> Self {
        Self { shared: Arc::new(Shared { writer, backlog: Mutex::default(), pending, runtime: Handle::current() }) }
    }

    pub fn event(&self, about: &ObjectReference, kind: Type, reason: &str, message: impl Into<String>) {
        self.event_with_action(about, kind, reason, message.into(), None);
    }

    pub fn event_with_action(
        &self,
        about: &ObjectReference,
        kind: Type,
        reason: &str,
        message: String,
        action: Option<Action>,
    ) {
        let event = QueuedEvent::new(about, kind, reason, &message, action.as_ref());
        self.shared.pending.add();
        let pushed = self.shared.backlog.lock().push(about, event);
        match pushed {
            Ok(Some(lane)) => drop(self.shared.runtime.spawn(self.shared.clone().drain(lane))),
            Ok(None) => {}
            Err(backlog::BacklogFull) => {
                self.shared.pending.remove();
                count_dropped_events(kind.name(), 1);
                tracing::warn!(reason, "dropped Event because the event queue is full");
            }
        }
    }
}

impl Shared {
    /// Writes the Events of a lane until it is empty.
    async fn drain(self: Arc<Self>, lane: Lane) {
        let mut written = None;
        loop {
            let Some(event) = self.backlog.lock().next(&lane, written.as_ref()) else { return };
            self.writer.write_or_drop(&lane.namespace, &event).await;
            self.pending.remove();
            written = Some(event);
        }
    }
}

/// Waits for the queued Events of all recorders. Call it just before the process exits.
///
/// It gives up after five seconds, or after one second in which no Event was written.
pub async fn flush() {
    let events = PENDING.flush().await;
    if events > 0 {
        tracing::warn!(events, "dropped Events that could not be written before shutdown");
    }
}

/// A reference to a typed object, for `Recorder::event`.
pub fn reference<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    object.object_ref(&())
}
