//! Runs a diagnosis against an API server.
//!
//! The diagnosis is synchronous and can be CPU-bound, so it runs on a blocking thread and sends its reads to the caller's
//! task. If that task is dropped, the remaining reads fail at once and the thread exits.

use std::time::Duration;

use diagnosis::{Destination, Kind, Query, Report, Resource, Source};
use jiff::Timestamp;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::discovery::resolve;
use crate::page;
use crate::target::{Target, is_path_segment};
use crate::transport::{Error, JSON, MAX_RESPONSE_BYTES, Transport, fetch, parse, too_large};

/// After this time, the remaining reads are reported as unchecked.
const TIME_LIMIT: Duration = Duration::from_secs(120);
const PAGE_ITEMS: usize = 250;
/// A larger page is requested again with fewer items.
const PAGE_BYTES: usize = 2 << 20;
const LOG_LINES: usize = 10;
const LOG_BYTES: usize = 64 << 10;

/// Diagnoses an object or, with `to`, a connection from a pod.
///
/// Fails if an argument is invalid or the object itself cannot be read. Other failed reads are listed in the report.
pub async fn why(api: &dyn Transport, namespace: &str, target: &Target, to: Option<&str>) -> Result<Report, Error> {
    let to = to.map(str::parse::<Destination>).transpose().map_err(Error::Invalid)?;
    let resource = resolve(api, &target.resource).await?;
    if to.is_some() && (&*resource.group, &*resource.kind) != ("", "Pod") {
        return Err(Error::Invalid(format!("the source of a connection must be a Pod, not a {}", resource.kind)));
    }
    let (object, now) = read_target(api, &resource, namespace, &target.name).await?;
    let (sender, receiver) = mpsc::channel(1);
    let worker = tokio::task::spawn_blocking(move || match &to {
        Some(to) => diagnosis::diagnose_connection(&Remote(sender), &object, to, now),
        None => diagnosis::diagnose(&Remote(sender), &object, now),
    });
    _ = tokio::time::timeout(TIME_LIMIT, serve(api, receiver)).await;
    worker.await.map_err(|error| Error::Transport(format!("the diagnosis failed: {error}")))
}

/// Also returns the server's time, so that a wrong local clock does not change the ages of events.
async fn read_target(
    api: &dyn Transport,
    resource: &Resource,
    namespace: &str,
    name: &str,
) -> Result<(Value, Timestamp), Error> {
    if resource.namespaced && !is_path_segment(namespace) {
        return Err(Error::Invalid(format!("invalid namespace {namespace:?}")));
    }
    let response = match fetch(api, &resource.path(namespace, name), JSON, MAX_RESPONSE_BYTES).await {
        Err(Error::Api { code: 404, message }) if resource.namespaced => {
            return Err(Error::Api { code: 404, message: format!("{message} in namespace {namespace}") });
        }
        other => other?.ok_or_else(too_large)?,
    };
    let date = response.headers().get(http::header::DATE);
    let now = date.and_then(|date| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
    Ok((normalize(parse(response.body())?, resource.as_kind()), now.unwrap_or_else(Timestamp::now)))
}

type Reply<T> = oneshot::Sender<Result<T, Error>>;

enum Read {
    Body { path: String, limit: usize, reply: Reply<Option<Vec<u8>>> },
    Resource { name: String, reply: Reply<Resource> },
}

async fn serve(api: &dyn Transport, mut reads: mpsc::Receiver<Read>) {
    while let Some(read) = reads.recv().await {
        match read {
            Read::Body { path, limit, reply } => {
                let response = fetch(api, &path, "application/json, */*", limit).await;
                _ = reply.send(response.map(|response| response.map(http::Response::into_body)));
            }
            Read::Resource { name, reply } => _ = reply.send(resolve(api, &name).await),
        }
    }
}

struct Remote(mpsc::Sender<Read>);

impl Remote {
    fn call<T>(&self, read: impl FnOnce(Reply<T>) -> Read) -> Result<T, Error> {
        let (reply, result) = oneshot::channel();
        // A failed send drops `reply`, which makes the receive fail.
        _ = self.0.blocking_send(read(reply));
        result
            .blocking_recv()
            .map_err(|_| Error::Transport(format!("the diagnosis took longer than {TIME_LIMIT:?}")))?
    }

    fn body(&self, path: String) -> Result<Vec<u8>, Error> {
        self.call(|reply| Read::Body { path, limit: MAX_RESPONSE_BYTES, reply })?.ok_or_else(too_large)
    }

    /// Reads one page, and lowers `items` until it fits.
    fn page(&self, path: &str, items: &mut usize) -> Result<Vec<u8>, Error> {
        while *items > 1 {
            let path = format!("{path}limit={items}");
            match self.call(|reply| Read::Body { path, limit: PAGE_BYTES, reply })? {
                Some(body) => return Ok(body),
                None => *items = items.div_ceil(4),
            }
        }
        self.body(format!("{path}limit=1"))
    }
}

impl Source for Remote {
    fn get(&self, kind: Kind<'_>, namespace: &str, name: &str) -> Result<Option<Value>, String> {
        if !is_path_segment(name) {
            return Ok(None);
        }
        match self.body(kind.path(namespace, name)).and_then(|body| parse(&body)) {
            Ok(object) => Ok(Some(normalize(object, kind))),
            Err(Error::Api { code: 404, .. }) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    fn list(&self, query: Query<'_>, visit: &mut dyn FnMut(Value)) -> Result<(), String> {
        let (mut token, mut items) = (String::new(), PAGE_ITEMS);
        loop {
            let mut path = query.kind.path(query.namespace, "") + "?";
            for (key, value) in [("labelSelector", query.labels), ("fieldSelector", query.fields), ("continue", &token)]
            {
                if !value.is_empty() {
                    path += &format!("{key}={}&", utf8_percent_encode(value, NON_ALPHANUMERIC));
                }
            }
            let body = self.page(&path, &mut items).map_err(|error| error.to_string())?;
            let next = page::read(&body, &mut |item| visit(normalize(item, query.kind)));
            token = next.map_err(|error| format!("invalid list response: {error}"))?;
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    fn logs(&self, namespace: &str, pod: &str, container: &str, previous: bool) -> Result<String, String> {
        let pod = Kind { group: "", version: "v1", kind: "Pod", plural: "pods" }.path(namespace, pod);
        let container = utf8_percent_encode(container, NON_ALPHANUMERIC);
        let options = format!("container={container}&previous={previous}&tailLines={LOG_LINES}&limitBytes={LOG_BYTES}");
        let mut log = self.body(format!("{pod}/log?{options}")).map_err(|error| error.to_string())?;
        // A cut line could end in part of a Secret value, which masking would miss.
        if log.len() >= LOG_BYTES
            && let Some(end) = log.iter().rposition(|byte| *byte == b'\n')
        {
            log.truncate(end);
        }
        Ok(String::from_utf8_lossy(&log).into_owned())
    }

    fn resolve(&self, name: &str) -> Result<Resource, String> {
        self.call(|reply| Read::Resource { name: name.to_owned(), reply }).map_err(|error| error.to_string())
    }
}

/// Adds the type, which list items lack, and drops the largest field that no rule reads.
fn normalize(mut object: Value, kind: Kind<'_>) -> Value {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("managedFields");
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.kind.into();
    }
    object
}
