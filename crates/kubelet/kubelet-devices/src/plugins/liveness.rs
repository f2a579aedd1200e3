//! Detects that a plugin's gRPC server has exited, even if its socket file remains.
//!
//! tonic does not report the state of a channel, so this holds an idle HTTP/2 connection of its own.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The client preface and an empty SETTINGS frame.
const HANDSHAKE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS_ACK: &[u8] = b"\0\0\0\x04\x01\0\0\0\0";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(250);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(10);

async fn connect(endpoint: &Path) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(endpoint).await?;
    stream.write_all(HANDSHAKE).await?;
    // A server starts with its own SETTINGS frame.
    tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.read_u8()).await??;
    stream.write_all(SETTINGS_ACK).await?;
    Ok(stream)
}

/// Waits until connecting fails, and returns the error. A server that only closes idle connections is still alive.
pub async fn unreachable(endpoint: &Path) -> io::Error {
    loop {
        match connect(endpoint).await {
            Ok(mut stream) => drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await),
            Err(error) => return error,
        }
        tokio::time::sleep(MIN_RECONNECT_DELAY).await;
    }
}

pub async fn wait_until_reachable(endpoint: &Path) {
    let mut delay = MIN_RECONNECT_DELAY;
    loop {
        tokio::time::sleep(delay).await;
        if connect(endpoint).await.is_ok() {
            return;
        }
        delay = (delay * 2).min(MAX_RECONNECT_DELAY);
    }
}
