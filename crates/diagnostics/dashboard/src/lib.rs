//! The server of the web dashboard. It serves the page, and proxies the Kubernetes API with each user's credentials.
//! It caches no objects. See docs/dashboard.md for the security model.

mod access;
mod api_path;
mod assets;
mod flags;
mod forward;
mod links;
mod listener;
mod metrics;
mod oidc;
mod origin;
mod proxy;
mod response;
mod routes;
mod sessions;
mod sign_in;
#[cfg(test)]
mod tests;
mod upstream;
mod websocket;
mod why;

use std::sync::Arc;

use daemon::CancellationToken;
use daemon::health::{self, Health};
use daemon::tls::{ClientAuth, ReloadingCert, server_config_with_policy};
use tokio_rustls::TlsAcceptor;

pub use crate::assets::Asset;
pub use crate::flags::Flags;
use crate::routes::Dashboard;

/// Serves until `shutdown` is cancelled. Fails if the flags, their files or the assets are unusable.
pub async fn run(flags: Flags, embedded: &'static [Asset], shutdown: CancellationToken) -> anyhow::Result<()> {
    flags.validate()?;
    let (tls, health) = (tls_acceptor(&flags)?, Health::new());
    let dashboard = Arc::new(Dashboard::new(&flags, embedded, health.clone()).await?);
    let listener = health::bind(flags.address()).await?;
    let url = format!("{}://{}/", if tls.is_some() { "https" } else { "http" }, listener.local_addr()?);
    if let Some(address) = flags.metrics_address() {
        tokio::spawn(health::serve(health::bind(address).await?, None, health, shutdown.clone()));
    }
    if flags.local {
        links::start(url, &flags, dashboard.sessions.clone())?;
    } else {
        tracing::info!(url, "serving the dashboard");
    }
    daemon::notify::ready();
    listener::serve(listener, tls, dashboard, shutdown).await;
    Ok(())
}

fn tls_acceptor(flags: &Flags) -> anyhow::Result<Option<TlsAcceptor>> {
    let (Some(cert), Some(key)) = (&flags.tls_cert_file, &flags.tls_private_key_file) else { return Ok(None) };
    let certificate = ReloadingCert::load(cert, key)?;
    let config = server_config_with_policy(&flags.tls.policy()?, certificate, ClientAuth::None, &["http/1.1"])?;
    Ok(Some(Arc::new(config).into()))
}
