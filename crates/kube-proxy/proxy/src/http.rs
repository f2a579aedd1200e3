//! A small HTTP server for the health checks of load balancers, which look at the status code.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::connection_limit::ConnectionLimiter;
use http::{Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// A connection that sends no request headers within this time is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Load balancers probe from only a few addresses. Beyond this limit, a new connection closes an old one, so that a pod
/// cannot lock the probes out by holding connections open.
const MAX_CONNECTIONS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthResponse {
    pub status: StatusCode,
    pub headers: Vec<(&'static str, String)>,
    /// A JSON document.
    pub body: String,
}

/// Returns the response for a path, or `None` for 404.
pub(crate) type Handler = Arc<dyn Fn(&str) -> Option<HealthResponse> + Send + Sync>;

/// Serves until the token is cancelled. Closes connections to local addresses that `is_served` rejects.
pub async fn serve(
    listener: TcpListener,
    is_served: impl Fn(IpAddr) -> bool,
    handler: Handler,
    token: CancellationToken,
) {
    let mut limiter = ConnectionLimiter::new(MAX_CONNECTIONS);
    loop {
        let accepted = tokio::select! {
            () = token.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, peer)) = accepted else {
            // The process is probably out of file descriptors, so wait for some to be closed.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        if stream.local_addr().is_ok_and(|local| is_served(local.ip().to_canonical())) {
            limiter.spawn(peer.ip(), serve_connection(stream, handler.clone()));
        }
    }
}

async fn serve_connection(stream: tokio::net::TcpStream, handler: Handler) {
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        std::future::ready(respond(handler(request.uri().path())))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "health check connection failed");
    }
}

fn respond(page: Option<HealthResponse>) -> http::Result<Response<Full<Bytes>>> {
    let Some(page) = page else {
        return Response::builder().status(StatusCode::NOT_FOUND).body("404 page not found\n".into());
    };
    let mut response = Response::builder()
        .status(page.status)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
    for (name, value) in page.headers {
        response = response.header(name, value);
    }
    response.body(page.body.into())
}
