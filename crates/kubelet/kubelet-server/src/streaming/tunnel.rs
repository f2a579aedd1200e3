//! Port-forwarding with SPDY tunneled in WebSocket messages. The SPDY frames are relayed without being parsed.

use daemon::join;
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;

use super::upgrade::{self, Connection};

const BUFFER_BYTES: usize = 32 << 10;

/// Relays bytes between the WebSocket and the runtime. Message boundaries have no meaning.
pub async fn relay_websocket<A: Connection, B: Connection>(client: WebSocketStream<A>, runtime: B) {
    let (mut sink, mut source) = client.split();
    let (mut reader, mut writer) = tokio::io::split(runtime);
    let inbound = async {
        while let Some(Ok(message)) = source.next().await {
            match message {
                // A write error is ignored, because the runtime may still have output to send.
                Message::Binary(bytes) => drop(writer.write_all(&bytes).await),
                Message::Close(_) => break,
                _ => {}
            }
        }
        let _ = writer.shutdown().await;
    };
    let outbound = async {
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut client_reads = true;
        // Reads to the end even if the client is gone: unread output would reset the connection and discard input.
        while let Ok(count @ 1..) = reader.read(&mut buffer).await {
            client_reads = client_reads && sink.send(Message::binary(buffer[..count].to_vec())).await.is_ok();
        }
        let _ = sink.close().await;
    };
    join::run_both_directions(inbound, outbound).await;
    upgrade::close_websocket(sink, source).await;
}
