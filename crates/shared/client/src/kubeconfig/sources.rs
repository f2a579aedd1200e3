//! Reads the certificates, keys and tokens that a kubeconfig embeds or refers to.

use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use rustls::sign::CertifiedKey;

use super::file::{AuthInfo, Text};

/// The client certificate and bearer token of a user.
pub struct Credentials {
    pub identity: Option<CertifiedKey>,
    pub token: Option<String>,
}

pub struct ReferencedFiles {
    /// The directory that relative paths start from.
    pub base: PathBuf,
    /// The files that have been read.
    pub files: Vec<PathBuf>,
}

impl ReferencedFiles {
    pub fn new(base: PathBuf) -> Self {
        Self { base, files: Vec::new() }
    }

    pub fn credentials(&mut self, user: &AuthInfo) -> anyhow::Result<Credentials> {
        let cert = self.read(&user.client_certificate_data, &user.client_certificate).context("client-certificate")?;
        let key = self.read(&user.client_key_data, &user.client_key).context("client-key")?;
        let identity = match (cert, key) {
            (Some(cert), Some(key)) => Some(parse_client_cert(&cert, &key)?),
            (None, None) => None,
            _ => bail!("client-certificate and client-key must be set together"),
        };
        // As in client-go, the file takes precedence, and `token` is the fallback.
        let token = match (self.read(&Text::default(), &user.token_file), user.token.get()) {
            (Ok(Some(text)), _) if !text.trim_ascii().is_empty() => {
                Some(String::from_utf8_lossy(&text).trim().to_owned())
            }
            (_, Some(token)) => Some(token.trim().to_owned()),
            (Ok(Some(_)), None) if identity.is_none() => bail!("tokenFile {} is empty", user.token_file.as_str()),
            (Ok(_), None) => None,
            (Err(error), None) => return Err(error.context("tokenFile")),
        };
        Ok(Credentials { identity, token })
    }

    /// Returns the base64 `data` if it is set, and otherwise the content of `file`.
    pub fn read(&mut self, data: &Text, file: &Text) -> anyhow::Result<Option<Vec<u8>>> {
        if let Some(data) = data.get() {
            return gosyntax::base64(&String::from_iter(data.split_whitespace())).map(Some).context("invalid base64");
        }
        let Some(file) = file.get().map(|file| self.base.join(file)) else { return Ok(None) };
        let bytes = std::fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
        self.files.push(file);
        Ok(Some(bytes))
    }
}

/// Parses a PEM bundle. One that is present must not be empty.
pub fn certificates(pem: Option<&[u8]>) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certs: Vec<_> = CertificateDer::pem_slice_iter(pem.unwrap_or_default()).collect::<Result<_, _>>()?;
    ensure!(pem.is_none() || !certs.is_empty(), "no PEM certificate found");
    Ok(certs)
}

pub fn parse_client_cert(cert: &[u8], key: &[u8]) -> anyhow::Result<CertifiedKey> {
    let key = PrivateKeyDer::from_pem_slice(key).context("client-key")?;
    let certs = certificates(Some(cert)).context("client-certificate")?;
    CertifiedKey::from_der(certs, key, &daemon::tls::provider()).context("client-certificate and client-key")
}
