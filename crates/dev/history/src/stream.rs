//! Checks the watch guarantees that need only the watch's own responses: order, uniqueness, atomicity, start revision,
//! bookmarks, filters and cancellation.
//!
//! [`crate::verify`] checks against the state that the events are correct and complete.

use std::collections::HashSet;

use bytes::Bytes;

use crate::history::History;
use crate::kv::{Event, TruncatedBytes};
use crate::violation::{Kind, Violation};
use crate::watch::{Message, Response, Watch};

pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (n, watch) in history.watches.iter().enumerate() {
        let mut stream = WatchChecker::new(watch);
        for response in &watch.responses {
            stream.receive(response);
        }
        let name = history.watch_name(n);
        let found = stream.found.into_iter();
        violations.extend(found.map(|(kind, what)| Violation { kind, text: format!("{name}: {what}.") }));
    }
    violations
}

/// The state of the check of one watch.
struct WatchChecker<'a> {
    watch: &'a Watch,
    from: i64,
    created: bool,
    canceled: bool,
    /// Events received.
    seen: HashSet<(i64, &'a Bytes)>,
    /// The newest revision an event had.
    newest: i64,
    /// The revision of the last progress notification.
    bookmark: i64,
    /// The last response was a fragment, which the next one continues.
    open: bool,
    header: i64,
    found: Vec<(Kind, String)>,
}

impl<'a> WatchChecker<'a> {
    fn new(watch: &'a Watch) -> WatchChecker<'a> {
        WatchChecker {
            watch,
            from: watch.from().unwrap_or(0),
            created: false,
            canceled: false,
            seen: HashSet::new(),
            newest: 0,
            bookmark: 0,
            open: false,
            header: 0,
            found: Vec::new(),
        }
    }

    fn receive(&mut self, response: &'a Response) {
        let at = response.at;
        if self.canceled {
            self.report(Kind::Protocol, format!("it was sent something at {at} after it had been cancelled"));
        }
        match &response.message {
            Message::Created if self.created => {
                self.report(Kind::Protocol, format!("it was created a second time at {at}"));
            }
            Message::Created => self.created = true,
            Message::Events { events, fragment } => self.check_events(response, events, *fragment),
            Message::Progress => self.check_progress(response),
            Message::Canceled { compact_revision } => self.check_cancellation(*compact_revision),
        }
    }

    fn report(&mut self, kind: Kind, what: String) {
        self.found.push((kind, what));
    }

    fn check_events(&mut self, response: &Response, events: &'a [Event], fragment: bool) {
        if !self.created {
            self.report(Kind::Protocol, format!("events came at {} before it was created", response.at));
        }
        if fragment && !self.watch.fragment {
            let what = format!("the response at {} came in pieces, which the client had not asked for", response.at);
            self.report(Kind::Protocol, what);
        }
        if response.revision < self.header {
            let what = format!("a response of revision {} followed one of {}", response.revision, self.header);
            self.report(Kind::OutOfOrder, what);
        }
        self.header = self.header.max(response.revision);
        // The newest revision of the earlier complete responses, which must not get further events.
        let closed = if self.open { 0 } else { self.newest };
        for event in events {
            self.check_event(event, closed);
            if event.kv.mod_revision > response.revision {
                let what = format!("{} came in a response of revision {}", event.kv, response.revision);
                self.report(Kind::WrongEvent, what);
            }
        }
        self.open = fragment;
    }

    fn check_event(&mut self, event: &'a Event, closed: i64) {
        let revision = event.kv.mod_revision;
        if !self.seen.insert((revision, &event.kv.key)) {
            self.report(Kind::Duplicated, format!("{} came twice", event.kv));
        } else if revision < self.from {
            self.report(Kind::BeforeStart, format!("{} came, but it starts at revision {}", event.kv, self.from));
        } else if revision < self.newest {
            self.report(Kind::OutOfOrder, format!("{} came after revision {}", event.kv, self.newest));
        } else if revision == closed {
            self.report(Kind::Split, format!("{} came apart from the other changes of its revision", event.kv));
        }
        if revision <= self.bookmark {
            let what = format!("{} came after everything up to {} was said to be sent", event.kv, self.bookmark);
            self.report(Kind::BookmarkBroken, what);
        }
        self.newest = self.newest.max(revision);
        self.check_filters(event);
    }

    fn check_filters(&mut self, event: &Event) {
        let key = TruncatedBytes(&event.kv.key);
        if !self.watch.keys.contains(&event.kv.key) {
            self.report(Kind::Unwanted, format!("{} is not of its keys", event.kv));
        } else if !self.watch.wants(event) {
            self.report(Kind::Unwanted, format!("{} is of a type that it had filtered out", event.kv));
        }
        if event.prev_kv.is_some() && !self.watch.prev_kv {
            self.report(Kind::Unwanted, format!("a previous version of {key} came, for which it had not asked"));
        }
    }

    fn check_progress(&mut self, response: &Response) {
        if response.revision < self.newest.max(self.bookmark) {
            let newest = self.newest.max(self.bookmark);
            let what = format!("a progress notification of revision {} followed revision {newest}", response.revision);
            self.report(Kind::OutOfOrder, what);
        }
        self.bookmark = self.bookmark.max(response.revision);
    }

    /// Checks a cancellation. After a compaction, the compact revision must be beyond the watch's position, because
    /// otherwise no event was lost.
    fn check_cancellation(&mut self, compact_revision: i64) {
        self.canceled = true;
        let next = self.from.max(self.newest + 1);
        if compact_revision > 0 && compact_revision <= next {
            let what = format!("it was cancelled for a compaction at {compact_revision}, but it only needed {next}");
            self.report(Kind::Protocol, what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{KeyValue, Keys};

    fn put(key: &'static str, revision: i64) -> Event {
        let kv = KeyValue {
            key: Bytes::from(key),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..KeyValue::default()
        };
        Event { kv, prev_kv: None }
    }

    fn events(events: &[(&'static str, i64)], fragment: bool) -> Message {
        Message::Events { events: events.iter().map(|(key, revision)| put(key, *revision)).collect(), fragment }
    }

    fn check(responses: &[(i64, Message)], expected: &[Kind]) {
        let responses = responses.iter().zip(1..);
        let received =
            responses.map(|((revision, message), at)| Response { at, revision: *revision, message: message.clone() });
        let watch = Watch {
            client: 1,
            call: 0,
            keys: Keys::Prefix(Bytes::from("k")),
            start_revision: 5,
            prev_kv: false,
            no_put: false,
            no_delete: true,
            fragment: true,
            responses: received.collect(),
        };
        let history = History { watches: vec![watch], ..History::default() };
        let violations = super::check(&history);
        let kinds: Vec<Kind> = violations.iter().map(|v| v.kind).collect();
        assert_eq!(kinds, expected, "{violations:?}");
    }

    #[test]
    fn violations_within_one_watch() {
        use Message::{Canceled, Created, Progress};
        let created = (9, Created);
        let whole = |list| events(list, false);
        check(&[created.clone(), (9, whole(&[("k1", 5), ("k2", 5), ("k1", 9)])), (9, Progress)], &[]);
        check(&[created.clone(), (9, events(&[("k1", 5)], true)), (9, whole(&[("k2", 5), ("k1", 6)]))], &[]);
        check(&[created.clone(), (9, Canceled { compact_revision: 6 })], &[]);

        check(&[created.clone(), (9, whole(&[("k1", 6), ("k1", 5)]))], &[Kind::OutOfOrder]);
        check(&[created.clone(), (9, whole(&[("k1", 6)])), (9, whole(&[("k1", 6)]))], &[Kind::Duplicated]);
        check(&[created.clone(), (9, whole(&[("k1", 6)])), (9, whole(&[("k2", 6)]))], &[Kind::Split]);
        check(&[created.clone(), (9, whole(&[("k1", 4)]))], &[Kind::BeforeStart]);
        check(&[created.clone(), (7, Progress), (9, whole(&[("k1", 7)]))], &[Kind::BookmarkBroken]);
        check(&[created.clone(), (9, whole(&[("k1", 8)])), (7, Progress)], &[Kind::OutOfOrder]);
        check(&[created.clone(), (9, whole(&[("j", 8)]))], &[Kind::Unwanted]);
        check(&[created.clone(), (7, whole(&[("k1", 8)]))], &[Kind::WrongEvent]);
        check(&[created.clone(), (9, whole(&[("k1", 7)])), (8, whole(&[("k1", 8)]))], &[Kind::OutOfOrder]);
        check(&[(9, whole(&[("k1", 7)]))], &[Kind::Protocol]);
        check(&[created.clone(), (9, Canceled { compact_revision: 5 })], &[Kind::Protocol]);
        check(&[created.clone(), (9, Canceled { compact_revision: 0 }), (9, Progress)], &[Kind::Protocol]);
        check(&[created.clone(), created], &[Kind::Protocol]);
    }
}
