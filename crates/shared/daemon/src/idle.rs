//! The idle timeout of HTTP/1.1 connections.
//!
//! hyper's header timeout also runs between requests. Go's clients reuse a connection for 90 s, and a request that is
//! sent while the server closes it fails. Only authenticated clients get that long, so a flood gains nothing.

use std::pin::Pin;
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;

/// How long a connection stays open between requests once a client has authenticated on it.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The timer of one HTTP/1.1 connection. It extends the header timeout to [`IDLE_TIMEOUT`] after authentication.
pub struct IdleTimer<F> {
    is_authenticated: F,
}

impl<F: Fn() -> bool> IdleTimer<F> {
    /// `is_authenticated` is called whenever the connection starts to wait for a request.
    pub fn new(is_authenticated: F) -> Self {
        Self { is_authenticated }
    }
}

impl<F: Fn() -> bool> Timer for IdleTimer<F> {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let deadline = if (self.is_authenticated)() { self.now() + IDLE_TIMEOUT } else { deadline };
        TokioTimer::new().sleep_until(deadline)
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use hyper_util::rt::TokioIo;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    /// Returns the seconds until the server closes a connection that has sent `request`.
    async fn lifetime(request: &str) -> u64 {
        let (mut client, server) = tokio::io::duplex(4096);
        client.write_all(request.as_bytes()).await.expect("it fits the buffer");
        let (known, started) = (Arc::new(AtomicBool::new(false)), tokio::time::Instant::now());
        let service = hyper::service::service_fn(|request: hyper::Request<_>| {
            known.store(request.uri() == "/user", Ordering::Relaxed);
            async { Ok::<_, Infallible>(hyper::Response::new(String::new())) }
        });
        let is_known = known.clone();
        let connection = hyper::server::conn::http1::Builder::new()
            .timer(IdleTimer::new(move || is_known.load(Ordering::Relaxed)))
            .header_read_timeout(Duration::from_secs(30))
            .serve_connection(TokioIo::new(server), service);
        assert!(connection.await.is_err_and(|error| error.is_timeout()));
        started.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_authenticated_connection_may_idle_for_90_seconds() {
        assert_eq!(lifetime("GET /user HTTP/1.1\r\n\r\n").await, 90);
        assert_eq!(lifetime("GET /anonymous HTTP/1.1\r\n\r\n").await, 30);
        assert_eq!(lifetime("GET /user HT").await, 30);
    }
}
