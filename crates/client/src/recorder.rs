//! Events about objects. The same event seen again raises the count of the first instead of making another; events
//! that differ only in their words are combined when there have been many. Events
//! are written in the background, in order within a namespace. They wait for an API server that is away, and are dropped
//! with a log line when that takes too long or too many wait.

mod parked;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::Error::BuildRequest;
use kube::api::{Patch, PatchParams, PostParams, Request};
use kube::{Client, Resource};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::parked::Parked;
use crate::metrics::count_dropped_events;

/// Events waiting to be written. In a rush they fall behind the work that they tell of, and are written after it.
const BACKLOG: usize = 16_384;
/// Further places in the queue that only Warning events can take.
const WARNING_RESERVE: usize = 4_096;
/// How long an event waits for an API server, and the pause between its tries.
const PATIENCE: Duration = Duration::from_secs(15 * 60);
const RETRY: Duration = Duration::from_secs(5);
/// After this time, a write no longer holds up other namespaces.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);
/// Distinct events remembered for counting; the memory is emptied when it is full.
const REMEMBERED: usize = 4096;
/// So many messages of one reason about one object, none later than [`QUIET`] after the one before, and the rest is one event.
const SIMILAR: usize = 10;
const QUIET: jiff::SignedDuration = jiff::SignedDuration::from_mins(10);
/// An event that has come so often is written once in [`RARELY`]; its count goes on.
const OFTEN: i32 = 25;
const RARELY: jiff::SignedDuration = jiff::SignedDuration::from_mins(1);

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

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Same {
    about: (String, String, String, String, String),
    kind: Type,
    reason: String,
    message: String,
}

/// What events.k8s.io knows of an event besides: what was being done, and another object that had a part in it.
#[derive(Clone, Debug)]
pub struct Action {
    pub action: &'static str,
    pub related: Option<ObjectReference>,
}

struct Wanted {
    action: Option<Action>,
    about: ObjectReference,
    same: Same,
    at: Timestamp,
    given_up_at: Instant,
}

impl Wanted {
    fn namespace(&self) -> &str {
        self.about.namespace.as_deref().filter(|ns| !ns.is_empty()).unwrap_or("default")
    }
}

/// Cheap to clone. Needs a runtime when built.
#[derive(Clone, Debug)]
pub struct Recorder {
    sender: mpsc::Sender<Arc<Wanted>>,
}

impl std::fmt::Debug for Wanted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.same.fmt(f)
    }
}

impl Recorder {
    /// `component` is the daemon's name; `host` the node it speaks for, when it runs on one. Events with an [`Action`] need one.
    pub fn new(client: Client, component: &str, host: Option<&str>) -> Self {
        let (sender, receiver) = mpsc::channel(BACKLOG + WARNING_RESERVE);
        let source = EventSource { component: Some(component.to_owned()), host: host.map(ToOwned::to_owned) };
        let writer =
            Writer { client, source, seen: Mutex::default(), similar: Mutex::default(), parked: Mutex::default() };
        tokio::spawn(Arc::new(writer).run(receiver));
        Self { sender }
    }

    pub fn event(&self, about: &ObjectReference, kind: Type, reason: &str, message: impl Into<String>) {
        self.act(about, kind, reason, message.into(), None);
    }

    pub fn act(&self, about: &ObjectReference, kind: Type, reason: &str, message: String, action: Option<Action>) {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let same = Same {
            about: (
                text(&about.kind),
                text(&about.namespace),
                text(&about.name),
                text(&about.uid),
                text(&about.field_path),
            ),
            kind,
            reason: reason.to_owned(),
            message,
        };
        let wanted =
            Wanted { action, about: about.clone(), same, at: Timestamp::now(), given_up_at: Instant::now() + PATIENCE };
        let has_room = kind == Type::Warning || self.sender.capacity() > WARNING_RESERVE;
        if !has_room || self.sender.try_send(Arc::new(wanted)).is_err() {
            note_full_queue(kind, reason);
        }
    }
}

fn note_full_queue(kind: Type, reason: &str) {
    count_dropped_events(kind.name(), 1);
    tracing::warn!(reason, "dropped Event because the event queue is full");
}

/// A reference to a typed object, for `Recorder::event`.
pub fn reference<K: Resource<DynamicType = ()>>(object: &K) -> ObjectReference {
    object.object_ref(&())
}

struct Writer {
    client: Client,
    source: EventSource,
    /// Its name, its count, and when it was last written.
    seen: Mutex<HashMap<Same, (String, i32, Timestamp)>>,
    /// By all but the message: how many messages there were, and when the last.
    similar: Mutex<HashMap<Same, (usize, Timestamp)>>,
    parked: Mutex<Parked>,
}

impl Writer {
    async fn run(self: Arc<Self>, mut receiver: mpsc::Receiver<Arc<Wanted>>) {
        while let Some(wanted) = receiver.recv().await {
            let Some(wanted) = self.parked.lock().park(wanted) else { continue };
            let mut write = Box::pin(self.clone().write_or_drop(wanted.clone()));
            if tokio::time::timeout(BLOCKED_AFTER, &mut write).await.is_ok() {
                continue;
            }
            if self.parked.lock().block(wanted.namespace()) {
                tokio::spawn(self.clone().drain(write, wanted.namespace().to_owned()));
            } else {
                write.await;
            }
        }
    }

    /// Finishes a blocked write, then writes the Events that are parked behind it.
    async fn drain(self: Arc<Self>, blocked: impl Future<Output = ()>, namespace: String) {
        blocked.await;
        let next = || self.parked.lock().next(&namespace);
        while let Some(wanted) = next() {
            self.clone().write_or_drop(wanted).await;
        }
    }

    async fn write_or_drop(self: Arc<Self>, wanted: Arc<Wanted>) {
        if let Err(error) = self.write(&wanted).await {
            count_dropped_events(wanted.same.kind.name(), 1);
            tracing::debug!(%error, reason = wanted.same.reason, "failed to write Event");
        }
    }

    async fn write(&self, wanted: &Wanted) -> kube::Result<()> {
        let namespace = wanted.namespace();
        let api = Request::new(Event::url_path(&(), Some(namespace)));
        let (same, message) = self.combined(wanted);
        let mut repeated = None;
        if let Some((name, count, written)) = self.seen.lock().get_mut(&same) {
            *count += 1;
            if *count > OFTEN && wanted.at.duration_since(*written) < RARELY {
                return Ok(());
            }
            *written = wanted.at;
            repeated = Some((name.clone(), *count));
        }
        if let Some((name, count)) = &repeated {
            let patch = match wanted.action {
                Some(_) => json!({"series": {"count": *count, "lastObservedTime": MicroTime(wanted.at)}}),
                None => json!({"count": *count, "lastTimestamp": Time(wanted.at), "message": message}),
            };
            let (params, patch) = (PatchParams::default(), Patch::Merge(&patch));
            match persist(&self.client, wanted, api.patch(name, &params, &patch).map_err(BuildRequest)?).await {
                // Expired in the meantime: start anew below.
                Err(kube::Error::Api(status)) if status.code == 404 => drop(self.seen.lock().remove(&same)),
                result => return result,
            }
        }
        let event = Event { message: Some(message), ..self.event(wanted, namespace) };
        let name = event.metadata.name.clone().unwrap_or_default();
        let body = codec::to_vec(&event).map_err(kube::Error::SerdeError)?;
        match persist(&self.client, wanted, api.create(&PostParams::default(), body).map_err(BuildRequest)?).await {
            // Only the answer to an earlier try was lost.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            result => result?,
        }
        let mut seen = self.seen.lock();
        if seen.len() >= REMEMBERED {
            seen.clear();
        }
        seen.insert(same, (name, 1, wanted.at));
        Ok(())
    }

    /// What it is counted with, and its words. Events with an action stay apart, as those of events.k8s.io do.
    fn combined(&self, Wanted { same, at, action, .. }: &Wanted) -> (Same, String) {
        if action.is_none() && !self.seen.lock().contains_key(same) {
            let alike = Same { message: String::new(), ..same.clone() };
            let mut similar = self.similar.lock();
            if similar.len() >= REMEMBERED {
                similar.clear();
            }
            let (count, last) = similar.entry(alike.clone()).or_insert((0, *at));
            (*count, *last) = (if at.duration_since(*last) > QUIET { 1 } else { *count + 1 }, *at);
            if *count >= SIMILAR {
                return (alike, format!("(combined from similar events): {}", same.message));
            }
        }
        (same.clone(), same.message.clone())
    }

    fn event(&self, wanted: &Wanted, namespace: &str) -> Event {
        let about = wanted.about.name.as_deref().unwrap_or("unknown");
        let mut event = Event {
            involved_object: wanted.about.clone(),
            reason: Some(wanted.same.reason.clone()),
            reporting_component: self.source.component.clone(),
            reporting_instance: self.source.host.clone(),
            type_: Some(wanted.same.kind.name().to_owned()),
            ..Event::default()
        };
        if let Some(Action { action, related }) = wanted.action.clone() {
            (event.action, event.related, event.event_time) =
                (Some(action.into()), related, Some(MicroTime(wanted.at)));
        } else {
            (event.count, event.source) = (Some(1), Some(self.source.clone()));
            (event.first_timestamp, event.last_timestamp) = (Some(Time(wanted.at)), Some(Time(wanted.at)));
        }
        event.metadata.namespace = Some(namespace.to_owned());
        event.metadata.name = Some(format!("{about}.{:x}", wanted.at.as_nanosecond()));
        event
    }
}

/// Until a server has answered.
async fn persist(client: &Client, wanted: &Wanted, request: http::Request<Vec<u8>>) -> kube::Result<()> {
    loop {
        let error = match client.request_text(request.clone()).await {
            Err(error @ (kube::Error::Service(_) | kube::Error::HyperError(_))) => error,
            Err(kube::Error::Api(status)) if status.code == 503 => kube::Error::Api(status),
            answered => return answered.map(drop),
        };
        if Instant::now() >= wanted.given_up_at {
            tracing::warn!(%error, reason = wanted.same.reason, "dropped Event after repeated failures to write it");
            return Err(error);
        }
        tokio::time::sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tells the method of each request, and whether its body has one of these.
    fn recorder(marks: &'static [&str]) -> (Recorder, mpsc::UnboundedReceiver<(http::Method, bool)>) {
        let (tell, told) = mpsc::unbounded_channel();
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let tell = tell.clone();
            async move {
                let (method, body) = (request.method().clone(), request.into_body().collect_bytes().await?);
                let _ = tell.send((method, marks.iter().any(|mark| String::from_utf8_lossy(&body).contains(mark))));
                Ok::<_, kube::Error>(http::Response::new(kube::client::Body::from(b"{}".to_vec())))
            }
        });
        (Recorder::new(Client::new(service, "default"), "test", None), told)
    }

    #[test]
    fn a_flood_of_normal_events_leaves_room_for_warnings() {
        let (sender, mut queue) = mpsc::channel(2 + WARNING_RESERVE);
        let recorder = Recorder { sender };
        for kind in std::iter::repeat_n(Type::Normal, 2 * WARNING_RESERVE).chain([Type::Warning]) {
            recorder.event(&ObjectReference::default(), kind, "Reason", "message");
        }
        let queued = std::iter::from_fn(|| queue.try_recv().ok()).map(|event| event.same.kind);
        assert_eq!(queued.collect::<Vec<_>>(), [Type::Normal, Type::Normal, Type::Warning]);
    }

    #[tokio::test]
    async fn one_with_an_action_has_a_time_and_then_a_series() {
        let (recorder, mut told) = recorder(&["eventTime", r#""series":{"count":2"#]);
        for method in [http::Method::POST, http::Method::PATCH] {
            let action = Action { action: "Binding", related: None };
            recorder.act(&ObjectReference::default(), Type::Normal, "Made", String::new(), Some(action));
            assert_eq!(told.recv().await, Some((method, true)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn events_wait_for_a_server_but_not_for_ever() {
        let ((tell, mut told), back) = (mpsc::unbounded_channel(), Instant::now() + PATIENCE + RETRY * 2);
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let tell = tell.clone();
            async move {
                if Instant::now() < back {
                    return Err(kube::Error::Service("refused".into()));
                }
                let body = request.into_body().collect_bytes().await?;
                let _ = tell.send(serde_json::from_slice::<Event>(&body).ok().and_then(|event| event.reason));
                Ok(http::Response::new(kube::client::Body::from(body.to_vec())))
            }
        });
        let recorder = Recorder::new(Client::new(service, "default"), "test", None);
        for reason in ["Old", "Recent"] {
            recorder.event(&ObjectReference::default(), Type::Normal, reason, "so");
            tokio::time::sleep(PATIENCE / 2).await;
        }
        drop(recorder);
        assert_eq!((told.recv().await, told.recv().await), (Some(Some("Recent".into())), None));
    }

    #[tokio::test]
    async fn many_that_differ_in_their_words_become_one() {
        let (recorder, mut told) = recorder(&["(combined from similar events): "]);
        for n in 1..=12 {
            recorder.event(&ObjectReference::default(), Type::Normal, "Made", n.to_string());
            let method = if n > SIMILAR { http::Method::PATCH } else { http::Method::POST };
            assert_eq!(told.recv().await, Some((method, n >= SIMILAR)), "{n}");
        }
    }

    #[tokio::test]
    async fn one_that_keeps_coming_is_not_written_each_time() {
        let (recorder, mut told) = recorder(&["Last"]);
        for reason in ["Again"; 100].into_iter().chain(["Last"]) {
            recorder.event(&ObjectReference::default(), Type::Normal, reason, "so");
        }
        let mut writes = 0;
        while let Some((_, false)) = told.recv().await {
            writes += 1;
        }
        assert_eq!(writes, OFTEN);
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_namespace_keeps_its_order_and_does_not_delay_others() {
        let ((tell, mut told), start) = (mpsc::unbounded_channel(), Instant::now());
        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let tell = tell.clone();
            async move {
                if request.uri().path().contains("/slow/") {
                    tokio::time::sleep(Duration::from_secs(10)).await;
                }
                let event: Event =
                    serde_json::from_slice(&request.into_body().collect_bytes().await?).expect("an Event");
                let _ = tell.send((event.reason.unwrap_or_default(), start.elapsed().as_secs()));
                Ok::<_, kube::Error>(http::Response::new(kube::client::Body::empty()))
            }
        });
        let recorder = Recorder::new(Client::new(service, "default"), "test", None);
        let record = |namespace: &str, reason: &str| {
            let about = ObjectReference { namespace: Some(namespace.into()), ..ObjectReference::default() };
            recorder.event(&about, Type::Normal, reason, "message");
        };
        record("slow", "A");
        record("slow", "B");
        record("healthy", "C");
        tokio::time::sleep(Duration::from_secs(30)).await;
        record("slow", "D");
        for (reason, seconds) in [("C", 1), ("A", 10), ("B", 20), ("D", 40)] {
            assert_eq!(told.recv().await, Some((reason.to_owned(), seconds)));
        }
    }
}
