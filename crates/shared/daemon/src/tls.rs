//! TLS configurations that reload their files. The next handshake uses a renewed certificate or CA bundle, and open
//! connections are kept. A half-written or mismatched key pair is rejected, and the previous one stays in use.

mod ca_names;
mod crl;
pub mod trust;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};

use self::trust::ClientTrust;
use crate::cert_chain::{self, CaBundle};
use crate::tls_policy::Policy;
use crate::watch_file::reload_on_change;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {what} from {}", path.display())]
    Read {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: pem::Error,
    },
    #[error("no PEM certificate found in {}", path.display())]
    Empty { path: PathBuf },
    #[error("certificate {} does not match private key {}", cert.display(), key.display())]
    Pair { cert: PathBuf, key: PathBuf },
    #[error(
        "private key {} has an unsupported type: use RSA of 2048 to 4096 bits, ECDSA with P-256, P-384 or P-521, or \
             Ed25519",
        path.display()
    )]
    Key {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("failed to parse a certificate in {}", path.display())]
    Authority {
        path: PathBuf,
        #[source]
        source: rustls::Error,
    },
    #[error("no usable certificate revocation list (CRL) in {}", path.display())]
    Revoked {
        path: PathBuf,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("failed to configure TLS")]
    Config(#[from] rustls::Error),
}

/// Returns the TLS cryptography of every daemon: `ring`, extended with P-521.
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(crate::crypto::PROVIDER.clone())
}

/// Makes [`provider`] the default of the process, unless one is set. tonic accepts no explicit provider.
pub fn install_provider() {
    crate::crypto::PROVIDER.clone().install_default().ok();
}

pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let read = |source| Error::Read { what: "certificates", path: path.to_owned(), source };
    let certs: Vec<_> = CertificateDer::pem_file_iter(path).map_err(read)?.collect::<Result<_, _>>().map_err(read)?;
    if certs.is_empty() {
        return Err(Error::Empty { path: path.to_owned() });
    }
    Ok(certs)
}

/// Reads a CA bundle in PEM.
pub(crate) fn read_ca_bundle(path: &Path) -> Result<CaBundle, Error> {
    CaBundle::new(certificates(path)?).map_err(|source| Error::Authority { path: path.to_owned(), source })
}

fn certified_key(cert: &Path, key: &Path) -> Result<CertifiedKey, Error> {
    let der = PrivateKeyDer::from_pem_file(key).map_err(|source| Error::Read {
        what: "a private key",
        path: key.to_owned(),
        source,
    })?;
    let loaded = provider().key_provider.load_private_key(der);
    let signing = loaded.map_err(|source| Error::Key { path: key.to_owned(), source })?;
    let certificates = certificates(cert)?;
    // rustls's own check is not used, because it cannot parse X.509 v1 certificates.
    let own = cert_chain::public_key(&certificates[0]);
    if signing.public_key().is_some_and(|public| own.as_deref() != Some(public.as_ref())) {
        return Err(Error::Pair { cert: cert.to_owned(), key: key.to_owned() });
    }
    Ok(CertifiedKey::new(certificates, signing))
}

/// A server or client certificate and its key, reloaded when their files change.
#[derive(Debug)]
pub struct ReloadingCert {
    cert: PathBuf,
    key: PathBuf,
    current: ArcSwap<CertifiedKey>,
}

impl ReloadingCert {
    /// Loads now, and again whenever the files change (the task ends with the last reference). Needs a runtime.
    pub fn load(cert: &Path, key: &Path) -> Result<Arc<Self>, Error> {
        let current = ArcSwap::from_pointee(certified_key(cert, key)?);
        let this = Arc::new(Self { cert: cert.to_owned(), key: key.to_owned(), current });
        if let Err(error) = reload_on_change([cert, key], &this, Self::reload) {
            tracing::warn!(%error, cert = %cert.display(), "failed to watch TLS certificate files; restart to apply any change");
        }
        Ok(this)
    }

    /// Returns the certificate in use, in DER.
    pub fn current(&self) -> Option<CertificateDer<'static>> {
        self.current.load().cert.first().cloned()
    }

    /// Returns the certificate that a restart would load, or `None` if the files are unusable.
    pub fn on_disk(&self) -> Option<CertificateDer<'static>> {
        certified_key(&self.cert, &self.key).ok()?.cert.into_iter().next()
    }

    fn reload(&self) {
        match certified_key(&self.cert, &self.key) {
            Ok(new) if new.cert == self.current.load().cert => {}
            Ok(new) => {
                tracing::info!(cert = %self.cert.display(), "TLS certificate reloaded");
                self.current.store(Arc::new(new));
            }
            Err(error) => tracing::warn!(%error, "failed to reload TLS certificate; keeping the previous one"),
        }
    }
}

impl ResolvesServerCert for ReloadingCert {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

impl ResolvesClientCert for ReloadingCert {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// How a server authenticates clients by certificate.
#[derive(Clone, Copy, Debug)]
pub enum ClientAuth<'a> {
    None,
    /// A certificate is verified when one is presented.
    Optional(&'a Path),
    Required(&'a Path),
    /// Like `Required`, and rejects certificates that are in the CRL.
    Unrevoked {
        ca: &'a Path,
        crl: &'a Path,
    },
    /// The handshake accepts any certificate. The server verifies it for each request, with
    /// [`trust::PeerCertificates`].
    Requested(&'a Arc<ClientTrust>),
}

/// Returns a server configuration with the default TLS policy.
pub fn server_config(
    cert: Arc<dyn ResolvesServerCert>,
    clients: ClientAuth<'_>,
    alpn: &[&str],
) -> Result<ServerConfig, Error> {
    server_config_with_policy(&Policy::default(), cert, clients, alpn)
}

/// Returns a server configuration with the TLS versions and cipher suites of `policy`.
pub fn server_config_with_policy(
    policy: &Policy,
    cert: Arc<dyn ResolvesServerCert>,
    clients: ClientAuth<'_>,
    alpn: &[&str],
) -> Result<ServerConfig, Error> {
    let builder =
        ServerConfig::builder_with_provider(policy.provider.clone()).with_protocol_versions(&policy.versions)?;
    let builder = match clients {
        ClientAuth::None => builder.with_no_client_auth(),
        ClientAuth::Optional(ca) => builder.with_client_cert_verifier(trust::client_verifier(ca, None, false)?),
        ClientAuth::Required(ca) => builder.with_client_cert_verifier(trust::client_verifier(ca, None, true)?),
        ClientAuth::Unrevoked { ca, crl } => {
            builder.with_client_cert_verifier(trust::client_verifier(ca, Some(crl), true)?)
        }
        ClientAuth::Requested(trust) => builder.with_client_cert_verifier(trust::deferred_verifier(trust)),
    };
    let mut config = builder.with_cert_resolver(cert);
    if !matches!(clients, ClientAuth::None | ClientAuth::Requested(_)) {
        disable_resumption(&mut config);
    }
    config.alpn_protocols = alpn.iter().map(|p| p.as_bytes().to_vec()).collect();
    Ok(config)
}

/// Disables session resumption. A resumed session sends no certificate, so it would survive expiry or revocation.
fn disable_resumption(config: &mut ServerConfig) {
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
}

/// Returns a client configuration that trusts only `ca`, and presents `identity` on request.
pub fn client_config(ca: &Path, identity: Option<Arc<ReloadingCert>>) -> Result<ClientConfig, Error> {
    client_config_with_policy(&Policy::default(), ca, identity)
}

/// Like [`client_config`], with the TLS versions and cipher suites of `policy`.
pub fn client_config_with_policy(
    policy: &Policy,
    ca: &Path,
    identity: Option<Arc<ReloadingCert>>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(policy.provider.clone())
        .with_protocol_versions(&policy.versions)?
        // The custom verifier checks the chain and the name as usual, and reloads the CA file.
        .dangerous()
        .with_custom_certificate_verifier(trust::server_verifier(ca)?);
    let mut config = match identity {
        Some(identity) => builder.with_client_cert_resolver(identity),
        None => builder.with_no_client_auth(),
    };
    // A resumed session would skip verification against the current CAs.
    config.resumption = Resumption::disabled();
    Ok(config)
}
