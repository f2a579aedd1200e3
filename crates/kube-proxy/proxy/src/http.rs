//! A small HTTP server for the health checks of load balancers, which look at the status code.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::connection_limit::ConnectionLimiter;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// A connection that sends no request headers within this time is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Load balancers probe from only a few addresses. A further connection closes an old one, because any pod can hold
/// connections open.
const MAX_CONNECTIONS: usize = 64;

/// A response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    pub status: StatusCode,
    pub headers: Vec<(&'static str, String)>,
    /// JSON.
    pub body: String,
}

/// Returns the response for a path, or `None` for 404.
pub type Handler = Arc<dyn Fn(&str) -> Option<Page> + Send + Sync>;

/// Serves until the token is cancelled.
pub async fn serve(listener: TcpListener, handler: Handler, token: CancellationToken) {
    serve_on(listener, |_| true, handler, token).await;
}

/// Like [`serve`], but closes connections to local addresses that `is_served` rejects.
pub(crate) async fn serve_on(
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
            limiter.spawn(peer.ip(), connection(stream, handler.clone()));
        }
    }
}

async fn connection(stream: tokio::net::TcpStream, handler: Handler) {
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let response = respond(handler(request.uri().path()));
        async move { Ok::<_, Infallible>(response) }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "health check connection failed");
    }
}

fn respond(page: Option<Page>) -> Response<Full<Bytes>> {
    let Some(page) = page else {
        let mut response = Response::new(Full::new(Bytes::from_static(b"404 page not found\n")));
        *response.status_mut() = StatusCode::NOT_FOUND;
        return response;
    };
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("X-Content-Type-Options", HeaderValue::from_static("nosniff"));
    for (name, value) in page.headers {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            headers.insert(name, value);
        }
    }
    let mut response = Response::new(Full::new(Bytes::from(page.body)));
    *response.status_mut() = page.status;
    *response.headers_mut() = headers;
    response
}
