//! The keys of pod certificates: generation, and the proofs of possession in a PodCertificateRequest.

use p521::elliptic_curve::Generate as _;
use rand::TryRng as _;
use rand::rngs::SysRng;
use rcgen::{PublicKeyData as _, SigningKey as _};
use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P384_SHA256_ASN1, ED25519, UnparsedPublicKey, VerificationAlgorithm,
};
use rsa::pkcs1::DecodeRsaPublicKey as _;
use rsa::pkcs8::EncodePrivateKey as _;
use rsa::traits::PublicKeyParts as _;
use rustls_pki_types::alg_id;
use sha2::{Digest as _, Sha256};
use x509_parser::oid_registry::{
    OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509CertificationRequest};

use crate::error::Error;
use crate::key::{self, Algorithm, PrivateKey};
use crate::signature;

/// PKCS #8 version 1 up to the seed (RFC 8410). `ring` writes version 2, which OpenSSL 3.0 cannot read.
const ED25519_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
const UNCOMPRESSED_POINT: u8 = 4;

/// The `keyType` of a `podCertificate` volume source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Rsa3072,
    Rsa4096,
    EcdsaP256,
    EcdsaP384,
    EcdsaP521,
    Ed25519,
}

/// A new private key, with the request that proves its possession.
pub struct GeneratedKey {
    /// The key as PKCS #8 in PEM.
    pub key_pem: String,
    /// A PKCS #10 request without subject or extensions, in DER.
    pub stub_request: Vec<u8>,
}

impl KeyType {
    const ALL: [Self; 6] =
        [Self::Rsa3072, Self::Rsa4096, Self::EcdsaP256, Self::EcdsaP384, Self::EcdsaP521, Self::Ed25519];
    /// The names of the types in the API.
    pub const NAMES: &[&str] = &["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];

    /// Parses a name in [`Self::NAMES`].
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().position(|known| *known == name).map(|index| Self::ALL[index])
    }

    /// Whether generating a key takes seconds of CPU time.
    pub fn is_rsa(self) -> bool {
        matches!(self, Self::Rsa3072 | Self::Rsa4096)
    }

    /// Generates a key of this type.
    pub fn generate(self) -> Result<GeneratedKey, Error> {
        let (pkcs8, algorithm) = match self {
            Self::Rsa3072 => (Algorithm::Rsa3072.generate()?.serialize_der(), alg_id::RSA_PKCS1_SHA256),
            Self::Rsa4096 => (Algorithm::Rsa4096.generate()?.serialize_der(), alg_id::RSA_PKCS1_SHA256),
            Self::EcdsaP256 => (Algorithm::EcdsaP256.generate()?.serialize_der(), alg_id::ECDSA_SHA256),
            Self::EcdsaP384 => (Algorithm::EcdsaP384.generate()?.serialize_der(), alg_id::ECDSA_SHA384),
            Self::EcdsaP521 => {
                let document =
                    p521::SecretKey::try_generate_from_rng(&mut SysRng).ok().and_then(|key| key.to_pkcs8_der().ok());
                (document.ok_or(rcgen::Error::KeyGenerationUnavailable)?.as_bytes().to_vec(), alg_id::ECDSA_SHA512)
            }
            Self::Ed25519 => {
                let mut seed = [0; 32];
                SysRng.try_fill_bytes(&mut seed).map_err(|_| rcgen::Error::KeyGenerationUnavailable)?;
                ([ED25519_PREFIX, &seed].concat(), alg_id::ED25519)
            }
        };
        let key = PrivateKey::from_der(&pkcs8).ok_or(Error::Key)?;
        Ok(GeneratedKey { key_pem: key::to_pem("PRIVATE KEY", &pkcs8), stub_request: stub_request(&key, &algorithm)? })
    }
}

/// Encodes a CertificationRequest (RFC 2986), which rcgen cannot do for P-521.
fn stub_request(key: &PrivateKey, algorithm: &[u8]) -> Result<Vec<u8>, Error> {
    const NO_ATTRIBUTES: &[u8] = b"\xa0\x00";
    let info = yasna::construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_u8(0);
            out.next().write_sequence(|_| {});
            out.next().write_der(&key.subject_public_key_info());
            out.next().write_der(NO_ATTRIBUTES);
        });
    });
    let signature = key.sign(&info)?;
    Ok(yasna::construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_der(&info);
            out.next().write_sequence(|out| out.next().write_der(algorithm));
            out.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}

/// Why a public key or a stub request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyError {
    Malformed,
    UnknownType,
    /// An elliptic curve other than P-256, P-384 and P-521.
    Curve,
    /// An RSA key whose modulus has this unsupported number of bits.
    RsaSize(usize),
    Signature,
}

/// A public key of a supported type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    key_type: KeyType,
    data: Vec<u8>,
}

impl PublicKey {
    /// Parses a `SubjectPublicKeyInfo` in DER.
    pub fn from_der(der: &[u8]) -> Result<Self, KeyError> {
        let Ok(([], info)) = SubjectPublicKeyInfo::from_der(der) else { return Err(KeyError::Malformed) };
        let (algorithm, data) = (&info.algorithm.algorithm, info.subject_public_key.data.to_vec());
        let key_type = if *algorithm == OID_SIG_ED25519 {
            info.algorithm.parameters.is_none().then_some(KeyType::Ed25519).ok_or(KeyError::Malformed)?
        } else if *algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY {
            match signature::curve(&info) {
                _ if data.first() != Some(&UNCOMPRESSED_POINT) => return Err(KeyError::Malformed),
                Some(curve) if curve == OID_EC_P256 => KeyType::EcdsaP256,
                Some(curve) if curve == OID_NIST_EC_P384 => KeyType::EcdsaP384,
                Some(curve) if curve == OID_NIST_EC_P521 => KeyType::EcdsaP521,
                _ => return Err(KeyError::Curve),
            }
        } else if let x509_parser::public_key::PublicKey::RSA(key) = info.parsed().map_err(|_| KeyError::Malformed)? {
            match key.modulus.iter().skip_while(|byte| **byte == 0).count() * 8 {
                3072 => KeyType::Rsa3072,
                4096 => KeyType::Rsa4096,
                bits => return Err(KeyError::RsaSize(bits)),
            }
        } else {
            return Err(KeyError::UnknownType);
        };
        Ok(Self { key_type, data })
    }

    /// Returns the key of a PKCS #10 request in DER, if that key has signed it.
    pub fn from_request(der: &[u8]) -> Result<Self, KeyError> {
        let Ok(([], request)) = X509CertificationRequest::from_der(der) else { return Err(KeyError::Malformed) };
        let info = &request.certification_request_info;
        let key = Self::from_der(info.subject_pki.raw)?;
        signature::verify(&info.subject_pki, &request.signature_algorithm, &request.signature_value, info.raw)
            .map_err(|_| KeyError::Signature)?;
        Ok(key)
    }

    /// Verifies v1beta1's `proofOfPossession`. ECDSA and RSA-PSS sign the message's SHA-256 digest.
    pub fn has_signed(&self, message: &[u8], proof: &[u8]) -> bool {
        let with_ring = |algorithm: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(algorithm, &self.data).verify(message, proof).is_ok()
        };
        match self.key_type {
            KeyType::Ed25519 => with_ring(&ED25519),
            KeyType::EcdsaP256 => with_ring(&ECDSA_P256_SHA256_ASN1),
            KeyType::EcdsaP384 => with_ring(&ECDSA_P384_SHA256_ASN1),
            KeyType::EcdsaP521 => signature::verify_p521(&self.data, &ring::digest::SHA256, message, proof),
            KeyType::Rsa3072 | KeyType::Rsa4096 => rsa::PublicKey::from_pkcs1_der(&self.data).is_ok_and(|key| {
                let digest = Sha256::digest(message);
                // Go uses the longest salt by default, and most other libraries one as long as the digest.
                [key.size() - digest.len() - 2, digest.len()]
                    .into_iter()
                    .any(|salt| key.verify(rsa::Pss::<Sha256>::new_with_salt(salt), &digest, proof).is_ok())
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use rsa::pkcs8::DecodePrivateKey as _;

    use super::*;

    #[test]
    fn a_generated_request_is_signed_by_its_key() {
        for key_type in KeyType::ALL.into_iter().filter(|key_type| *key_type != KeyType::Rsa4096) {
            let GeneratedKey { key_pem, mut stub_request } = key_type.generate().expect("a key");
            let public = PublicKey::from_request(&stub_request).expect("a valid request");
            let private = key::private_key(key_pem.as_bytes()).expect("a key in PEM");
            assert_eq!((public.key_type, &*public.data), (key_type, private.der_bytes()));
            *stub_request.last_mut().expect("a signature") ^= 1;
            assert_eq!(PublicKey::from_request(&stub_request), Err(KeyError::Signature), "{key_type:?}");
            stub_request.push(0);
            assert_eq!(PublicKey::from_request(&stub_request), Err(KeyError::Malformed));

            let proof = match key_type {
                KeyType::Ed25519 | KeyType::EcdsaP256 => private.sign(b"uid").expect("a signature"),
                KeyType::Rsa3072 => {
                    let key = rsa::PrivateKey::from_pkcs8_der(private.pkcs8()).expect("an RSA key");
                    let padding = rsa::Pss::<Sha256>::new_with_salt(350);
                    key.sign_with_rng(&mut SysRng, padding, &Sha256::digest(b"uid")).expect("a signature")
                }
                _ => continue,
            };
            assert!(public.has_signed(b"uid", &proof) && !public.has_signed(b"other", &proof), "{key_type:?}");
        }
    }

    #[test]
    fn short_rsa_keys_are_refused() {
        let key = Algorithm::Rsa2048.generate().expect("a key");
        assert_eq!(PublicKey::from_der(&key.subject_public_key_info()), Err(KeyError::RsaSize(2048)));
    }
}
