//! Lists and watches for an informer. Unlike kube's watcher, it tracks its resourceVersion while nothing changes, and
//! can catch up to a given one on request (docs/design/controllers.md).
//!
//! The loop is not generic, so it is compiled once. Only [`Cache`] knows the type of the objects.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use daemon::CancellationToken;
use futures::{AsyncBufReadExt as _, FutureExt as _, StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Error::{BuildRequest, ReadEvents, SerdeError};
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::{Request, Status};
use kube::runtime::watcher::Config;
use serde::de::IgnoredAny;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::LATEST_REVISION;
use crate::backoff;

/// A resourceVersion to reach, and a sender that is dropped when it is reached.
pub type CatchUp = (u64, oneshot::Sender<()>);

/// The `timeoutSeconds` of a watch, and how long it may be idle before it is abandoned.
struct WatchTimeouts {
    seconds: u32,
    idle: Duration,
}

/// The range of `timeoutSeconds`, as in client-go. Watches that began together after a restart then end apart.
const WATCH_TIMEOUT_SECONDS: std::ops::Range<u32> = 300..600;
const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(295);
/// A server that has just restarted can take this long to begin a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many consecutive errors, a watch that cannot reach its resourceVersion is replaced by a list.
const MAX_RESUME_ERRORS: u32 = 5;
/// The timeouts for catching up. Our API server sends such a short watch a bookmark as soon as it has caught up.
const CATCH_UP_TIMEOUTS: WatchTimeouts = WatchTimeouts { seconds: 2, idle: Duration::from_secs(1) };

#[derive(serde::Deserialize)]
struct ListHead {
    metadata: ListMeta,
}

/// The typed half of an informer, which decodes and stores objects and calls the handlers.
pub(super) trait Cache: Send {
    fn begin_list(&mut self);
    /// Stores the objects of one LIST response.
    fn add_page(&mut self, json: &str) -> serde_json::Result<ListMeta>;
    /// Removes the objects that no page contained.
    fn end_list(&mut self);
    /// Stores or removes the object of a watch event, and returns its resourceVersion.
    fn apply_event(&mut self, json: &str, is_deleted: bool) -> serde_json::Result<Option<String>>;
    /// Breaks the reference cycle between an informer and handlers that hold it.
    fn drop_handlers(&mut self);
}

pub(super) struct Reflector {
    pub kind: &'static str,
    pub client: kube::Client,
    pub requests: Request,
    pub is_metadata_only: bool,
    pub config: Config,
    pub cache: Box<dyn Cache>,
    pub is_listing: Arc<AtomicBool>,
    /// The resourceVersion up to which the cache is complete, or `None` if a relist is needed.
    pub version: Option<String>,
    /// The number of consecutive errors.
    pub errors: u32,
}

impl Reflector {
    /// Lists and watches in a new task until the token is cancelled.
    pub fn spawn(mut self, synced: watch::Sender<bool>, catch_ups: mpsc::Receiver<CatchUp>, token: CancellationToken) {
        tokio::spawn(async move {
            let running = AssertUnwindSafe(self.run(&synced, catch_ups)).catch_unwind();
            if let Some(Err(_)) = token.run_until_cancelled(running).await {
                tracing::error!("informer panicked; exiting because its cache would no longer be updated");
                std::process::exit(1);
            }
            drop(synced);
            self.cache.drop_handlers();
        });
    }

    async fn run(&mut self, synced: &watch::Sender<bool>, mut catch_ups: mpsc::Receiver<CatchUp>) {
        let mut waiter = None;
        loop {
            while self.version.is_none() {
                if let Err(error) = self.list().await {
                    self.back_off(error).await;
                }
            }
            synced.send_replace(true);
            drop(waiter.take());
            tokio::select! {
                biased;
                Some((revision, sender)) = catch_ups.recv() => {
                    waiter = Some(sender);
                    self.sync_to_revision(revision).await;
                }
                () = self.watch_once() => {}
            }
        }
    }

    async fn watch_once(&mut self) {
        let (seconds, began) = (rand::random_range(WATCH_TIMEOUT_SECONDS), Instant::now());
        match self.watch(WatchTimeouts { seconds, idle: WATCH_IDLE_TIMEOUT }, None).await {
            Err(error) => self.back_off(error).await,
            // A server that shuts down ends all watches at once, so a random delay spreads the reconnections.
            Ok(()) if began.elapsed() < WATCH_IDLE_TIMEOUT => sleep(backoff::retry_delay(1)).await,
            Ok(()) => {}
        }
    }

    /// Watches until the cache has reached a revision. If the server does not confirm that, a list follows.
    async fn sync_to_revision(&mut self, revision: u64) {
        if self.version.is_none() {
            return;
        }
        let outcome = self.watch_until(revision).await;
        if !matches!(outcome, Ok(true)) {
            tracing::info!(error = ?outcome.err(), kind = self.kind, "informer cache may be stale; relisting");
            self.version = None;
        }
    }

    async fn watch_until(&mut self, mut revision: u64) -> kube::Result<bool> {
        if revision == LATEST_REVISION {
            // A resourceVersion below ours means that the resource was restored, or moved to another store.
            let latest = self.fetch_latest_revision().await?.filter(|latest| Some(*latest) >= self.revision());
            let Some(latest) = latest else { return Ok(false) };
            revision = latest;
        }
        while self.version.is_some() && !self.has_reached(revision) {
            let before = self.revision();
            match self.watch(CATCH_UP_TIMEOUTS, Some(revision)).await {
                Ok(()) if self.revision() > before => {}
                Err(error) if backoff::is_transient(&error) && self.errors < MAX_RESUME_ERRORS => {
                    self.back_off(error).await;
                }
                ended => return ended.map(|()| false),
            }
        }
        Ok(self.has_reached(revision))
    }

    /// Returns the server's current resourceVersion of this resource, waiting out any outage.
    async fn fetch_latest_revision(&mut self) -> kube::Result<Option<u64>> {
        let Config { label_selector, field_selector, .. } = self.config.clone();
        let params = ListParams { label_selector, field_selector, limit: Some(1), ..ListParams::default() };
        loop {
            match backoff::send(&self.client, self.requests.list_metadata(&params).map_err(BuildRequest)?).await {
                Err(error) if backoff::is_transient(&error) => self.back_off(error).await,
                body => {
                    let list: ListHead = serde_json::from_slice(&body?.collect_bytes().await?).map_err(SerdeError)?;
                    self.errors = 0;
                    return Ok(list.metadata.resource_version.and_then(|version| version.parse().ok()));
                }
            }
        }
    }

    fn revision(&self) -> Option<u64> {
        self.version.as_ref()?.parse().ok()
    }

    fn has_reached(&self, revision: u64) -> bool {
        self.revision() >= Some(revision)
    }

    async fn list(&mut self) -> kube::Result<()> {
        let Config { label_selector, field_selector, page_size: limit, .. } = self.config.clone();
        let mut params = ListParams { label_selector, field_selector, limit, ..ListParams::default() };
        self.is_listing.store(true, Ordering::SeqCst);
        self.cache.begin_list();
        loop {
            let build = if self.is_metadata_only { Request::list_metadata } else { Request::list };
            let mut request = build(&self.requests, &params).map_err(BuildRequest)?;
            request.extensions_mut().insert("list");
            let json = self.client.request_text(request).await?;
            let page = self.cache.add_page(&json).map_err(|error| {
                tracing::warn!(%error, kind = self.kind, "failed to decode a list response; will retry");
                SerdeError(error)
            })?;
            params.limit = params.limit.map(|limit| next_page_limit(limit, json.len()));
            params.continue_token = page.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                self.cache.end_list();
                self.is_listing.store(false, Ordering::SeqCst);
                (self.version, self.errors) = (Some(page.resource_version.unwrap_or_default()), 0);
                return Ok(());
            }
        }
    }

    /// Runs one watch request. The future can be dropped safely between any two events.
    async fn watch(&mut self, timeouts: WatchTimeouts, until: Option<u64>) -> kube::Result<()> {
        let Config { label_selector, field_selector, .. } = self.config.clone();
        let params = WatchParams { label_selector, field_selector, ..WatchParams::default() }.timeout(1);
        let is_done = |this: &Self| until.is_some_and(|revision| this.has_reached(revision));
        let build = if self.is_metadata_only { Request::watch_metadata } else { Request::watch };
        let from = self.version.as_deref().unwrap_or_default();
        let mut request = build(&self.requests, &params, from).map_err(BuildRequest)?;
        request.extensions_mut().insert("watch");
        // kube refuses to build a request with a timeout of five minutes or more.
        let uri =
            request.uri().to_string().replacen("timeoutSeconds=1", &format!("timeoutSeconds={}", timeouts.seconds), 1);
        *request.uri_mut() = uri.parse().expect("only a number has changed");
        let response = timeout(timeouts.idle.max(RESPONSE_TIMEOUT), backoff::send(&self.client, request));
        let Ok(body) = response.await else { return Ok(()) };
        let mut lines = body?.map_err(std::io::Error::other).into_data_stream().into_async_read().lines().boxed();
        while !is_done(self)
            && let Ok(Some(line)) = timeout(timeouts.idle, lines.next()).await
        {
            match self.handle_event(&line.map_err(ReadEvents)?) {
                // This is an empty line, or the last line of a response that was cut off.
                Err(SerdeError(error)) if error.is_eof() => {}
                // The undecodable event is skipped. Requesting it again would block all later events.
                Err(error @ SerdeError(_)) => self.back_off(error).await,
                result => result?,
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, line: &str) -> kube::Result<()> {
        let version = match parse_event_type(line)? {
            WatchEvent::Added(_) | WatchEvent::Modified(_) => {
                self.cache.apply_event(line, false).map_err(SerdeError)?
            }
            WatchEvent::Deleted(_) => self.cache.apply_event(line, true).map_err(SerdeError)?,
            WatchEvent::Bookmark(mark) => Some(mark.metadata.resource_version),
            WatchEvent::Error(status) => return Err(kube::Error::Api(status.boxed())),
        };
        (self.version, self.errors) = (version, 0);
        Ok(())
    }

    async fn back_off(&mut self, error: kube::Error) {
        let kind = self.kind;
        match &error {
            kube::Error::Api(status) if status.code == 410 => self.version = None,
            kube::Error::Api(status) if is_too_large(status) && self.errors >= MAX_RESUME_ERRORS => self.version = None,
            kube::Error::Api(status) if status.code == 403 || (status.code == 404 && self.errors == 0) => {
                tracing::warn!(%error, kind, "failed to list or watch resource; will retry");
            }
            _ => tracing::debug!(%error, kind, "watch interrupted"),
        }
        self.errors = self.errors.saturating_add(1);
        sleep(backoff::delay_after_error(&error, self.errors)).await;
    }
}

/// Returns whether the server has not reached the resourceVersion of a request.
fn is_too_large(status: &Status) -> bool {
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.reason == "ResourceVersionTooLarge")
}

/// Doubles the size of short pages. A list of hundreds of pages would outlast the server's watch history, so that the
/// watch after it expires and the list starts again.
fn next_page_limit(limit: u32, page_bytes: usize) -> u32 {
    const GROWS_BELOW_BYTES: usize = 8 << 20;
    const GROWS_BELOW_OBJECTS: u32 = 4000;
    if page_bytes < GROWS_BELOW_BYTES && limit < GROWS_BELOW_OBJECTS { 2 * limit } else { limit }
}

/// Reads a watch event without its object. API servers write the type first, so most lines need no parsing here.
fn parse_event_type(line: &str) -> kube::Result<WatchEvent<IgnoredAny>> {
    match line.strip_prefix(r#"{"type":""#).and_then(|rest| rest.split_once('"')) {
        Some(("ADDED", _)) => Ok(WatchEvent::Added(IgnoredAny)),
        Some(("MODIFIED", _)) => Ok(WatchEvent::Modified(IgnoredAny)),
        Some(("DELETED", _)) => Ok(WatchEvent::Deleted(IgnoredAny)),
        _ => serde_json::from_str(line).map_err(|error| match serde_json::from_str::<Status>(line) {
            Ok(status) if status.code != 0 => kube::Error::Api(status.boxed()),
            _ => SerdeError(error),
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::AtomicUsize;

    use k8s_openapi::api::core::v1::ConfigMap;
    use kube::Api;
    use kube::client::Body;
    use serde_json::{Value, json};

    use super::*;
    use crate::informer::Informer;

    fn event(word: &str, version: &str) -> Value {
        let metadata = json!({"name": "a", "resourceVersion": version});
        json!({"type": word, "object": {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}})
    }

    /// Lists are empty, at revision 5, and long watches hang. Returns how many lists it took, and how many objects there are.
    async fn caught_up(revision: u64, brief: &[Value]) -> (usize, usize) {
        let (lists, brief) =
            (Arc::new(AtomicUsize::new(0)), String::from_iter(brief.iter().map(|it| format!("{it}\n"))));
        let counted = lists.clone();
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let has = |pair| request.uri().query().unwrap_or_default().split('&').any(|given| given == pair);
            let body = if has("watch=true") {
                (has("timeoutSeconds=2") && has("resourceVersion=5")).then(|| brief.clone())
            } else {
                counted.fetch_add(1, Ordering::Relaxed);
                Some(json!({"metadata": {"resourceVersion": "5"}, "items": []}).to_string())
            };
            async move {
                let Some(body) = body else { return std::future::pending().await };
                Ok::<_, Infallible>(http::Response::new(Body::from(body.into_bytes())))
            }
        });
        let api = Api::<ConfigMap>::all(kube::Client::new(service, "default"));
        let informer = Informer::builder(api, Config::default()).start(CancellationToken::new());
        informer.wait_for_revision(revision).await;
        (lists.load(Ordering::Relaxed), informer.len())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_copy_that_may_be_behind_is_listed_anew() {
        assert_eq!(caught_up(5, &[]).await, (1, 0));
        assert_eq!(caught_up(9, &[event("ADDED", "7"), event("BOOKMARK", "9")]).await, (1, 1));
        assert_eq!(caught_up(9, &[json!({"type": "ADDED", "object": 1}), event("ADDED", "10")]).await, (1, 1));
        assert_eq!(caught_up(9, &[event("ADDED", "7"), event("BOOKMARK", "8")]).await, (2, 0));
        assert_eq!(caught_up(9, &[json!({"type": "ERROR", "object": {"code": 410}})]).await, (2, 0));
    }

    fn list(version: &str) -> (u16, Value) {
        (200, json!({"metadata": {"resourceVersion": version}, "items": []}))
    }

    /// Sends the responses in order, and then hangs. Returns the `limit` of each list and `@version` for each watch.
    async fn requests(responses: Vec<(u16, Value)>, catches_up: bool) -> String {
        let ((log, logged), mut responses) = (std::sync::mpsc::channel(), responses.into_iter());
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let value = |name: &str| request.uri().query()?.split('&').find_map(|pair| pair.strip_prefix(name));
            let watch = value("resourceVersion=").map(|version| format!("@{version}"));
            log.send(watch.or(value("limit=").map(str::to_owned)).expect("a list or watch")).expect("running");
            let response = responses.next();
            async move {
                let Some((code, body)) = response else { return std::future::pending().await };
                http::Response::builder().status(code).body(Body::from(body.to_string().into_bytes()))
            }
        });
        let api = Api::<ConfigMap>::all(kube::Client::new(service, "default"));
        let informer = Informer::builder(api, Config::default()).start(CancellationToken::new());
        if catches_up {
            informer.wait_for_revision(LATEST_REVISION).await;
        }
        sleep(Duration::from_secs(60)).await;
        Vec::from_iter(logged.try_iter()).join(" ")
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_resumes_after_an_outage_unless_its_version_is_unknown() {
        let outage = vec![list("5"), (200, event("BOOKMARK", "7")), (503, json!({})), (429, json!("busy"))];
        assert_eq!(requests(outage, false).await, "500 @5 @7 @7 @7");
        assert_eq!(requests(vec![list("5"), (410, json!({})), list("9")], false).await, "500 @5 500 @9");
        let too_large = (504, json!({"details": {"causes": [{"reason": "ResourceVersionTooLarge"}]}}));
        let moved = [vec![list("5")], vec![too_large; 6], vec![list("2")]].concat();
        assert_eq!(requests(moved, false).await, "500 @5 @5 @5 @5 @5 @5 500 @2");
    }

    #[tokio::test(start_paused = true)]
    async fn the_latest_version_is_that_of_the_informers_own_resource() {
        assert_eq!(requests(vec![list("5"), list("5")], true).await, "500 1 @5");
        assert_eq!(requests(vec![list("5"), list("2"), list("2")], true).await, "500 1 500 @2");
        let (added, bookmark) = ((200, event("ADDED", "7")), (200, event("BOOKMARK", "9")));
        let busy = vec![list("5"), (503, json!({})), list("9"), (429, json!({})), added, bookmark];
        assert_eq!(requests(busy, true).await, "500 1 1 @5 @5 @7 @9");
    }

    #[test]
    fn pages_grow_up_to_a_limit() {
        for (object_bytes, expected) in [(100, 4000), (5000, 2000), (100_000, 500)] {
            assert_eq!((0..10).fold(500, |limit, _| next_page_limit(limit, limit as usize * object_bytes)), expected);
        }
    }
}
