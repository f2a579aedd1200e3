//! A node's API requests, with client-go's retries.

use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use http::{HeaderValue, Method, Uri, header};
use serde_json::Value;

use super::connection::{Pool, SharedConnection};
use super::stats::{NodeHealth, STATS, count_failure};
use super::wire::Message;

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const ACCEPT: &str = "application/vnd.kubernetes.protobuf,application/json";
/// The part before the slash becomes the field manager.
const USER_AGENT: &str = "kubelet/hollow";
const MAX_RETRIES: u32 = 10;
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_MESSAGE_FIELD: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The connection was refused.
    Refused,
    /// The connection broke or timed out.
    Lost,
    /// The response was unusable: not protobuf, or a watch that closed at once.
    Unusable,
    Status(u16),
}

pub struct Request<'a> {
    method: Method,
    path: &'a str,
    body: Option<(&'static str, Bytes)>,
}

impl<'a> Request<'a> {
    pub fn get(path: &'a str) -> Self {
        Self { method: Method::GET, path, body: None }
    }

    pub fn protobuf(method: Method, path: &'a str, envelope: impl Into<Bytes>) -> Self {
        Self { method, path, body: Some((PROTOBUF, envelope.into())) }
    }

    pub fn post_json(path: &'a str, object: &Value) -> Self {
        Self { method: Method::POST, path, body: Some(("application/json", object.to_string().into())) }
    }

    pub fn patch(path: &'a str, patch: &Value) -> Self {
        let body = serde_json::to_vec(patch).expect("a JSON value serializes");
        Self { method: Method::PATCH, path, body: Some(("application/strategic-merge-patch+json", body.into())) }
    }
}

/// A complete response body.
pub struct Reply(Vec<u8>);

impl Reply {
    pub fn object(&self) -> Message<'_> {
        Message::from_envelope(&self.0).unwrap_or_default()
    }
}

/// A response body that is being received. Dropping it cancels the stream.
pub struct Body {
    stream: h2::RecvStream,
    _slot: SharedConnection,
}

impl Body {
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        let Some(chunk) = self.stream.data().await.transpose().map_err(|_| Failure::Lost)? else { return Ok(None) };
        STATS.received_bytes.inc_by(chunk.len() as i64);
        self.stream.flow_control().release_capacity(chunk.len()).map_err(|_| Failure::Lost)?;
        Ok(Some(chunk))
    }

    async fn collect(mut self) -> Result<Vec<u8>, Failure> {
        let mut whole = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            whole.extend_from_slice(&chunk);
        }
        Ok(whole)
    }
}

pub struct Api {
    pool: Pool,
    pub watch_list: bool,
    pub health: Rc<NodeHealth>,
}

impl Api {
    pub fn new(pool: Pool, watch_list: bool) -> Self {
        Self { pool, watch_list, health: Rc::default() }
    }

    /// Sends a request and reads the whole response.
    pub async fn call(&self, request: Request<'_>) -> Result<Reply, Failure> {
        let path = request.path;
        let body = self.open(request).await?.collect().await;
        let body = body.map_err(|failure| report(path, failure, "incomplete response"))?;
        Message::from_envelope(&body).ok_or_else(|| report(path, Failure::Unusable, "the response is not protobuf"))?;
        Ok(Reply(body))
    }

    /// Like [`Self::call`], with the timeout of the kubelet's heartbeat client.
    pub async fn heartbeat(&self, request: Request<'_>) -> Result<Reply, Failure> {
        let path = format!("{}?timeout={}s", request.path, HEARTBEAT_TIMEOUT.as_secs());
        let reply = tokio::time::timeout(HEARTBEAT_TIMEOUT, self.call(Request { path: &path, ..request })).await;
        reply.unwrap_or_else(|_| Err(report(&path, Failure::Lost, "timed out")))
    }

    /// Returns the body of a successful response. Retries after `Retry-After`, and reads whose connection broke.
    pub async fn open(&self, request: Request<'_>) -> Result<Body, Failure> {
        let mut retries = 0;
        loop {
            let (failure, retry_after) = match self.send(&request).await {
                Ok((200..300, _, body)) => return Ok(body),
                Ok((code, retry_after, body)) => {
                    let body = body.collect().await.unwrap_or_default();
                    let text =
                        Message::from_envelope(&body).map_or(&body[..], |status| status.at(STATUS_MESSAGE_FIELD).0);
                    let failure = report(request.path, Failure::Status(code), &String::from_utf8_lossy(text));
                    (failure, retry_after.filter(|_| code == 429 || code >= 500))
                }
                Err(failure) => (failure, (failure == Failure::Lost && request.method == Method::GET).then_some(1)),
            };
            let seconds = retry_after.filter(|_| retries < MAX_RETRIES).ok_or(failure)?;
            retries += 1;
            tokio::time::sleep(Duration::from_secs(seconds)).await;
        }
    }

    /// Returns the status code, the seconds of `Retry-After`, and the body.
    async fn send(&self, request: &Request<'_>) -> Result<(u16, Option<u64>, Body), Failure> {
        let slot = self.pool.reserve_stream().await.map_err(|kind| match kind {
            ErrorKind::ConnectionRefused => Failure::Refused,
            _ => Failure::Lost,
        })?;
        let lost = |error: h2::Error| report(request.path, Failure::Lost, &error.to_string());
        let response = {
            let head = self
                .request_head(request)
                .map_err(|error| report(request.path, Failure::Status(400), &error.to_string()))?;
            let (response, mut stream) =
                SendRequest::clone(&slot).send_request(head, request.body.is_none()).map_err(lost)?;
            if let Some((_, body)) = &request.body {
                stream.send_data(body.clone(), true).map_err(lost)?;
            }
            response
        };
        STATS.requests.inc();
        let (head, stream) = response.await.map_err(lost)?.into_parts();
        let retry_after = head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        Ok((head.status.as_u16(), retry_after, Body { stream, _slot: slot }))
    }

    fn request_head(&self, request: &Request<'_>) -> http::Result<http::Request<()>> {
        let uri = Uri::builder().scheme("https").authority(self.pool.authority.clone()).path_and_query(request.path);
        let mut head = http::Request::builder()
            .method(request.method.clone())
            .uri(uri.build()?)
            .header(header::ACCEPT, HeaderValue::from_static(ACCEPT))
            .header(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        if let Some((content_type, body)) = &request.body {
            head = head.header(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
            head = head.header(header::CONTENT_LENGTH, body.len());
        }
        head.body(())
    }
}

/// Counts and logs a failure, unless it is part of normal operation, and returns it.
pub fn report(path: &str, failure: Failure, error: &str) -> Failure {
    let counter = match failure {
        Failure::Status(404 | 409 | 410) => return failure,
        Failure::Status(401 | 403) => &STATS.denied_requests,
        Failure::Status(429) => &STATS.throttled_requests,
        _ => &STATS.failed_requests,
    };
    if count_failure(counter) {
        tracing::warn!(path, ?failure, error, total = counter.get(), "API request failed");
    } else {
        tracing::debug!(path, ?failure, error, "API request failed");
    }
    failure
}
