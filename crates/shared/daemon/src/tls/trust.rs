//! Certificate verifiers that reload their CA bundle and CRL. A new CA applies from the next handshake on, so both the
//! old and the new CA can be trusted during a rotation. If a changed file is unusable, the previous content stays in
//! effect.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use x509_parser::certificate::Validity;

use super::ca_names::CaNames;
use crate::cert_chain::{self, CaBundle, Purpose};
use crate::server_verifier::ServerVerifier;
use crate::tls::crl::Revoked;
use crate::tls::{Error, read_ca_bundle};
use crate::watch_file::reload_on_change;

/// How long a connection's certificate counts as verified.
const VERIFICATION_TTL: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct CaAndCrlPaths {
    ca: PathBuf,
    crl: Option<PathBuf>,
}

/// A verifier that is rebuilt when its files change.
#[derive(Debug)]
struct Reloading<V> {
    files: CaAndCrlPaths,
    current: ArcSwap<V>,
    /// Incremented on each reload.
    generation: AtomicU64,
    build: fn(&CaAndCrlPaths) -> Result<V, Error>,
}

impl<V: Send + Sync + 'static> Reloading<V> {
    /// Loads now, and again whenever a file changes (the task ends with the last reference). Needs a runtime.
    fn load(ca: &Path, crl: Option<&Path>, build: fn(&CaAndCrlPaths) -> Result<V, Error>) -> Result<Arc<Self>, Error> {
        let files = CaAndCrlPaths { ca: ca.to_owned(), crl: crl.map(Path::to_owned) };
        let current = ArcSwap::from_pointee(build(&files)?);
        let this = Arc::new(Self { files, current, generation: AtomicU64::new(1), build });
        if let Err(error) = reload_on_change([ca].into_iter().chain(crl), &this, Self::reload) {
            tracing::warn!(%error, authorities = %ca.display(), "failed to watch CA file; restart to apply any change");
        }
        Ok(this)
    }

    fn reload(&self) {
        match (self.build)(&self.files) {
            Ok(new) => {
                tracing::debug!(authorities = %self.files.ca.display(), "CA bundle reloaded");
                self.current.store(Arc::new(new));
                self.generation.fetch_add(1, Ordering::Release);
            }
            Err(error) => {
                let error = format!("{:#}", anyhow::Error::from(error));
                tracing::warn!(error, "failed to reload CA bundle or CRL; keeping the previous ones");
            }
        }
    }
}

/// Returns a verifier for client certificates that `ca` issued and `crl` does not list.
pub(crate) fn client_verifier(
    ca: &Path,
    crl: Option<&Path>,
    required: bool,
) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let trust = Reloading::load(ca, crl, ClientCas::build)?;
    Ok(Arc::new(ClientVerifier { trust, front_proxy: None, names: CaNames::new(), required, verifies_later: false }))
}

/// Verifies client certificates against a CA bundle and a CRL.
#[derive(Debug)]
struct ClientCas {
    authorities: CaBundle,
    names: Vec<Vec<u8>>,
    revoked: Revoked,
}

impl ClientCas {
    fn build(files: &CaAndCrlPaths) -> Result<ClientCas, Error> {
        let revoked = files.crl.as_deref().map(Revoked::read).transpose()?.unwrap_or_default();
        let authorities = read_ca_bundle(&files.ca)?;
        Ok(ClientCas { names: authorities.issuer_names(), authorities, revoked })
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if std::iter::once(leaf).chain(others).any(|certificate| self.revoked.contains(certificate)) {
            return Err(CertificateError::Revoked.into());
        }
        self.authorities.verify(leaf, others, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }
}

/// The client CAs of a server that verifies certificates after the handshake. An untrusted client then gets an HTTP
/// error instead of a TLS alert, and removing a CA also affects open connections.
#[derive(Debug)]
pub struct ClientTrust {
    clients: Arc<Reloading<ClientCas>>,
    front_proxy: Option<Arc<Reloading<ClientCas>>>,
}

impl ClientTrust {
    /// Loads a CA bundle, and reloads it when it changes. Must be called in a tokio runtime.
    pub fn load(ca: &Path) -> Result<Arc<Self>, Error> {
        let clients = Reloading::load(ca, None, ClientCas::build)?;
        Ok(Arc::new(Self { clients, front_proxy: None }))
    }

    /// Returns a copy whose handshakes also name the CAs of a front proxy, so that the proxy sends its certificate.
    /// It trusts the same clients as before. Needs a runtime.
    pub fn with_front_proxy(&self, ca: &Path) -> Result<Arc<Self>, Error> {
        let front_proxy = Some(Reloading::load(ca, None, ClientCas::build)?);
        Ok(Arc::new(Self { clients: self.clients.clone(), front_proxy }))
    }

    /// Returns a number that changes whenever the CA bundle is reloaded.
    pub fn generation(&self) -> u64 {
        self.clients.generation.load(Ordering::Acquire)
    }

    /// Returns whether a chain, leaf first, is currently valid and leads to a trusted CA.
    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.trusts_at(chain, UnixTime::now())
    }

    fn trusts_at(&self, chain: &[CertificateDer<'_>], at: UnixTime) -> bool {
        let verifier = self.clients.current.load();
        let verified = |(leaf, others)| verifier.verify(leaf, others, at).is_ok();
        chain.split_first().is_some_and(verified)
    }
}

/// The certificate chain that a client presented on a connection, with the cached result of its verification.
#[derive(Debug)]
pub struct PeerCertificates {
    trust: Arc<ClientTrust>,
    chain: Vec<CertificateDer<'static>>,
    /// The validity period of the leaf certificate.
    validity: Option<Validity>,
    /// The CA generation and the time of the last successful verification. Failures are not cached, because a
    /// certificate may become valid later.
    known: Mutex<Option<(u64, Instant)>>,
}

impl PeerCertificates {
    pub fn new(trust: Arc<ClientTrust>, chain: Option<&[CertificateDer<'_>]>) -> Self {
        let leaf = chain.and_then(|chain| x509_parser::parse_x509_certificate(chain.first()?).ok());
        let validity = leaf.map(|(_, parsed)| parsed.validity().clone());
        let chain = chain.unwrap_or_default().iter().map(|c| c.clone().into_owned()).collect();
        Self { trust, chain, validity, known: Mutex::default() }
    }

    /// Returns the leaf certificate.
    pub fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.chain.first()
    }

    /// Returns the seconds until the leaf certificate expires, which are negative if it has expired.
    pub fn seconds_left(&self) -> Option<i64> {
        Some(self.validity.as_ref()?.not_after.timestamp() - i64::try_from(UnixTime::now().as_secs()).ok()?)
    }

    /// Returns the Unix time at which the certificate's validity ends, if the only reason to reject it is that it has
    /// expired or is not valid yet.
    pub fn end_if_out_of_date(&self) -> Option<u64> {
        let validity = self.validity.as_ref().filter(|validity| !validity.is_valid())?;
        let end = u64::try_from(validity.not_after.timestamp()).ok()?;
        self.trust.trusts_at(&self.chain, UnixTime::since_unix_epoch(Duration::from_secs(end))).then_some(end)
    }

    /// Returns whether the chain is trusted. Signatures are verified again after a CA reload, and after
    /// [`VERIFICATION_TTL`] in case a CA has expired. The leaf's validity period is checked on every call.
    pub fn is_trusted(&self) -> bool {
        let generation = self.trust.generation();
        let mut known = self.known.lock();
        if known.is_none_or(|(by, at)| by != generation || at.elapsed() > VERIFICATION_TTL) {
            *known = self.trust.trusts(&self.chain).then(|| (generation, Instant::now()));
        }
        known.is_some() && self.validity.as_ref().is_some_and(Validity::is_valid)
    }
}

/// Returns a verifier that checks only that the client has the certificate's key. The chain is verified later.
pub(crate) fn deferred_verifier(trust: &ClientTrust) -> Arc<dyn ClientCertVerifier> {
    Arc::new(ClientVerifier {
        trust: trust.clients.clone(),
        front_proxy: trust.front_proxy.clone(),
        names: CaNames::new(),
        required: false,
        verifies_later: true,
    })
}

/// Returns a verifier for server certificates that `ca` issued.
pub fn server_verifier(ca: &Path) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    Ok(Reloading::load(ca, None, |files| read_ca_bundle(&files.ca).map(ServerVerifier))?)
}

#[derive(Debug)]
struct ClientVerifier {
    trust: Arc<Reloading<ClientCas>>,
    front_proxy: Option<Arc<Reloading<ClientCas>>>,
    names: CaNames,
    required: bool,
    verifies_later: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        let bundles = Vec::from_iter(self.front_proxy.iter().chain([&self.trust]).map(|it| it.current.load_full()));
        self.names.intern(&bundles.iter().flat_map(|bundle| &bundle.names).map(Vec::as_slice).collect())
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if self.verifies_later {
            return Ok(ClientCertVerified::assertion());
        }
        self.trust.current.load().verify(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        cert_chain::verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        cert_chain::verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        cert_chain::schemes()
    }
}

impl ServerCertVerifier for Reloading<ServerVerifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.current.load().verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.current.load().verify_tls12_signature(message, cert, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.current.load().verify_tls13_signature(message, cert, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current.load().supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests;
