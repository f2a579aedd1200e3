//! Breaks a connection when its client certificate is revoked.
//!
//! This wraps the stream instead of cancelling the connection's task, because WebSockets outlive that task.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::{MaybeDone, maybe_done};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::signal::Signal;

pub struct Revocable<S> {
    stream: S,
    revoked: Option<MaybeDone<Signal>>,
}

impl<S: Unpin> Revocable<S> {
    /// Reads and writes fail once `revoked` has completed.
    pub fn new(stream: S, revoked: Option<Signal>) -> Self {
        Self { stream, revoked: revoked.map(maybe_done) }
    }

    fn stream_unless_revoked(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if self.revoked.as_mut().is_some_and(|revoked| revoked.poll_unpin(cx).is_ready()) {
            return Err(io::Error::other("the client certificate was revoked"));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream_unless_revoked(cx)?.poll_read(cx, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream_unless_revoked(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream_unless_revoked(cx)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
