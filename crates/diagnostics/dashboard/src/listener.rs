//! Accepts connections from browsers, and drains them on shutdown.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use daemon::CancellationToken;
use daemon::connection_limit::ConnectionLimiter;
use futures::FutureExt as _;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tokio_util::task::TaskTracker;

use crate::access;
use crate::routes::Dashboard;

/// This limits HTTP connections. Upgraded WebSockets have their own limit.
const MAX_CONNECTIONS: usize = 512;
/// Limits request headers, and the part of a response that waits for a slow browser.
const MAX_BUFFER_BYTES: usize = 64 << 10;
/// Applies to TLS handshakes, request headers and the first TCP keepalive probe.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub async fn serve(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    dashboard: Arc<Dashboard>,
    shutdown: CancellationToken,
) {
    let (mut connections, tracker) = (ConnectionLimiter::new(MAX_CONNECTIONS), TaskTracker::new());
    while let Some(accepted) = shutdown.run_until_cancelled(listener.accept()).await {
        match accepted {
            Ok((stream, peer)) => {
                let task = connection(stream, tls.clone(), dashboard.clone(), shutdown.clone()).map(move |result| {
                    result.unwrap_or_else(|error| tracing::debug!(%peer, %error, "connection failed"))
                });
                connections.spawn(peer.ip(), tracker.track_future(task));
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    daemon::notify::stopping();
    drop(listener);
    tracker.close();
    if tokio::time::timeout(DRAIN_TIMEOUT, tracker.wait()).await.is_err() {
        tracing::warn!(connections = tracker.len(), "closing connections that did not drain in time");
    }
}

async fn connection(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    dashboard: Arc<Dashboard>,
    shutdown: CancellationToken,
) -> anyhow::Result<()> {
    let local_ip = stream.local_addr()?.ip();
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(IDLE_TIMEOUT))?;
    let stream = match tls {
        Some(tls) => Either::Left(tokio::time::timeout(IDLE_TIMEOUT, tls.accept(stream)).await??),
        None => Either::Right(stream),
    };
    let service = hyper::service::service_fn(move |request| {
        let dashboard = dashboard.clone();
        async move { Ok::<_, Infallible>(access::guard_response_body(dashboard.handle(request, local_ip).await)) }
            .boxed()
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(MAX_BUFFER_BYTES);
    let mut connection = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service).with_upgrades());
    if let Some(result) = shutdown.run_until_cancelled(connection.as_mut()).await {
        return Ok(result?);
    }
    connection.as_mut().graceful_shutdown();
    Ok(connection.await?)
}
