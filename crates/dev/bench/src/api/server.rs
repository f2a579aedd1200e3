//! Starts the API server under test, and its store.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use pki::{Authority, CertAndKey, Leaf};
use rustls::ClientConfig;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::connection::{ApiRequest, Connection};
use crate::certificates::client_config;
use crate::cluster::free_ports;
use crate::environment::CONCURRENCY;
use crate::process::{Process, Usage};

const START_DEADLINE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most clients per connection. Upstream allows 100 streams on one, and watchers must leave room for a writer.
pub(crate) const PER_CONNECTION: usize = 90;

pub struct Server {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    process: Process,
    store: Process,
    store_address: SocketAddr,
    pub ca: CertAndKey,
    /// Declared last, so that it is removed after the processes have exited.
    dir: tempfile::TempDir,
}

pub(crate) fn tls_with_identity(ca: &CertAndKey, own: &CertAndKey) -> Result<ClientConfig> {
    client_config(
        CertificateDer::from_pem_slice(ca.cert_pem.as_bytes())?,
        CertificateDer::from_pem_slice(own.cert_pem.as_bytes())?,
        PrivateKeyDer::from_pem_slice(own.key_pem.as_bytes())?,
    )
}

impl Server {
    pub async fn start(bin: &Path, parent: &Path) -> Result<Server> {
        Self::start_with(&bin.join("kube-apiserver"), bin, parent, 0, &[]).await
    }

    /// Starts any API server binary that accepts upstream's flags, with the `extra` flags added.
    pub async fn start_with(
        binary: &Path,
        bin: &Path,
        parent: &Path,
        sync_delay_ms: u8,
        extra: &[&str],
    ) -> Result<Server> {
        let dir = tempfile::Builder::new().prefix("api-bench.").tempdir_in(parent)?;
        let ports = free_ports(3)?;
        let [address, client, peer] = ports[..] else { anyhow::bail!("three ports were asked for") };
        let mut command =
            store_command(with_slow_sync(&bin.join("kube-store"), sync_delay_ms), dir.path(), client, peer);
        command.args(["--quota-backend-bytes", &(8_u64 << 30).to_string()]);
        let store = Process::start(command, &dir.path().join("store.log"))?;
        let files = CertificateDir(dir.path());
        let ca = Authority::create("kubernetes", Timestamp::now())?;
        let authority = Authority::load(&ca)?;
        let mut command = Command::new(binary);
        // 128 lists of 100,000 pods at once take minutes.
        command.arg("--request-timeout=10m");
        command.args(api_server_flags(&files, &ca, &authority, address, client)?).args(extra);
        let process = Process::start(command, &dir.path().join("apiserver.log"))?;
        let admin = authority.issue(&Leaf::client("admin", Some("system:masters")), Timestamp::now())?;
        let tls = tls_with_identity(&ca, &admin)?;
        let mut server = Server { address, tls: Arc::new(tls), process, store, store_address: client, ca, dir };
        server.wait_until_ready().await?;
        Ok(server)
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_DEADLINE;
        while let Err(error) = self.is_ready().await {
            self.process.check_running().context("kube-apiserver")?;
            if Instant::now() > deadline {
                return Err(error.context(format!("kube-apiserver did not become ready: {}", self.process.log_tail())));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn is_ready(&self) -> Result<()> {
        let connection = Connection::open(self.address, self.tls.clone()).await?;
        connection.send(ApiRequest::get("/readyz")).await?;
        connection.send(ApiRequest::get("/api/v1/namespaces/default")).await
    }

    /// Opens enough connections for this many clients.
    pub async fn connections(&self, clients: usize) -> Result<Vec<Connection>> {
        let opening = (0..clients.div_ceil(PER_CONNECTION)).map(|_| Connection::open(self.address, self.tls.clone()));
        stream::iter(opening).buffered(CONCURRENCY).try_collect().await
    }

    /// Returns the address, and a TLS configuration for HTTP/1.1 that does a full handshake each time.
    pub fn unauthenticated_target(&self, identity: Option<CertAndKey>) -> Result<(SocketAddr, Arc<ClientConfig>)> {
        let mut tls = match identity {
            Some(identity) => tls_with_identity(&self.ca, &identity)?,
            None => daemon::tls::client_config(&self.dir.path().join("ca.crt"), None)?,
        };
        (tls.resumption, tls.alpn_protocols) = (rustls::client::Resumption::disabled(), Vec::new());
        Ok((self.address, Arc::new(tls)))
    }

    pub fn usage(&self) -> Result<Usage> {
        self.process.usage()
    }

    pub fn reset_peak_memory(&self) -> Result<()> {
        self.process.reset_peak_memory()
    }

    pub fn store_usage(&self) -> Result<Usage> {
        self.store.usage()
    }

    /// Returns the store's `/metrics` response, with its headers.
    pub async fn read_store_metrics(&self) -> Result<String> {
        store_metrics(self.store_address).await
    }

    /// Starts a daemon with the permissions that it has in a cluster, and with `--kubeconfig` before its other flags.
    pub fn start_daemon(&self, binary: &Path, flags: &[String]) -> Result<Process> {
        let name = binary.file_name().context("the binary path has no file name")?.to_string_lossy();
        // `hollow` acts for all nodes, so it needs the group `system:masters`.
        let leaf = Leaf::client(&format!("system:{name}"), (name == "hollow").then_some("system:masters"));
        let identity = Authority::load(&self.ca)?.issue(&leaf, Timestamp::now())?;
        let server = format!("https://{}", self.address);
        let config = pki::kubeconfig::render("bench", &server, &self.ca.cert_pem, &name, &identity);
        let path = CertificateDir(self.dir.path()).write(&format!("{name}.conf"), &config)?;
        let mut command = Command::new(binary);
        command.arg("--kubeconfig").arg(path).args(flags);
        Process::start(command, &self.dir.path().join(format!("{name}.log")))
    }
}

/// Returns the store's `/metrics` response with its headers. HTTP/1.0 keeps etcd from splitting it into chunks.
pub(crate) async fn store_metrics(address: SocketAddr) -> Result<String> {
    let (mut socket, mut text) = (TcpStream::connect(address).await?, String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: store\r\nConnection: close\r\n\r\n").await?;
    socket.read_to_string(&mut text).await?;
    Ok(text)
}

/// Runs a program under strace to delay its syncs. With `-D`, the child process is the program itself, and no other
/// system call is intercepted.
fn with_slow_sync(binary: &Path, sync_delay_ms: u8) -> Command {
    if sync_delay_ms == 0 {
        return Command::new(binary);
    }
    let mut command = Command::new("strace");
    command.args(["-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "--trace=fdatasync"]);
    command.arg(format!("--inject=fdatasync:delay_exit={sync_delay_ms}ms")).arg(binary);
    command
}

pub(crate) fn store_command(mut command: Command, dir: &Path, client: SocketAddr, peer: SocketAddr) -> Command {
    let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
    command.arg("--data-dir").arg(dir.join("store"));
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--initial-cluster", &format!("default={peer}")]);
    command
}

/// The directory for keys and certificates.
pub(crate) struct CertificateDir<'a>(pub &'a Path);

impl CertificateDir<'_> {
    pub fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.0.join(name);
        std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    /// Writes a certificate and its key, and returns the flags that name them.
    fn write_key_pair(&self, name: &str, flags: [&str; 2], pair: &CertAndKey) -> Result<[String; 2]> {
        let cert = self.write(&format!("{name}.crt"), &pair.cert_pem)?;
        let key = self.write(&format!("{name}.key"), &pair.key_pem)?;
        Ok([format!("{}={}", flags[0], cert.display()), format!("{}={}", flags[1], key.display())])
    }
}

pub(crate) fn api_server_flags(
    files: &CertificateDir<'_>,
    ca: &CertAndKey,
    authority: &Authority,
    address: SocketAddr,
    store: SocketAddr,
) -> Result<Vec<String>> {
    let now = Timestamp::now();
    let serving = Leaf::server("kube-apiserver", vec![Ipv4Addr::LOCALHOST.to_string()]);
    let kubelet = Leaf::client("kube-apiserver-kubelet-client", Some("kubeadm:cluster-admins"));
    let (private, public) = pki::service_account_keys()?;
    let file = |flag: &str, name: &str, text: &str| -> Result<String> {
        Ok(format!("{flag}={}", files.write(name, text)?.display()))
    };
    let mut flags = vec![
        format!("--etcd-servers=http://{store}"),
        format!("--bind-address={}", address.ip()),
        format!("--secure-port={}", address.port()),
        "--authorization-mode=Node,RBAC".to_owned(),
        "--advertise-address=10.77.0.1".to_owned(),
        "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
        file("--client-ca-file", "ca.crt", &ca.cert_pem)?,
        file("--service-account-key-file", "sa.pub", &public)?,
        file("--service-account-signing-key-file", "sa.key", &private)?,
    ];
    let serving = authority.issue(&serving, now)?;
    flags.extend(files.write_key_pair("apiserver", ["--tls-cert-file", "--tls-private-key-file"], &serving)?);
    let kubelet = authority.issue(&kubelet, now)?;
    flags.extend(files.write_key_pair(
        "kubelet",
        ["--kubelet-client-certificate", "--kubelet-client-key"],
        &kubelet,
    )?);
    Ok(flags)
}
