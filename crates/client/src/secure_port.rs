//! The HTTPS port of scheduler and controller manager: health and metrics.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use daemon::CancellationToken;
use daemon::health::{self, Health};
use daemon::tls::{self, ClientAuth, ReloadingCert};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ResolvesServerCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// For [`daemon::flags::settled`]. No front proxy is believed, no review is kept, and nothing is looked up in the cluster.
pub const SETTLED: &[(&str, &[&str])] = &[
    ("authentication-skip-lookup", &["true"]),
    ("authentication-token-webhook-cache-ttl", &[]),
    ("authentication-tolerate-lookup-failure", &["true", "false"]),
    ("authorization-webhook-cache-authorized-ttl", &[]),
    ("authorization-webhook-cache-unauthorized-ttl", &[]),
    ("contention-profiling", &["false"]),
    ("profiling", &["false"]),
    ("requestheader-allowed-names", &[]),
    ("requestheader-client-ca-file", &[]),
    ("requestheader-extra-headers-prefix", &[]),
    ("requestheader-group-headers", &[]),
    ("requestheader-uid-headers", &[]),
    ("requestheader-username-headers", &[]),
];

#[derive(Debug, clap::Args)]
#[group(id = "secure-port")]
pub struct Args {
    /// IP address on which to serve health checks and metrics over HTTPS
    #[arg(long, default_value = "0.0.0.0")]
    bind_address: IpAddr,
    /// TLS certificate file for HTTPS. If unset, a self-signed certificate is generated
    #[arg(long, requires = "tls_private_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Private key file matching --tls-cert-file
    #[arg(long, requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// CA bundle used to verify client certificates on the secure port
    #[arg(long)]
    client_ca_file: Option<PathBuf>,
    /// Comma-separated HTTP paths that skip authorization, in addition to the health endpoints. A trailing `*` matches
    /// any suffix
    #[arg(long, value_delimiter = ',')]
    authorization_always_allow_paths: Vec<String>,
    #[command(flatten)]
    spoken: daemon::tls_policy::Args,
    #[command(flatten)]
    delegation: crate::delegation::Args,
}

impl Args {
    /// Binds now, so that a port that is taken stops the start; serves until the token is cancelled. Port 0 serves nothing.
    pub async fn serve(
        &self,
        name: &'static str,
        port: u16,
        health: &Health,
        token: &CancellationToken,
    ) -> anyhow::Result<()> {
        if port == 0 {
            return Ok(());
        }
        self.delegation.guard(health, name)?;
        health.open(self.authorization_always_allow_paths.clone());
        crate::metrics::register(health.metrics());
        let certificate: Arc<dyn ResolvesServerCert> = match (&self.tls_cert_file, &self.tls_private_key_file) {
            (Some(cert), Some(key)) => ReloadingCert::load(cert, key)?,
            _ => {
                Arc::new(self_signed(name, self.bind_address).context("failed to generate a self-signed certificate")?)
            }
        };
        let clients = self.client_ca_file.as_deref().map_or(ClientAuth::None, ClientAuth::Optional);
        let config = tls::server_config_under(&self.spoken.policy()?, certificate, clients, &["h2", "http/1.1"])?;
        let listener = health::bind((self.bind_address, port).into()).await?;
        tokio::spawn(health::serve(listener, Some(Arc::new(config)), health.clone(), token.clone()));
        Ok(())
    }
}

/// Good enough for probes, which do not verify; kept in memory only.
fn self_signed(name: &str, address: IpAddr) -> anyhow::Result<SingleCertAndKey> {
    let now = jiff::Timestamp::now();
    let authority = pki::Authority::load(&pki::Authority::create(&format!("{name}-ca"), now)?)?;
    let names = vec!["localhost".into(), "127.0.0.1".into(), "::1".into(), address.to_string()];
    let pair = authority.issue(&pki::Leaf::server(name, names), now)?;
    let chain = CertificateDer::pem_slice_iter(pair.cert_pem.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(pair.key_pem.as_bytes())?;
    Ok(CertifiedKey::from_der(chain, key, &tls::provider())?.into())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_certificate_of_its_own() {
        super::self_signed("test", [127, 0, 0, 1].into()).expect("its key fits");
    }
}
