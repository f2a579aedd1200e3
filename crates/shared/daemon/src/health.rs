//! The health and metrics server of every daemon: `/healthz`, `/livez` and `/readyz` with named checks, `/metrics`, and
//! a daemon's own debug pages.
//!
//! It serves plain HTTP on a loopback or node address, or HTTPS. With HTTPS, all paths except the health checks need a
//! verified client certificate, or a bearer token if the daemon delegates authentication.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use parking_lot::RwLock;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::connection_limit::ConnectionLimiter;
use crate::exposition;
use crate::metrics::{self, Metrics, SliMetrics};

/// The timeout of a TLS handshake, and of HTTP/1 request headers. Other idle connections stay until they are evicted.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The connection limit without TLS. Such ports serve only a few scrapers.
const MAX_CONNECTIONS: usize = 64;
/// The limit of TLS connections that have not presented a certificate. An API server can open hundreds at once.
const MAX_UNAUTHENTICATED: usize = 512;
/// Limits on concurrent requests and header size, which bound the memory of a connection without a certificate.
const MAX_STREAMS: u32 = 4;
const MAX_HEADER_BYTES: usize = 64 << 10;
/// The length of the listen queue.
const BACKLOG: u32 = 1_024;
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

type Check = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;
/// Takes a path and query, and updates the state that checks and pages report.
type RequestHook = Arc<dyn Fn(&str, &str) -> BoxFuture<'static, ()> + Send + Sync>;
/// Takes a path and query, and serves a request that matches no check or page.
type FallbackHandler = Arc<dyn Fn(String, String) -> BoxFuture<'static, Option<PageResponse>> + Send + Sync>;
/// Authorizes a credential for a path. Returns 200, or the status code of the rejection.
type Authorizer = Arc<dyn Fn(Credential, String) -> BoxFuture<'static, StatusCode> + Send + Sync>;
/// A response: status code, content type and body.
pub type PageResponse = (StatusCode, &'static str, String);
/// Renders a page from the request's query string.
type Page = Arc<dyn Fn(&str) -> PageResponse + Send + Sync>;

/// The credential that a client presented.
#[derive(Clone)]
pub enum Credential {
    Token(String),
    /// A client certificate in DER, which the handshake has verified.
    Certificate(Vec<u8>),
}

/// A daemon's health checks, metrics and debug pages. Cheap to clone.
#[derive(Clone, Default)]
pub struct Health {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    live: RwLock<BTreeMap<String, Check>>,
    ready: RwLock<BTreeMap<String, Check>>,
    startup: RwLock<BTreeMap<String, (std::time::Instant, Duration, Check)>>,
    /// Checks with the endpoints that they count for.
    per_endpoint: RwLock<BTreeMap<String, (&'static [&'static str], Check)>>,
    /// The group of each check. `?exclude=` accepts it in place of the check's name.
    groups: RwLock<BTreeMap<String, &'static str>>,
    pages: RwLock<BTreeMap<String, Page>>,
    hook: RwLock<Option<RequestHook>>,
    resource: RwLock<Option<FallbackHandler>>,
    authorizer: RwLock<Option<Authorizer>>,
    anonymous_paths: RwLock<Vec<String>>,
    metrics: Metrics,
    slis: SliMetrics,
}

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Health").finish_non_exhaustive()
    }
}

impl Health {
    pub fn new() -> Self {
        Self::default()
    }

    /// Allows anonymous access to these paths. A trailing `*` matches any suffix.
    pub fn allow_anonymous(&self, paths: Vec<String>) {
        *self.inner.anonymous_paths.write() = paths;
    }

    fn allows_anonymous(&self, path: &str) -> bool {
        self.inner
            .anonymous_paths
            .read()
            .iter()
            .any(|open| open.strip_suffix('*').map_or(open == path, |start| path.starts_with(start)))
    }

    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// Adds a check to `/livez`, `/healthz` and `/readyz`.
    pub fn add_liveness_check(&self, name: &str, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        self.inner.live.write().insert(name.to_owned(), Arc::new(check));
    }

    /// Adds a check to `/readyz`. A check named `poststarthook/...` also counts for `/healthz`, which older tools poll
    /// during startup.
    pub fn ready(&self, name: &str, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        self.inner.ready.write().insert(name.to_owned(), Arc::new(check));
    }

    /// Adds a start-up check to all three endpoints. `/livez` reports it as passed until `grace` has elapsed.
    pub fn startup(&self, name: &str, grace: Duration, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        self.inner.startup.write().insert(name.to_owned(), (std::time::Instant::now(), grace, Arc::new(check)));
    }

    /// Adds a check to only these of `healthz`, `livez` and `readyz`.
    pub fn add_check_to(
        &self,
        endpoints: &'static [&'static str],
        name: &str,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.inner.per_endpoint.write().insert(name.to_owned(), (endpoints, Arc::new(check)));
    }

    /// Makes `?exclude=GROUP` leave out the check `name` too.
    pub fn set_check_group(&self, name: &str, group: &'static str) {
        self.inner.groups.write().insert(name.to_owned(), group);
    }

    /// Sets an async hook that runs before each request is served.
    pub fn set_request_hook(&self, hook: impl Fn(&str, &str) -> BoxFuture<'static, ()> + Send + Sync + 'static) {
        *self.inner.hook.write() = Some(Arc::new(hook));
    }

    /// Sets an async handler for other paths. Only authenticated clients reach it.
    pub fn set_fallback_handler(
        &self,
        resource: impl Fn(String, String) -> BoxFuture<'static, Option<PageResponse>> + Send + Sync + 'static,
    ) {
        *self.inner.resource.write() = Some(Arc::new(resource));
    }

    /// Sets the authorizer. Without one, every verified client certificate is allowed and every token is rejected.
    pub fn set_authorizer(
        &self,
        authorizer: impl Fn(Credential, String) -> BoxFuture<'static, StatusCode> + Send + Sync + 'static,
    ) {
        *self.inner.authorizer.write() = Some(Arc::new(authorizer));
    }

    fn authorize<B>(&self, request: &Request<B>) -> Option<BoxFuture<'static, StatusCode>> {
        let path = Some(request.uri().path()).filter(|path| !is_health_path(path) && !self.allows_anonymous(path))?;
        let token = || request.headers().get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ");
        let credential =
            request.extensions().get().cloned().or_else(|| Some(Credential::Token(token()?.trim().to_owned())))?;
        Some(self.inner.authorizer.read().as_ref()?(credential, path.to_owned()))
    }

    /// Adds a page. The function returns the content type and the body.
    pub fn add_page(&self, path: &str, page: impl Fn() -> (&'static str, String) + Send + Sync + 'static) {
        self.add_page_with_status(path, move |_| {
            let (kind, body) = page();
            (StatusCode::OK, kind, body)
        });
    }

    /// Adds a page whose function receives the query and also returns the status code.
    pub fn add_page_with_status(&self, path: &str, page: impl Fn(&str) -> PageResponse + Send + Sync + 'static) {
        self.inner.pages.write().insert(path.to_owned(), Arc::new(page));
    }

    /// Returns the response to a GET request, or `None` if the path is not a check, metrics or a page. A daemon that
    /// serves these paths on its main port must pass the response through [`exposition::negotiate`].
    pub fn respond(&self, path: &str, query: &str) -> Option<PageResponse> {
        match path {
            "/healthz" | "/livez" | "/readyz" => Some(self.run_checks(&path[1..], query)),
            "/metrics" => Some((StatusCode::OK, metrics::CONTENT_TYPE, self.inner.metrics.encode())),
            "/metrics/slis" => Some((StatusCode::OK, metrics::CONTENT_TYPE, self.inner.slis.encode())),
            _ => {
                let page = self.inner.pages.read().get(path).cloned();
                let Some(page) = page else { return self.check_one(path) };
                let (code, kind, body) = page(query);
                Some((code, if kind.is_empty() { PLAIN_TEXT } else { kind }, body))
            }
        }
    }

    fn checks(&self, endpoint: &str) -> Vec<(String, Check)> {
        let mut checks: Vec<(String, Check)> = vec![("ping".to_owned(), Arc::new(|| Ok(())))];
        checks.extend(self.inner.live.read().clone());
        for (name, (endpoints, check)) in self.inner.per_endpoint.read().iter() {
            checks.extend(endpoints.contains(&endpoint).then(|| (name.clone(), check.clone())));
        }
        for (name, (added, grace, check)) in self.inner.startup.read().iter() {
            let in_grace = endpoint == "livez" && added.elapsed() < *grace;
            let check: Check = if in_grace { Arc::new(|| Ok(())) } else { check.clone() };
            checks.push((name.clone(), check));
        }
        let counts = |name: &str| endpoint == "readyz" || endpoint == "healthz" && name.starts_with("poststarthook/");
        checks.extend(self.inner.ready.read().clone().into_iter().filter(|(name, _)| counts(name)));
        checks
    }

    /// Serves a single check, such as `/readyz/etcd`.
    fn check_one(&self, path: &str) -> Option<PageResponse> {
        let (endpoint, name) = path.strip_prefix('/')?.split_once('/')?;
        let checks = is_health_path(&path[..=endpoint.len()]).then(|| self.checks(endpoint))?;
        let (_, check) = checks.into_iter().find(|(known, _)| known == name)?;
        Some(match check() {
            Ok(()) => (StatusCode::OK, PLAIN_TEXT, "ok".to_owned()),
            Err(why) => (StatusCode::INTERNAL_SERVER_ERROR, PLAIN_TEXT, format!("[-]{name} failed: {why}\n")),
        })
    }

    /// Runs the checks of an endpoint. `?verbose` lists each check, and `?exclude=NAME` skips one.
    fn run_checks(&self, endpoint: &str, query: &str) -> PageResponse {
        let verbose = query.split('&').any(|part| part.starts_with("verbose"));
        let excluded = query.split('&').filter_map(|part| part.strip_prefix("exclude="));
        let excluded: Vec<String> = excluded.map(|name| name.replace("%2F", "/")).collect();
        let (mut report, mut failed) = (String::new(), false);
        for (name, check) in self.checks(endpoint) {
            let group = self.inner.groups.read().get(&name).copied();
            if excluded.iter().any(|given| *given == name || group == Some(given)) {
                report.push_str(&format!("[+]{name} excluded: ok\n"));
                continue;
            }
            let outcome = check();
            self.inner.slis.record(&name, endpoint, outcome.is_ok());
            failed |= outcome.is_err();
            let line = outcome.map_or_else(|why| format!("[-]{name} failed: {why}\n"), |()| format!("[+]{name} ok\n"));
            report.push_str(&line);
        }
        match (failed, verbose) {
            (true, _) => (StatusCode::INTERNAL_SERVER_ERROR, PLAIN_TEXT, format!("{report}{endpoint} check failed\n")),
            (false, true) => (StatusCode::OK, PLAIN_TEXT, format!("{report}{endpoint} check passed\n")),
            (false, false) => (StatusCode::OK, PLAIN_TEXT, "ok".to_owned()),
        }
    }

    /// Serves a request, including the async steps: authorization, the preparation hook and the resource handler.
    pub async fn authorize_and_handle<B>(&self, request: &Request<B>, mut trusted: bool) -> Response<Full<Bytes>> {
        trusted |= self.allows_anonymous(request.uri().path());
        if let Some(review) = self.authorize(request) {
            match review.await {
                StatusCode::OK => trusted = true,
                code => return response((code, PLAIN_TEXT, format!("{code}\n"))),
            }
        }
        let hook = self.inner.hook.read().clone();
        if let Some(hook) = hook {
            hook(request.uri().path(), request.uri().query().unwrap_or_default()).await;
        }
        let resource = self.inner.resource.read().clone().filter(|_| trusted && request.method() == http::Method::GET);
        if let Some(resource) = resource {
            let (path, query) = (request.uri().path().to_owned(), request.uri().query().unwrap_or_default().to_owned());
            if let Some(answer) = resource(path, query).await {
                return response(exposition::negotiate(request.headers(), answer));
            }
        }
        self.handle(request, trusted)
    }

    /// Serves a request from the current state. Clients that are not `trusted` can read only the health checks.
    fn handle<B>(&self, request: &Request<B>, trusted: bool) -> Response<Full<Bytes>> {
        let path = request.uri().path();
        let (code, kind, body) = if !is_health_path(path) && !trusted {
            (StatusCode::UNAUTHORIZED, PLAIN_TEXT, "a client certificate is required\n".to_owned())
        } else if request.method() != http::Method::GET && request.method() != http::Method::HEAD {
            (StatusCode::METHOD_NOT_ALLOWED, PLAIN_TEXT, "only GET is allowed\n".to_owned())
        } else {
            self.respond(path, request.uri().query().unwrap_or_default()).unwrap_or((
                StatusCode::NOT_FOUND,
                PLAIN_TEXT,
                "404 page not found\n".to_owned(),
            ))
        };
        response(exposition::negotiate(request.headers(), (code, kind, body)))
    }
}

fn is_health_path(path: &str) -> bool {
    matches!(path, "/healthz" | "/livez" | "/readyz")
}

fn response((code, kind, body): PageResponse) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response
}

/// Binds and listens. An error names the address.
pub async fn bind(address: SocketAddr) -> anyhow::Result<TcpListener> {
    BoundSocket::new(address)?.listen()
}

/// An address that is bound but not listening yet.
pub struct BoundSocket {
    address: SocketAddr,
    socket: TcpSocket,
}

impl BoundSocket {
    /// Binds the address. Must be called in a tokio runtime.
    pub fn new(address: SocketAddr) -> anyhow::Result<BoundSocket> {
        Self::with_port_sharing(address, false)
    }

    /// With `share_port`, sets `SO_REUSEPORT`, so that other processes of this user can listen on the address too.
    pub fn with_port_sharing(address: SocketAddr, share_port: bool) -> anyhow::Result<BoundSocket> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
        let bound = socket.and_then(|socket| {
            socket.set_reuseaddr(true)?;
            socket.set_reuseport(share_port)?;
            socket.bind(address)?;
            Ok(socket)
        });
        Ok(BoundSocket { address, socket: bound.with_context(|| cannot_listen(address))? })
    }

    pub fn listen(self) -> anyhow::Result<TcpListener> {
        self.socket.listen(BACKLOG).with_context(|| cannot_listen(self.address))
    }
}

fn cannot_listen(address: SocketAddr) -> String {
    format!("cannot listen on {address}")
}

/// Serves until the token is cancelled.
pub async fn serve(listener: TcpListener, tls: Option<Arc<ServerConfig>>, health: Health, token: CancellationToken) {
    let mut limiter = ConnectionLimiter::new(if tls.is_some() { MAX_UNAUTHENTICATED } else { MAX_CONNECTIONS });
    let acceptor = tls.map(TlsAcceptor::from);
    while let Some(accepted) = token.run_until_cancelled(listener.accept()).await {
        let Ok((stream, peer)) = accepted else {
            // The process is most likely out of file descriptors, so wait for some to be closed.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        limiter.spawn(peer.ip(), handle_connection(stream, acceptor.clone(), health.clone(), token.clone()));
    }
}

async fn handle_connection(stream: TcpStream, acceptor: Option<TlsAcceptor>, health: Health, token: CancellationToken) {
    let Some(acceptor) = acceptor else { return serve_http(TokioIo::new(stream), health, true, None).await };
    let Ok(Ok(stream)) = tokio::time::timeout(HEADER_TIMEOUT, acceptor.accept(stream)).await else { return };
    let own = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    match own.map(|der| Credential::Certificate(der.to_vec())) {
        None => serve_http(TokioIo::new(stream), health, false, None).await,
        // An authenticated connection moves to its own task, so that the limiter cannot evict it.
        credential => drop(tokio::spawn(token.run_until_cancelled_owned(serve_http(
            TokioIo::new(stream),
            health,
            true,
            credential,
        )))),
    }
}

async fn serve_http<I>(io: I, health: Health, trusted: bool, credential: Option<Credential>)
where
    I: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    if credential.is_none() {
        builder.http1().max_buf_size(MAX_HEADER_BYTES).http2().max_concurrent_streams(MAX_STREAMS);
        // Without TLS, anyone can request large responses, so only one at a time is allowed per connection.
        builder = if trusted { builder.http1_only() } else { builder };
    }
    let service = service_fn(move |mut request: Request<Incoming>| {
        if let Some(credential) = credential.clone() {
            request.extensions_mut().insert(credential);
        }
        let health = health.clone();
        async move {
            Ok::<_, Infallible>(match crate::framing::reject_ambiguous_framing(&request) {
                Some(refusal) => refusal.map(Full::new),
                None => health.authorize_and_handle(&request, trusted).await,
            })
        }
    });
    if let Err(error) = builder.serve_connection(io, service).await {
        tracing::debug!(%error, "health and metrics connection failed");
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn check(health: &Health, path: &str, query: &str, code: u16, words: &str) {
        let (status, _, body) = health.respond(path, query).expect("a known path");
        assert_eq!(status.as_u16(), code, "{body}");
        assert!(body.contains(words), "{body}");
    }

    #[test]
    fn readiness_includes_liveness_but_not_the_other_way_round() {
        let health = Health::new();
        health.ready("synced", || Err("informers not synced".into()));
        check(&health, "/livez", "", 200, "ok");
        check(&health, "/livez", "verbose", 200, "livez check passed");
        check(&health, "/readyz", "", 500, "[-]synced failed: informers not synced");
        health.add_liveness_check("loop", || Err("stuck".into()));
        check(&health, "/healthz", "", 500, "[-]loop failed: stuck");
        check(&health, "/readyz", "exclude=loop&exclude=synced&verbose", 200, "[+]synced excluded: ok");
        check(&health, "/metrics/slis", "", 200, r#"kubernetes_healthcheck{name="synced",type="readyz"} 0"#);
        check(&health, "/metrics/slis", "", 200, r#"healthchecks_total{name="ping",status="success",type="livez"} 2"#);
        assert!(health.respond("/other", "").is_none());
    }

    #[test]
    fn a_check_can_count_for_one_endpoint_and_be_excluded_with_its_group() {
        let health = Health::new();
        health.add_check_to(&["healthz"], "etcd-override-0", || Err("down".into()));
        health.set_check_group("etcd-override-0", "etcd");
        check(&health, "/healthz", "", 500, "[-]etcd-override-0 failed: down");
        for (path, query) in [("/livez", ""), ("/readyz", ""), ("/healthz", "exclude=etcd")] {
            check(&health, path, query, 200, "ok");
        }
    }

    #[test]
    fn a_check_is_asked_for_by_its_name() {
        let health = Health::new();
        health.ready("poststarthook/roles", || Err("not yet".into()));
        check(&health, "/readyz/ping", "", 200, "ok");
        check(&health, "/healthz/poststarthook/roles", "", 500, "[-]poststarthook/roles failed: not yet");
        for unknown in ["/livez/poststarthook/roles", "/readyz/other", "/other/ping"] {
            assert!(health.respond(unknown, "").is_none(), "{unknown}");
        }
    }

    #[tokio::test]
    async fn every_metrics_page_has_the_format_that_the_client_accepts() {
        use http_body_util::BodyExt as _;

        let health = Health::new();
        health.set_fallback_handler(|path, _| {
            let page = "# TYPE own counter\nown_total 1\n# EOF\n".to_owned();
            Box::pin(async move { (path == "/own").then_some((StatusCode::OK, metrics::CONTENT_TYPE, page)) })
        });
        check(&health, "/livez", "", 200, "ok");
        for (path, counter) in
            [("/metrics", "process_cpu_seconds"), ("/metrics/slis", "kubernetes_healthchecks"), ("/own", "own")]
        {
            for (accept, content_type, suffix) in [
                ("*/*", "text/plain; version=0.0.4; charset=utf-8", "_total"),
                ("application/openmetrics-text", metrics::CONTENT_TYPE, ""),
            ] {
                let request = Request::get(path).header(header::ACCEPT, accept).body(()).expect("a request");
                let (head, body) = health.authorize_and_handle(&request, true).await.into_parts();
                assert_eq!(head.headers[header::CONTENT_TYPE], content_type);
                let body = body.collect().await.expect("a body").to_bytes();
                let page = String::from_utf8_lossy(&body);
                assert!(page.contains(&format!("# TYPE {counter}{suffix} counter\n")), "{page}");
                assert_eq!(page.ends_with("# EOF\n"), suffix.is_empty(), "{page}");
            }
        }
    }

    #[tokio::test]
    async fn strangers_read_what_is_opened_to_them() {
        for (open, code) in [("/metrics", 200), ("/met*", 200), ("/met", 401), ("", 401)] {
            let health = Health::new();
            health.allow_anonymous(vec![open.to_owned()]);
            let request = Request::get("/metrics").body(()).expect("a request");
            assert_eq!(health.authorize_and_handle(&request, false).await.status(), code, "{open}");
        }
    }

    async fn is_answered(stream: &mut TcpStream) -> bool {
        let mut head = [0; 12];
        let asked = stream.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").await;
        let read = tokio::time::timeout(Duration::from_secs(30), stream.read_exact(&mut head)).await;
        asked.is_ok() && read.is_ok() && head == *b"HTTP/1.1 200"
    }

    #[tokio::test]
    async fn a_flood_of_connections_locks_no_client_out() {
        let listener = bind(([127, 0, 0, 1], 0).into()).await.expect("a port");
        let at = listener.local_addr().expect("bound");
        tokio::spawn(serve(listener, None, Health::new(), CancellationToken::new()));
        let from = async |last| {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, last], 0).into()).expect("an address");
            socket.connect(at).await.expect("connected")
        };
        let (mut early, mut flood) = (from(2).await, Vec::new());
        for _ in 0..200 {
            flood.push(from(3).await);
        }
        assert!(is_answered(&mut from(3).await).await, "a newcomer");
        assert!(is_answered(&mut early).await);
        assert!(!is_answered(&mut flood[0]).await);

        let (mut many, mut said) = (from(2).await, Vec::new());
        many.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
        let ended = tokio::time::timeout(Duration::from_secs(30), many.read_to_end(&mut said)).await;
        assert!(ended.is_ok() && said.is_empty(), "no streams without TLS: {said:?}");
    }
}
