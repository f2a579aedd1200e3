//! The metrics.k8s.io API, behind the API server's aggregation.
//!
//! [`api`] serves requests, [`collector`] scrapes the kubelets, and [`sample`] parses their metrics.

mod api;
mod collector;
pub mod flags;
mod sample;

use std::net::SocketAddr;
use std::sync::Arc;

use daemon::CancellationToken;
use daemon::health::{self, Credential, Health};
use daemon::tls::{ClientAuth, ReloadingCert, server_config};
use http::StatusCode;

use crate::api::MetricsApi;
use crate::collector::Collector;
use crate::flags::Flags;

const NAME: &str = "kube-metrics";

/// Serves until the token is cancelled.
pub async fn run(flags: Flags, token: CancellationToken) -> anyhow::Result<()> {
    let client = client::connect(&flags.kubeconfig, NAME)?;
    let collector = Collector::new(client::connect_any_host(&flags.kubeconfig, NAME)?);
    let metrics = Arc::new(MetricsApi { client: client.clone(), collector });
    let health = Health::new();
    health.set_fallback_handler(move |path, query| {
        let metrics = metrics.clone();
        Box::pin(async move { metrics.answer(&path, &query).await })
    });
    let names = flags.requestheader_allowed_names;
    health.set_authorizer(move |credential, path| match credential {
        // Tokens are for scrapers only. Requests for the API must pass the API server's authorization.
        Credential::Token(token) if matches!(path.as_str(), "/metrics" | "/metrics/slis") => {
            Box::pin(authorize_scraper(client.clone(), token, path))
        }
        credential => Box::pin(std::future::ready(check_client_certificate(&names, &credential))),
    });
    let certificate = ReloadingCert::load(&flags.tls_cert_file, &flags.tls_private_key_file)?;
    let clients = ClientAuth::Optional(&flags.requestheader_client_ca_file);
    let tls = server_config(certificate, clients, &["h2", "http/1.1"])?;
    let listener = health::bind(SocketAddr::new(flags.bind_address, flags.secure_port)).await?;
    daemon::notify::ready();
    health::serve(listener, Some(Arc::new(tls)), health, token).await;
    daemon::notify::stopping();
    Ok(())
}

async fn authorize_scraper(client: client::kube::Client, token: String, path: String) -> StatusCode {
    client::delegation::review_token(client, token, path).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "delegated authentication or authorization request to the API server failed");
        StatusCode::INTERNAL_SERVER_ERROR
    })
}

/// Checks the common name of a client certificate. The TLS handshake has already verified its CA.
fn check_client_certificate(names: &[String], credential: &Credential) -> StatusCode {
    let is_named = |der| pki::inspect::facts_of(der).is_ok_and(|facts| names.contains(&facts.common_name));
    match credential {
        Credential::Certificate(der) if names.is_empty() || is_named(der) => StatusCode::OK,
        _ => StatusCode::UNAUTHORIZED,
    }
}
