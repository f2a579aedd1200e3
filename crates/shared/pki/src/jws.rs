//! Signatures of ServiceAccount tokens (RFC 7515): RS256, ES256, ES384 and ES512. The key decides the algorithm.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use p521::ecdsa::signature::Verifier as _;
use rcgen::{PublicKeyData as _, SigningKey as _};
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::{Value, json};
use x509_parser::oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey;

use crate::error::Error;
use crate::key::{self, PrivateKey};

/// The supported key types, for error messages.
pub const SUPPORTED: &str = "RSA or ECDSA (P-256, P-384 or P-521)";

/// The first byte of an uncompressed point in SEC 1.
const UNCOMPRESSED: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Algorithm {
    Rs256,
    Es256,
    Es384,
    Es512,
}

/// A public key that verifies tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyingKey {
    algorithm: Algorithm,
    key: Vec<u8>,
    jwk: Value,
}

impl VerifyingKey {
    /// Parses a DER-encoded `SubjectPublicKeyInfo`. Returns `None` if its type is not [`SUPPORTED`].
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
        let (algorithm, jwk) = match info.parsed().ok()? {
            PublicKey::RSA(rsa) => {
                let modulus = rsa.modulus.strip_prefix(&[0]).unwrap_or(rsa.modulus);
                (Algorithm::Rs256, json!({"kty": "RSA", "n": encode(modulus), "e": encode(rsa.exponent)}))
            }
            PublicKey::EC(point) => {
                let curves = [
                    (OID_EC_P256, Algorithm::Es256, "P-256"),
                    (OID_NIST_EC_P384, Algorithm::Es384, "P-384"),
                    (OID_NIST_EC_P521, Algorithm::Es512, "P-521"),
                ];
                let curve = crate::signature::curve(&info)?;
                let (_, algorithm, name) = curves.into_iter().find(|(oid, ..)| *oid == curve)?;
                let coordinates = point.data().strip_prefix(&[UNCOMPRESSED])?;
                let (x, y) = coordinates.split_at(coordinates.len() / 2);
                (algorithm, json!({"kty": "EC", "crv": name, "x": encode(x), "y": encode(y)}))
            }
            _ => return None,
        };
        Some(Self { algorithm, key: info.subject_public_key.data.to_vec(), jwk })
    }

    /// Returns the `alg` header of this key's tokens.
    pub fn algorithm(&self) -> &'static str {
        match self.algorithm {
            Algorithm::Rs256 => "RS256",
            Algorithm::Es256 => "ES256",
            Algorithm::Es384 => "ES384",
            Algorithm::Es512 => "ES512",
        }
    }

    /// Returns the key as a JSON Web Key (RFC 7517) with this key ID.
    pub fn jwk(&self, kid: &str) -> Value {
        let mut jwk = self.jwk.clone();
        for (name, value) in [("use", "sig"), ("kid", kid), ("alg", self.algorithm())] {
            jwk[name] = value.into();
        }
        jwk
    }

    /// Returns the payload of a token that this key signed. The caller checks the header and the claims.
    pub fn verify(&self, token: &str) -> Option<Vec<u8>> {
        let (message, signed) = token.rsplit_once('.')?;
        let signed = BASE64_URL_SAFE_NO_PAD.decode(signed).ok()?;
        let with_ring = |algorithm: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(algorithm, &self.key).verify(message.as_bytes(), &signed).ok()
        };
        match self.algorithm {
            // Upstream accepts 1024-bit keys too.
            Algorithm::Rs256 => with_ring(&signature::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY)?,
            Algorithm::Es256 => with_ring(&signature::ECDSA_P256_SHA256_FIXED)?,
            Algorithm::Es384 => with_ring(&signature::ECDSA_P384_SHA384_FIXED)?,
            Algorithm::Es512 => {
                let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(&self.key).ok()?;
                key.verify(message.as_bytes(), &p521::ecdsa::Signature::from_slice(&signed).ok()?).ok()?;
            }
        }
        BASE64_URL_SAFE_NO_PAD.decode(message.split_once('.')?.1).ok()
    }
}

/// A private key that signs tokens.
#[derive(Debug)]
pub struct SigningKey {
    private: PrivateKey,
    public: VerifyingKey,
}

impl SigningKey {
    /// Reads the first private key of a file. Returns `None` if there is none, or if its type is not [`SUPPORTED`].
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        let private = key::first_private(pem).ok()?;
        Some(Self { public: VerifyingKey::from_der(&private.subject_public_key_info())?, private })
    }

    /// Returns the matching public key.
    pub fn public(&self) -> &VerifyingKey {
        &self.public
    }

    /// Returns a token in compact serialization.
    pub fn sign(&self, kid: Option<&str>, payload: &[u8]) -> Result<String, Error> {
        let mut header = json!({"alg": self.public.algorithm()});
        if let Some(kid) = kid {
            header["kid"] = kid.into();
        }
        let message = format!("{}.{}", encode(header.to_string().as_bytes()), encode(payload));
        let signed = self.private.sign(message.as_bytes())?;
        // JWS writes ECDSA signatures as two fixed-width numbers instead of DER.
        let signed = match self.public.algorithm {
            Algorithm::Rs256 => Ok(signed),
            Algorithm::Es256 => p256::ecdsa::Signature::from_der(&signed).map(|signed| signed.to_vec()),
            Algorithm::Es384 => p384::ecdsa::Signature::from_der(&signed).map(|signed| signed.to_vec()),
            Algorithm::Es512 => p521::ecdsa::Signature::from_der(&signed).map(|signed| signed.to_vec()),
        };
        Ok(format!("{message}.{}", encode(&signed.map_err(|_| Error::Key)?)))
    }
}

fn encode(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}
