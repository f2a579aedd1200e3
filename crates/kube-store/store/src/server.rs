//! The listeners for clients and peers. They use TLS for https URLs, HTTP/2 tuned for a few connections with thousands
//! of watches and small transactions, and HTTP/1 for health checks.
//!
//! There is no middleware between HTTP/2 and the gRPC services, because it would cost more than a small read does.

use std::convert::Infallible;
use std::fmt::Display;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use futures::TryFutureExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::Status;
use tonic::body::Body;

use crate::http2_authority::AuthorityRewriter;
use crate::metrics::Traffic;
use crate::multiplex::Executor;
use crate::peer_cert::{CommonName, PeerCertPolicy, common_name};
use crate::write_coalescer::WriteCoalescer;

/// The connection limit across all listeners of a port. Further connections are closed at once.
const MAX_CONNECTIONS: usize = 16_384;
/// File descriptors that client connections may not use. They are needed for the WAL, the checkpoint, peers and metrics
/// scrapes.
const RESERVED_FILES: u64 = 150;
/// The connection limit of the peer port, which is more than any cluster needs.
pub const MAX_PEER_CONNECTIONS: usize = 48;
const MIN_CONNECTIONS: u64 = 16;
/// A connection that has not finished its handshake within this time is closed.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The flow-control windows per stream and per connection. A request of the default maximum size fits.
///
/// h2 closes a connection whose unread frames exceed half of the connection window, counting each as at least 256
/// bytes. The connection window is large so that a stream of small requests that is briefly unread does not reach that
/// limit.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
const MAX_FRAME_BYTES: u32 = 64 << 10;
/// Counts connections on all ports, to assign their IDs.
static CONNECTION_COUNTER: AtomicU64 = AtomicU64::new(0);
/// The most streams that a client may reset before they are accepted. A connection with more is closed. It is high
/// because a store that was briefly stalled sees all canceled requests at once.
const MAX_RESET_STREAMS: usize = 16_384;
/// The gRPC code with which tonic rejects oversized messages.
const OUT_OF_RANGE: &str = "11";
/// How long client requests in flight may take once the server drains.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Listener {
    pub listener: TcpListener,
    pub tls: Option<Arc<ServerConfig>>,
    pub names: CommonNameUse,
}

/// How the common name of a verified client certificate is used.
#[derive(Debug, Clone)]
pub enum CommonNameUse {
    Nothing,
    /// It is the user name of requests without a token.
    Users,
    /// It must match `--peer-cert-allowed-cn`, and the certificate's SANs are checked too.
    Peers(PeerCertPolicy),
}

#[derive(Debug, Clone, Copy)]
pub struct ConnectionOptions {
    /// The limit of concurrent streams per connection. It is high because each watch may use its own stream.
    pub max_streams: u32,
    /// An idle connection is pinged after this interval, and closed if no reply arrives within `keepalive_timeout`.
    pub keepalive_interval: Option<Duration>,
    pub keepalive_timeout: Duration,
    /// How long requests in flight may take once the server drains.
    pub drain_timeout: Duration,
}

impl Default for ConnectionOptions {
    fn default() -> ConnectionOptions {
        ConnectionOptions {
            max_streams: 100_000,
            keepalive_interval: Some(Duration::from_secs(30)),
            keepalive_timeout: Duration::from_secs(20),
            drain_timeout: DRAIN_TIMEOUT,
        }
    }
}

pub type Reply = Pin<Box<dyn Future<Output = Result<http::Response<Body>, Infallible>> + Send>>;

/// The request handlers of a port.
pub trait Routes: Send + Sync + 'static {
    fn route(&self, request: http::Request<Incoming>) -> Reply;

    /// Returns whether the path belongs to a streaming method.
    fn is_stream(&self, path: &str) -> bool;
}

/// Replaces tonic's error for an oversized message with grpc-go's, which clients recognize.
fn translate_size_error(response: http::Response<Body>) -> http::Response<Body> {
    let headers = response.headers();
    if headers.get(Status::GRPC_STATUS).is_some_and(|code| code == OUT_OF_RANGE)
        && let Some(status) = Status::from_header_map(headers).and_then(|status| oversized_message_status(&status))
    {
        return status.into_http();
    }
    response
}

/// Returns grpc-go's status if `status` is tonic's error for an oversized message.
pub fn oversized_message_status(status: &Status) -> Option<Status> {
    let lengths = status.message().strip_prefix("Error, decoded message length too large: found ")?;
    let (found, limit) = lengths.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
    Some(message_size_error(found, limit))
}

pub fn message_size_error(found: impl Display, limit: impl Display) -> Status {
    Status::resource_exhausted(format!("grpc: received message larger than max ({found} vs. {limit})"))
}

pub fn unknown_service(request: &http::Request<Incoming>) -> Reply {
    let service = request.uri().path().trim_start_matches('/').split('/').next().unwrap_or_default();
    let status = Status::unimplemented(format!("unknown service {service}"));
    refuse(status)
}

pub fn refuse(status: Status) -> Reply {
    Box::pin(std::future::ready(Ok(status.into_http())))
}

/// Serves until `drain` is cancelled and the requests in flight have ended.
pub async fn serve(
    listeners: Vec<Listener>,
    routes: impl Routes,
    traffic: Traffic,
    (max_connections, connection_options): (usize, ConnectionOptions),
    drain: CancellationToken,
) -> Result<()> {
    let connection_permits = Arc::new(Semaphore::new(max_connections));
    let (routes, open) = (Arc::new(routes), TaskTracker::new());
    for listener in listeners {
        let server = Server { traffic: traffic.clone(), connection_options, drain: drain.clone() };
        open.spawn(accept(listener, routes.clone(), server, connection_permits.clone(), open.clone()));
    }
    drain.cancelled().await;
    open.close();
    if tokio::time::timeout(connection_options.drain_timeout, open.wait()).await.is_err() {
        tracing::warn!("graceful shutdown timed out with connections still open");
    }
    Ok(())
}

/// Raises the soft limit of open files to the hard limit, and returns the limit in effect.
fn raise_file_limit() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return RESERVED_FILES };
    match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
        Ok(()) => hard,
        Err(_) => soft,
    }
}

/// Raises the limit of open files, and returns the number of client connections that it allows.
pub fn client_connection_limit() -> usize {
    max_connections(raise_file_limit())
}

fn max_connections(open_files: u64) -> usize {
    let left = open_files.saturating_sub(RESERVED_FILES).max(MIN_CONNECTIONS);
    usize::try_from(left).map_or(MAX_CONNECTIONS, |left| left.min(MAX_CONNECTIONS))
}

/// The state that all connections of a port share.
#[derive(Clone)]
struct Server {
    traffic: Traffic,
    connection_options: ConnectionOptions,
    drain: CancellationToken,
}

async fn accept(
    Listener { listener, tls, names }: Listener,
    routes: Arc<impl Routes>,
    server: Server,
    connection_permits: Arc<Semaphore>,
    open: TaskTracker,
) {
    let acceptor = tls.map(TlsAcceptor::from);
    loop {
        let stream = tokio::select! {
            () = server.drain.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let Ok((stream, peer)) = stream else {
            // The process is probably out of file descriptors, so wait for some to be closed.
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let Ok(permit) = connection_permits.clone().try_acquire_owned() else {
            tracing::warn!(%peer, "rejected connection: too many open connections");
            continue;
        };
        let (acceptor, names, routes, server) = (acceptor.clone(), names.clone(), routes.clone(), server.clone());
        open.spawn(async move {
            let _permit = permit;
            let traffic = server.traffic.clone();
            let handshaking = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(stream, acceptor, names, traffic));
            let handshaken = tokio::select! {
                () = server.drain.cancelled() => return,
                handshaken = handshaking => handshaken,
            };
            match handshaken {
                Ok(Ok(connection)) => serve_connection(connection, routes, server).await,
                Ok(Err(error)) => tracing::warn!(%peer, %error, "rejected connection"),
                Err(_) => tracing::warn!(%peer, "rejected connection: handshake timed out"),
            }
        });
    }
}

/// Serves requests on a connection until either side closes it.
async fn serve_connection(Connection { io, name }: Connection, routes: Arc<impl Routes>, server: Server) {
    let Server { connection_options, drain, .. } = server;
    let id = ConnectionId(CONNECTION_COUNTER.fetch_add(1, Ordering::Relaxed));
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        if let Some(name) = &name {
            request.extensions_mut().insert(name.clone());
        }
        if routes.is_stream(request.uri().path()) {
            request.extensions_mut().insert(id);
        }
        routes.route(request).map_ok(translate_size_error)
    });
    let executor = Executor::default();
    let mut builder = auto::Builder::new(executor.clone());
    builder.http1().half_close(true).timer(TokioTimer::new()).header_read_timeout(HANDSHAKE_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(connection_options.max_streams)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(MAX_FRAME_BYTES)
        .max_pending_accept_reset_streams(MAX_RESET_STREAMS)
        .max_local_error_reset_streams(MAX_RESET_STREAMS)
        .keep_alive_interval(connection_options.keepalive_interval)
        .keep_alive_timeout(connection_options.keepalive_timeout);
    let serving = async {
        let mut serving = pin!(builder.serve_connection(TokioIo::new(io), service));
        // Use a child token, because polling the shared one would contend for its lock.
        let drain = drain.child_token();
        tokio::select! {
            ended = serving.as_mut() => ended,
            () = drain.cancelled() => {
                serving.as_mut().graceful_shutdown();
                serving.await
            }
        }
    };
    if let Err(error) = executor.run(serving).await {
        tracing::debug!(%error, "connection closed with an error");
    }
}

async fn handshake(
    stream: TcpStream,
    acceptor: Option<TlsAcceptor>,
    names: CommonNameUse,
    traffic: Traffic,
) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    let from = stream.peer_addr()?.ip();
    match acceptor {
        None => {
            let (reader, writer) = stream.into_split();
            let io = Box::pin(WriteCoalescer::new(tokio::io::join(AuthorityRewriter::new(reader), writer), traffic));
            Ok(Connection { io, name: None })
        }
        Some(acceptor) => {
            let stream = acceptor.accept(stream).await?;
            let own =
                stream.get_ref().1.peer_certificates().and_then(|chain| Some(chain.first()?.clone().into_owned()));
            let name = match (names, own) {
                (CommonNameUse::Users, Some(own)) => common_name(&own),
                (CommonNameUse::Peers(members), Some(own)) => {
                    members.verify(&own, from).await.map_err(io::Error::other)?;
                    None
                }
                (CommonNameUse::Peers(PeerCertPolicy { allowed_cn: Some(_), .. }), None) => {
                    return Err(io::Error::other("the peer presented no client certificate"));
                }
                _ => None,
            };
            Ok(Connection { io: Box::pin(WriteCoalescer::new(stream, traffic)), name })
        }
    }
}

/// Identifies the connection of a streaming call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ConnectionId(u64);

trait Io: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Io for T {}

/// A connection that has completed its handshake.
struct Connection {
    io: Pin<Box<dyn Io>>,
    name: Option<CommonName>,
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[test]
    fn the_connection_limit_reserves_file_descriptors() {
        let check = |files: u64, expected: usize| assert_eq!(max_connections(files), expected, "{files} files");
        check(256, 106);
        check(1_024, 874);
        check(1 << 20, MAX_CONNECTIONS);
        check(u64::MAX, MAX_CONNECTIONS);
        check(100, 16);
    }

    #[test]
    fn an_oversized_message_gets_grpc_gos_error() {
        let tonics = "Error, decoded message length too large: found 2097160 bytes, the limit is: 2097152 bytes";
        let told = oversized_message_status(&Status::out_of_range(tonics)).expect("known words");
        assert_eq!(told.code(), tonic::Code::ResourceExhausted);
        assert_eq!(told.message(), "grpc: received message larger than max (2097160 vs. 2097152)");
        assert!(
            oversized_message_status(&Status::out_of_range("etcdserver: mvcc: required revision has been compacted"))
                .is_none()
        );
    }

    /// Never answers.
    struct Silent(Arc<tokio::sync::Notify>);

    impl Routes for Silent {
        fn route(&self, _: http::Request<Incoming>) -> Reply {
            self.0.notify_one();
            Box::pin(std::future::pending())
        }

        fn is_stream(&self, _: &str) -> bool {
            false
        }
    }

    /// The client neither ends its call nor closes its connection.
    #[tokio::test]
    async fn the_configured_drain_timeout_is_used() {
        const GET_ROOT: &[u8] =
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x03\x01\x05\0\0\0\x01\x82\x86\x84";
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let listener = Listener { listener, tls: None, names: CommonNameUse::Nothing };
        let (drain, asked) = (CancellationToken::new(), Arc::new(tokio::sync::Notify::new()));
        let drain_timeout = Duration::from_millis(50);
        let connection_options =
            ConnectionOptions { keepalive_interval: None, drain_timeout, ..ConnectionOptions::default() };
        let serving =
            serve(vec![listener], Silent(asked.clone()), Traffic::default(), (1, connection_options), drain.clone());
        let serving = tokio::spawn(serving);
        let mut client = TcpStream::connect(address).await.expect("it listens");
        client.write_all(GET_ROOT).await.expect("sent");
        asked.notified().await;
        let begun = tokio::time::Instant::now();
        drain.cancel();
        serving.await.expect("no panic").expect("served");
        assert!((drain_timeout..DRAIN_TIMEOUT).contains(&begun.elapsed()));
        drop(client);
    }
}
