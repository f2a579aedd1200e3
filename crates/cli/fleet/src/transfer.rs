//! Copies packages between hosts over TLS, with the kubelets' certificates on both sides.
//!
//! The client sends a SHA-256 in hexadecimal, and the server answers with the file or closes the connection. TLS only
//! keeps other clients out: the receiver checks the digest from the signed order.

use std::io::Write as _;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use daemon::tls::{self, ClientAuth, ReloadingCert};
use host_setup::system::RUNTIME;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::local::PACKAGES;
use crate::order::Package;
use crate::package;

/// The TCP port on which control-plane nodes serve packages.
pub const PORT: u16 = 10247;
const CA: &str = "/etc/kubernetes/pki/ca.crt";
const SERVER_CERT: &str = "/etc/kubernetes/pki/kubelet.crt";
const SERVER_KEY: &str = "/etc/kubernetes/pki/kubelet.key";
const CLIENT_KUBECONFIG: &str = "/etc/kubernetes/kubelet.conf";

/// Further connections are closed, and their clients retry.
const MAX_CONNECTIONS: usize = 64;
const BUFFER_BYTES: usize = 256 << 10;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3600);

/// Serves the stored packages in the background.
pub fn serve(address: IpAddr) -> anyhow::Result<()> {
    let bound = RUNTIME.block_on(TcpListener::bind((address, PORT)));
    let listener = bound.with_context(|| format!("cannot listen on port {PORT} of {address}"))?;
    let _within = RUNTIME.enter();
    let cert = ReloadingCert::load(SERVER_CERT.as_ref(), SERVER_KEY.as_ref())?;
    let acceptor = TlsAcceptor::from(Arc::new(tls::server_config(cert, ClientAuth::Required(CA.as_ref()), &[])?));
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    RUNTIME.spawn(async move {
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            };
            let (Ok(slot), acceptor) = (slots.clone().try_acquire_owned(), acceptor.clone()) else { continue };
            tokio::spawn(async move {
                if let Err(error) = Box::pin(send(acceptor, stream)).await {
                    tracing::debug!(%peer, error = format!("{error:#}"), "failed to send a package");
                }
                drop(slot);
            });
        }
    });
    Ok(())
}

async fn send(acceptor: TlsAcceptor, stream: tokio::net::TcpStream) -> anyhow::Result<()> {
    let mut stream = timeout(REQUEST_TIMEOUT, acceptor.accept(stream)).await??;
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let groups = pki::inspect::facts_of(certificate.context("the client has no certificate")?)?.organizations;
    ensure!(groups.iter().any(|group| group == "system:nodes"), "the client is not a node");
    let mut digest = [0; 64];
    timeout(REQUEST_TIMEOUT, stream.read_exact(&mut digest)).await??;
    let digest = str::from_utf8(&digest).ok().filter(|text| package::is_digest(text)).context("invalid digest")?;
    let mut file =
        BufReader::with_capacity(BUFFER_BYTES, tokio::fs::File::open(Path::new(PACKAGES).join(digest)).await?);
    timeout(TRANSFER_TIMEOUT, tokio::io::copy_buf(&mut file, &mut stream)).await??;
    Ok(timeout(IDLE_TIMEOUT, stream.shutdown()).await??)
}

pub struct Client(ClientConfig);

impl Client {
    pub fn new() -> anyhow::Result<Self> {
        let _within = RUNTIME.enter();
        Ok(Self(tls::client_config(CA.as_ref(), None)?))
    }

    /// Downloads a package from a control-plane node and stores it if its digest matches.
    pub fn fetch(&self, source: IpAddr, package: &Package) -> anyhow::Result<()> {
        let (mut config, kubeconfig) = (self.0.clone(), client::kubeconfig::read(CLIENT_KUBECONFIG.as_ref())?);
        let identity = kubeconfig.identity.context("the kubelet has no client certificate")?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
        let address = SocketAddr::new(source, PORT);
        let socket = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)
            .with_context(|| format!("cannot connect to {address}"))?;
        socket.set_read_timeout(Some(IDLE_TIMEOUT))?;
        socket.set_write_timeout(Some(IDLE_TIMEOUT))?;
        let mut stream = StreamOwned::new(ClientConnection::new(Arc::new(config), source.into())?, socket);
        stream.write_all(package.sha256.as_bytes())?;
        stream.flush()?;
        package::store(PACKAGES.as_ref(), package, DeadlineReader(stream, Instant::now() + TRANSFER_TIMEOUT))
    }
}

/// A reader that fails after a point in time, so that a slow server cannot block the agent forever.
struct DeadlineReader<R>(R, Instant);

impl<R: std::io::Read> std::io::Read for DeadlineReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        match self.0.read(buffer) {
            _ if Instant::now() > self.1 => Err(std::io::ErrorKind::TimedOut.into()),
            // The server closed the connection. The caller reports how much is missing.
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Ok(0),
            read => read,
        }
    }
}
