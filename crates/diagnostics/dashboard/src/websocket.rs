//! WebSockets for terminals, watches and followed logs.
//!
//! Browsers allow six HTTP/1.1 connections per host across all tabs, so long responses are relayed over WebSockets.
//! Browsers also hide why a handshake failed, so the API server's errors are sent as messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use http::header::{ACCEPT, CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderMap, Method, StatusCode};
use http_body_util::BodyExt as _;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use kube::client::Body;
use prometheus_client::metrics::gauge::Gauge;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use crate::access::StreamAccess;
use crate::api_path::{ApiPath, parameter};
use crate::proxy::select_headers;
use crate::response::{Failure, Request, Response, Result};
use crate::sessions::Session;
use crate::upstream::{self, Upstream};

pub const STREAM_PROTOCOL: &str = "stream.dashboard.coxswain.io";
const TERMINAL_PROTOCOLS: [&str; 2] = ["v5.channel.k8s.io", "v4.channel.k8s.io"];
const ERROR_CHANNEL: u8 = 3;
const MAX_WEBSOCKETS: usize = 2_048;
/// On relayed streams, browsers send only control frames.
const MAX_INCOMING_BYTES: usize = 1 << 10;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

type Socket = WebSocketStream<TokioIo<Upgraded>>;
type Permits = [OwnedSemaphorePermit; 2];

/// The subprotocols that a handshake offers or selects.
pub fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lists = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim)
}

pub struct WebSockets {
    upstream: Arc<Upstream>,
    limit: Arc<Semaphore>,
    open: Gauge,
}

impl WebSockets {
    pub fn new(upstream: Arc<Upstream>, open: Gauge) -> Self {
        Self { upstream, limit: Arc::new(Semaphore::new(MAX_WEBSOCKETS)), open }
    }

    /// Serves `/dashboard/stream?path=&accept=`: the text message `{"status":CODE}`, then the body as binary messages.
    pub fn stream(&self, session: Arc<Session>, request: Request) -> Result<Response> {
        let handshake = accept(&request, &[STREAM_PROTOCOL])?;
        let path = ApiPath::parse(&parameter(request.uri(), "path").unwrap_or_default())?;
        let media_type = parameter(request.uri(), "accept").unwrap_or_else(|| "application/json, */*".to_owned());
        let get = http::Request::get(&path.uri).header(ACCEPT, media_type).body(Bytes::new())?;
        let permits = self.acquire_permits(&session)?;
        let (upstream, authorization) = (self.upstream.clone(), session.authorization());
        let response = async move { upstream.send(get, authorization.as_ref()).await };
        self.spawn(session, path, permits, relay(hyper::upgrade::on(request), response.boxed()).boxed());
        Ok(handshake)
    }

    /// Tunnels `exec` or `attach` to the API server.
    pub async fn terminal(&self, session: Arc<Session>, path: ApiPath, request: Request) -> Result<Response> {
        let mut handshake = accept(&request, &TERMINAL_PROTOCOLS)?;
        let permits = self.acquire_permits(&session)?;
        let offered = Vec::from_iter(protocols(request.headers()).filter(|name| TERMINAL_PROTOCOLS.contains(name)));
        let mut get = http::Request::get(&path.uri)
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_PROTOCOL, offered.join(", "))
            .body(Bytes::new())?;
        get.headers_mut().extend(select_headers(request.headers(), &["sec-websocket-key", "sec-websocket-version"]));
        let browser = hyper::upgrade::on(request);
        let task = match self.upstream.send(get, session.authorization().as_ref()).await {
            Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                handshake.headers_mut().extend(select_headers(response.headers(), &["sec-websocket-protocol"]));
                tunnel(browser, hyper::upgrade::on(response)).boxed()
            }
            Ok(response) => send_failure(browser, upstream::failure_from_response(response).await).boxed(),
            Err(failure) => send_failure(browser, failure).boxed(),
        };
        self.spawn(session, path, permits, task);
        Ok(handshake)
    }

    fn acquire_permits(&self, session: &Session) -> Result<Permits> {
        match [&session.websockets, &self.limit].map(|limit| limit.clone().try_acquire_owned()) {
            [Ok(own), Ok(shared)] => Ok([own, shared]),
            _ => Err(Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many open streams; close some tabs")),
        }
    }

    fn spawn(
        &self,
        session: Arc<Session>,
        path: ApiPath,
        permits: Permits,
        task: BoxFuture<'static, anyhow::Result<()>>,
    ) {
        let (open, access) = (self.open.clone(), StreamAccess { upstream: self.upstream.clone(), session, path });
        tokio::spawn(async move {
            open.inc();
            tokio::select! {
                result = task => result.unwrap_or_else(|error| tracing::debug!(%error, "WebSocket failed")),
                () = access.revoked() => {}
            }
            open.dec();
            drop(permits);
        });
    }
}

/// Checks a handshake, and returns the response that selects the first supported subprotocol.
fn accept(request: &Request, supported: &[&str]) -> Result<Response> {
    let headers = request.headers();
    let has =
        |name: &str, value: &[u8]| headers.get(name).is_some_and(|found| found.as_bytes().eq_ignore_ascii_case(value));
    let is_upgrade =
        request.method() == Method::GET && has("upgrade", b"websocket") && has("sec-websocket-version", b"13");
    let protocol = protocols(headers).find(|name| supported.contains(name));
    let (true, Some(key), Some(protocol)) = (is_upgrade, headers.get(SEC_WEBSOCKET_KEY), protocol) else {
        return Err(Failure::bad_request(format!("expected a WebSocket with subprotocol {}", supported.join(" or "))));
    };
    Ok(http::Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()))
        .header(SEC_WEBSOCKET_PROTOCOL, protocol)
        .body(Body::empty())?)
}

async fn tunnel(browser: OnUpgrade, server: OnUpgrade) -> anyhow::Result<()> {
    daemon::join::copy_bidirectional(TokioIo::new(browser.await?), TokioIo::new(server.await?)).await;
    Ok(())
}

async fn send_failure(browser: OnUpgrade, failure: Failure) -> anyhow::Result<()> {
    let mut socket = open(browser).await?;
    socket.send(Message::binary([&[ERROR_CHANNEL], failure.status().to_string().as_bytes()].concat())).await?;
    close(socket, CloseCode::Normal).await
}

async fn relay(browser: OnUpgrade, response: BoxFuture<'static, Result<Response>>) -> anyhow::Result<()> {
    let mut socket = open(browser).await?;
    let mut response = tokio::select! {
        response = response => response.unwrap_or_else(Failure::into_response),
        () = wait_until_closed(&mut socket) => return Ok(()),
    };
    socket.send(Message::text(json!({"status": response.status().as_u16()}).to_string())).await?;
    loop {
        let frame = tokio::select! {
            frame = response.body_mut().frame() => frame,
            () = wait_until_closed(&mut socket) => return Ok(()),
        };
        match frame {
            Some(Ok(frame)) => socket.send(Message::Binary(frame.into_data().unwrap_or_default())).await?,
            Some(Err(_)) => return close(socket, CloseCode::Error).await,
            None => return close(socket, CloseCode::Normal).await,
        }
    }
}

async fn open(browser: OnUpgrade) -> anyhow::Result<Socket> {
    let config = WebSocketConfig::default()
        .read_buffer_size(MAX_INCOMING_BYTES)
        .max_frame_size(Some(MAX_INCOMING_BYTES))
        .max_message_size(Some(MAX_INCOMING_BYTES));
    Ok(Socket::from_raw_socket(TokioIo::new(browser.await?), Role::Server, Some(config)).await)
}

/// Answers control frames until the browser closes the socket.
async fn wait_until_closed(socket: &mut Socket) {
    while let Some(Ok(_)) = socket.next().await {}
}

async fn close(mut socket: Socket, code: CloseCode) -> anyhow::Result<()> {
    socket.send(Message::Close(Some(CloseFrame { code, reason: "".into() }))).await?;
    Ok(tokio::time::timeout(CLOSE_TIMEOUT, wait_until_closed(&mut socket)).await?)
}
