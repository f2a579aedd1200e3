//! Bounds the memory that connections use before they are authorized.
//!
//! TLS and HTTP buffers grow with the input. Any connection may send [`PREAUTH_FREE_BYTES`], and a few at a time may
//! send more. There is no limit after a trusted client certificate or an authorized request.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use daemon::CancellationToken;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Any connection may send this much before authorization. It fits a TLS handshake and a request with a large token.
const PREAUTH_FREE_BYTES: usize = 16 << 10;
/// Connections that may be past [`PREAUTH_FREE_BYTES`] at the same time.
const MAX_LARGE_CONNECTIONS: usize = 16;

/// The allowance that all connections of a listener share.
pub(crate) struct PreauthBudget(Arc<Semaphore>);

impl PreauthBudget {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_LARGE_CONNECTIONS)))
    }

    /// Limits reads from `stream` until `trusted` is cancelled.
    pub(crate) fn limit<S>(&self, stream: S, trusted: CancellationToken) -> LimitedStream<S> {
        LimitedStream { stream, trusted, received: 0, large: self.0.clone(), permit: None }
    }
}

/// A stream whose reads fail once it is over the [`PreauthBudget`].
pub(crate) struct LimitedStream<S> {
    stream: S,
    trusted: CancellationToken,
    received: usize,
    large: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.trusted.is_cancelled() {
            self.permit = None;
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        if self.received > PREAUTH_FREE_BYTES && self.permit.is_none() {
            let permit = self.large.clone().try_acquire_owned();
            self.permit = Some(permit.map_err(|_| io::Error::other("too many large unauthenticated requests"))?);
        }
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.received = self.received.saturating_add(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, Repeat, repeat};

    use super::*;

    async fn reads(stream: &mut LimitedStream<Repeat>, bytes: usize) -> bool {
        for _ in 0..bytes / 1024 {
            if stream.read_exact(&mut [0; 1024]).await.is_err() {
                return false;
            }
        }
        true
    }

    #[tokio::test]
    async fn only_a_few_untrusted_connections_can_send_large_requests() {
        let budget = PreauthBudget::new();
        let connect = || budget.limit(repeat(0), CancellationToken::new());
        let mut large: Vec<_> = (0..MAX_LARGE_CONNECTIONS).map(|_| connect()).collect();
        for stream in &mut large {
            assert!(reads(stream, 4 * PREAUTH_FREE_BYTES).await);
        }
        assert!(reads(&mut connect(), PREAUTH_FREE_BYTES).await);
        assert!(!reads(&mut connect(), 2 * PREAUTH_FREE_BYTES).await);

        let mut trusted = connect();
        trusted.trusted.cancel();
        assert!(reads(&mut trusted, 4 * PREAUTH_FREE_BYTES).await);

        large[0].trusted.cancel();
        assert!(reads(&mut large[0], 1024).await);
        assert!(reads(&mut connect(), 4 * PREAUTH_FREE_BYTES).await, "an authorized connection frees its share");
    }
}
