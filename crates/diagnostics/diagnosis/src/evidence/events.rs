//! The events of one object.

use std::cmp::Reverse;

use jiff::Timestamp;
use serde_json::Value;

use crate::cluster::object::{Object as _, elapsed};
use crate::cluster::source::{EVENT, NOTABLE_EVENTS};
use crate::cluster::table::Key;
use crate::evidence::investigation::Investigation;
use crate::syntax::text;

const MAX_EVENTS: usize = 100;
/// Controllers retry at least every 1,000 seconds, so an older failure has stopped recurring.
const STALE_SECONDS: i64 = 1200;

pub struct Event {
    pub reason: String,
    pub message: String,
    /// The container that the event is about, or empty.
    pub container: String,
    pub is_warning: bool,
    /// Seconds since the last occurrence.
    pub age: i64,
    pub count: i64,
    /// Seconds from the first occurrence to the last.
    pub span: i64,
    /// The name and UID of the object.
    pub name: String,
    pub uid: String,
}

impl Event {
    fn new(event: &Value, now: Timestamp) -> Self {
        let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
        let age = elapsed(times.iter().find_map(|pointer| event.time(pointer)), now);
        Self {
            reason: event.text("/reason").to_owned(),
            message: event.text("/message").to_owned(),
            container: event.text("/involvedObject/fieldPath").split(['{', '}']).nth(1).unwrap_or_default().to_owned(),
            is_warning: event["type"] == "Warning",
            age,
            count: event.int("/count").max(event.int("/series/count")),
            span: elapsed(event.time("/firstTimestamp").or(event.time("/eventTime")), now) - age,
            name: event.scalar("/involvedObject/name"),
            uid: event.scalar("/involvedObject/uid"),
        }
    }

    pub fn describe(&self) -> String {
        format!("Event {} ({} ago): {}", self.reason, text::duration(self.age), self.message)
    }
}

/// Recent events, newest first.
pub struct Events(Vec<Event>);

impl Events {
    /// Selects by UID, which leaves out the events of an earlier object with the same name.
    pub fn of(cx: &mut Investigation<'_>, object: &Value) -> Self {
        Self::read(cx, object.namespace(), &format!("involvedObject.uid={}", object.uid()), Key::Parent(object.uid()))
    }

    /// Leaves out the events of an ordinary pod start. A scan has listed these events, so it needs no further request.
    pub(crate) fn notable(cx: &mut Investigation<'_>, namespace: &str, key: Key<'_>) -> Self {
        Self::read(cx, namespace, NOTABLE_EVENTS, key)
    }

    /// Like [`Self::of`], but a scan uses [`Self::notable`].
    pub(crate) fn notable_of(cx: &mut Investigation<'_>, object: &Value) -> Self {
        let key = Key::Parent(object.uid());
        if cx.is_scan() { Self::read(cx, object.namespace(), NOTABLE_EVENTS, key) } else { Self::of(cx, object) }
    }

    fn read(cx: &mut Investigation<'_>, namespace: &str, fields: &str, key: Key<'_>) -> Self {
        let (mut events, now) = (Vec::new(), cx.now);
        let is_wanted = |event: &Event| match key {
            Key::PodsOf(owner) => event.name.rsplit_once('-').is_some_and(|(prefix, _)| prefix == owner),
            Key::Parent(uid) => event.uid == uid,
            _ => true,
        };
        let indexed = Some(key).filter(|key| !matches!(key, Key::Any));
        cx.list_by_index(EVENT.within(namespace).fields(fields), indexed.as_slice(), &mut |event| {
            events.extend(Some(Event::new(&event, now)).filter(|event| event.age < STALE_SECONDS && is_wanted(event)));
            events.sort_by_key(|event| (event.age, Reverse(event.is_warning)));
            events.truncate(MAX_EVENTS);
        });
        Self(events)
    }

    /// Drops the events from before an object was created.
    pub fn retain_since_creation(&mut self, object: &Value, now: Timestamp) {
        let created = object.created();
        self.0.retain(|event| created.is_none() || event.age <= elapsed(created, now));
    }

    pub fn iter(&self) -> impl Iterator<Item = &Event> {
        self.0.iter()
    }

    pub fn latest(&self, wanted: impl Fn(&Event) -> bool) -> Option<&Event> {
        self.0.iter().find(|event| wanted(event))
    }

    /// The latest of `failures`, unless one of `successes` followed it.
    pub(crate) fn unresolved(&self, failures: &[&str], successes: &[&str]) -> Option<&Event> {
        let latest = self.latest(|event| failures.contains(&&*event.reason) || successes.contains(&&*event.reason));
        latest.filter(|event| failures.contains(&&*event.reason))
    }
}
