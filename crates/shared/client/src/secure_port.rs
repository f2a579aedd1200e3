//! The HTTPS port of scheduler and controller manager: health and metrics.

use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use daemon::CancellationToken;
use daemon::flags::BooleanArg as _;
use daemon::health::{self, Health};
use daemon::tls::{self, ClientAuth, ReloadingCert};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ResolvesServerCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// Flags without effect, for [`daemon::flags::ignored`]. This port trusts no front proxy, caches no reviews, and
/// reads no configuration from the cluster.
pub const IGNORED_SERVING_FLAGS: &[(&str, &[&str])] = &[
    ("authentication-skip-lookup", &["true", "false"]),
    ("authentication-token-webhook-cache-ttl", &[]),
    ("authentication-tolerate-lookup-failure", &["true", "false"]),
    ("authorization-webhook-cache-authorized-ttl", &[]),
    ("authorization-webhook-cache-unauthorized-ttl", &[]),
    ("contention-profiling", &["true", "false"]),
    ("kube-api-content-type", &[]),
    // SO_REUSEADDR is always set.
    ("permit-address-sharing", &["true", "false"]),
    ("profiling", &["true", "false"]),
    ("requestheader-allowed-names", &[]),
    ("requestheader-client-ca-file", &[]),
    ("requestheader-extra-headers-prefix", &[]),
    ("requestheader-group-headers", &[]),
    ("requestheader-uid-headers", &[]),
    ("requestheader-username-headers", &[]),
];

/// Upstream's flags for features that this port lacks, for [`daemon::flags::refused`].
pub const REFUSED_SERVING_FLAGS: &[(&str, &[&str], &str)] = &[
    ("http2-max-streams-per-connection", &["0"], "the stream limits of the secure port are fixed"),
    ("tls-sni-cert-key", &[], "the secure port has one certificate; use --tls-cert-file"),
];

#[derive(Debug, clap::Args)]
#[group(id = "secure-port")]
pub struct Args {
    /// IP address on which to serve health checks and metrics over HTTPS
    #[arg(long, default_value = "0.0.0.0")]
    bind_address: IpAddr,
    /// Bind the secure port with SO_REUSEPORT, so that several processes can listen on it
    #[arg(long, default_value_t = false, boolean(), overrides_with = "permit_port_sharing")]
    permit_port_sharing: bool,
    /// Serve only HTTP/1.1
    #[arg(long, default_value_t = false, boolean(), overrides_with = "disable_http2_serving")]
    disable_http2_serving: bool,
    /// TLS certificate file for HTTPS. If unset, a self-signed certificate is generated
    #[arg(long, requires = "tls_private_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Private key file matching --tls-cert-file
    #[arg(long, requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// Directory with the daemon's NAME.crt and NAME.key, used without --tls-cert-file. If neither file exists, a
    /// self-signed pair is written there
    #[arg(long)]
    cert_dir: Option<String>,
    /// CA bundle used to verify client certificates on the secure port
    #[arg(long)]
    client_ca_file: Option<PathBuf>,
    /// Comma-separated HTTP paths that skip authorization, in addition to the health endpoints. A trailing `*` matches
    /// any suffix
    #[arg(long, value_delimiter = ',')]
    authorization_always_allow_paths: Vec<String>,
    #[command(flatten)]
    tls_policy: daemon::tls_policy::Args,
    #[command(flatten)]
    delegation: crate::delegation::Args,
}

impl Args {
    /// Delegates authentication and authorization through the in-cluster configuration if the daemon itself uses it.
    /// An empty `kubeconfig` selects this case.
    pub fn inherit_in_cluster(&mut self, kubeconfig: &Path) {
        if kubeconfig.as_os_str().is_empty() {
            self.delegation.default_to_in_cluster();
        }
    }

    /// Binds immediately, so that startup fails if the port is in use, and serves until the token is cancelled. Port 0
    /// disables serving.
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
        self.delegation.install_authorizer(health, name)?;
        health.allow_anonymous(self.authorization_always_allow_paths.clone());
        crate::metrics::register(health.metrics());
        let dir = self.cert_dir.as_deref().filter(|dir| !dir.is_empty());
        let certificate: Arc<dyn ResolvesServerCert> = match (&self.tls_cert_file, &self.tls_private_key_file, dir) {
            (Some(cert), Some(key), _) => ReloadingCert::load(cert, key)?,
            (_, _, Some(dir)) => {
                let files = ensure_cert_files(Path::new(dir), name, self.bind_address);
                let [cert, key] = files.with_context(|| format!("--cert-dir: cannot create a certificate in {dir}"))?;
                ReloadingCert::load(&cert, &key)?
            }
            _ => {
                Arc::new(self_signed(name, self.bind_address).context("failed to generate a self-signed certificate")?)
            }
        };
        let clients = self.client_ca_file.as_deref().map_or(ClientAuth::None, ClientAuth::Optional);
        let alpn: &[&str] = if self.disable_http2_serving { &["http/1.1"] } else { &["h2", "http/1.1"] };
        let config = tls::server_config_with_policy(&self.tls_policy.policy()?, certificate, clients, alpn)?;
        let listener =
            health::BoundSocket::with_port_sharing((self.bind_address, port).into(), self.permit_port_sharing)?
                .listen()?;
        tokio::spawn(health::serve(listener, Some(Arc::new(config)), health.clone(), token.clone()));
        Ok(())
    }
}

/// Returns the paths of the certificate and key in `dir`, and generates them if both are missing.
fn ensure_cert_files(dir: &Path, name: &str, address: IpAddr) -> anyhow::Result<[PathBuf; 2]> {
    let paths = ["crt", "key"].map(|extension| dir.join(format!("{name}.{extension}")));
    if !paths.iter().any(|path| path.exists()) {
        std::fs::create_dir_all(dir)?;
        for ((path, pem), mode) in paths.iter().zip(generate_cert_and_key(name, address)?).zip([0o644, 0o600]) {
            let mut file = std::fs::File::options().write(true).create_new(true).mode(mode).open(path)?;
            file.write_all(pem.as_bytes())?;
            file.sync_all()?;
        }
    }
    Ok(paths)
}

/// Returns a certificate followed by its new CA, and its key, in PEM.
fn generate_cert_and_key(name: &str, address: IpAddr) -> anyhow::Result<[String; 2]> {
    let now = jiff::Timestamp::now();
    let ca = pki::Authority::create(&format!("{name}-ca"), now)?;
    let names = vec!["localhost".into(), "127.0.0.1".into(), "::1".into(), address.to_string()];
    let pair = pki::Authority::load(&ca)?.issue(&pki::Leaf::server(name, names), now)?;
    Ok([format!("{}{}", pair.cert_pem, ca.cert_pem), pair.key_pem])
}

/// Generates a certificate in memory. It suffices for probes, which do not verify it.
fn self_signed(name: &str, address: IpAddr) -> anyhow::Result<SingleCertAndKey> {
    let [cert, key] = generate_cert_and_key(name, address)?;
    let chain = CertificateDer::pem_slice_iter(cert.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
    Ok(CertifiedKey::from_der(chain, key, &tls::provider())?.into())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_certificate_of_its_own() {
        super::self_signed("test", [127, 0, 0, 1].into()).expect("its key fits");
    }

    #[test]
    fn cert_dir_keeps_its_private_key() {
        use std::os::unix::fs::MetadataExt as _;
        let dir = std::env::temp_dir().join(format!("cert-dir-{}", std::process::id()));
        let [first, second] = [(); 2].map(|()| {
            let [_, key] = super::ensure_cert_files(&dir, "test", [127, 0, 0, 1].into()).expect("written");
            (std::fs::read(&key).expect("a key"), key.metadata().expect("a key").mode() & 0o777)
        });
        std::fs::remove_dir_all(dir).expect("removed");
        assert!(first == second && first.1 == 0o600);
    }
}
