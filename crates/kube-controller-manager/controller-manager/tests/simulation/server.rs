//! The API server of a world as a client sees it: HTTP without a network, but with everything a network does. Requests are
//! late, refused, or carried out without an answer; watches lag, end, or have to begin anew.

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
use crate::rules::{self, Patch, Selection, TABLE};
use crate::scenes::{SCENES, Scene};
use crate::world::World;

/// Of one event of a watch.
pub const LONGEST_LAG_MS: u64 = 50_000;

type Answer = Response<UnsyncBoxBody<Bytes, std::io::Error>>;

/// Longer than any client waits.
const FOREVER: Duration = Duration::from_secs(120);

/// What a process reaches the API server by. Nothing gets through any more once it has been killed.
pub struct Line {
    world: Arc<World>,
    killed: CancellationToken,
    /// Writes until the process is killed right after one of them; 0 is never.
    writes_left: AtomicU64,
}

/// What a request asks for.
struct Asked {
    kind: usize,
    namespace: String,
    name: String,
    sub: String,
    selection: Selection,
    from: u64,
    watch: bool,
    /// A brief watch is told when it has caught up.
    owes_bookmark: bool,
    metadata_only: bool,
}

impl Line {
    /// Of a process that is killed after so many writes, or with `killed`.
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
        self.travel().await?;
        if let Some(document) = document(self.world.scene, parts.uri.path()) {
            return Ok(whole_text(200, document.clone()));
        }
        if let Some(answer) = (self.world.scene.answers)(&self.world, &parts, &body) {
            return Ok(answer.map_or_else(refusal, |answer| whole(200, &answer)));
        }
        let Some(asked) = Asked::parse(&parts) else { return Ok(refusal(ApiError::no_such_path())) };
        asked.authorize(&role, &parts.method);
        if asked.watch {
            let events = watch(self, asked).map(|line| Ok(Frame::data(line)));
            return Ok(Response::new(StreamBody::new(events).boxed_unsync()));
        }
        if parts.method == Method::GET {
            return Ok(self.read(&asked).map_or_else(refusal, |found| whole_text(200, found.into())));
        }
        if rules::kind(asked.kind).row.plural == "events" {
            return Ok(whole_text(201, body));
        }
        let is_detach = parts.method == Method::DELETE && asked.kind == rules::of("volumeattachments");
        if is_detach && self.world.is_rough() && self.world.dice.percent(30) {
            self.world.count("detachments that outlived their leader");
            self.killed.cancel();
            tokio::spawn(async move {
                sleep(self.world.dice.millis(0..30_000)).await;
                drop(self.write(&parts, &asked, serde_json::from_slice(&body).expect("DeleteOptions")));
            });
            return Err(std::io::Error::other("the process has been killed"));
        }
        self.answer_write(&parts, &asked, &body).await
    }

    async fn answer_write(
        &self,
        parts: &http::request::Parts,
        asked: &Asked,
        body: &[u8],
    ) -> Result<Answer, std::io::Error> {
        if let Some(error) = admission::refuse(&self.world, &(parts.method.clone(), asked.kind, asked.sub.clone())) {
            self.world.count("writes not admitted");
            return Ok(refusal(error));
        }
        let body = std::str::from_utf8(body).ok().and_then(|text| text.parse().ok()).unwrap_or_default();
        let written = self.write(parts, asked, body);
        if written.as_ref().is_err_and(|error| error.code() == 409) {
            self.world.count("conflicts");
        }
        self.return_from_write().await?;
        if self.world.is_rough() && self.world.dice.percent(1) {
            self.world.count("writes done, but said to have failed");
            return Ok(refusal(ApiError::internal("etcdserver: request timed out")));
        }
        Ok(written.map_or_else(refusal, |object| whole(200, &object)))
    }

    async fn travel(&self) -> Result<(), std::io::Error> {
        let dice = &self.world.dice;
        sleep(dice.millis(0..5)).await;
        if self.world.is_rough() {
            if dice.percent(1) {
                self.world.count("requests lost");
                return Err(std::io::Error::other("the connection is refused"));
            }
            if dice.percent(5) {
                sleep(dice.millis(0..2_000)).await;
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
        if self.world.is_rough() && self.world.dice.percent(2) {
            self.world.count("answers lost");
            if self.world.dice.percent(20) {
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

    fn read(&self, asked: &Asked) -> Result<String, ApiError> {
        let api = self.world.api.lock();
        if !asked.name.is_empty() {
            return Ok(asked.shown(&*api.read(asked.kind, &asked.namespace, &asked.name)?));
        }
        let kind = rules::kind(asked.kind);
        let taken = api.store.list(asked.kind).filter(|object| asked.selection.takes(kind, object));
        let items = taken.map(|object| asked.shown(object)).collect::<Vec<_>>().join(",");
        let version = api.store.revision().to_string();
        let list = if asked.metadata_only { "PartialObjectMetadataList".to_owned() } else { kind.row.list_kind() };
        let api_version = if asked.metadata_only { "meta.k8s.io/v1".to_owned() } else { kind.row.api_version() };
        let head = format!(r#""kind":"{list}","apiVersion":"{api_version}""#);
        Ok(format!(r#"{{{head},"metadata":{{"resourceVersion":"{version}"}},"items":[{items}]}}"#))
    }

    fn write(&self, parts: &http::request::Parts, asked: &Asked, body: Value) -> Result<Arc<Value>, ApiError> {
        let api = &mut *self.world.api.lock();
        let Asked { kind, namespace, sub, .. } = asked;
        let name = (namespace.as_str(), asked.name.as_str());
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
                for object in all.iter().filter(|object| asked.selection.takes(rules::kind(*kind), object)) {
                    api.delete(*kind, (namespace, meta::name(object)), &body)?;
                }
                Ok(json!({"kind": "Status", "apiVersion": "v1", "status": "Success"}).into())
            }
            Method::DELETE => api.delete(*kind, name, &body),
            _ => Err(ApiError::method_not_allowed()),
        }
    }
}

impl Asked {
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
        let said = |name: &str| query.get(name).map(String::as_str).unwrap_or_default();
        let accept = parts.headers.get(http::header::ACCEPT).and_then(|value| value.to_str().ok());
        Some(Self {
            kind: rules::find(&part(0))?,
            namespace: namespace.to_owned(),
            name: part(1),
            sub: part(2),
            selection: Selection {
                namespace: namespace.to_owned(),
                labels: Selector::parse(said("labelSelector")).ok()?,
                fields: FieldSelector::parse(said("fieldSelector")).ok()?,
            },
            from: said("resourceVersion").parse().unwrap_or_default(),
            watch: matches!(said("watch"), "true" | "1"),
            owes_bookmark: said("timeoutSeconds") == "2",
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
        let resource = format!("{}/{}", rules::kind(self.kind).row.plural, self.sub);
        let resource = resource.trim_end_matches('/');
        assert!(
            resource == "events" || crate::rights::allows(role, verb, resource),
            "{role} may not {verb} {resource}"
        );
    }

    fn shown(&self, object: &Value) -> String {
        if !self.metadata_only {
            return object.to_string();
        }
        format!(r#"{{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/v1","metadata":{}}}"#, object["metadata"])
    }
}

/// Discovery, aggregated, for each scene: of the core group, and of all others.
pub static DOCUMENTS: LazyLock<BTreeMap<&str, [Bytes; 2]>> = LazyLock::new(|| {
    let of = |scene: &Scene| {
        let table = Table::from_shared(TABLE.rows().iter().filter(|row| scene.has(&row.plural)).cloned().collect());
        [true, false].map(|legacy| schema::discovery::aggregated(&table, legacy, Aggregated::V2).to_string().into())
    };
    SCENES.iter().map(|scene| (scene.name, of(scene))).collect()
});

fn document(scene: &Scene, path: &str) -> Option<&'static Bytes> {
    ["api", "apis"].iter().position(|of| *of == path.trim_matches('/')).map(|at| &DOCUMENTS[scene.name][at])
}

fn whole(code: u16, value: &Value) -> Answer {
    whole_text(code, value.to_string().into())
}

fn whole_text(code: u16, text: Bytes) -> Answer {
    let body = Full::new(text).map_err(|never| match never {});
    Response::builder().status(code).body(body.boxed_unsync()).expect("a valid answer")
}

fn refusal(error: ApiError) -> Answer {
    let status = serde_json::to_value(error.status()).expect("a Status has string keys only");
    whole(error.code(), &status)
}

/// Where a watch is.
struct Watch {
    line: Arc<Line>,
    asked: Asked,
    /// In the log.
    next: usize,
    ended: bool,
}

fn watch(line: Arc<Line>, asked: Asked) -> impl Stream<Item = Bytes> {
    let next = line.world.api.lock().store.log.partition_point(|change| change.revision <= asked.from);
    let watch = Watch { line, asked, next, ended: false };
    stream::unfold(watch, |mut watch| async move {
        let event = watch.event().await?;
        Some((Bytes::from(event + "\n"), watch))
    })
}

impl Watch {
    async fn event(&mut self) -> Option<String> {
        let world = self.line.world.clone();
        let mut grown = world.api.lock().store.follow(self.asked.kind);
        loop {
            if self.ended || self.line.killed.is_cancelled() {
                return None;
            }
            grown.mark_unchanged();
            if let Some(event) = self.next_in_log() {
                return self.deliver(event).await;
            }
            tokio::select! {
                changed = grown.changed() => changed.ok()?,
                () = self.line.killed.cancelled() => return None,
            }
        }
    }

    fn next_in_log(&mut self) -> Option<String> {
        let api = self.line.world.api.lock();
        let kind = rules::kind(self.asked.kind);
        while let Some(change) = api.store.log.get(self.next) {
            self.next += 1;
            if change.kind != self.asked.kind {
                continue;
            }
            let taken =
                |object: &Option<Arc<Value>>| object.clone().filter(|object| self.asked.selection.takes(kind, object));
            let (word, object) = match (taken(&change.old), taken(&change.new)) {
                (None, Some(new)) => ("ADDED", new),
                (Some(_), Some(new)) => ("MODIFIED", new),
                (Some(old), None) => ("DELETED", change.new.clone().unwrap_or(old)),
                (None, None) => continue,
            };
            return Some(format!(r#"{{"type":"{word}","object":{}}}"#, self.asked.shown(&object)));
        }
        std::mem::take(&mut self.asked.owes_bookmark).then(|| {
            let metadata = json!({"resourceVersion": api.store.revision().to_string()});
            let object = json!({"apiVersion": kind.row.api_version(), "kind": kind.row.kind, "metadata": metadata});
            json!({"type": "BOOKMARK", "object": object}).to_string()
        })
    }

    async fn deliver(&mut self, event: String) -> Option<String> {
        let (world, dice) = (&self.line.world, &self.line.world.dice);
        if !world.is_rough() {
            return Some(event);
        }
        match dice.within(0..200) {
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
                sleep(dice.millis(1_000..10_000)).await;
            }
            6..50 if self.asked.kind == world.laggard => sleep(dice.millis(5_000..LONGEST_LAG_MS)).await,
            _ => sleep(dice.millis(0..30)).await,
        }
        Some(event)
    }
}
