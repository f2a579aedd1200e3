//! Private keys. `ring` signs with those it supports. RustCrypto covers P-521 and unusual RSA sizes.

use p521::ecdsa::DerSignature;
use p521::ecdsa::signature::Signer as _;
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm, SigningKey};
use rsa::Pkcs1v15Sign;
use rsa::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, EncodePublicKey as _};
use rsa::traits::PublicKeyParts as _;
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use yasna::models::ObjectIdentifier;

const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const ECDSA: &[u64] = &[1, 2, 840, 10_045, 2, 1];
/// P-256 and P-384, which are tried if a SEC 1 key names no curve.
const CURVES: [&[u64]; 2] = [&[1, 2, 840, 10_045, 3, 1, 7], &[1, 3, 132, 0, 34]];
/// The sizes whose signatures `ring` verifies.
const RSA_BITS: std::ops::RangeInclusive<u32> = 1024..=8192;

/// An RSA, ECDSA (P-256, P-384 or P-521) or Ed25519 private key.
pub struct PrivateKey {
    signer: Signer,
    pkcs8: Vec<u8>,
    public_key_info: Vec<u8>,
    public_key: Vec<u8>,
}

enum Signer {
    Ring(Box<KeyPair>),
    P521(Box<p521::ecdsa::SigningKey>),
    Rsa(Box<rsa::PrivateKey>),
}

impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PrivateKey").finish_non_exhaustive()
    }
}

impl PrivateKey {
    /// Parses PKCS #8, SEC 1 or PKCS #1. Returns `None` for malformed and unsupported keys.
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let Ok(key) = sec1::EcPrivateKey::try_from(der) else {
            return Self::from_pkcs8(der).or_else(|| Self::from_pkcs8(&wrap(RSA, None, der)));
        };
        let on = |curve: &[u64]| Self::from_pkcs8(&wrap(ECDSA, Some(curve), der));
        match key.parameters.and_then(|parameters| parameters.named_curve()) {
            Some(curve) => on(&Vec::from_iter(curve.arcs().map(u64::from))),
            None => CURVES.into_iter().find_map(on),
        }
    }

    fn from_pkcs8(der: &[u8]) -> Option<Self> {
        // `ring` requires the optional public point, which encoding the key again adds.
        let completed = || {
            let document = p256::SecretKey::from_pkcs8_der(der)
                .and_then(|key| key.to_pkcs8_der())
                .or_else(|_| p384::SecretKey::from_pkcs8_der(der)?.to_pkcs8_der());
            KeyPair::try_from(document.ok()?.as_bytes()).ok()
        };
        let pair = KeyPair::try_from(der).ok().or_else(completed);
        let pkcs8 = pair.as_ref().map_or_else(|| der.to_vec(), KeyPair::serialize_der);
        let (public_key_info, signer) = if let Some(pair) = pair {
            (pair.subject_public_key_info(), Signer::Ring(Box::new(pair)))
        } else if let Ok(key) = p521::SecretKey::from_pkcs8_der(der) {
            let signer = p521::ecdsa::SigningKey::from_bytes(&key.to_bytes()).ok()?;
            (key.public_key().to_public_key_der().ok()?.into_vec(), Signer::P521(Box::new(signer)))
        } else {
            let key =
                rsa::PrivateKey::from_pkcs8_der(der).ok().filter(|key| RSA_BITS.contains(&key.n().bit_width()))?;
            (key.to_public_key().to_public_key_der().ok()?.into_vec(), Signer::Rsa(Box::new(key)))
        };
        let public_key = SubjectPublicKeyInfo::from_der(&public_key_info).ok()?.1.subject_public_key.data.to_vec();
        Some(Self { signer, pkcs8, public_key_info, public_key })
    }

    /// Returns the key as PKCS #8 in DER.
    pub fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    /// Whether the key is on the P-521 curve, and so signs with SHA-512.
    pub fn is_p521(&self) -> bool {
        matches!(self.signer, Signer::P521(_))
    }

    pub(crate) fn is_weak(&self) -> bool {
        matches!(&self.signer, Signer::Rsa(key) if key.n().bit_width() < 2048)
    }
}

impl PublicKeyData for PrivateKey {
    fn subject_public_key_info(&self) -> Vec<u8> {
        self.public_key_info.clone()
    }

    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    /// rcgen cannot name P-521, so the caller must replace the algorithm identifier that rcgen writes for it.
    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match &self.signer {
            Signer::Ring(pair) => pair.algorithm(),
            Signer::P521(_) => &rcgen::PKCS_ECDSA_P384_SHA384,
            Signer::Rsa(_) => &rcgen::PKCS_RSA_SHA256,
        }
    }
}

impl SigningKey for PrivateKey {
    /// ECDSA signatures are in DER. RSA uses PKCS #1 v1.5 with SHA-256.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature = match &self.signer {
            Signer::Ring(pair) => return SigningKey::sign(&**pair, message),
            Signer::P521(key) => {
                key.try_sign(message).ok().map(|signature: DerSignature| signature.as_bytes().to_vec())
            }
            Signer::Rsa(key) => key.sign(Pkcs1v15Sign::new::<Sha256>(), &Sha256::digest(message)).ok(),
        };
        signature.ok_or(rcgen::Error::RemoteKeyError)
    }
}

/// Wraps a PKCS #1 or SEC 1 key in PKCS #8 (RFC 5208).
fn wrap(algorithm: &[u64], curve: Option<&[u64]>, key: &[u8]) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_u8(0);
            out.next().write_sequence(|out| {
                out.next().write_oid(&ObjectIdentifier::from_slice(algorithm));
                match curve {
                    Some(curve) => out.next().write_oid(&ObjectIdentifier::from_slice(curve)),
                    None => out.next().write_null(),
                }
            });
            out.next().write_bytes(key);
        });
    })
}
