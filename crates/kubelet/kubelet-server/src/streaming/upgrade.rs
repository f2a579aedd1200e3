//! HTTP upgrades: accepts a client's WebSocket, and opens streams to the runtime.

use daemon::join::{DRAIN_TIMEOUT, FrameAligned};
use futures::SinkExt;
use futures::stream::{SplitSink, SplitStream};
use http::{HeaderMap, Request, Response, StatusCode, Uri, header};
use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

pub(crate) const STREAM_PROTOCOL: &str = "x-stream-protocol-version";
/// The largest message from a client. Python's client sends each write as one frame; upstream accepts 32 MiB.
const MAX_MESSAGE: usize = 64 << 20;

/// An upgraded connection, or an in-memory pipe in tests.
pub(crate) trait Connection: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Connection for T {}

/// The protocols that a client can upgrade to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UpgradeProtocol {
    WebSocket,
    Spdy,
}

pub(crate) fn requested_protocol(headers: &HeaderMap) -> Option<UpgradeProtocol> {
    let upgrade = headers.get(header::UPGRADE)?.to_str().ok()?.to_ascii_lowercase();
    match upgrade.as_str() {
        "websocket" => Some(UpgradeProtocol::WebSocket),
        "spdy/3.1" => Some(UpgradeProtocol::Spdy),
        _ => None,
    }
}

/// Returns the comma-separated items of all headers with this name.
pub(crate) fn header_list<'a>(headers: &'a HeaderMap, name: &str) -> Vec<&'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',').map(str::trim)).collect()
}

/// Returns the first of `ours` that the client offers.
pub(crate) fn negotiate(headers: &HeaderMap, ours: &[&'static str]) -> Option<&'static str> {
    let offered = header_list(headers, "sec-websocket-protocol");
    ours.iter().find(|ours| offered.contains(ours)).copied()
}

/// Returns the 101 response to a WebSocket handshake, or `None` if the request is not one.
pub(crate) fn accept_websocket<B: Default>(headers: &HeaderMap, protocol: Option<&str>) -> Option<Response<B>> {
    let key = headers.get(header::SEC_WEBSOCKET_KEY)?;
    let accept = tokio_tungstenite::tungstenite::handshake::derive_accept_key(key.as_bytes());
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::UPGRADE, "websocket")
        .header(header::CONNECTION, "Upgrade")
        .header(header::SEC_WEBSOCKET_ACCEPT, accept);
    if let Some(protocol) = protocol {
        response = response.header(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    response.body(B::default()).ok()
}

/// Starts the server's side of a WebSocket on an upgraded connection.
pub(crate) async fn open_websocket<A: Connection>(client: A) -> WebSocketStream<FrameAligned<A>> {
    let config = WebSocketConfig::default().max_frame_size(Some(MAX_MESSAGE)).max_message_size(Some(MAX_MESSAGE));
    WebSocketStream::from_raw_socket(FrameAligned::new(client), Role::Server, Some(config)).await
}

/// Closes a WebSocket and the sending side of its connection, then waits for the client to close its side.
/// Closing the socket earlier could reset the connection and discard output that the client has not read yet.
pub(crate) async fn close_websocket<A: Connection>(
    sink: SplitSink<WebSocketStream<A>, Message>,
    source: SplitStream<WebSocketStream<A>>,
) {
    let Ok(mut client) = sink.reunite(source) else { return };
    let closing = async {
        let _ = SinkExt::close(&mut client).await;
        let _ = client.get_mut().shutdown().await;
        let _ = tokio::io::copy(client.get_mut(), &mut tokio::io::sink()).await;
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, closing).await;
}

/// An upgraded connection to the runtime's streaming server, with the headers of its response.
pub(crate) struct RuntimeStream {
    pub io: TokioIo<Upgraded>,
    pub headers: HeaderMap,
}

/// Connects to the runtime with SPDY.
pub(crate) async fn connect(url: &str, protocols: &[&str]) -> anyhow::Result<RuntimeStream> {
    let request = Request::builder().method("POST").header(header::UPGRADE, "SPDY/3.1");
    send_upgrade(url, protocols.iter().fold(request, |request, protocol| request.header(STREAM_PROTOCOL, *protocol)))
        .await
}

/// Connects to the runtime by forwarding the client's WebSocket handshake.
pub(crate) async fn connect_websocket(url: &str, client: &HeaderMap) -> anyhow::Result<RuntimeStream> {
    let own = client.iter().filter(|(name, _)| *name == header::UPGRADE || name.as_str().starts_with("sec-websocket-"));
    send_upgrade(url, own.fold(Request::builder(), |request, (name, value)| request.header(name, value))).await
}

async fn send_upgrade(url: &str, request: http::request::Builder) -> anyhow::Result<RuntimeStream> {
    use anyhow::Context;
    // cri-dockerd leaves out the scheme.
    let url = if url.starts_with("//") { &format!("http:{url}") } else { url };
    let uri: Uri = url.parse().context("the container runtime returned an invalid streaming URL")?;
    let authority = uri.authority().context("the container runtime's streaming URL has no host")?;
    let stream = TcpStream::connect((authority.host().trim_matches(['[', ']']), authority.port_u16().unwrap_or(80)));
    let stream = stream.await.context("failed to connect to the container runtime's streaming server")?;
    stream.set_nodelay(true)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection.with_upgrades());
    let path = uri.path_and_query().map_or("/", |p| p.as_str());
    let request = request.uri(path).header(header::HOST, authority.as_str()).header(header::CONNECTION, "Upgrade");
    let response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;
    anyhow::ensure!(
        response.status() == StatusCode::SWITCHING_PROTOCOLS,
        "the container runtime's streaming server rejected the upgrade with status {}",
        response.status()
    );
    let headers = response.headers().clone();
    let upgraded = hyper::upgrade::on(response).await?;
    Ok(RuntimeStream { io: TokioIo::new(upgraded), headers })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocols() {
        let check = |offered: &str, expected: Option<&str>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, offered.parse().expect("a header value"));
            assert_eq!(negotiate(&headers, &["v5.channel.k8s.io", "v4.channel.k8s.io"]), expected);
        };
        check("v4.channel.k8s.io, v5.channel.k8s.io", Some("v5.channel.k8s.io"));
        check("v4.channel.k8s.io", Some("v4.channel.k8s.io"));
        check("base64.channel.k8s.io", None);
    }
}
