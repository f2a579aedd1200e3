//! The serving certificates, and the allowed TLS versions and ciphers.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use apiserver_model::config_file::read;
use clap::Args;
use daemon::flags::BooleanArg as _;
use daemon::health::Health;
use daemon::tls::trust::ClientTrust;
use daemon::tls::{self, ClientAuth, ReloadingCert};
use jiff::Timestamp;
use pki::{Authority, Leaf};
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

const OWN_NAMES: [&str; 5] = ["localhost", "127.0.0.1", "kubernetes", "kubernetes.default", "kubernetes.default.svc"];

#[derive(Clone, Debug, Args)]
#[group(id = "tls")]
pub struct Flags {
    /// Serving certificate file for HTTPS. If unset, the certificate in --cert-dir is used
    #[arg(long, requires = "tls_private_key_file")]
    tls_cert_file: Option<PathBuf>,
    /// Private key file for --tls-cert-file
    #[arg(long, requires = "tls_cert_file")]
    tls_private_key_file: Option<PathBuf>,
    /// Directory of apiserver.crt and apiserver.key, used if --tls-cert-file is unset. If they are missing, they are
    /// generated with a self-signed CA
    #[arg(long, default_value = "/var/run/kubernetes")]
    cert_dir: PathBuf,
    /// Additional serving certificate and key for the listed SNI host names, by default the names in the certificate at
    /// startup. May be repeated
    #[arg(long, value_name = "CERT,KEY[:NAME,...]")]
    tls_sni_cert_key: Vec<String>,
    /// Serve only HTTP/1.1
    #[arg(long, default_value_t = false, boolean())]
    pub(crate) disable_http2_serving: bool,
    #[command(flatten)]
    tls_policy: daemon::tls_policy::Args,
}

impl Flags {
    /// Builds the TLS configuration, and adds a liveness check of the certificate that loopback clients get.
    /// `addresses` go into the self-signed certificate, if one is generated. Needs a runtime.
    pub(crate) fn build(
        &self,
        clients: &Arc<ClientTrust>,
        addresses: &[IpAddr],
        health: &Health,
    ) -> anyhow::Result<ServerConfig> {
        let policy = self.tls_policy.policy()?;
        let (cert, key) = match self.tls_cert_file.clone().zip(self.tls_private_key_file.clone()) {
            Some(given) => given,
            None => self_signed_files(&self.cert_dir, addresses).with_context(|| {
                format!("cannot set up a serving certificate in --cert-dir={}", self.cert_dir.display())
            })?,
        };
        let mut all = Certificates { default: ReloadingCert::load(&cert, &key)?, named: Vec::new() };
        let default = all.default.clone();
        health.add_check_to(&["healthz", "livez"], "loopback-serving-certificate", move || check_expiry(&default));
        for given in &self.tls_sni_cert_key {
            all.add(given).with_context(|| format!("invalid --tls-sni-cert-key={given}"))?;
        }
        let alpn: &[&str] = if self.disable_http2_serving { &["http/1.1"] } else { &["h2", "http/1.1"] };
        Ok(tls::server_config_with_policy(&policy, Arc::new(all), ClientAuth::Requested(clients), alpn)?)
    }
}

/// Fails only if a restart would help: the certificate in use has expired, and its replacement was not reloaded.
fn check_expiry(cert: &ReloadingCert) -> Result<(), String> {
    let has_expired = |der: &[u8]| pki::inspect::facts_of(der).is_ok_and(|facts| facts.expired(Timestamp::now()));
    if cert.current().is_some_and(|der| has_expired(&der)) && cert.on_disk().is_some_and(|der| !has_expired(&der)) {
        return Err("the serving certificate has expired, and its renewed file was not reloaded".to_owned());
    }
    Ok(())
}

/// Returns the certificate and key in `dir`, generating them if necessary. The certificate is renamed into place last,
/// so an interrupted start leaves nothing that the next one would use.
fn self_signed_files(dir: &Path, addresses: &[IpAddr]) -> anyhow::Result<(PathBuf, PathBuf)> {
    let [cert, key, unfinished] = ["crt", "key", "crt.new"].map(|end| dir.join(format!("apiserver.{end}")));
    if !cert.try_exists()? {
        let now = Timestamp::now();
        let ca = Authority::create("kube-apiserver-ca", now)?;
        let names = OWN_NAMES.map(str::to_owned).into_iter().chain(addresses.iter().map(IpAddr::to_string));
        let leaf = Leaf::server("kube-apiserver", names.collect());
        let pair = Authority::load(&ca)?.issue_for(&leaf, pki::authority::AUTHORITY_LIFETIME, now)?;
        fs::create_dir_all(dir)?;
        let mut secret = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&key)?;
        secret.write_all(pair.key_pem.as_bytes())?;
        fs::write(&unfinished, pair.cert_pem + &ca.cert_pem)?;
        fs::rename(unfinished, &cert)?;
        tracing::info!(cert = %cert.display(), "generated a serving certificate with a self-signed CA");
    }
    Ok((cert, key))
}

#[derive(Debug)]
struct Certificates {
    default: Arc<ReloadingCert>,
    /// SNI certificates by lowercase host name, whose first label may be `*`.
    named: Vec<(String, Arc<ReloadingCert>)>,
}

impl Certificates {
    fn add(&mut self, given: &str) -> anyhow::Result<()> {
        let (files, names) = given.split_once(':').unwrap_or((given, ""));
        let (cert, key) = files.split_once(',').context("expected CERT,KEY or CERT,KEY:NAME,...")?;
        let loaded = ReloadingCert::load(Path::new(cert), Path::new(key))?;
        let names = match names {
            "" => pki::inspect::facts(&String::from_utf8_lossy(&read(cert)?))?.names,
            names => names.split(',').map(|name| name.trim().to_owned()).collect(),
        };
        self.named.extend(names.iter().map(|name| (name.to_ascii_lowercase(), loaded.clone())));
        Ok(())
    }

    fn for_server_name(&self, name: &str) -> Option<&Arc<ReloadingCert>> {
        let exact = |name: &str| self.named.iter().find(|(known, _)| known == name).map(|(_, cert)| cert);
        exact(name).or_else(|| exact(&format!("*.{}", name.split_once('.')?.1)))
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        hello.server_name().and_then(|name| self.for_server_name(name)).unwrap_or(&self.default).resolve(hello)
    }
}
