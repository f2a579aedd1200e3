//! The events of one object.

use std::cmp::Reverse;

use jiff::Timestamp;
use serde_json::Value;

use crate::investigation::Investigation;
use crate::object::{Object as _, elapsed};
use crate::source::EVENT;
use crate::text;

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
}

impl Event {
    fn new(event: &Value, now: Timestamp) -> Self {
        let times = ["/series/lastObservedTime", "/lastTimestamp", "/eventTime", "/metadata/creationTimestamp"];
        Self {
            reason: event.text("/reason").to_owned(),
            message: event.text("/message").to_owned(),
            container: event.text("/involvedObject/fieldPath").split(['{', '}']).nth(1).unwrap_or_default().to_owned(),
            is_warning: event["type"] == "Warning",
            age: elapsed(times.iter().find_map(|pointer| event.time(pointer)), now),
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
        let (mut events, now) = (Vec::new(), cx.now);
        let fields = format!("involvedObject.uid={}", object.text("/metadata/uid"));
        cx.list(EVENT.within(object.namespace()).fields(&fields), &mut |event| {
            events.extend(Some(Event::new(&event, now)).filter(|event| event.age < STALE_SECONDS));
            events.sort_by_key(|event| (event.age, Reverse(event.is_warning)));
            events.truncate(MAX_EVENTS);
        });
        Self(events)
    }

    pub fn latest(&self, wanted: impl Fn(&Event) -> bool) -> Option<&Event> {
        self.0.iter().find(|event| wanted(event))
    }

    /// The latest of `failures`, unless one of `successes` followed it.
    pub fn unresolved(&self, failures: &[&str], successes: &[&str]) -> Option<&Event> {
        let latest = self.latest(|event| failures.contains(&&*event.reason) || successes.contains(&&*event.reason));
        latest.filter(|event| failures.contains(&&*event.reason))
    }
}
