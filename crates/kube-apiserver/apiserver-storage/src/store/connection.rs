//! The etcd client, which is recreated when its certificate or CA changes. Requests in flight finish on the old one.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context as _;
use apiserver_model::config_file::read;
use apiserver_model::egress::Dialer;
use arc_swap::ArcSwap;
use daemon::tls::ReloadingCert;
use daemon::watch_file::Watch;
use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions};

use super::{Config, tunneled};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The idle time after which a connection is pinged, and the time allowed for the reply.
const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(10));
/// The keep-alive with several members, short enough for a request to be retried on another one. By default, etcd
/// disconnects clients that ping more often than every 5 s, or without an open request.
const FAILOVER_KEEP_ALIVE: (Duration, Duration) = (Duration::from_millis(5500), Duration::from_secs(3));

pub async fn open(config: &Config, dialer: Dialer) -> anyhow::Result<Arc<ArcSwap<Client>>> {
    let watch = config.ca.is_some().then(|| Watch::new(files(config).map(PathBuf::as_path))).transpose();
    let seen = read_certificates(config);
    let client = Arc::new(ArcSwap::from_pointee(connect(config, &dialer).await?));
    if let Some(watch) = watch.context("cannot watch the etcd certificate files")? {
        tokio::spawn(reload_on_change(config.clone(), dialer, seen, Arc::downgrade(&client), watch));
    }
    Ok(client)
}

fn files(config: &Config) -> impl Iterator<Item = &PathBuf> {
    config.ca.iter().chain(config.identity.iter().flat_map(|(cert, key)| [cert, key]))
}

/// Returns the contents of the CA and certificate files.
fn read_certificates(config: &Config) -> Vec<Option<Vec<u8>>> {
    files(config).take(2).map(|file| std::fs::read(file).ok()).collect()
}

async fn connect(config: &Config, dialer: &Dialer) -> anyhow::Result<Client> {
    let (interval, timeout) = if config.servers.len() > 1 { FAILOVER_KEEP_ALIVE } else { KEEP_ALIVE };
    let mut options = ConnectOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_keep_alive(interval, timeout)
        .with_keep_alive_while_idle(false)
        .with_require_leader(true);
    if let Some(ca) = &config.ca {
        daemon::tls::install_provider();
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read(ca)?));
        if let Some((cert, key)) = &config.identity {
            // Fails if only one of the certificate and the key has been replaced so far.
            ReloadingCert::load(cert, key)?;
            tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
        }
        options = options.with_tls(tls);
    }
    if !dialer.is_direct() || config.servers.iter().any(|server| tunneled::split_socket(server).1.is_some()) {
        return tunneled::connect(&config.servers, options, dialer).await;
    }
    Ok(Client::connect(&config.servers, Some(options)).await?)
}

async fn reload_on_change(
    config: Config,
    dialer: Dialer,
    mut seen: Vec<Option<Vec<u8>>>,
    client: Weak<ArcSwap<Client>>,
    mut watch: Watch,
) {
    while watch.changed().await.is_ok() {
        let (Some(client), now) = (client.upgrade(), read_certificates(&config)) else { return };
        if now != seen {
            match connect(&config, &dialer).await {
                Ok(new) => {
                    client.store(Arc::new(new));
                    seen = now;
                }
                Err(error) => tracing::warn!(
                    error = format!("{error:#}"),
                    "failed to reload the etcd certificate files; keeping the previous certificates"
                ),
            }
        }
    }
}
