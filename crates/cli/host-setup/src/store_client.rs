//! Blocking requests to a store that speaks etcd v3.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use etcd_client::{Certificate, Client, CompactionOptions, ConnectOptions, Identity, ResponseHeader, TlsOptions};

use crate::files::{self, PRIVATE};
use crate::system::RUNTIME;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The paths of a client's PEM files.
#[derive(Clone, Copy, Debug)]
pub struct TlsFiles<'a> {
    ca: &'a str,
    cert: &'a str,
    key: &'a str,
}

impl<'a> TlsFiles<'a> {
    /// An empty `ca` disables TLS. With an empty `cert`, the client presents no certificate.
    pub fn new(ca: &'a str, cert: &'a str, key: &'a str) -> Self {
        Self { ca, cert, key }
    }
}

/// Like [`with_timeout`], but blocks.
pub fn blocking<T>(request: impl Future<Output = Result<T, etcd_client::Error>>) -> anyhow::Result<T> {
    RUNTIME.block_on(with_timeout(request))
}

/// Awaits a store request, for at most ten seconds.
pub async fn with_timeout<T>(request: impl Future<Output = Result<T, etcd_client::Error>>) -> anyhow::Result<T> {
    match tokio::time::timeout(TIMEOUT, request).await.context("store request timed out")? {
        Err(etcd_client::Error::GRpcStatus(status)) => bail!("store request failed: {}", status.message()),
        answer => Ok(answer?),
    }
}

/// Returns the timeout and TLS options for a connection to `url`.
pub fn connect_options(url: &str, with: TlsFiles<'_>) -> anyhow::Result<ConnectOptions> {
    let mut options = ConnectOptions::new().with_connect_timeout(Duration::from_secs(2));
    if !with.ca.is_empty() && !url.starts_with("http://") {
        daemon::tls::install_provider();
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(files::text(with.ca)?));
        if !with.cert.is_empty() {
            tls = tls.identity(Identity::from_pem(files::text(with.cert)?, files::text(with.key)?));
        }
        // An IPv6 host has brackets in a URL, but not in a certificate.
        options = options
            .with_tls(tls.domain_name(url.parse::<http::Uri>()?.host().unwrap_or_default().trim_matches(['[', ']'])));
    }
    Ok(options)
}

/// Connects to one member.
pub fn connect(url: &str, with: TlsFiles<'_>) -> anyhow::Result<Client> {
    blocking(Client::connect([url], Some(connect_options(url, with)?)))
}

/// Connects to the first member that has a quorum. If none has, returns the error of the last.
pub fn first_with_quorum<A: ToString>(
    addresses: impl IntoIterator<Item = A>,
    connect: impl Fn(&A) -> anyhow::Result<Client>,
) -> anyhow::Result<Client> {
    let mut last = Err(anyhow::anyhow!("no other control-plane node is known"));
    for address in addresses {
        last = connect(&address)
            .and_then(|mut client| check_quorum(&mut client).map(|()| client))
            .context(address.to_string());
        if last.is_ok() {
            break;
        }
    }
    last
}

/// Makes a read that needs a quorum.
pub fn check_quorum(client: &mut Client) -> anyhow::Result<()> {
    blocking(client.get("health", None)).map(drop)
}

/// Reads the value of a key, if it exists.
pub fn value(client: &mut Client, key: &str) -> anyhow::Result<Option<Vec<u8>>> {
    Ok(blocking(client.get(key, None))?.kvs().first().map(|kv| kv.value().to_vec()))
}

/// Discards the earlier revisions of all keys, and releases their disk space on each member.
pub fn compact_and_defragment(urls: &[String], with: TlsFiles<'_>) -> anyhow::Result<()> {
    let mut client = first_with_quorum(urls, |url| connect(url, with))?;
    let revision = blocking(client.get("health", None))?.header().map_or(0, ResponseHeader::revision);
    blocking(client.compact(revision, Some(CompactionOptions::new().with_physical())))?;
    urls.iter().try_for_each(|url| blocking(connect(url, with)?.defragment()).map(drop))
}

/// Writes a snapshot of the store to a private file.
pub fn save_snapshot(client: &mut Client, path: &Path) -> anyhow::Result<()> {
    let mut stream = blocking(client.snapshot())?;
    files::write_with(path, PRIVATE, |file| {
        while let Some(piece) = blocking(stream.message())? {
            file.write_all(piece.blob())?;
        }
        Ok(())
    })
}
