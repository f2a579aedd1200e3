//! Accepts TLS connections, serves HTTP/1.1 or HTTP/2 on them, and drains them at shutdown.

mod batch;
mod coarse_timer;
mod heartbeats;
mod hpack;
mod pacing;
mod revocable;
mod signal;
mod streams;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_auth::authn::{CertIdentity, expired, x509};
use apiserver_model::http::{reply, stall};
use apiserver_model::user::User;
use apiserver_request::connections::{ClientConnection, ConnectionLimiter};
use daemon::CancellationToken;
use daemon::idle::IdleTimer;
use daemon::tls::trust::PeerCertificates;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::Builder;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::io::AsyncBufReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::task::TaskTracker;

use self::batch::BatchedStream;
use self::coarse_timer::CoarseTimer;
use self::heartbeats::HeartbeatBatcher;
use self::pacing::Pacer;
use self::revocable::Revocable;
use self::signal::Signal;
use self::streams::StreamExecutor;
use crate::filters::{Chain, ClientCertificate};
use crate::preauth::{self, PreAuth, Socket};
use crate::revocation::RevocableCertificate;

const SIGNING_REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const SHUTTING_DOWN: &str = "The apiserver is shutting down, please try again later.\n";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an unauthenticated HTTP/1.1 connection may take to send its next request header. See [`IdleTimer`].
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const MAX_CONNECTIONS: usize = 16_384;
/// The most streams that a client may reset before they are accepted. A client that exceeds this loses its connection,
/// with all its watches.
const MAX_PENDING_RESETS: usize = 4_096;
/// The limit on unsent bytes in a socket. By default Linux buffers megabytes and accepts more only when a third has
/// been sent, so a slow reader would look like a stalled one.
const MAX_UNSENT_BYTES: u32 = 128 << 10;
const MAX_HEADER_BYTES: u32 = 1 << 20;
/// The most headers in HTTP/1.1, which every `exec` uses. Front proxies and impersonating clients send one per group.
const MAX_HEADER_LINES: usize = 1024;
/// The pause after a failed accept, which usually means that file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How many connections are accepted before yielding to handshakes. The rest wait in the backlog, without a timeout.
const ACCEPT_BATCH: u64 = 16;

/// The queues in which nodes' requests wait before the filter chain.
struct NodeRequestQueues {
    reads: Pacer,
    heartbeats: HeartbeatBatcher,
}

pub async fn run(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    chain: Arc<Chain>,
    stop: CancellationToken,
    grace_period: Duration,
) -> std::io::Result<()> {
    let (listener, served) = (listener.into_std()?, chain.clone());
    let accepting = async move {
        accept(TcpListener::from_std(listener)?, tls, served, stop, grace_period).await;
        Ok(())
    };
    chain.preauth.run(accepting).await.unwrap_or_else(|| Err(std::io::Error::other("the accept loop panicked")))
}

async fn accept(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    chain: Arc<Chain>,
    stop: CancellationToken,
    grace_period: Duration,
) {
    let acceptor = TlsAcceptor::from(tls);
    let queues = Arc::new(NodeRequestQueues { reads: Pacer::new(), heartbeats: HeartbeatBatcher::default() });
    let open = TaskTracker::new();
    let mut callers = ConnectionLimiter::new(MAX_CONNECTIONS);
    let keeps_listening = chain.api.config.flags.shutdown_send_retry_after;
    let mut drained = std::pin::pin!(drain(&stop, &open, grace_period));
    for attempt in 1_u64.. {
        if attempt.is_multiple_of(ACCEPT_BATCH) {
            tokio::task::yield_now().await;
        }
        preauth::yield_cpu();
        let (stream, peer) = tokio::select! {
            () = stop.cancelled(), if !keeps_listening => break,
            () = &mut drained, if keeps_listening => return,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a client connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
        };
        let Some((caller, place)) = callers.admit(peer.ip().to_canonical()).await else {
            tracing::warn!(%peer, "too many connections; closing new client connection");
            continue;
        };
        // A connection accepted during the drain gets one response, and does not delay the exit.
        let is_late = keeps_listening && stop.is_cancelled();
        let closing = if is_late { CancellationToken::new() } else { stop.child_token() };
        let (acceptor, chain, counted) = (acceptor.clone(), chain.clone(), (!is_late).then(|| open.token()));
        let (host, asker, queues) = (chain.clone(), caller.clone(), queues.clone());
        let whole = Box::pin(async move {
            let _held = (place, counted);
            let served = async {
                // Boxed, so that the connection's task does not reserve memory for the setup as long as it lives.
                let setup = Box::pin(async {
                    let stream = handshake(&chain.preauth, &acceptor, stream, peer).await?;
                    connection(stream, caller.clone(), chain.clone(), queues, closing, is_late).await
                });
                let connection = setup.await;
                if let Some(connection) = connection {
                    stall::abort_on_stall(connection).await;
                }
            };
            let dismissible = caller.clone();
            tokio::select! {
                () = served => {}
                () = Signal::new(async move { dismissible.wait_for_close().await }) => {}
            }
        });
        tokio::spawn(async move { host.preauth.receive(whole, || asker.has_request()).await });
    }
    drop(listener);
    drained.await;
}

async fn drain(stop: &CancellationToken, open: &TaskTracker, grace_period: Duration) {
    stop.cancelled().await;
    open.close();
    if tokio::time::timeout(grace_period, open.wait()).await.is_err() {
        tracing::warn!("client connections were still open at the end of --shutdown-grace-period");
    }
}

async fn handshake(
    preauth: &PreAuth,
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    peer: SocketAddr,
) -> Option<TlsStream<Socket>> {
    // Disable Nagle's algorithm, so that the small frames of a watch are sent at once.
    let tuned =
        stream.set_nodelay(true).and_then(|()| socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES));
    tuned.unwrap_or_else(|error| tracing::debug!(%peer, %error, "failed to set socket options"));
    let socket = preauth.socket(stream, peer.ip().to_canonical());
    let shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket)).await.ok()?;
    shaken.inspect_err(|error| tracing::debug!(%peer, %error, "TLS handshake error")).ok()
}

/// The client of a connection, and its certificate.
struct Peer {
    presented: PeerCertificates,
    user: Option<User>,
    revocable: Option<RevocableCertificate>,
    /// The client's certificate again, for verification as that of a front proxy.
    as_proxy: Option<PeerCertificates>,
}

impl Peer {
    fn new(chain: &Chain, certificates: Option<&[CertificateDer<'_>]>) -> Self {
        let presented = PeerCertificates::new(chain.clients.clone(), certificates);
        let as_proxy = chain.front_proxies.as_ref().and_then(|proxies| proxies.proxy_certificate(certificates));
        let user = presented.certificate().and_then(x509::user);
        let revocable = user
            .as_ref()
            .zip(presented.certificate())
            .and_then(|(user, der)| RevocableCertificate::new(&user.name, der));
        Self { user, revocable, presented, as_proxy }
    }

    async fn expired_node(&self, chain: &Chain, path: &str) -> Option<User> {
        let may_ask =
            chain.api.config.flags.authentication.allow_expired_node_renewal && path.starts_with(SIGNING_REQUESTS);
        let (user, expired_at) = (self.user.as_ref().filter(|_| may_ask)?, self.presented.end_if_out_of_date()?);
        Box::pin(expired::confirmed_expired_user(&*chain.api, user, expired_at)).await
    }

    /// Checks the certificate for each request, because a connection can outlive it or its CA.
    fn certificate_identity(&self) -> CertIdentity<'_> {
        match &self.user {
            Some(user) if self.presented.is_trusted() => CertIdentity::User(user),
            Some(_) => CertIdentity::Refused,
            None => CertIdentity::Absent,
        }
    }
}

/// Peeks at the first bytes, because hyper serves HTTP/2 to any client that sends its preface, even without ALPN.
async fn is_http1(stream: &mut TlsStream<Socket>) -> bool {
    let first = tokio::time::timeout(HEADER_TIMEOUT, stream.fill_buf()).await;
    matches!(first, Ok(Ok(bytes)) if bytes.iter().zip(b"PRI ").any(|(byte, preface)| byte != preface))
}

/// Answers, without authentication, a CORS preflight request or a request that arrives during the drain.
fn early_response(
    request: &http::Request<Incoming>,
    is_late: bool,
    is_cors: bool,
) -> Option<http::Response<reply::ResponseBody>> {
    let is_health =
        || ["/healthz", "/livez", "/readyz", "/metrics"].iter().any(|path| request.uri().path().starts_with(path));
    let (head, body) = if is_late && !is_health() {
        let head = http::Response::builder().status(http::StatusCode::TOO_MANY_REQUESTS);
        let head = head.header(http::header::RETRY_AFTER, 5).header(http::header::CONTENT_TYPE, reply::TEXT);
        (head, if request.method() == http::Method::HEAD { "" } else { SHUTTING_DOWN })
    } else if is_cors && request.method() == http::Method::OPTIONS {
        (http::Response::builder().status(http::StatusCode::NO_CONTENT), "")
    } else {
        return None;
    };
    Some(head.body(reply::full_body(body.into())).expect("the headers are constant"))
}

/// Returns the future that serves a connection. When `closing` is cancelled, it finishes open requests and closes.
async fn connection(
    mut stream: TlsStream<Socket>,
    caller: Arc<ClientConnection>,
    chain: Arc<Chain>,
    queues: Arc<NodeRequestQueues>,
    closing: CancellationToken,
    is_late: bool,
) -> Option<BoxFuture<'static, ()>> {
    if chain.api.config.flags.tls.disable_http2_serving
        && closing.run_until_cancelled(is_http1(&mut stream)).await != Some(true)
    {
        return None;
    }
    let peer = Arc::new(Peer::new(&chain, stream.get_ref().1.peer_certificates()));
    let revoked = peer.revocable.clone().map(|it| Signal::new(chain.api.revocations.clone().until_revoked(it)));
    let streams = StreamExecutor::new(chain.preauth.main_runtime.clone());
    let mut builder = Builder::new(streams.clone());
    let client = caller.clone();
    let idle_timer = IdleTimer::new(move || client.is_authenticated());
    let (max_streams, by_chance) = (chain.api.config.max_streams, closing.clone());
    let service = service_fn(move |request: http::Request<Incoming>| {
        let (chain, peer, caller, queues) = (chain.clone(), peer.clone(), caller.clone(), queues.clone());
        caller.record_request();
        let is_http2 = request.version() == http::Version::HTTP_2;
        if is_late || is_http2 && rand::random_bool(chain.api.config.flags.goaway_chance) {
            by_chance.cancel();
        }
        // Boxed, so that a watch does not keep the memory of its request.
        Box::pin(async move {
            preauth::wait_for_main_runtime().await;
            if let Some(refusal) = daemon::framing::reject_ambiguous_framing(&request) {
                return Ok(refusal.map(reply::full_body));
            }
            let browser_headers = &chain.api.config.flags.browser_headers;
            let origin = browser_headers.allowed_origin(request.headers());
            if let Some(mut response) = early_response(&request, is_late, origin.is_some()) {
                browser_headers.add(response.headers_mut(), origin);
                return Ok(response);
            }
            let proxies = chain.front_proxies.as_ref().zip(peer.as_proxy.as_ref());
            let named = proxies.and_then(|(proxies, presented)| proxies.user(presented, request.headers()));
            let named = if named.is_some() { named } else { peer.expired_node(&chain, request.uri().path()).await };
            let certified = named.as_ref().map_or_else(|| peer.certificate_identity(), CertIdentity::User);
            // Any client can present an expired certificate, so only trusted ones count in the expiry metric.
            if let (CertIdentity::User(_), Some(left)) = (certified, peer.presented.seconds_left()) {
                chain.api.metrics.access.record_certificate_expiry(left);
            }
            let revocable = peer.revocable.as_ref().filter(|_| matches!(certified, CertIdentity::User(_)));
            let is_host = revocable.is_some_and(RevocableCertificate::is_of_host);
            let received = Instant::now();
            // Only verified certificates wait here, so unauthenticated clients cannot lengthen the queues.
            if is_host && pacing::applies_to(request.method(), request.uri()) {
                queues.reads.wait(&chain.api.caches).await;
            } else if is_host && heartbeats::is_renewal(request.method(), request.uri()) {
                queues.heartbeats.wait().await;
            }
            let certificate = ClientCertificate { certified, revocable };
            let mut response = Box::pin(chain.serve(request, caller.clone(), certificate, received)).await;
            browser_headers.add(response.headers_mut(), origin);
            // Permitted anonymous requests are not throttled.
            if response.status() == http::StatusCode::UNAUTHORIZED && !caller.is_authenticated() {
                Box::pin(chain.preauth.throttle_rejection(caller.address)).await;
            }
            if is_http2 {
                hpack::exclude_unique_values(response.headers_mut(), jiff::Timestamp::now());
            }
            Ok::<_, Infallible>(response)
        })
    });
    builder.http1().timer(idle_timer).header_read_timeout(HEADER_TIMEOUT).max_headers(MAX_HEADER_LINES);
    builder
        .http2()
        .timer(CoarseTimer)
        .max_concurrent_streams(max_streams)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_local_error_reset_streams(MAX_PENDING_RESETS)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL);
    let stream = Revocable::new(BatchedStream::new(stream), revoked);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut connection = Box::pin(connection.into_owned());
    let mut closing = Signal::new(closing.cancelled_owned()).fuse();
    let served = std::future::poll_fn(move |cx| {
        if closing.poll_unpin(cx).is_ready() {
            connection.as_mut().graceful_shutdown();
        }
        connection.poll_unpin(cx)
    });
    let served = batch::poll_until_flushed(Box::pin(served)).map(|result| {
        result.unwrap_or_else(|error| tracing::debug!(%error, "client connection closed with an error"));
    });
    Some(streams.drive(served.boxed()))
}
