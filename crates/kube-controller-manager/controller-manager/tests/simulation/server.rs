//! The simulated API server's HTTP layer, with injected network faults. Requests are delayed, refused, or executed
//! without a response. Watches lag, end, or expire.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::selector::{FieldSelector, Selector};
use api::table::Table;
use api::{ApiError, meta};
use bytes::Bytes;
use client::kube::Client;
use client::kube::client::Body;
use daemon::CancellationToken;
use futures::{Stream, StreamExt, stream};
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use schema::discovery::Aggregated;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::admission;
use crate::scenarios::{SCENARIOS, Scenario};
use crate::verbs::{self, Patch, Selection, TABLE};
use crate::world::World;

/// The longest delay of one watch event.
pub const LONGEST_LAG_MS: u64 = 50_000;

type Answer = Response<UnsyncBoxBody<Bytes, std::io::Error>>;

/// Longer than any client waits.
const FOREVER: Duration = Duration::from_secs(120);

/// A process's connection to the API server. It fails all requests after the process has been killed.
pub struct Connection {
    world: Arc<World>,
    killed: CancellationToken,
    /// The number of writes after which the process is killed, or 0 for never.
    writes_left: AtomicU64,
}

/// A parsed request.
struct ApiRequest {
    kind: usize,
    namespace: String,
    name: String,
    sub: String,
    selection: Selection,
    from: u64,
    watch: bool,
    /// Whether a bookmark is due when the watch has caught up. Only short watches get one.
    owes_bookmark: bool,
    metadata_only: bool,
}

impl Connection {
    /// Connects a process that is killed after `writes_left` writes, or when `killed` is cancelled.
    pub fn new(world: &Arc<World>, killed: &CancellationToken, writes_left: u64) -> Arc<Self> {
        Arc::new(Self { world: world.clone(), killed: killed.clone(), writes_left: writes_left.into() })
    }

    pub fn client(self: &Arc<Self>, role: &str) -> Client {
        let (line, role) = (self.clone(), Arc::<str>::from(role));
        Client::new(tower::service_fn(move |request| line.clone().answer(role.clone(), request)), "default")
    }

    async fn answer(self: Arc<Self>, role: Arc<str>, request: Request<Body>) -> Result<Answer, std::io::Error> {
        let (parts, body) = request.into_parts();
        let body = body.collect_bytes().await.map_err(std::io::Error::other)?;
        self.send().await?;
        if let Some(document) = document(self.world.scenario, parts.uri.path()) {
            return Ok(text_response(200, document.clone()));
        }
        if let Some(answer) = (self.world.scenario.answers)(&self.world, &parts, &body) {
            return Ok(answer.map_or_else(error_response, |answer| json_response(200, &answer)));
        }
        let Some(parsed) = ApiRequest::parse(&parts) else { return Ok(error_response(ApiError::no_such_path())) };
        parsed.authorize(&role, &parts.method);
        if parsed.watch {
            let events = watch(self, parsed).map(|line| Ok(Frame::data(line)));
            return Ok(Response::new(StreamBody::new(events).boxed_unsync()));
        }
        if parts.method == Method::GET {
            return Ok(self.read(&parsed).map_or_else(error_response, |found| text_response(200, found.into())));
        }
        if verbs::kind(parsed.kind).row.plural == "events" {
            return Ok(text_response(201, body));
        }
        let is_detach = parts.method == Method::DELETE && parsed.kind == verbs::of("volumeattachments");
        if is_detach && self.world.has_faults() && self.world.rng.percent(30) {
            self.world.count("detachments that outlived their leader");
            self.killed.cancel();
            tokio::spawn(async move {
                sleep(self.world.rng.millis(0..30_000)).await;
                drop(self.write(&parts, &parsed, serde_json::from_slice(&body).expect("DeleteOptions")));
            });
            return Err(std::io::Error::other("the process has been killed"));
        }
        self.answer_write(&parts, &parsed, &body).await
    }

    async fn answer_write(
        &self,
        parts: &http::request::Parts,
        parsed: &ApiRequest,
        body: &[u8],
    ) -> Result<Answer, std::io::Error> {
        if let Some(error) = admission::refuse(&self.world, &(parts.method.clone(), parsed.kind, parsed.sub.clone())) {
            self.world.count("writes not admitted");
            return Ok(error_response(error));
        }
        let body = std::str::from_utf8(body).ok().and_then(|text| text.parse().ok()).unwrap_or_default();
        let written = self.write(parts, parsed, body);
        if written.as_ref().is_err_and(|error| error.code() == 409) {
            self.world.count("conflicts");
        }
        self.return_from_write().await?;
        if self.world.has_faults() && self.world.rng.percent(1) {
            self.world.count("writes done, but said to have failed");
            return Ok(error_response(ApiError::internal("etcdserver: request timed out")));
        }
        Ok(written.map_or_else(error_response, |object| json_response(200, &object)))
    }

    async fn send(&self) -> Result<(), std::io::Error> {
        let rng = &self.world.rng;
        sleep(rng.millis(0..5)).await;
        if self.world.has_faults() {
            if rng.percent(1) {
                self.world.count("requests lost");
                return Err(std::io::Error::other("the connection is refused"));
            }
            if rng.percent(5) {
                sleep(rng.millis(0..2_000)).await;
            }
        }
        self.check_alive()
    }

    async fn return_from_write(&self) -> Result<(), std::io::Error> {
        let last = |left: u64| left.checked_sub(1);
        if self.writes_left.try_update(Ordering::Relaxed, Ordering::Relaxed, last) == Ok(1) {
            self.world.count("processes killed after a write");
            self.killed.cancel();
        }
        self.check_alive()?;
        if self.world.has_faults() && self.world.rng.percent(2) {
            self.world.count("answers lost");
            if self.world.rng.percent(20) {
                sleep(FOREVER).await;
            }
            return Err(std::io::Error::other("the connection is lost"));
        }
        Ok(())
    }

    fn check_alive(&self) -> Result<(), std::io::Error> {
        let gone = || std::io::Error::other("the process has been killed");
        if self.killed.is_cancelled() { Err(gone()) } else { Ok(()) }
    }

    fn read(&self, parsed: &ApiRequest) -> Result<String, ApiError> {
        let api = self.world.api.lock();
        if !parsed.name.is_empty() {
            return Ok(parsed.shown(&*api.read(parsed.kind, &parsed.namespace, &parsed.name)?));
        }
        let kind = verbs::kind(parsed.kind);
        let taken = api.store.list(parsed.kind).filter(|object| parsed.selection.takes(kind, object));
        let items = taken.map(|object| parsed.shown(object)).collect::<Vec<_>>().join(",");
        let version = api.store.revision().to_string();
        let list = if parsed.metadata_only { "PartialObjectMetadataList".to_owned() } else { kind.row.list_kind() };
        let api_version = if parsed.metadata_only { "meta.k8s.io/v1".to_owned() } else { kind.row.api_version() };
        let head = format!(r#""kind":"{list}","apiVersion":"{api_version}""#);
        Ok(format!(r#"{{{head},"metadata":{{"resourceVersion":"{version}"}},"items":[{items}]}}"#))
    }

    fn write(&self, parts: &http::request::Parts, parsed: &ApiRequest, body: Value) -> Result<Arc<Value>, ApiError> {
        let api = &mut *self.world.api.lock();
        let ApiRequest { kind, namespace, sub, .. } = parsed;
        let name = (namespace.as_str(), parsed.name.as_str());
        let strategic = parts
            .headers
            .get(http::header::CONTENT_TYPE)
            .is_some_and(|media| media.as_bytes().starts_with(b"application/strategic-merge-patch+json"));
        match parts.method {
            Method::POST if sub == "binding" => api.bind(name.0, name.1, &body),
            Method::POST => api.create(*kind, namespace, body),
            Method::PUT => api.update(*kind, name, sub, |_| Ok(body)),
            Method::PATCH if strategic => api.patch(*kind, name, sub, &Patch::Strategic(body)),
            Method::PATCH => api.patch(*kind, name, sub, &Patch::Merge(body)),
            Method::DELETE if name.1.is_empty() => {
                let all: Vec<Arc<Value>> = api.store.list(*kind).cloned().collect();
                for object in all.iter().filter(|object| parsed.selection.takes(verbs::kind(*kind), object)) {
                    api.delete(*kind, (namespace, meta::name(object)), &body)?;
                }
                Ok(json!({"kind": "Status", "apiVersion": "v1", "status": "Success"}).into())
            }
            Method::DELETE => api.delete(*kind, name, &body),
            _ => Err(ApiError::method_not_allowed()),
        }
    }
}

impl ApiRequest {
    fn parse(parts: &http::request::Parts) -> Option<Self> {
        let mut path: Vec<&str> = parts.uri.path().trim_matches('/').split('/').collect();
        let group = if path.first() == Some(&"api") { "" } else { path.get(1)? };
        path.drain(..if group.is_empty() { 2 } else { 3 });
        let namespace = match *path {
            ["namespaces", namespace, plural, ..] if !matches!(plural, "status" | "finalize") => {
                path.drain(..2);
                namespace
            }
            _ => "",
        };
        let part = |at: usize| path.get(at).copied().unwrap_or_default().to_owned();
        let query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()).into_owned();
        let query: std::collections::HashMap<String, String> = query.collect();
        let parameter = |name: &str| query.get(name).map(String::as_str).unwrap_or_default();
        let accept = parts.headers.get(http::header::ACCEPT).and_then(|value| value.to_str().ok());
        Some(Self {
            kind: verbs::find(&part(0))?,
            namespace: namespace.to_owned(),
            name: part(1),
            sub: part(2),
            selection: Selection {
                namespace: namespace.to_owned(),
                labels: Selector::parse(parameter("labelSelector")).ok()?,
                fields: FieldSelector::parse(parameter("fieldSelector")).ok()?,
            },
            from: parameter("resourceVersion").parse().unwrap_or_default(),
            watch: matches!(parameter("watch"), "true" | "1"),
            owes_bookmark: parameter("timeoutSeconds") == "2",
            metadata_only: accept.is_some_and(|accept| accept.contains("PartialObjectMetadata")),
        })
    }

    fn authorize(&self, role: &str, method: &Method) {
        let verb = match (method.as_str(), self.name.is_empty()) {
            _ if self.watch => "watch",
            ("GET", true) => "list",
            ("POST", _) => "create",
            ("PUT", _) => "update",
            ("DELETE", true) => "deletecollection",
            (other, _) => &other.to_lowercase(),
        };
        let resource = format!("{}/{}", verbs::kind(self.kind).row.plural, self.sub);
        let resource = resource.trim_end_matches('/');
        assert!(resource == "events" || crate::rbac::allows(role, verb, resource), "{role} may not {verb} {resource}");
    }

    fn shown(&self, object: &Value) -> String {
        if !self.metadata_only {
            return object.to_string();
        }
        format!(r#"{{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":{}}}"#, object["metadata"])
    }
}

/// The aggregated discovery documents of each scenario, for the core group and for all other groups.
pub static DOCUMENTS: LazyLock<BTreeMap<&str, [Bytes; 2]>> = LazyLock::new(|| {
    let of = |scenario: &Scenario| {
        let table = Table::from_shared(TABLE.rows().iter().filter(|row| scenario.has(&row.plural)).cloned().collect());
        [true, false].map(|legacy| schema::discovery::aggregated(&table, legacy, Aggregated::V2).to_string().into())
    };
    SCENARIOS.iter().map(|scenario| (scenario.name, of(scenario))).collect()
});

fn document(scenario: &Scenario, path: &str) -> Option<&'static Bytes> {
    ["api", "apis"].iter().position(|of| *of == path.trim_matches('/')).map(|at| &DOCUMENTS[scenario.name][at])
}

fn json_response(code: u16, value: &Value) -> Answer {
    text_response(code, value.to_string().into())
}

fn text_response(code: u16, text: Bytes) -> Answer {
    let body = Full::new(text).map_err(|never| match never {});
    Response::builder().status(code).body(body.boxed_unsync()).expect("a valid answer")
}

fn error_response(error: ApiError) -> Answer {
    let status = serde_json::to_value(error.status()).expect("a Status has string keys only");
    json_response(error.code(), &status)
}

/// The state of a watch.
struct Watch {
    connection: Arc<Connection>,
    parsed: ApiRequest,
    /// The index of the next change in the log.
    next: usize,
    ended: bool,
}

fn watch(line: Arc<Connection>, parsed: ApiRequest) -> impl Stream<Item = Bytes> {
    let next = line.world.api.lock().store.log.partition_point(|change| change.revision <= parsed.from);
    let watch = Watch { connection: line, parsed, next, ended: false };
    stream::unfold(watch, |mut watch| async move {
        let event = watch.event().await?;
        Some((Bytes::from(event + "\n"), watch))
    })
}

impl Watch {
    async fn event(&mut self) -> Option<String> {
        let world = self.connection.world.clone();
        let mut grown = world.api.lock().store.follow(self.parsed.kind);
        loop {
            if self.ended || self.connection.killed.is_cancelled() {
                return None;
            }
            grown.mark_unchanged();
            if let Some(event) = self.next_in_log() {
                return self.deliver(event).await;
            }
            tokio::select! {
                changed = grown.changed() => changed.ok()?,
                () = self.connection.killed.cancelled() => return None,
            }
        }
    }

    fn next_in_log(&mut self) -> Option<String> {
        let api = self.connection.world.api.lock();
        let kind = verbs::kind(self.parsed.kind);
        while let Some(change) = api.store.log.get(self.next) {
            self.next += 1;
            if change.kind != self.parsed.kind {
                continue;
            }
            let taken =
                |object: &Option<Arc<Value>>| object.clone().filter(|object| self.parsed.selection.takes(kind, object));
            let (word, object) = match (taken(&change.old), taken(&change.new)) {
                (None, Some(new)) => ("ADDED", new),
                (Some(_), Some(new)) => ("MODIFIED", new),
                (Some(old), None) => ("DELETED", change.new.clone().unwrap_or(old)),
                (None, None) => continue,
            };
            return Some(format!(r#"{{"type":"{word}","object":{}}}"#, self.parsed.shown(&object)));
        }
        std::mem::take(&mut self.parsed.owes_bookmark).then(|| {
            let metadata = json!({"resourceVersion": api.store.revision().to_string()});
            let object = json!({"apiVersion": kind.row.api_version(), "kind": kind.row.kind, "metadata": metadata});
            json!({"type": "BOOKMARK", "object": object}).to_string()
        })
    }

    async fn deliver(&mut self, event: String) -> Option<String> {
        let (world, rng) = (&self.connection.world, &self.connection.world.rng);
        if !world.has_faults() {
            return Some(event);
        }
        match rng.within(0..200) {
            0 => {
                world.count("watches ended");
                return None;
            }
            1 => {
                world.count("watches begun anew");
                self.ended = true;
                let status = ApiError::expired("too old resource version");
                return Some(json!({"type": "ERROR", "object": status.status()}).to_string());
            }
            2..6 => {
                world.count("watches late by seconds");
                sleep(rng.millis(1_000..10_000)).await;
            }
            6..50 if self.parsed.kind == world.lagging_kind => sleep(rng.millis(5_000..LONGEST_LAG_MS)).await,
            _ => sleep(rng.millis(0..30)).await,
        }
        Some(event)
    }
}
