//! Verifies certificate chains with the same results as Go, except that a server's trusted CA may be dated in the future.
//!
//! webpki verifies most chains. This module handles those that webpki rejects: X.509 v1 certificates, which OpenSSL
//! creates when given no extensions; leaf certificates with `CA:TRUE`, which `openssl req -x509` creates; certificates
//! with `anyExtendedKeyUsage`; and a self-signed CA certificate used as the leaf.

use std::cell::Cell;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::{BasicExtension, X509Certificate};
use x509_parser::extensions::{ExtendedKeyUsage, ParsedExtension};
use x509_parser::x509::{SubjectPublicKeyInfo, X509Version};

use crate::crypto::PROVIDER;

/// webpki has the same limit.
const MAX_INTERMEDIATES: u32 = 6;

/// Limits the work for one chain, because the peer chooses the intermediates.
const MAX_SIGNATURE_CHECKS: u32 = 100;

/// The role in which a peer presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Client,
    Server,
}

/// The trusted certificates of a CA file. Each is trusted as a leaf. Only those that may sign certificates and
/// are currently valid act as trust anchors.
#[derive(Debug)]
pub struct CaBundle(Vec<CertificateDer<'static>>);

impl CaBundle {
    pub fn new(trusted: Vec<CertificateDer<'static>>) -> Result<CaBundle, Error> {
        trusted.iter().try_for_each(|certificate| parse_x509(certificate).map(drop))?;
        Ok(CaBundle(trusted))
    }

    /// Returns the issuer names, in DER, that an acceptable certificate chain can have.
    pub fn issuer_names(&self) -> Vec<Vec<u8>> {
        // A leaf certificate in the bundle is trusted itself, and clients select it by its issuer.
        let name =
            |c: Certificate<'_>| if c.may_sign() { c.parsed.subject() } else { c.parsed.issuer() }.as_raw().to_vec();
        self.0.iter().filter_map(|der| Certificate::read(der).ok()).map(name).collect()
    }

    /// Checks that a certificate is valid for its purpose now, and that it is in the bundle or chains to it through the
    /// intermediates in `others`.
    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let leaf = Certificate::read(certificate)?;
        leaf.check(purpose, now)?;
        if self.0.contains(certificate) {
            return Ok(());
        }
        let read = |c| Certificate::read(c).ok().filter(Certificate::may_sign);
        // A worker whose CA was created with the clock ahead must still be able to fetch the corrected one.
        let time_for = |c: &Certificate<'_>| if purpose == Purpose::Server { now.max(c.valid_from()) } else { now };
        let is_anchor = |c: &Certificate<'_>| c.check(purpose, time_for(c)).is_ok();
        let anchors = self.0.iter().filter_map(read).filter(is_anchor).collect();
        // Only CAs in the trusted file may be X.509 v1 certificates.
        let is_intermediate = |c: &Certificate<'_>| c.is_ca() && c.check(purpose, now).is_ok();
        let intermediates = others.iter().filter_map(read).filter(is_intermediate).collect();
        let chains = ChainBuilder { anchors, intermediates, signatures_left: Cell::new(MAX_SIGNATURE_CHECKS) };
        if chains.found_by_webpki(certificate, purpose, now)
            || !leaf.has_unknown_critical_extension() && chains.reaches_anchor(&leaf, 0)
        {
            return Ok(());
        }
        Err(CertificateError::UnknownIssuer)
    }
}

/// Searches for a chain from a certificate to a trust anchor.
struct ChainBuilder<'a> {
    anchors: Vec<Certificate<'a>>,
    /// The intermediates that the peer sent.
    intermediates: Vec<Certificate<'a>>,
    signatures_left: Cell<u32>,
}

impl ChainBuilder<'_> {
    fn found_by_webpki(&self, certificate: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> bool {
        let Ok(leaf) = EndEntityCert::try_from(certificate) else { return false };
        let intermediates: Vec<_> = self.intermediates.iter().map(|c| CertificateDer::from(c.der.as_ref())).collect();
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        let usage = || match purpose {
            Purpose::Client => KeyUsage::client_auth(),
            Purpose::Server => KeyUsage::server_auth(),
        };
        self.anchors.iter().any(|authority| {
            // webpki does not check the path length constraint of a trust anchor.
            let short_enough = |path: &VerifiedPath<'_>| {
                let below = u32::try_from(path.intermediate_certificates().count()).unwrap_or(u32::MAX);
                if authority.allows_path_length(below) { Ok(()) } else { Err(webpki::Error::PathLenConstraintViolated) }
            };
            let Ok(anchor) = anchor_from_trusted_cert(authority.der) else { return false };
            let anchors = std::slice::from_ref(&anchor);
            leaf.verify_for_usage(algorithms, anchors, &intermediates, now, usage(), None, Some(&short_enough)).is_ok()
        })
    }

    /// Returns whether `signed` chains to an anchor. `below` is the number of intermediates between it and the leaf.
    fn reaches_anchor(&self, signed: &Certificate<'_>, below: u32) -> bool {
        let signs = |authority: &&Certificate<'_>| self.has_signed(authority, signed, below);
        self.anchors.iter().any(|anchor| signs(&anchor))
            || below < MAX_INTERMEDIATES
                && self.intermediates.iter().filter(signs).any(|c| self.reaches_anchor(c, below + 1))
    }

    /// Returns whether `authority` issued `signed`. CAs with name constraints are left to webpki.
    fn has_signed(&self, authority: &Certificate<'_>, signed: &Certificate<'_>, below: u32) -> bool {
        let fits = authority.parsed.subject().as_raw() == signed.parsed.issuer().as_raw();
        let is_unconstrained = authority.parsed.name_constraints().is_ok_and(|names| names.is_none())
            && !authority.has_unknown_critical_extension();
        let left = self.signatures_left.get();
        if !fits || !is_unconstrained || !authority.allows_path_length(below) || left == 0 {
            return false;
        }
        self.signatures_left.set(left - 1);
        signed.is_signed_with(&authority.parsed).unwrap_or(false)
    }
}

struct Certificate<'a> {
    der: &'a CertificateDer<'a>,
    parsed: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    fn read(der: &'a CertificateDer<'a>) -> Result<Certificate<'a>, CertificateError> {
        Ok(Certificate { der, parsed: parse_x509(der)? })
    }

    fn valid_from(&self) -> UnixTime {
        let seconds = u64::try_from(self.parsed.validity().not_before.timestamp()).unwrap_or_default();
        UnixTime::since_unix_epoch(Duration::from_secs(seconds))
    }

    fn check(&self, purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let validity = self.parsed.validity();
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet);
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired);
        }
        if self.allows_purpose(purpose) { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
    }

    fn allows_purpose(&self, purpose: Purpose) -> bool {
        let allowed = |usage: BasicExtension<&ExtendedKeyUsage<'_>>| match purpose {
            Purpose::Client => usage.value.any || usage.value.client_auth,
            Purpose::Server => usage.value.any || usage.value.server_auth,
        };
        self.parsed.extended_key_usage().is_ok_and(|usage| usage.is_none_or(allowed))
    }

    fn is_ca(&self) -> bool {
        self.parsed.basic_constraints().is_ok_and(|constraints| constraints.is_some_and(|c| c.value.ca))
    }

    /// Returns whether this is a usable CA. Only v1 certificates may lack `CA:TRUE`.
    fn may_sign(&self) -> bool {
        let usage = self.parsed.key_usage();
        let allowed = usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        allowed && (self.parsed.version() == X509Version::V1 || self.is_ca())
    }

    fn allows_path_length(&self, authorities: u32) -> bool {
        let limit = |c: BasicExtension<&x509_parser::extensions::BasicConstraints>| c.value.path_len_constraint;
        let max_length = self.parsed.basic_constraints().map(|constraints| constraints.and_then(limit));
        max_length.is_ok_and(|max_length| max_length.is_none_or(|max_length| authorities <= max_length))
    }

    /// Returns whether there is a critical extension that this module does not check.
    fn has_unknown_critical_extension(&self) -> bool {
        use ParsedExtension::{
            BasicConstraints, CertificatePolicies, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName,
        };
        let known = |extension: &ParsedExtension<'_>| {
            matches!(
                extension,
                BasicConstraints(_)
                    | CertificatePolicies(_)
                    | ExtendedKeyUsage(_)
                    | KeyUsage(_)
                    | SubjectAlternativeName(_)
            )
        };
        self.parsed.extensions().iter().any(|extension| extension.critical && !known(extension.parsed_extension()))
    }

    /// Returns `None` if the certificate or key is malformed.
    fn is_signed_with(&self, authority: &X509Certificate<'_>) -> Option<bool> {
        // A certificate is a sequence of the TBSCertificate, the signature algorithm and the signature.
        let (_, whole) = Any::from_der(self.der).ok()?;
        let (rest, _) = Any::from_der(whole.data).ok()?;
        let (_, how) = Any::from_der(rest).ok()?;
        let key = PublicKeyParts::of(authority.public_key())?;
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        let fits = |a: &&&dyn rustls::pki_types::SignatureVerificationAlgorithm| {
            a.signature_alg_id().as_ref() == how.data && key.has_algorithm(a.public_key_alg_id())
        };
        let (message, signature) = (self.parsed.tbs_certificate.as_ref(), &self.parsed.signature_value.data);
        Some(algorithms.iter().filter(fits).any(|a| a.verify_signature(key.bits, message, signature).is_ok()))
    }
}

/// Returns the certificate's SubjectPublicKeyInfo in DER.
pub fn public_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    parse_x509(certificate).ok().map(|leaf| leaf.public_key().raw.to_vec())
}

/// Returns the signature schemes that are accepted in handshakes.
pub fn schemes() -> Vec<SignatureScheme> {
    PROVIDER.signature_verification_algorithms.supported_schemes()
}

/// Verifies a handshake signature. Unlike rustls's function, it accepts X.509 v1 certificates.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let leaf = parse_x509(certificate)?;
    let key = SubjectPublicKeyInfoDer::from(leaf.public_key().raw);
    verify_tls13_signature_with_raw_key(message, &key, signed, &PROVIDER.signature_verification_algorithms)
}

pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let leaf = parse_x509(certificate)?;
    let key = PublicKeyParts::of(leaf.public_key()).ok_or(CertificateError::BadEncoding)?;
    let schemes = PROVIDER.signature_verification_algorithms.mapping;
    let offered = schemes.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, algorithms) = offered.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let mut fitting = algorithms.iter().filter(|algorithm| key.has_algorithm(algorithm.public_key_alg_id()));
    match fitting.any(|algorithm| algorithm.verify_signature(key.bits, message, signed.signature()).is_ok()) {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

fn parse_x509<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, CertificateError> {
    X509Certificate::from_der(certificate).map(|(_, parsed)| parsed).map_err(|_| CertificateError::BadEncoding)
}

struct PublicKeyParts<'a> {
    algorithm: &'a [u8],
    bits: &'a [u8],
}

impl<'a> PublicKeyParts<'a> {
    fn of(info: &'a SubjectPublicKeyInfo<'a>) -> Option<PublicKeyParts<'a>> {
        let (_, whole) = Any::from_der(info.raw).ok()?;
        let (_, algorithm) = Any::from_der(whole.data).ok()?;
        Some(PublicKeyParts { algorithm: algorithm.data, bits: &info.subject_public_key.data })
    }

    fn has_algorithm(&self, algorithm: AlgorithmIdentifier) -> bool {
        algorithm.as_ref() == self.algorithm
    }
}

#[cfg(test)]
mod tests;
