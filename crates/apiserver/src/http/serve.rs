//! Accepting connections: TLS with a client certificate when there is one, HTTP/1.1 or HTTP/2 by ALPN, draining.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use daemon::CancellationToken;
use daemon::trust::Shown;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::GracefulShutdown;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::batch::{self, Batched};
use super::callers::{Caller, Callers};
use super::chain::Chain;
use super::porch::{self, Porch, Socket};
use super::stall;
use crate::authn::{Certified, User, x509};

const SIGNING_REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A peer that sends half a header is let go after this.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const MAX_CONNECTIONS: usize = 16_384;
const MAX_STREAMS: u32 = 250;
/// Requests that a client has given up before they were looked at; one that gives up more at once loses its connection,
/// with all its watches.
const MAX_GIVEN_UP: usize = 4_096;
const MAX_HEADERS: u32 = 1 << 20;
/// After a failed accept (out of descriptors, mostly).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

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
    chain.porch.run(accepting).await.unwrap_or_else(|| Err(std::io::Error::other("accepting has panicked")))
}

async fn accept(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    chain: Arc<Chain>,
    stop: CancellationToken,
    grace_period: Duration,
) {
    let acceptor = TlsAcceptor::from(tls);
    let graceful = GracefulShutdown::new();
    let mut callers = Callers::new(MAX_CONNECTIONS);
    loop {
        porch::give_way();
        let (stream, peer) = tokio::select! {
            () = stop.cancelled() => break,
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accepting a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
        };
        let Some((caller, place)) = callers.admit(peer.ip().to_canonical()).await else {
            tracing::warn!(%peer, "too many connections");
            continue;
        };
        let (acceptor, chain, watcher) = (acceptor.clone(), chain.clone(), graceful.watcher());
        let (host, asker) = (chain.clone(), caller.clone());
        let whole = Box::pin(async move {
            let _place = place;
            let served = async {
                if let Some(stream) = handshake(&chain.porch, &acceptor, stream, peer).await {
                    stall::bounded(connection(stream, caller.clone(), chain.clone(), watcher)).await;
                }
            };
            tokio::select! {
                () = served => {}
                () = caller.dismissed() => {}
            }
        });
        tokio::spawn(async move { host.porch.receive(whole, || asker.has_asked()).await });
    }
    drop(listener);
    if tokio::time::timeout(grace_period, graceful.shutdown()).await.is_err() {
        tracing::warn!("some connections did not end in time");
    }
}

async fn handshake(
    porch: &Porch,
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    peer: SocketAddr,
) -> Option<TlsStream<Socket>> {
    // Small frames of a watch must not wait for each other.
    let _ = stream.set_nodelay(true);
    let socket = porch.socket(stream, peer.ip().to_canonical());
    let shaken = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket)).await.ok()?;
    shaken.inspect_err(|error| tracing::debug!(%peer, %error, "TLS handshake error")).ok()
}

/// The other end of a connection, by the certificate that it shows.
struct Peer {
    shown: Shown,
    user: Option<User>,
    /// The same certificate, when it may be a front proxy's.
    as_proxy: Option<Shown>,
}

impl Peer {
    fn new(chain: &Chain, certificates: Option<&[CertificateDer<'_>]>) -> Self {
        let shown = Shown::new(chain.clients.clone(), certificates);
        let as_proxy = chain.front_proxies.as_ref().and_then(|proxies| proxies.shown(certificates));
        Self { user: shown.certificate().and_then(x509::user), shown, as_proxy }
    }

    fn expired_node(&self, chain: &Chain, path: &str) -> Option<User> {
        let may_ask = chain.api.config.authentication.allow_expired_node_renewal && path.starts_with(SIGNING_REQUESTS);
        x509::expired_node(self.user.as_ref().filter(|_| may_ask)?, self.shown.expired_at()?)
    }

    /// A connection may outlive the certificate it was opened with, and the authority that signed it.
    fn certified(&self) -> Certified<'_> {
        match &self.user {
            Some(user) if self.shown.is_believed() => Certified::User(user),
            Some(_) => Certified::Refused,
            None => Certified::Nobody,
        }
    }
}

async fn connection(
    stream: TlsStream<Socket>,
    caller: Arc<Caller>,
    chain: Arc<Chain>,
    watcher: hyper_util::server::graceful::Watcher,
) {
    let peer = Arc::new(Peer::new(&chain, stream.get_ref().1.peer_certificates()));
    let mut builder = Builder::new(stall::Executor(chain.porch.inside.clone()));
    let service = service_fn(move |request: http::Request<Incoming>| {
        let (chain, peer, caller) = (chain.clone(), peer.clone(), caller.clone());
        caller.note_request();
        async move {
            porch::let_in().await;
            let proxies = chain.front_proxies.as_ref().zip(peer.as_proxy.as_ref());
            let named = proxies.and_then(|(proxies, shown)| proxies.user(shown, request.headers()));
            let named = named.or_else(|| peer.expired_node(&chain, request.uri().path()));
            let certified = named.as_ref().map_or_else(|| peer.certified(), Certified::User);
            // Anybody can show a certificate that has run out; only one that is believed raises an alarm.
            if let (Certified::User(_), Some(left)) = (certified, peer.shown.seconds_left()) {
                chain.api.metrics.access.certificate(left);
            }
            let response = Box::pin(chain.serve(request, caller.clone(), certified)).await;
            if response.status() == http::StatusCode::UNAUTHORIZED && !caller.is_known() {
                Box::pin(chain.porch.before_refusing(caller.address)).await;
            }
            Ok::<_, Infallible>(response)
        }
    });
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .max_header_list_size(MAX_HEADERS)
        .max_pending_accept_reset_streams(MAX_GIVEN_UP)
        .max_local_error_reset_streams(MAX_GIVEN_UP)
        .keep_alive_interval(KEEP_ALIVE_INTERVAL);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(Batched::new(stream)), service);
    if let Err(error) = batch::flushing(Box::pin(watcher.watch(connection.into_owned()))).await {
        tracing::debug!(%error, "connection ended");
    }
}
