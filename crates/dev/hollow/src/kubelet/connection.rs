//! A node's client certificate and HTTP/2 connections.

use std::cell::RefCell;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use daemon::server_verifier::ServerVerifier;
use futures::FutureExt;
use h2::client::SendRequest;
use jiff::Timestamp;
use pki::{Authority, CertAndKey, Leaf};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpSocket;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::stats::{GaugeGuard, STATS, count_failure};
use crate::flags::Flags;

/// After a failed dial, a node's requests fail with the same error for this long.
const REDIAL_DELAY: Duration = Duration::from_millis(100);
// These four constants have client-go's values.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const INITIAL_MAX_STREAMS: usize = 100;
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;

/// The API server, and the CA that signs node certificates.
pub struct Cluster {
    authority: http::uri::Authority,
    address: SocketAddr,
    name: ServerName<'static>,
    verifier: Arc<ServerVerifier>,
    ca: Authority,
}

impl Cluster {
    pub async fn load(flags: &Flags) -> anyhow::Result<Self> {
        let config = client::kubeconfig::read(&flags.kubeconfig)?;
        let settings = config.settings;
        let is_direct = settings.proxy.is_none() && config.others.is_empty() && config.server.path() == "/";
        ensure!(
            is_direct && config.server.scheme_str() == Some("https") && !settings.ca.is_empty(),
            "separately connected nodes need a kubeconfig with one https server and its CA, without a path or proxy"
        );
        let authority = config.server.authority().context("the server URL has no host")?.clone();
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let found = tokio::net::lookup_host((host.clone(), authority.port_u16().unwrap_or(443))).await;
        let address = found.with_context(|| format!("failed to resolve {host}"))?.min_by_key(SocketAddr::is_ipv6);
        let read = |path: &Option<PathBuf>| {
            let path = path.as_ref().context("the client CA needs a certificate and a key")?;
            std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))
        };
        let (cert_pem, key_pem) = (read(&flags.kubelet.client_ca_cert_file)?, read(&flags.kubelet.client_ca_key_file)?);
        Ok(Self {
            authority,
            address: address.with_context(|| format!("{host} has no address"))?,
            name: settings.server_name.unwrap_or(host).try_into().context("invalid TLS server name")?,
            verifier: Arc::new(ServerVerifier::new(settings.ca).context("invalid CA in the kubeconfig")?),
            ca: Authority::load(&CertAndKey { cert_pem, key_pem }).context("invalid client CA")?,
        })
    }

    /// Issues a certificate for `node`. A server on loopback is dialed from `source`, so that limits per client address
    /// apply as they do to real nodes.
    pub fn connection_pool(&self, node: &str, source: Ipv4Addr) -> anyhow::Result<Pool> {
        let pair =
            self.ca.issue(&Leaf::client(&format!("system:node:{node}"), Some("system:nodes")), Timestamp::now())?;
        let mut tls = ClientConfig::builder_with_provider(daemon::tls::provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier.clone())
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(pair.cert_pem.as_bytes())?],
                PrivateKeyDer::from_pem_slice(pair.key_pem.as_bytes())?,
            )?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        // client-go does not resume TLS sessions.
        tls.resumption = rustls::client::Resumption::disabled();
        Ok(Pool {
            authority: self.authority.clone(),
            address: self.address,
            name: self.name.clone(),
            source: (self.address.is_ipv4() && self.address.ip().is_loopback()).then_some(source),
            tls: Arc::new(tls).into(),
            open: RefCell::default(),
            failed_dial: Mutex::default(),
            connected: RefCell::default(),
        })
    }
}

/// A connection. The pool holds one reference, and each open stream another.
pub type SharedConnection = Rc<SendRequest<Bytes>>;

/// A node's connections. As in Go, another is opened only when the server's stream limit is reached.
pub struct Pool {
    pub authority: http::uri::Authority,
    address: SocketAddr,
    name: ServerName<'static>,
    source: Option<Ipv4Addr>,
    tls: TlsConnector,
    open: RefCell<Vec<SharedConnection>>,
    /// The time and error of the last failed dial. The lock is held while dialing.
    failed_dial: Mutex<Option<(Instant, ErrorKind)>>,
    connected: RefCell<Weak<GaugeGuard>>,
}

impl Pool {
    /// Reserves a stream, and connects if necessary.
    pub async fn reserve_stream(&self) -> Result<SharedConnection, ErrorKind> {
        if let Some(slot) = self.available_connection() {
            return Ok(slot);
        }
        let mut failed = self.failed_dial.lock().await;
        match (self.available_connection(), *failed) {
            (Some(slot), _) => return Ok(slot),
            (None, Some((at, kind))) if at.elapsed() < REDIAL_DELAY => return Err(kind),
            _ => {}
        }
        let dialed = Box::pin(timeout(HANDSHAKE_TIMEOUT, self.dial())).await;
        dialed.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
            if count_failure(&STATS.connection_failures) {
                tracing::warn!(%error, total = STATS.connection_failures.get(), "failed to connect to the API server");
            }
            *failed = Some((Instant::now(), error.kind()));
            error.kind()
        })
    }

    fn available_connection(&self) -> Option<SharedConnection> {
        let mut open = self.open.borrow_mut();
        // A new handle is ready unless the connection has closed or received GOAWAY.
        open.retain(|slot| !matches!(SendRequest::clone(slot).ready().now_or_never(), Some(Err(_))));
        open.iter().find(|slot| Rc::strong_count(slot) <= slot.current_max_send_streams()).cloned()
    }

    async fn dial(&self) -> io::Result<SharedConnection> {
        let socket = if self.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = self.source {
            socket.bind((source, 0).into())?;
        }
        let stream = socket.connect(self.address).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(self.name.clone(), stream).await?;
        if stream.get_ref().1.alpn_protocol().is_none() {
            return Err(io::Error::other("the server does not offer HTTP/2"));
        }
        let (sender, connection) = h2::client::Builder::new()
            .enable_push(false)
            .initial_max_send_streams(INITIAL_MAX_STREAMS)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_local_error_reset_streams(None)
            .handshake(stream)
            .await
            .map_err(io::Error::other)?;
        STATS.connections.inc();
        let connected =
            self.connected.take().upgrade().unwrap_or_else(|| Rc::new(GaugeGuard::new(&STATS.connected_nodes)));
        self.connected.replace(Rc::downgrade(&connected));
        tokio::task::spawn_local(connection.map(move |result| {
            tracing::debug!(?result, "connection closed");
            drop(connected);
        }));
        let slot = Rc::new(sender);
        self.open.borrow_mut().push(slot.clone());
        Ok(slot)
    }
}
