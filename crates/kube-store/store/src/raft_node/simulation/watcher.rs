//! A simulated watcher of all keys, which resumes on another member when its member goes down.

use history::{Event, Keys, Message, Response, Watch};
use mvcc::{Filter, Limits};

use super::clients::{all_keys_range, to_history};
use super::injected_bug::InjectedBug;
use crate::shared::SharedState;

const LIMITS: Limits = Limits { events: 100, bytes: 1 << 20 };

pub struct Watcher {
    pub member: u64,
    next: i64,
    watch: Watch,
    /// Watches that were cancelled because their revision was compacted.
    ended: Vec<Watch>,
    moved: bool,
    is_new_on_member: bool,
    bug: Option<InjectedBug>,
}

fn new_watch(client: u32, call: u64, start_revision: i64, revision: i64) -> Watch {
    Watch {
        client,
        call,
        keys: Keys::all(),
        start_revision,
        prev_kv: false,
        no_put: false,
        no_delete: false,
        fragment: false,
        responses: vec![Response { at: call, revision, message: Message::Created }],
    }
}

impl Watcher {
    /// `from` may be a revision that does not exist yet.
    pub fn new(number: u32, member: u64, from: i64, bug: Option<InjectedBug>) -> Watcher {
        let next = if bug == Some(InjectedBug::IgnoreStartRevision) { 2 } else { from };
        Watcher {
            member,
            next,
            watch: new_watch(number, 0, from, 1),
            ended: Vec::new(),
            moved: false,
            is_new_on_member: true,
            bug,
        }
    }

    /// Resumes the watch on another member.
    pub fn move_to(&mut self, member: u64) {
        self.member = member;
        (self.moved, self.is_new_on_member) = (true, true);
    }

    fn apply_injected_bug(&mut self) {
        match self.bug {
            Some(InjectedBug::DropEvent) if std::mem::take(&mut self.moved) => self.next += 1,
            Some(InjectedBug::RepeatEvent) if std::mem::take(&mut self.moved) => self.next = (self.next - 1).max(2),
            _ => {}
        }
    }

    /// Reads all events that the member has and the watcher has not seen.
    pub fn read(&mut self, now: u64, shared: &SharedState) {
        let state = shared.state.read();
        let revision = state.kv.revision();
        if revision < self.next {
            return;
        }
        self.apply_injected_bug();
        let filter = Filter { range: all_keys_range().keys, no_put: false, no_delete: false };
        loop {
            let history = state.kv.history();
            // On a new member, this is a new watch, which a compaction can reject.
            let admitted =
                if std::mem::take(&mut self.is_new_on_member) { history.check_watch_start(self.next) } else { Ok(()) };
            let batch = match admitted.and_then(|()| history.read(self.next..i64::MAX, &filter, LIMITS, true)) {
                Ok(batch) => batch,
                Err(mvcc::Error::Compacted { compact_revision }) => {
                    self.restart_after_compaction(now, compact_revision, revision);
                    continue;
                }
                Err(error) => unreachable!("a reading fails only for compaction: {error}"),
            };
            self.next = batch.next;
            if !batch.events.is_empty() {
                let event = |event: &mvcc::Event| Event {
                    kv: to_history(&crate::convert::key_value(&event.kv)),
                    prev_kv: None,
                };
                let events = batch.events.iter().map(event).collect();
                let message = Message::Events { events, fragment: false };
                self.watch.responses.push(Response { at: now, revision, message });
            }
            if batch.done {
                return;
            }
        }
    }

    fn restart_after_compaction(&mut self, now: u64, compact_revision: i64, revision: i64) {
        let message = Message::Canceled { compact_revision };
        self.watch.responses.push(Response { at: now, revision, message });
        let next = new_watch(self.watch.client, now, compact_revision, revision);
        self.ended.push(std::mem::replace(&mut self.watch, next));
        self.next = compact_revision;
    }

    /// Reads the remaining events, and returns the recorded watches.
    pub fn finish(mut self, now: u64, shared: &SharedState) -> Vec<Watch> {
        self.read(now, shared);
        let revision = shared.state.read().kv.revision();
        self.watch.responses.push(Response { at: now, revision, message: Message::Progress });
        self.ended.push(self.watch);
        self.ended
    }
}
