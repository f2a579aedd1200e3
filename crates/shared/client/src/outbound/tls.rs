//! Server verification and client certificates.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use daemon::server_verifier::ServerVerifier;
use daemon::skip_verify::SkipVerify;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::CertificateDer;

/// The system CA bundles of common distributions.
pub const SYSTEM_ROOTS: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Reads the system's CA certificates. `SSL_CERT_FILE` and `SSL_CERT_DIR` each add to them, and together replace them.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    let [file, dirs] = ["SSL_CERT_FILE", "SSL_CERT_DIR"].map(|name| std::env::var_os(name).filter(|it| !it.is_empty()));
    let read = |path: &Path| daemon::tls::certificates(path).ok();
    let mut roots = Vec::new();
    if file.is_none() || dirs.is_none() {
        roots = SYSTEM_ROOTS.iter().find_map(|path| read(Path::new(path))).unwrap_or_default();
    }
    let listings = dirs.iter().flat_map(std::env::split_paths).filter_map(|dir| dir.read_dir().ok());
    let files = listings.flatten().flatten().map(|entry| entry.path()).chain(file.map(PathBuf::from));
    roots.extend(files.filter_map(|path| read(&path)).flatten());
    roots.retain(|root| ServerVerifier::new(vec![root.clone()]).is_ok());
    roots
}

/// Returns a configuration without a client certificate. An empty `ca` selects the system's CAs.
pub(super) fn config(ca: Vec<CertificateDer<'static>>, insecure: bool) -> anyhow::Result<ClientConfig> {
    let verifier: Arc<dyn ServerCertVerifier> = if insecure {
        ensure!(ca.is_empty(), "specifying a root certificates file with the insecure flag is not allowed");
        Arc::new(SkipVerify)
    } else {
        Arc::new(
            ServerVerifier::new(if ca.is_empty() { system_roots() } else { ca }).context("invalid CA certificates")?,
        )
    };
    Ok(ClientConfig::builder_with_provider(daemon::tls::provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth())
}
