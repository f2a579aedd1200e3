//! Carries one TCP connection over a pod's `portforward` subresource.
//!
//! Each WebSocket message starts with its channel: 0 for data, 1 for errors. The first one on each names the port.

use std::time::Duration;

use anyhow::{anyhow, bail};
use bytes::Bytes;
use daemon::CancellationToken;
use futures::{SinkExt as _, StreamExt as _};
use http::header::{CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE};
use http::{StatusCode, Uri};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use crate::upstream::{self, Upstream};

const DATA_CHANNEL: u8 = 0;
const BUFFER_BYTES: usize = 16 << 10;
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// The protocol has no half-close. After the client's last byte, the pod's reply may pause for this long.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

async fn connect(upstream: &Upstream, uri: &Uri) -> anyhow::Result<WebSocketStream<TokioIo<Upgraded>>> {
    let request = http::Request::get(uri)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_KEY, generate_key())
        .header(SEC_WEBSOCKET_VERSION, "13")
        .header(SEC_WEBSOCKET_PROTOCOL, "v4.channel.k8s.io")
        .body(Bytes::new())?;
    let response = upstream.send(request, None).await.map_err(|failure| anyhow!(failure.message))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        bail!(upstream::failure_from_response(response).await.message);
    }
    let config = WebSocketConfig::default()
        .read_buffer_size(BUFFER_BYTES)
        .max_frame_size(Some(MAX_MESSAGE_BYTES))
        .max_message_size(Some(MAX_MESSAGE_BYTES));
    let stream = TokioIo::new(hyper::upgrade::on(response).await?);
    Ok(WebSocketStream::from_raw_socket(stream, Role::Client, Some(config)).await)
}

/// Copies bytes until either side closes. Fails if the API server or the node reports an error.
pub async fn relay(upstream: &Upstream, uri: &Uri, client: &mut TcpStream) -> anyhow::Result<()> {
    client.set_nodelay(true)?;
    let (mut to_pod, mut from_pod) = connect(upstream, uri).await?.split();
    let ((mut reader, mut writer), sent_all) = (client.split(), CancellationToken::new());
    let client_gone = CancellationToken::new();
    let upload = async {
        let mut buffer = vec![DATA_CHANNEL; BUFFER_BYTES];
        while let Ok(length @ 1..) = reader.read(&mut buffer[1..]).await {
            if to_pod.send(Message::binary(buffer[..=length].to_vec())).await.is_err() {
                break;
            }
        }
        sent_all.cancel();
        // The node ends the stream when this close arrives, which is after all of the client's data.
        client_gone.cancelled().await;
        let _ = to_pod.close().await;
        std::future::pending().await
    };
    let download = async {
        let mut has_port = [false; 2];
        loop {
            let message = tokio::select! {
                message = from_pod.next() => message,
                () = async { sent_all.cancelled().await; tokio::time::sleep(REPLY_TIMEOUT).await } => None,
            };
            let Some(Ok(message)) = message else { return Ok(()) };
            let Message::Binary(bytes) = message else { continue };
            let Some((&channel, data)) = bytes.split_first() else { continue };
            let is_error = channel != DATA_CHANNEL;
            if !std::mem::replace(&mut has_port[usize::from(is_error)], true) {
                continue;
            }
            if is_error {
                bail!(String::from_utf8_lossy(data).into_owned());
            }
            if writer.write_all(data).await.is_err() {
                client_gone.cancel();
            }
        }
    };
    tokio::select! {
        result = upload => result,
        result = download => result,
    }
}
