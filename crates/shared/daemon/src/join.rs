//! Copies bytes between two upgraded connections.
//!
//! When one side closes or fails, everything that it sent is still forwarded and flushed, followed by EOF. Data for a
//! closed side is read and discarded, because the kernel resets a connection that is closed with unread input, which
//! drops data that the peer has not received yet.

mod frames;

use std::future::Future;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub use self::frames::FrameAligned;

const BUFFER: usize = 32 << 10;
/// How long a closing handshake may take.
pub const LINGER: Duration = Duration::from_secs(10);
/// How long a connection stays open after one direction has ended. Socket buffers can still hold megabytes for a slow
/// reader, and the kernel discards them if that reader sends anything, even a ping, after the socket was closed.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);

/// Copies in both directions until both have ended, or until [`DRAIN_TIMEOUT`] after the first has.
pub async fn copy_bidirectional<A, B>(one: A, other: B)
where
    A: AsyncRead + AsyncWrite,
    B: AsyncRead + AsyncWrite,
{
    let (one_reader, one_writer) = tokio::io::split(one);
    let (other_reader, other_writer) = tokio::io::split(other);
    run_both_directions(copy(one_reader, other_writer), copy(other_reader, one_writer)).await;
}

/// Runs both directions of a stream. Once one ends, the other has [`DRAIN_TIMEOUT`] to finish.
pub async fn run_both_directions(one: impl Future<Output = ()>, other: impl Future<Output = ()>) {
    tokio::pin!(one, other);
    let ended = tokio::select! {
        () = &mut one => tokio::time::timeout(DRAIN_TIMEOUT, other).await,
        () = &mut other => tokio::time::timeout(DRAIN_TIMEOUT, one).await,
    };
    if ended.is_err() {
        tracing::debug!("timed out waiting for a half-closed stream to finish");
    }
}

/// Copies one direction until EOF. A read error counts as EOF, because TLS reports an abrupt close that way.
async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
    let mut buffer = vec![0; BUFFER];
    let mut is_writable = true;
    loop {
        let count = match from.read(&mut buffer).await {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) => {
                tracing::debug!(%error, "failed to read from proxied stream");
                break;
            }
        };
        is_writable = is_writable && write_and_flush(&mut to, &buffer[..count]).await.is_ok();
    }
    let _ = to.shutdown().await;
}

async fn write_and_flush(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> std::io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::{BufStream, ReadBuf};

    use super::*;

    /// A stream that yields some bytes and then fails. Writes to it are either accepted or rejected.
    struct FailingStream {
        says: &'static [u8],
        takes: bool,
    }

    impl AsyncRead for FailingStream {
        fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            if self.says.is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            let (now, later) = self.says.split_at(self.says.len().min(buffer.remaining()));
            buffer.put_slice(now);
            self.says = later;
            Poll::Ready(Ok(()))
        }
    }

    impl AsyncWrite for FailingStream {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(if self.takes { Ok(bytes.len()) } else { Err(io::ErrorKind::BrokenPipe.into()) })
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn heard_from(backend: FailingStream, client_says: &[u8]) -> Vec<u8> {
        // The buffer is smaller than the data, so that the client is slower than the backend. It is written only on
        // flush.
        let (mut client, server) = tokio::io::duplex(16);
        let client_side = async {
            client.write_all(client_says).await.expect("everything a client says is read");
            let mut is_writable = Vec::new();
            client.read_to_end(&mut is_writable).await.expect("an orderly end");
            drop(client);
            is_writable
        };
        tokio::join!(copy_bidirectional(BufStream::new(server), backend), client_side).1
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_said_before_a_break_arrives() {
        let says = b"a first word, some more, and a last one";
        assert_eq!(heard_from(FailingStream { says, takes: true }, b"").await, says);
    }

    #[tokio::test(start_paused = true)]
    async fn who_no_longer_listens_is_still_heard() {
        let says = b"a process that ends before it has read its input";
        assert_eq!(heard_from(FailingStream { says, takes: false }, &[b'y'; 4096]).await, says);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_can_still_send_after_the_other_side_has_ended() {
        let (mut client, server) = tokio::io::duplex(16);
        let client_side = async move {
            tokio::time::sleep(6 * LINGER).await;
            client.write_all(b"ping").await.expect("the connection is still open");
        };
        tokio::join!(copy_bidirectional(server, FailingStream { says: b"bye", takes: true }), client_side);
    }

    #[tokio::test(start_paused = true)]
    async fn a_side_that_never_ends_is_left() {
        let (client, server) = tokio::io::duplex(16);
        copy_bidirectional(server, FailingStream { says: b"bye", takes: true }).await;
        drop(client);
    }
}
