//! Lists and watches with the reconnect behaviour of client-go's reflector, which decides the load after an outage.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::api::{Api, Body, Failure, Request, report};
use super::stats::{GaugeGuard, STATS, UnhealthyGuard};
use super::wire::{FrameDecoder, METADATA, Message, meta};

const INITIAL_BACKOFF: Duration = Duration::from_millis(800);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
const BACKOFF_RESET: Duration = Duration::from_secs(120);
/// A watch that ends sooner without an event causes a relist.
const MIN_WATCH_DURATION: Duration = Duration::from_secs(1);
const MIN_WATCH_SECONDS: u32 = 300;
const MIN_OBJECT_WATCH_SECONDS: u32 = 1_800;

const LIST_VERSION: u32 = 2;
const LIST_ITEMS: u32 = 2;
const EVENT_TYPE: u32 = 1;
const EVENT_OBJECT: u32 = 2;
const STATUS_CODE: u32 = 6;

pub enum Update<'a> {
    /// A list begins. Objects without a `Put` before `Listed` no longer exist.
    Listing,
    Listed,
    Put(Message<'a>),
    Delete(Message<'a>),
}

type Handler<'a> = &'a mut dyn FnMut(Update<'_>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A streaming list, which becomes `Watch` at its final bookmark.
    WatchList,
    /// A plain list, which is followed by `Watch`.
    List,
    Watch,
}

/// What the reflector does after a list or watch request has ended.
#[derive(Debug, PartialEq, Eq)]
enum RetryAction {
    Now(State),
    AfterBackoff(State),
    /// Repeats a list at the latest resource version.
    Latest,
}

fn retry_action(state: State, result: Result<(), Failure>, has_version: bool, relist: State) -> RetryAction {
    use State::{List, Watch, WatchList};
    match (state, result) {
        (List, Ok(())) => RetryAction::Now(Watch),
        (Watch | WatchList, Ok(()) | Err(Failure::Lost)) => RetryAction::Now(state),
        (Watch | WatchList, Err(Failure::Refused | Failure::Status(429))) => RetryAction::AfterBackoff(state),
        // 504 reports a resource version that the server has not reached.
        (List | WatchList, Err(Failure::Status(410 | 504))) if has_version => RetryAction::Latest,
        (WatchList, Err(_)) => RetryAction::Now(List),
        (List | Watch, Err(_)) => RetryAction::AfterBackoff(relist),
    }
}

struct Backoff {
    delay: Duration,
    reset_at: Instant,
}

impl Backoff {
    /// Returns the next delay. `jitter` is between 0 and 1.
    fn step(&mut self, now: Instant, jitter: f64) -> Duration {
        if now >= self.reset_at {
            *self = Self { delay: INITIAL_BACKOFF, reset_at: now + BACKOFF_RESET };
        }
        let delay = self.delay;
        self.delay = MAX_BACKOFF.min(delay * 2);
        delay.mul_f64(1.0 + jitter)
    }
}

pub struct Reflector {
    api: Rc<Api>,
    path: String,
    min_watch_seconds: u32,
    state: State,
    /// The last resource version: `None` before the first list, and empty after the server refused it.
    version: Option<String>,
    open: Option<GaugeGuard>,
    broken: Option<UnhealthyGuard>,
    _wanted: GaugeGuard,
}

impl Reflector {
    /// Creates a watch that the node needs to be healthy. `path` ends with `?` or `&`.
    pub fn new(api: Rc<Api>, path: String) -> Box<Self> {
        let mut this = Self::of_object(api, path);
        (this.min_watch_seconds, this.broken) = (MIN_WATCH_SECONDS, Some(this.api.health.mark_unhealthy()));
        this
    }

    /// Creates the watch of a ConfigMap or Secret. It affects the node's health only after its first list.
    pub fn of_object(api: Rc<Api>, path: String) -> Box<Self> {
        Box::new(Self {
            state: if api.watch_list { State::WatchList } else { State::List },
            api,
            path,
            min_watch_seconds: MIN_OBJECT_WATCH_SECONDS,
            version: None,
            open: None,
            broken: None,
            _wanted: GaugeGuard::new(&STATS.wanted_watches),
        })
    }

    /// Runs until it is dropped. Short-lived futures are boxed, because a process has up to a million idle watches.
    pub async fn run(mut self: Box<Self>, mut handler: impl FnMut(Update<'_>)) {
        let (relist, mut previous) = (self.state, self.state);
        let mut backoff = Backoff { delay: INITIAL_BACKOFF, reset_at: Instant::now() };
        loop {
            let result = match self.state {
                State::List => Box::pin(self.list(&mut handler)).await,
                _ => self.watch(&mut handler, previous == State::Watch).await,
            };
            (previous, self.open) = (self.state, None);
            if result.is_err() && self.version.is_some() {
                self.broken = Some(self.api.health.mark_unhealthy());
            }
            match retry_action(
                self.state,
                result,
                self.version.as_ref().is_some_and(|version| !version.is_empty()),
                relist,
            ) {
                RetryAction::Now(state) => self.state = state,
                RetryAction::Latest => self.version = Some(String::new()),
                RetryAction::AfterBackoff(state) => {
                    self.state = state;
                    Box::pin(tokio::time::sleep(backoff.step(Instant::now(), rand::random()))).await;
                }
            }
        }
    }

    async fn list(&mut self, handler: Handler<'_>) -> Result<(), Failure> {
        let path = format!("{}resourceVersion={}", self.path, self.version.as_deref().unwrap_or("0"));
        let list = self.api.call(Request::get(&path)).await?;
        handler(Update::Listing);
        for item in list.object().repeated_field(LIST_ITEMS) {
            STATS.initial_events.inc();
            handler(Update::Put(item));
        }
        self.finish_list(list.object().at(METADATA).text(LIST_VERSION), handler);
        Ok(())
    }

    fn finish_list(&mut self, version: &str, handler: Handler<'_>) {
        let counter = if self.version.replace(version.to_owned()).is_some() { &STATS.relists } else { &STATS.lists };
        counter.inc();
        handler(Update::Listed);
    }

    fn mark_open(&mut self) {
        (self.state, self.open, self.broken) = (State::Watch, Some(GaugeGuard::new(&STATS.open_watches)), None);
    }

    async fn request_watch(&self) -> Result<Body, Failure> {
        let seconds = rand::random_range(self.min_watch_seconds..2 * self.min_watch_seconds);
        let mut path = format!("{}watch=true&allowWatchBookmarks=true&timeoutSeconds={seconds}", self.path);
        if let Some(version) = self.version.as_deref().filter(|version| !version.is_empty()) {
            path.extend(["&resourceVersion=", version]);
        }
        if self.state == State::WatchList {
            path.push_str("&sendInitialEvents=true&resourceVersionMatch=NotOlderThan");
        }
        self.api.open(Request::get(&path)).await
    }

    async fn watch(&mut self, handler: Handler<'_>, follows_watch: bool) -> Result<(), Failure> {
        let started = Instant::now();
        let mut body = Box::pin(self.request_watch()).await?;
        if self.state == State::Watch {
            STATS.watch_resumes.inc_by(follows_watch.into());
            self.mark_open();
        } else {
            handler(Update::Listing);
        }
        let (mut frames, mut is_empty) = (FrameDecoder::default(), true);
        loop {
            match body.chunk().await {
                Ok(Some(chunk)) => frames.feed(&chunk, |event| {
                    is_empty = false;
                    self.receive(event, handler)
                })?,
                _ if is_empty && started.elapsed() < MIN_WATCH_DURATION => return Err(Failure::Unusable),
                end => return end.map(drop),
            }
        }
    }

    fn receive(&mut self, event: Message<'_>, handler: Handler<'_>) -> Result<(), Failure> {
        let object = Message::from_envelope(event.at(EVENT_OBJECT).at(1).0);
        let object = object.ok_or_else(|| report(&self.path, Failure::Unusable, "a watch event is not protobuf"))?;
        let (metadata, is_listing) = (object.at(METADATA), self.state == State::WatchList);
        match event.text(EVENT_TYPE) {
            "ERROR" => {
                let failure = u16::try_from(object.integer(STATUS_CODE)).map_or(Failure::Unusable, Failure::Status);
                return Err(report(&self.path, failure, "the watch ended with an error"));
            }
            "BOOKMARK" => {
                STATS.bookmarks.inc();
                if is_listing && metadata.entry(meta::ANNOTATIONS, "k8s.io/initial-events-end").is_some() {
                    self.finish_list(metadata.text(meta::RESOURCE_VERSION), handler);
                    self.mark_open();
                }
            }
            kind => {
                let counter = if is_listing { &STATS.initial_events } else { &STATS.watch_events };
                counter.inc();
                handler(if kind == "DELETED" { Update::Delete(object) } else { Update::Put(object) });
            }
        }
        if !is_listing {
            metadata.text(meta::RESOURCE_VERSION).clone_into(self.version.get_or_insert_default());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Failure::{Lost, Refused, Status, Unusable};
    use super::State::{List, Watch, WatchList};
    use super::*;

    #[test]
    fn outages_resume_and_other_errors_relist() {
        for (state, result, expected) in [
            (Watch, Ok(()), RetryAction::Now(Watch)),
            (Watch, Err(Lost), RetryAction::Now(Watch)),
            (Watch, Err(Refused), RetryAction::AfterBackoff(Watch)),
            (Watch, Err(Status(429)), RetryAction::AfterBackoff(Watch)),
            (Watch, Err(Status(410)), RetryAction::AfterBackoff(WatchList)),
            (Watch, Err(Status(403)), RetryAction::AfterBackoff(WatchList)),
            (Watch, Err(Unusable), RetryAction::AfterBackoff(WatchList)),
            (WatchList, Err(Status(410)), RetryAction::Latest),
            (WatchList, Err(Status(422)), RetryAction::Now(List)),
            (List, Err(Refused), RetryAction::AfterBackoff(WatchList)),
            (List, Ok(()), RetryAction::Now(Watch)),
        ] {
            assert_eq!(retry_action(state, result, true, WatchList), expected, "{state:?} {result:?}");
        }
        assert_eq!(retry_action(List, Err(Status(504)), false, List), RetryAction::AfterBackoff(List));
    }

    #[test]
    fn backoff_doubles_up_to_its_limit_and_resets() {
        let now = Instant::now();
        let mut backoff = Backoff { delay: INITIAL_BACKOFF, reset_at: now };
        assert_eq!([0.0; 8].map(|jitter| backoff.step(now, jitter).as_secs()), [0, 1, 3, 6, 12, 25, 30, 30]);
        assert_eq!(backoff.step(now, 1.0).as_secs(), 60);
        assert_eq!(backoff.step(now + BACKOFF_RESET, 0.0).as_secs(), 0);
    }
}
