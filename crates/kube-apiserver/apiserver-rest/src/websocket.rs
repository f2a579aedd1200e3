//! Watches and logs over WebSocket, which browsers can read incrementally.
//!
//! Bidirectional streams (`exec`, `attach`, `portforward`) are served by the kubelet, and pass through `proxy::tunnel`.

use std::time::Duration;

use api::ApiError;
use apiserver_model::http::reply::{Body, Payload, Reply};
use apiserver_model::http::stall;
use apiserver_request::request::Request;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use daemon::join::{FrameAligned, LINGER};
use futures::{SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

/// How long a client may take to switch protocols.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CLIENT_MESSAGE_BYTES: usize = 4096;
/// The prefix of a subprotocol that carries a bearer token. Browsers cannot set other headers on a WebSocket.
const TOKEN_PROTOCOL_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";
const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";
/// The size of the length prefix that a protobuf event has on a plain HTTP connection.
const LENGTH_PREFIX_BYTES: usize = 4;

/// How the chunks of a response become WebSocket messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    /// One text message per event.
    Text,
    /// One binary message per event, without its length prefix.
    Protobuf,
    /// Chunks of a log. An initial empty message tells the client that the stream is open.
    Binary,
    Base64,
}

impl Framing {
    fn message(self, chunk: Bytes) -> Message {
        match self {
            Self::Text => Utf8Bytes::try_from(chunk.clone()).map_or(Message::Binary(chunk), Message::Text),
            Self::Protobuf => Message::Binary(chunk.slice(LENGTH_PREFIX_BYTES.min(chunk.len())..)),
            Self::Binary => Message::Binary(chunk),
            Self::Base64 => Message::text(BASE64_STANDARD.encode(chunk)),
        }
    }

    fn initial_message(self) -> Option<Message> {
        matches!(self, Self::Binary | Self::Base64).then(|| self.message(Bytes::new()))
    }
}

pub(crate) fn is_upgrade_request(headers: &HeaderMap) -> bool {
    let has = |name: header::HeaderName, wanted: &str| {
        let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|word| word.trim().eq_ignore_ascii_case(wanted))
    };
    has(header::UPGRADE, "websocket") && has(header::CONNECTION, "upgrade")
}

fn protocols(headers: &HeaderMap) -> Vec<&str> {
    let values = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|protocol| !protocol.is_empty()).collect()
}

/// Moves a token from the subprotocols to the Authorization header, so that it is not forwarded.
pub fn move_token_to_header(headers: &mut HeaderMap) -> Result<(), ApiError> {
    if !is_upgrade_request(headers) {
        return Ok(());
    }
    let (tokens, others): (Vec<&str>, Vec<&str>) =
        protocols(headers).into_iter().partition(|p| p.starts_with(TOKEN_PROTOCOL_PREFIX));
    let token = match tokens[..] {
        [] => return Ok(()),
        // Another subprotocol must remain for the response to select.
        [token] if !others.is_empty() => BASE64_URL_SAFE_NO_PAD.decode(&token[TOKEN_PROTOCOL_PREFIX.len()..]).ok(),
        _ => None,
    };
    let bearer = token.and_then(|token| HeaderValue::from_bytes(&[b"Bearer ", &token[..]].concat()).ok());
    let others = HeaderValue::from_str(&others.join(", "));
    let (Some(mut bearer), Ok(others)) = (bearer, others) else { return Err(ApiError::unauthorized()) };
    bearer.set_sensitive(true);
    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, others);
    headers.entry(header::AUTHORIZATION).or_insert(bearer);
    Ok(())
}

/// Sends a watch over a WebSocket if the client requested one, and otherwise returns the reply unchanged.
pub fn upgrade_watch(request: &Request, reply: Reply) -> Result<Reply, ApiError> {
    if !is_upgrade_request(&request.headers) {
        return Ok(reply);
    }
    let protobuf = reply.content_type.as_bytes().starts_with(b"application/vnd.kubernetes.protobuf");
    let framing = if protobuf { Framing::Protobuf } else { Framing::Text };
    switch(request, reply, protocols(&request.headers).first().copied(), framing)
}

/// Like [`upgrade_watch`], for a log.
pub fn upgrade_log(request: &Request, reply: Reply) -> Result<Reply, ApiError> {
    if !is_upgrade_request(&request.headers) {
        return Ok(reply);
    }
    let offered = protocols(&request.headers);
    let (protocol, framing) = match offered.iter().find(|p| [BINARY, BASE64].contains(p)) {
        Some(&BASE64) => (Some(BASE64), Framing::Base64),
        Some(_) => (Some(BINARY), Framing::Binary),
        None if offered.is_empty() => (None, Framing::Binary),
        None => {
            let why = format!("requested protocol(s) are not supported: {offered:?}; supports {:?}", [BINARY, BASE64]);
            return Err(ApiError::bad_request(why));
        }
    };
    switch(request, reply, protocol, framing)
}

fn switch(request: &Request, reply: Reply, protocol: Option<&str>, framing: Framing) -> Result<Reply, ApiError> {
    let Payload::Stream(chunks) = reply.payload else { return Ok(reply) };
    let key = request.headers.get(header::SEC_WEBSOCKET_KEY);
    let (Some(key), Some(upgrade)) = (key, request.take_upgrade()) else {
        return Err(ApiError::bad_request("not a WebSocket handshake"));
    };
    let accept = HeaderValue::from_str(&derive_accept_key(key.as_bytes())).expect("base64 is a header's value");
    let mut switched = Reply::new(StatusCode::SWITCHING_PROTOCOLS, "", Payload::Bytes(Bytes::new()))
        .with_header(header::UPGRADE, HeaderValue::from_static("websocket"))
        .with_header(header::CONNECTION, HeaderValue::from_static("Upgrade"))
        .with_header(header::SEC_WEBSOCKET_ACCEPT, accept);
    if let Some(protocol) = protocol.and_then(|protocol| HeaderValue::from_str(protocol).ok()) {
        switched = switched.with_header(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    tokio::spawn(stall::abort_on_stall(send(upgrade, chunks, framing)));
    Ok(switched)
}

/// Sends messages until either side closes. Messages from the client are ignored.
async fn send(upgrade: OnUpgrade, mut chunks: Body, framing: Framing) {
    let Ok(Ok(upgraded)) = tokio::time::timeout(UPGRADE_TIMEOUT, upgrade).await else {
        tracing::debug!("client did not complete the WebSocket upgrade");
        return;
    };
    let bounds = WebSocketConfig::default()
        .read_buffer_size(MAX_CLIENT_MESSAGE_BYTES)
        .max_frame_size(Some(MAX_CLIENT_MESSAGE_BYTES))
        .max_message_size(Some(MAX_CLIENT_MESSAGE_BYTES));
    let connection = FrameAligned::new(TokioIo::new(upgraded));
    let mut client = WebSocketStream::from_raw_socket(connection, Role::Server, Some(bounds)).await;
    let mut next = framing.initial_message();
    loop {
        if let Some(message) = next.take()
            && client.send(message).await.is_err()
        {
            return;
        }
        tokio::select! {
            chunk = chunks.frame() => match chunk {
                Some(Ok(chunk)) => next = chunk.into_data().ok().map(|chunk| framing.message(chunk)),
                // Close without a handshake, so that the client does not take the stream for complete.
                Some(Err(error)) => {
                    tracing::debug!(error, "response stream failed; closing the WebSocket");
                    return;
                }
                None => break,
            },
            incoming = client.next() => match incoming {
                Some(Ok(message)) if !message.is_close() => {}
                _ => break,
            },
        }
    }
    let ending = async {
        let _ = client.close(None).await;
        while let Some(Ok(_)) = client.next().await {}
        let _ = client.get_mut().shutdown().await;
    };
    let _ = tokio::time::timeout(LINGER, ending).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_among_the_subprotocols() {
        let check = |offered: &str, expected: Option<(&str, &str)>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::UPGRADE, HeaderValue::from_static("WebSocket"));
            headers.insert(header::CONNECTION, HeaderValue::from_static("keep-alive, Upgrade"));
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, offered.parse().expect("a header's value"));
            let done = move_token_to_header(&mut headers).ok();
            let text = |name| headers.get(name).map_or("", |value| value.to_str().expect("text"));
            let found = done.map(|()| (text(header::AUTHORIZATION), text(header::SEC_WEBSOCKET_PROTOCOL)));
            assert_eq!(found, expected, "{offered}");
        };
        check("binary.k8s.io", Some(("", "binary.k8s.io")));
        check("base64url.bearer.authorization.k8s.io.dG9rZW4, binary.k8s.io", Some(("Bearer token", "binary.k8s.io")));
        // Invalid: no other subprotocol, bad base64, and two tokens.
        check("base64url.bearer.authorization.k8s.io.dG9rZW4", None);
        check("base64url.bearer.authorization.k8s.io.???, x", None);
        check("base64url.bearer.authorization.k8s.io.dG9r, x, base64url.bearer.authorization.k8s.io.dG9r", None);
    }

    #[test]
    fn chunks_become_messages() {
        let check = |framing: Framing, chunk: &'static [u8], expected: Message| {
            assert_eq!(framing.message(Bytes::from_static(chunk)), expected);
        };
        check(Framing::Text, b"{}\n", Message::text("{}\n"));
        check(Framing::Protobuf, b"\0\0\0\x02ab", Message::binary(&b"ab"[..]));
        check(Framing::Binary, b"\xff", Message::binary(&b"\xff"[..]));
        check(Framing::Base64, b"\xff", Message::text("/w=="));
    }
}
