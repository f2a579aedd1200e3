//! Verifies X.509 signatures, including those of P-521 keys, which `ring` lacks.

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::{digest, signature as ring_signature};
use x509_parser::asn1_rs::{BitString, Oid};
use x509_parser::error::X509Error;
use x509_parser::oid_registry::{
    OID_NIST_EC_P521, OID_PKCS1_SHA1WITHRSA, OID_PKCS1_SHA256WITHRSA, OID_PKCS1_SHA512WITHRSA,
    OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ECDSA_WITH_SHA512,
};
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

/// Whether a DER-encoded ECDSA signature is valid for a P-521 public point.
pub fn verify_p521(point: &[u8], hash: &'static digest::Algorithm, message: &[u8], signature: &[u8]) -> bool {
    let digest = digest::digest(hash, message);
    p521::ecdsa::VerifyingKey::from_sec1_bytes(point)
        .and_then(|key| key.verify_prehash(digest.as_ref(), &p521::ecdsa::Signature::from_der(signature)?))
        .is_ok()
}

pub(crate) fn curve<'a>(key: &'a SubjectPublicKeyInfo<'_>) -> Option<Oid<'a>> {
    key.algorithm.parameters.as_ref()?.as_oid().ok()
}

pub(crate) fn verify(
    key: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    signature: &BitString<'_>,
    message: &[u8],
) -> Result<(), X509Error> {
    if curve(key) != Some(OID_NIST_EC_P521) {
        return x509_parser::verify::verify_signature(key, algorithm, signature, message);
    }
    let hashes = [
        (OID_SIG_ECDSA_WITH_SHA256, &digest::SHA256),
        (OID_SIG_ECDSA_WITH_SHA384, &digest::SHA384),
        (OID_SIG_ECDSA_WITH_SHA512, &digest::SHA512),
    ];
    let named = hashes.into_iter().find(|(oid, _)| *oid == algorithm.algorithm);
    let (_, hash) = named.ok_or(X509Error::SignatureUnsupportedAlgorithm)?;
    let is_valid = verify_p521(&key.subject_public_key.data, hash, message, &signature.data);
    if is_valid { Ok(()) } else { Err(X509Error::SignatureVerificationError) }
}

/// Verifies a signature by an RSA key of at least 1,024 bits. Such a key may be weak, so this must not establish trust.
pub(crate) fn verify_small_rsa(
    key: &SubjectPublicKeyInfo<'_>,
    algorithm: &AlgorithmIdentifier<'_>,
    signature: &BitString<'_>,
    message: &[u8],
) -> Result<(), X509Error> {
    let supported = [
        (OID_PKCS1_SHA1WITHRSA, &ring_signature::RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY),
        (OID_PKCS1_SHA256WITHRSA, &ring_signature::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY),
        (OID_PKCS1_SHA512WITHRSA, &ring_signature::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY),
    ];
    let named = supported.into_iter().find(|(oid, _)| *oid == algorithm.algorithm);
    let (_, parameters) = named.ok_or(X509Error::SignatureUnsupportedAlgorithm)?;
    ring_signature::UnparsedPublicKey::new(parameters, &key.subject_public_key.data)
        .verify(message, &signature.data)
        .map_err(|_| X509Error::SignatureVerificationError)
}
