//! Coalesces a connection's small writes into one system call.
//!
//! HTTP/2 flushes after every frame of a certain size, which costs a system call per response. Here a flush is deferred
//! until the connection next reads, by when it has written all that it had. The flush wakes the task to cause that
//! read.
//!
//! Invariants
//! - While bytes are buffered, either a wake-up is pending or the socket is full. An idle connection buffers nothing.
//! - The connection's task must read whenever it is polled, as HTTP/2 does.
//! - At most [`MAX_BUFFERED_BYTES`] are buffered. Large writes bypass the buffer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::metrics::Traffic;

const MAX_BUFFERED_BYTES: usize = 64 << 10;
/// Writes of at least this size bypass the buffer.
const LARGE_BYTES: usize = 16 << 10;

pub struct WriteCoalescer<T> {
    inner: T,
    traffic: Traffic,
    buffer: BytesMut,
    is_flush_deferred: bool,
}

impl<T: AsyncWrite + Unpin> WriteCoalescer<T> {
    pub fn new(inner: T, traffic: Traffic) -> WriteCoalescer<T> {
        WriteCoalescer { inner, traffic, buffer: BytesMut::new(), is_flush_deferred: false }
    }

    fn flush_buffer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            let written = ready!(Pin::new(&mut self.inner).poll_write(cx, &self.buffer))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.buffer.advance(written);
        }
        ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
        self.is_flush_deferred = false;
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for WriteCoalescer<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.is_flush_deferred {
            // If the socket is full, the task is woken when it becomes writable, and gets here again.
            let _ = self.flush_buffer(cx)?;
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.inner).poll_read(cx, buf);
        self.traffic.received.inc_by((buf.filled().len() - before) as u64);
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WriteCoalescer<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = bufs.iter().map(|b| b.len()).sum();
        let large = bytes >= LARGE_BYTES;
        if large || self.buffer.len() + bytes > MAX_BUFFERED_BYTES {
            ready!(self.flush_buffer(cx))?;
        }
        if large {
            let written = ready!(Pin::new(&mut self.inner).poll_write_vectored(cx, bufs))?;
            self.traffic.sent.inc_by(written as u64);
            return Poll::Ready(Ok(written));
        }
        self.traffic.sent.inc_by(bytes as u64);
        for buf in bufs {
            self.buffer.extend_from_slice(buf);
        }
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Reports success for buffered bytes, which the next read flushes.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Pin::new(&mut self.inner).poll_flush(cx);
        }
        if !std::mem::replace(&mut self.is_flush_deferred, true) {
            cx.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.flush_buffer(cx))?;
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Wake, Waker};

    use super::*;

    /// Records each write, and accepts only as many bytes as it has room for.
    struct Socket {
        writes: Vec<Vec<u8>>,
        room: usize,
    }

    impl AsyncRead for Socket {
        fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for Socket {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
            let taken = self.room.min(buf.len());
            if taken == 0 {
                return Poll::Pending;
            }
            self.room -= taken;
            self.writes.push(buf[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[derive(Default)]
    struct WakeFlag(AtomicUsize);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    struct Driven {
        coalescer: WriteCoalescer<Socket>,
        wakes: Arc<WakeFlag>,
    }

    impl Driven {
        fn new(room: usize) -> Driven {
            let coalescer = WriteCoalescer::new(Socket { writes: Vec::new(), room }, Traffic::default());
            Driven { coalescer, wakes: Arc::default() }
        }

        fn poll<R>(&mut self, step: impl FnOnce(Pin<&mut WriteCoalescer<Socket>>, &mut Context<'_>) -> R) -> R {
            let waker = Waker::from(self.wakes.clone());
            step(Pin::new(&mut self.coalescer), &mut Context::from_waker(&waker))
        }

        fn write(&mut self, bytes: &[u8]) -> bool {
            let written = self.poll(|g, cx| g.poll_write(cx, bytes));
            let flushed = self.poll(|g, cx| g.poll_flush(cx));
            assert!(matches!(flushed, Poll::Ready(Ok(()))));
            matches!(written, Poll::Ready(Ok(n)) if n == bytes.len())
        }

        /// Polls as a woken connection does. Returns whether a wake-up was requested since the last call.
        fn poll_once(&mut self) -> bool {
            let woken = self.wakes.0.swap(0, Ordering::Relaxed) > 0;
            assert!(self.poll(|g, cx| g.poll_read(cx, &mut ReadBuf::new(&mut [0; 8]))).is_pending());
            woken
        }

        fn writes(&self) -> Vec<&[u8]> {
            self.coalescer.inner.writes.iter().map(Vec::as_slice).collect()
        }
    }

    #[test]
    fn writes_of_one_poll_are_sent_together_in_the_next() {
        let mut driven = Driven::new(usize::MAX);
        assert!(driven.write(b"one"));
        assert!(driven.write(b"two"));
        assert!(driven.write(b"three"));
        assert!(driven.writes().is_empty());
        assert!(driven.poll_once());
        assert_eq!(driven.writes(), [b"onetwothree"]);
        assert!(!driven.poll_once(), "nothing is left to do");
    }

    #[test]
    fn the_rest_of_a_partial_write_is_sent_later() {
        let mut driven = Driven::new(4);
        driven.write(b"abcdef");
        driven.poll_once();
        assert_eq!(driven.writes(), [b"abcd"]);
        driven.coalescer.inner.room = 4;
        driven.poll_once();
        assert_eq!(driven.writes(), [&b"abcd"[..], b"ef"]);
    }

    #[test]
    fn large_writes_go_straight_through_behind_what_is_held() {
        let mut driven = Driven::new(usize::MAX);
        let large = vec![7; LARGE_BYTES];
        driven.write(b"small");
        assert!(driven.write(&large));
        assert_eq!(driven.writes(), [b"small", &large[..]]);
    }

    #[test]
    fn no_more_is_held_than_allowed() {
        let mut driven = Driven::new(0);
        let part = vec![7; LARGE_BYTES - 1];
        let taken = (0..10).take_while(|_| driven.write(&part)).count();
        assert_eq!(taken, MAX_BUFFERED_BYTES / part.len());
    }

    #[test]
    fn closing_writes_what_is_held() {
        let mut driven = Driven::new(usize::MAX);
        driven.write(b"last words");
        assert!(driven.poll(|g, cx| g.poll_shutdown(cx)).is_ready());
        assert_eq!(driven.writes(), [b"last words"]);
    }
}
