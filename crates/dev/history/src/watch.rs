//! Recorded watches and their responses.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;

use crate::kv::{Event, Keys};

/// One watch on the server. A watch that is resumed after its stream broke is recorded as a new one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    pub client: u32,
    /// When it was requested, on the same clock as the operations.
    pub call: u64,
    pub keys: Keys,
    /// 0 means the current revision.
    pub start_revision: i64,
    pub prev_kv: bool,
    pub no_put: bool,
    pub no_delete: bool,
    /// Whether the client allowed large responses to be fragmented.
    pub fragment: bool,
    /// In the order received. A progress notification for a whole stream is recorded with
    /// each of the stream's watches.
    pub responses: Vec<Response>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// When it was received.
    pub at: u64,
    /// The revision in its header.
    pub revision: i64,
    pub message: Message,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    Created,
    Events {
        events: Vec<Event>,
        /// More of the same response follows.
        fragment: bool,
    },
    /// Everything up to the header's revision was sent.
    Progress,
    /// `compact_revision` is 0 unless the watch fell behind a compaction.
    Canceled {
        compact_revision: i64,
    },
}

impl Watch {
    /// Whether an event concerns this watch.
    pub(crate) fn wants(&self, event: &Event) -> bool {
        let unwanted = if event.kv.is_tombstone() { self.no_delete } else { self.no_put };
        !unwanted && self.keys.contains(&event.kv.key)
    }

    /// Returns the first revision that the watch must deliver. Without a start revision, it is known only once the
    /// watch is created.
    pub(crate) fn from(&self) -> Option<i64> {
        if self.start_revision > 0 {
            return Some(self.start_revision);
        }
        let created = self.responses.iter().find(|r| r.message == Message::Created)?;
        Some(created.revision + 1)
    }
}

/// The range of revisions that a watch claims to have delivered completely, and its events.
pub(crate) struct Coverage<'a> {
    pub watch: &'a Watch,
    pub from: i64,
    /// The last revision that was delivered completely. It is below `from` if there is none.
    pub through: i64,
    events: HashMap<i64, Vec<&'a Event>>,
}

impl<'a> Coverage<'a> {
    pub fn of(watch: &'a Watch) -> Coverage<'a> {
        let from = watch.from().unwrap_or(i64::MAX);
        let mut coverage = Coverage { watch, from, through: 0, events: HashMap::new() };
        let mut seen: BTreeSet<(i64, &Bytes)> = BTreeSet::new();
        for response in &watch.responses {
            match &response.message {
                Message::Events { events, fragment } => {
                    // `stream` reports duplicates, so count each event only once here.
                    for event in events.iter().filter(|e| seen.insert((e.kv.mod_revision, &e.kv.key))) {
                        coverage.events.entry(event.kv.mod_revision).or_default().push(event);
                    }
                    let last = events.iter().map(|e| e.kv.mod_revision).max().unwrap_or(0);
                    // The rest of the last transaction may be in the next fragment.
                    coverage.through = coverage.through.max(last - i64::from(*fragment));
                }
                Message::Progress => coverage.through = coverage.through.max(response.revision),
                Message::Created | Message::Canceled { .. } => {}
            }
        }
        coverage
    }

    /// The events it was sent for a revision.
    pub fn events_at(&self, revision: i64) -> &[&'a Event] {
        self.events.get(&revision).map_or(&[], Vec::as_slice)
    }

    pub fn revisions(&self) -> impl Iterator<Item = i64> {
        self.events.keys().copied()
    }

    /// Whether all of a revision must have been sent.
    pub fn covers(&self, revision: i64) -> bool {
        (self.from..=self.through).contains(&revision)
    }
}
