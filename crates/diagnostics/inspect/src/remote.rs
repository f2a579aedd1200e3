//! The reads of a diagnosis, as API requests.
//!
//! The diagnosis is synchronous and can be CPU-bound, so it runs on a blocking thread and sends its reads to the caller's
//! task. If that task is dropped, the remaining reads fail at once and the thread exits.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use diagnosis::{ConnectResult, Kind, NODE, POD, Query, Resource, Source};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use skim::Fields;
use tokio::sync::{mpsc, oneshot};

use crate::discovery::{resolve, watchable_resources};
use crate::page;
use crate::ports::PortProber;
use crate::target::is_path_segment;
use crate::transport::{Error, MAX_RESPONSE_BYTES, Transport, fetch, parse, too_large};

/// After this time, the remaining reads are reported as unchecked.
const TIME_LIMIT: Duration = Duration::from_secs(120);
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for reading logs, kubelet statistics and the object history.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// After this many timeouts, no more reads of that type are tried.
const MAX_TIMEOUTS: usize = 2;
const MAX_ROUND_TRIP: Duration = Duration::from_secs(1);
const PAGE_ITEMS: usize = 250;
/// A larger page is requested again with fewer items.
const PAGE_BYTES: usize = 2 << 20;
/// The values of `tailLines` to try, until the log is smaller than `LOG_BYTES`.
const LOG_LINES: [usize; 2] = [500, 10];
const LOG_BYTES: usize = 256 << 10;
/// The query for controllers' recent writes. It excludes the resources that would fill the timeline during a rollout.
const CONTROLLER_CHANGES: &str = "&controllers=true&sinceSeconds=300\
    &exclude=pods&exclude=replicasets&exclude=endpoints&exclude=endpointslices&exclude=nodes";
/// The size limit of a namespace filter in the query, because proxies refuse long URLs.
const MAX_FILTER_BYTES: usize = 4 << 10;
const ACCEPT_ANY: &str = "application/json, */*";
const ACCEPT_METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1, application/json";
const ACCEPT_AGGREGATED_DISCOVERY: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList, application/json";
const TIMELINE: Kind<'static> =
    Kind { group: "history.coxswain.io", version: "v1", kind: "Timeline", plural: "timeline" };

/// Runs `work` with a source that reads from `api`.
pub async fn run<T: Send + 'static>(
    api: &dyn Transport,
    work: impl FnOnce(&dyn Source) -> T + Send + 'static,
) -> Result<T, Error> {
    let (reads, receiver) = mpsc::channel(1);
    let worker = tokio::task::spawn_blocking(move || {
        work(&RemoteSource {
            reads,
            timeouts: RefCell::default(),
            ports: RefCell::default(),
            prefetched: RefCell::default(),
            round_trip: Cell::new(MAX_ROUND_TRIP),
        })
    });
    _ = tokio::time::timeout(TIME_LIMIT, serve_reads(api, receiver)).await;
    worker.await.map_err(|error| Error::Transport(format!("the diagnosis failed: {error}")))
}

type Reply<T> = oneshot::Sender<Result<T, Error>>;
type Visitor<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), String>;

enum Body {
    Complete(Vec<u8>),
    TooLarge,
    TimedOut,
}

enum Read {
    Body { path: String, accept: &'static str, limit: usize, time: Duration, reply: Reply<Body> },
    Resource { name: String, reply: Reply<Resource> },
    Pages { paths: Vec<String>, reply: Reply<Vec<Result<Body, Error>>> },
}

async fn serve_reads(api: &dyn Transport, mut reads: mpsc::Receiver<Read>) {
    while let Some(read) = reads.recv().await {
        match read {
            Read::Body { path, accept, limit, time, reply } => {
                _ = reply.send(read_body(api, &path, accept, limit, time).await);
            }
            Read::Pages { paths, reply } => {
                let pages = paths.iter().map(|path| read_body(api, path, ACCEPT_ANY, PAGE_BYTES, TIME_LIMIT));
                _ = reply.send(Ok(futures::future::join_all(pages).await));
            }
            Read::Resource { name, reply } => _ = reply.send(resolve(api, &name).await),
        }
    }
}

async fn read_body(api: &dyn Transport, path: &str, accept: &str, limit: usize, time: Duration) -> Result<Body, Error> {
    match tokio::time::timeout(time, fetch(api, path, accept, limit)).await {
        Ok(result) => result.map(|response| response.map_or(Body::TooLarge, |it| Body::Complete(it.into_body()))),
        Err(_) => Ok(Body::TimedOut),
    }
}

struct RemoteSource {
    reads: mpsc::Sender<Read>,
    timeouts: RefCell<BTreeMap<&'static str, usize>>,
    ports: RefCell<PortProber>,
    /// First pages by path. Each is used once.
    prefetched: RefCell<BTreeMap<String, Result<Body, Error>>>,
    /// The time of the fastest read so far.
    round_trip: Cell<Duration>,
}

impl RemoteSource {
    fn call<T>(&self, read: impl FnOnce(Reply<T>) -> Read) -> Result<T, Error> {
        let (reply, result) = oneshot::channel();
        let start = Instant::now();
        // A failed send drops `reply`, which makes the receive fail.
        _ = self.reads.blocking_send(read(reply));
        let result = result.blocking_recv();
        self.round_trip.update(|fastest| fastest.min(start.elapsed()));
        result.map_err(|_| Error::Transport(format!("the diagnosis took longer than {TIME_LIMIT:?}")))?
    }

    /// Timeouts are counted for each `group` of reads.
    fn fetch_body(&self, group: &'static str, path: String, time: Duration) -> Result<Vec<u8>, Error> {
        let mut timeouts = self.timeouts.borrow_mut();
        let timeouts = timeouts.entry(group).or_default();
        if *timeouts < MAX_TIMEOUTS {
            match self.call(|reply| Read::Body { path, accept: ACCEPT_ANY, limit: MAX_RESPONSE_BYTES, time, reply })? {
                Body::Complete(body) => return Ok(body),
                Body::TooLarge => return Err(too_large()),
                Body::TimedOut => *timeouts += 1,
            }
        }
        Err(Error::Transport(format!("no response within {time:?}")))
    }

    fn timeline(&self, namespace: &str, filter: &str) -> Result<Vec<Value>, String> {
        match self.fetch_body("history", TIMELINE.path(namespace, "") + "?limit=2000" + filter, EVIDENCE_TIMEOUT) {
            Ok(body) => page::array_field(&body, "changes"),
            Err(Error::Api { code: 404, .. }) => Err("the API server keeps no history".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Reads one page, and lowers `items` until it fits.
    fn page(&self, path: &str, accept: &'static str, items: &mut usize) -> Result<Vec<u8>, Error> {
        loop {
            let (path, limit) =
                (format!("{path}limit={items}"), if *items > 1 { PAGE_BYTES } else { MAX_RESPONSE_BYTES });
            let prefetched = self.prefetched.borrow_mut().remove(&path);
            match prefetched
                .unwrap_or_else(|| self.call(|reply| Read::Body { path, accept, limit, time: TIME_LIMIT, reply }))?
            {
                Body::Complete(body) => return Ok(body),
                _ if *items == 1 => return Err(too_large()),
                _ => *items = items.div_ceil(4),
            }
        }
    }

    fn pages(&self, query: Query<'_>, accept: &'static str, visit: Visitor<'_>) -> Result<(), String> {
        let (mut token, mut size) = (String::new(), PAGE_ITEMS);
        loop {
            let body = match self.page(&list_path(query, &token), accept, &mut size) {
                // The Gateway API is not installed.
                Err(Error::Api { code: 404, .. }) if query.kind.group == "gateway.networking.k8s.io" => return Ok(()),
                other => other.map_err(|error| error.to_string())?,
            };
            let (items, next) = page::split_items(&body)?;
            items.into_iter().try_for_each(&mut *visit)?;
            if next.is_empty() {
                return Ok(());
            }
            token = next;
        }
    }
}

/// The path of a page, to which its `limit` is appended.
fn list_path(query: Query<'_>, token: &str) -> String {
    let mut path = query.kind.path(query.namespace, "") + "?";
    for (key, value) in [("labelSelector", query.labels), ("fieldSelector", query.fields), ("continue", token)] {
        if !value.is_empty() {
            path += &format!("{key}={}&", utf8_percent_encode(value, NON_ALPHANUMERIC));
        }
    }
    path
}

impl Source for RemoteSource {
    fn get(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Option<Value>, String> {
        if !is_path_segment(name) {
            return Ok(None);
        }
        let (group, time) =
            if kind.group == "metrics.k8s.io" { ("metrics", METRICS_TIMEOUT) } else { ("object", TIME_LIMIT) };
        match self.fetch_body(group, kind.path(namespace, name), time).and_then(|body| parse(&body)) {
            Ok(object) => Ok(Some(kind.add_type_meta(object))),
            Err(Error::Api { code: 404, .. }) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    fn list(&self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Result<(), String> {
        const KEPT_FIELDS: Fields = Fields::Except(&[("metadata", Fields::Except(&[("managedFields", Fields::None)]))]);
        self.pages(query, ACCEPT_ANY, &mut |item| {
            page::parse_fields(item, KEPT_FIELDS).map(|item| visit(query.kind.add_type_meta(item)))
        })
    }

    fn list_json(&self, query: Query<'_>, visit: Visitor<'_>) -> Result<(), String> {
        self.pages(query, ACCEPT_ANY, visit)
    }

    fn names(&self, query: Query<'_>) -> Result<Vec<(String, String)>, String> {
        const KEPT_FIELDS: Fields =
            Fields::Only(&[("metadata", Fields::Only(&[("namespace", Fields::All), ("name", Fields::All)]))]);
        let mut names = Vec::new();
        self.pages(query, ACCEPT_METADATA, &mut |item| {
            let item = page::parse_fields(item, KEPT_FIELDS)?;
            let field = |name: &str| item["metadata"][name].as_str().unwrap_or_default().to_owned();
            names.push((field("namespace"), field("name")));
            Ok(())
        })?;
        Ok(names)
    }

    fn logs(&self, namespace: &str, pod: &str, container: &str, previous: bool) -> Result<String, String> {
        let (pod, container) = (POD.path(namespace, pod), utf8_percent_encode(container, NON_ALPHANUMERIC));
        let path =
            format!("{pod}/log?container={container}&previous={previous}&timestamps=true&limitBytes={LOG_BYTES}");
        let mut log = Vec::new();
        for lines in LOG_LINES {
            log = self
                .fetch_body("log", format!("{path}&tailLines={lines}"), EVIDENCE_TIMEOUT)
                .map_err(|error| error.to_string())?;
            if log.len() < LOG_BYTES {
                break;
            }
            // A cut line could end in part of a Secret value, which masking would miss.
            log.truncate(log.iter().rposition(|byte| *byte == b'\n').unwrap_or(log.len()));
        }
        Ok(String::from_utf8_lossy(&log).into_owned())
    }

    fn resolve_resource(&self, name: &str) -> Result<Resource, String> {
        self.call(|reply| Read::Resource { name: name.to_owned(), reply }).map_err(|error| error.to_string())
    }

    fn kinds(&self) -> Result<Vec<Resource>, String> {
        let (path, limit) = ("/apis".to_owned(), MAX_RESPONSE_BYTES);
        let body =
            self.call(|reply| Read::Body { path, accept: ACCEPT_AGGREGATED_DISCOVERY, limit, time: TIME_LIMIT, reply });
        if let Body::Complete(body) = body.map_err(|error| error.to_string())?
            && let Some(kinds) = watchable_resources(&page::parse(&body)?)
        {
            return Ok(kinds);
        }
        // Servers before v1.30 have no aggregated discovery.
        self.crd_kinds()
    }

    fn prefetch(&self, queries: &[Query<'_>]) {
        let path = |query: &Query<'_>| format!("{}limit={PAGE_ITEMS}", list_path(*query, ""));
        let paths = Vec::from_iter(queries.iter().map(path));
        let pages = self.call(|reply| Read::Pages { paths: paths.clone(), reply }).unwrap_or_default();
        self.prefetched.replace(paths.into_iter().zip(pages).collect());
    }

    fn connect(&self, namespace: &str, pod: &str, port: u16, is_http: bool) -> Result<ConnectResult, String> {
        self.ports.borrow_mut().check(port, is_http, &|port, is_http, wait| {
            // Servers of other protocols reject a TLS handshake, but might act on the text of a request.
            let (scheme, pods) = (if is_http { "http" } else { "https" }, POD.path(namespace, ""));
            let path = format!("{pods}/{scheme}:{}:{port}/proxy/", utf8_percent_encode(pod, NON_ALPHANUMERIC));
            // After a timeout, the client may need a new connection.
            let time = wait + 3 * self.round_trip.get();
            match self.call(|reply| Read::Body { path, accept: ACCEPT_ANY, limit: MAX_RESPONSE_BYTES, time, reply }) {
                Ok(Body::TimedOut) => Ok(ConnectResult::TimedOut),
                Ok(_) => Ok(ConnectResult::Accepted),
                Err(Error::Api { code, message }) => classify_proxy_error(code, &message, port).ok_or(message),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    fn object_history(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Vec<Value>, String> {
        let body = self.fetch_body("history", kind.path(namespace, name) + "/history", EVIDENCE_TIMEOUT);
        page::array_field(&body.map_err(|error| error.to_string())?, "versions")
    }

    fn read_kubelet_path(&self, node: &str, path: &str) -> Result<String, String> {
        let body = self.fetch_body("kubelet", format!("{}/proxy/{path}", NODE.path("", node)), EVIDENCE_TIMEOUT);
        Ok(String::from_utf8_lossy(&body.map_err(|error| error.to_string())?).into_owned())
    }

    fn changes(&self, namespace: &str, with_controllers: bool) -> Result<Vec<Value>, String> {
        self.timeline(namespace, if with_controllers { CONTROLLER_CHANGES } else { "" })
    }

    fn changes_in_namespaces(&self, namespaces: &[&str]) -> Result<Vec<Value>, String> {
        let parameter = |name: &&str| format!("&inNamespace={}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        let filter = String::from_iter(namespaces.iter().map(parameter));
        self.timeline("", if filter.len() > MAX_FILTER_BYTES { "" } else { &filter })
    }
}

/// Classifies an error of the API server's pod proxy. Returns `None` if it does not show whether the port is open.
pub fn classify_proxy_error(code: u16, message: &str, port: u16) -> Option<ConnectResult> {
    let message = message.to_lowercase();
    let Some(failure) = message.strip_prefix("error trying to reach service") else {
        // An error without a `Status` message is the pod's own HTTP response.
        return message.starts_with("the api server responded with").then_some(ConnectResult::Http(code));
    };
    if failure.contains("connection refused") {
        // The refusal counts only if it names the pod's port, because an egress proxy can also refuse a connection.
        return failure.contains(&format!(":{port}:")).then_some(ConnectResult::Refused);
    }
    ["tls", "eof", "reset", "malformed", "proxy backend"]
        .iter()
        .any(|it| failure.contains(it))
        .then_some(ConnectResult::Accepted)
}
