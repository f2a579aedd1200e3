//! Sends the frames of a long answer many at a time.
//!
//! HTTP/2 flushes after each frame, which is 16 KiB for most clients: a list of 10,000 pods took 2,500 writes, and woke its
//! reader as often. Here such frames are encrypted and wait. The flush that follows one is put off, and the connection polled
//! again; the first flush with no such frame before it is a real one.

use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

/// A shorter write is the end of an answer, or all of it.
const FULL_FRAME: usize = 16 << 10;
const MAX_WAITING: usize = 128 << 10;

pub struct Batched<S> {
    stream: TlsStream<S>,
    /// Only HTTP/2 flushes whenever it is polled.
    batches: bool,
    /// Bytes since the last real flush.
    waiting: usize,
    has_grown: bool,
}

impl<S> Batched<S> {
    pub fn new(mut stream: TlsStream<S>) -> Self {
        let session = stream.get_mut().1;
        let batches = session.alpn_protocol() == Some(b"h2");
        if batches {
            session.set_buffer_limit(Some(MAX_WAITING + 2 * FULL_FRAME));
        }
        Self { stream, batches, waiting: 0, has_grown: false }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        self.has_grown = self.batches && length >= FULL_FRAME && self.waiting + length <= MAX_WAITING;
        if self.has_grown {
            let taken = self.stream.get_mut().1.writer().write_vectored(parts)?;
            self.waiting += taken;
            if taken > 0 {
                return Poll::Ready(Ok(taken));
            }
            self.has_grown = false;
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_grown) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.waiting = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Batched<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}
