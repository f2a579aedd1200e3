//! Batches HTTP/2 frames into fewer writes.
//!
//! The HTTP/2 library flushes after each data frame. A list of 10,000 pods thus took 2,500 writes and woke its reader
//! as often, and so did each event of a busy watch. Here frames are encrypted and buffered. A flush that follows a
//! frame is deferred, and the connection is polled again. The first flush without a new frame is a real one.

use std::cell::Cell;
use std::io::{self, IoSlice, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::server::TlsStream;

const FULL_FRAME: usize = 16 << 10;
const MAX_BUFFERED_BYTES: usize = 128 << 10;

thread_local! {
    /// Set when the connection being polled has deferred a flush.
    static IS_FLUSH_DEFERRED: Cell<bool> = const { Cell::new(false) };
}

/// Polls a connection over [`BatchedStream`] until no flush is deferred. The task could wake itself instead, but that
/// also wakes another thread.
pub fn poll_until_flushed<T>(mut connection: BoxFuture<'static, T>) -> impl Future<Output = T> + Send {
    std::future::poll_fn(move |cx| {
        loop {
            let polled = connection.as_mut().poll(cx);
            if !IS_FLUSH_DEFERRED.take() || polled.is_ready() {
                return polled;
            }
        }
    })
}

pub struct BatchedStream<S> {
    stream: TlsStream<S>,
    /// Whether to batch. Only HTTP/2 flushes at every poll. A client that negotiated it may still speak HTTP/1.1, so
    /// the first write decides.
    batches: Option<bool>,
    /// The bytes written since the last flush that was not deferred.
    waiting: usize,
    has_grown: bool,
}

impl<S> BatchedStream<S> {
    pub fn new(mut stream: TlsStream<S>) -> Self {
        let session = stream.get_mut().1;
        let batches = (session.alpn_protocol() != Some(b"h2")).then_some(false);
        if batches.is_none() {
            session.set_buffer_limit(Some(MAX_BUFFERED_BYTES + 2 * FULL_FRAME));
        }
        Self { stream, batches, waiting: 0, has_grown: false }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for BatchedStream<S> {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let batches = *self.batches.get_or_insert_with(|| !parts.iter().any(|part| part.starts_with(b"HTTP/")));
        self.has_grown = batches && self.waiting + length <= MAX_BUFFERED_BYTES;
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
        IS_FLUSH_DEFERRED.set(self.has_grown);
        if std::mem::take(&mut self.has_grown) {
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

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for BatchedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}
