//! TLS settings: certificates, versions and cipher suites.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use daemon::tls_policy::{self, Policy};
use serde::Deserialize;

use super::{Settings, split_commas};

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct TlsSection {
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub trusted_ca_file: Option<PathBuf>,
    pub client_cert_auth: Option<bool>,
    /// etcd's option to generate self-signed certificates, which is not supported.
    auto_tls: Option<bool>,
    /// The common name that certificates must have. Only `peer-transport-security` supports it.
    pub allowed_cn: Option<String>,
    pub skip_client_san_verification: Option<bool>,
}

impl TlsSection {
    /// Rejects `auto-tls`, and treats empty values as unset.
    pub fn check(self, section: &str) -> Result<TlsSection> {
        ensure!(self.auto_tls != Some(true), "{section}: auto-tls is not supported; set cert-file and key-file");
        let set = |file: Option<PathBuf>| file.filter(|file| !file.as_os_str().is_empty());
        Ok(TlsSection {
            cert_file: set(self.cert_file),
            key_file: set(self.key_file),
            trusted_ca_file: set(self.trusted_ca_file),
            allowed_cn: self.allowed_cn.filter(|name| !name.is_empty()),
            ..self
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// If set, client certificates are required and verified, as in etcd.
    pub ca: Option<PathBuf>,
    /// Whether the common name of a client certificate is used as the user name.
    pub client_cert_auth: bool,
    /// The certificate revocation list.
    pub crl: Option<PathBuf>,
}

type File<'a> = &'a Option<PathBuf>;

/// Validates the TLS flags of one port. `prefix` is `peer-` for the peer port, and empty for the client port.
fn validate_port(prefix: &str, files: [File; 3], (crl_flag, crl): (&str, File), auth: bool) -> Result<Option<Tls>> {
    let ([cert, key, ca], client_cert_auth) = (files, auth);
    ensure!(ca.is_some() || crl.is_none(), "--{crl_flag} needs --{prefix}trusted-ca-file");
    let (cert, key) = match (cert, key) {
        (Some(cert), Some(key)) => (cert.clone(), key.clone()),
        (None, None) => {
            let needs = format!("--{prefix}client-cert-auth needs --{prefix}cert-file and --{prefix}key-file");
            ensure!(!client_cert_auth, needs);
            return Ok(None);
        }
        _ => bail!("--{prefix}cert-file and --{prefix}key-file must be set together"),
    };
    let needs = format!("--{prefix}client-cert-auth needs --{prefix}trusted-ca-file");
    ensure!(ca.is_some() || !client_cert_auth, needs);
    Ok(Some(Tls { cert, key, client_cert_auth, ca: ca.clone(), crl: crl.clone() }))
}

pub(crate) fn for_client_port(settings: &Settings) -> Result<Option<Tls>> {
    let files = [&settings.cert_file, &settings.key_file, &settings.trusted_ca_file];
    validate_port("", files, ("client-crl-file", &settings.client_crl_file), settings.client_cert_auth)
}

/// Returns the peer TLS settings. If no peer URL uses https, a certificate without a CA is accepted and ignored.
pub(crate) fn for_peer_port(settings: &Settings) -> Result<Option<Tls>> {
    let files = [&settings.peer_cert_file, &settings.peer_key_file, &settings.peer_trusted_ca_file];
    let tls =
        validate_port("peer-", files, ("peer-crl-file", &settings.peer_crl_file), settings.peer_client_cert_auth)?;
    let urls = [&settings.listen_peer_urls, &settings.initial_advertise_peer_urls, &settings.initial_cluster];
    let trusts = tls.as_ref().is_none_or(|tls| tls.ca.is_some());
    let needs = urls.iter().any(|urls| urls.contains("https://"));
    ensure!(trusts || !needs, "--peer-cert-file needs --peer-trusted-ca-file to verify peer certificates");
    let tls = tls.filter(|tls| tls.ca.is_some());
    let named = settings.peer_cert_allowed_cn.is_none() || tls.is_some();
    ensure!(named, "--peer-cert-allowed-cn needs --peer-cert-file and --peer-key-file");
    Ok(tls)
}

pub(crate) fn policy(settings: &Settings) -> Result<Policy> {
    let (min, max, suites) = (&settings.tls_min_version, &settings.tls_max_version, &settings.cipher_suites);
    Policy::new(min, max, split_commas(suites)).with_context(|| match Policy::new(min, max, []) {
        Ok(_) => format!("--cipher-suites={suites}"),
        Err(tls_policy::Error::Version(invalid)) if invalid == *max => format!("--tls-max-version={max}"),
        Err(_) => format!("--tls-min-version={min}"),
    })
}
