//! Signs ES256 and RS256 tokens and verifies ES256 tokens with the `ring` crate, for speed.
//! Other algorithms and unsupported keys fall back to the default provider of `jsonwebtoken`.

use std::sync::LazyLock;

use jsonwebtoken::crypto::rust_crypto::DEFAULT_PROVIDER;
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier};
use jsonwebtoken::signature::{Error, Signer, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair,
    UnparsedPublicKey,
};

/// The first byte of an uncompressed point in SEC 1.
const UNCOMPRESSED: u8 = 4;

/// Makes this the provider of the process. Has no effect once a token was signed or verified.
pub fn install() {
    static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| CryptoProvider {
        signer_factory,
        verifier_factory,
        key_utils: DEFAULT_PROVIDER.key_utils.clone(),
    });
    PROVIDER.install_default().ok();
}

fn signer_factory(algorithm: &Algorithm, key: &EncodingKey) -> jsonwebtoken::errors::Result<Box<dyn JwtSigner>> {
    match PrivateKey::new(*algorithm, key) {
        Some(key) => Ok(Box::new(key)),
        None => (DEFAULT_PROVIDER.signer_factory)(algorithm, key),
    }
}

fn verifier_factory(algorithm: &Algorithm, key: &DecodingKey) -> jsonwebtoken::errors::Result<Box<dyn JwtVerifier>> {
    match (algorithm, key.family(), key.try_get_as_bytes()) {
        (Algorithm::ES256, AlgorithmFamily::Ec, Ok(point @ [UNCOMPRESSED, ..])) => {
            Ok(Box::new(PublicKey(UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point.to_vec()))))
        }
        _ => (DEFAULT_PROVIDER.verifier_factory)(algorithm, key),
    }
}

enum PrivateKey {
    Ecdsa(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

impl PrivateKey {
    fn new(algorithm: Algorithm, key: &EncodingKey) -> Option<Self> {
        match (algorithm, key.family()) {
            (Algorithm::ES256, AlgorithmFamily::Ec) => {
                EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.as_bytes(), &SystemRandom::new())
                    .ok()
                    .map(Self::Ecdsa)
            }
            (Algorithm::RS256, AlgorithmFamily::Rsa) => RsaKeyPair::from_der(key.as_bytes()).ok().map(Self::Rsa),
            _ => None,
        }
    }
}

impl Signer<Vec<u8>> for PrivateKey {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let random = SystemRandom::new();
        let signed = match self {
            Self::Ecdsa(key) => key.sign(&random, message).map(|signature| signature.as_ref().to_vec()),
            Self::Rsa(key) => {
                let mut signature = vec![0; key.public().modulus_len()];
                key.sign(&RSA_PKCS1_SHA256, &random, message, &mut signature).map(|()| signature)
            }
        };
        signed.map_err(|_| Error::new())
    }
}

impl JwtSigner for PrivateKey {
    fn algorithm(&self) -> Algorithm {
        match self {
            Self::Ecdsa(_) => Algorithm::ES256,
            Self::Rsa(_) => Algorithm::RS256,
        }
    }
}

struct PublicKey(UnparsedPublicKey<Vec<u8>>);

impl Verifier<Vec<u8>> for PublicKey {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        self.0.verify(message, signature).map_err(|_| Error::new())
    }
}

impl JwtVerifier for PublicKey {
    fn algorithm(&self) -> Algorithm {
        Algorithm::ES256
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_providers_accept_each_others_signatures_and_reject_others() -> anyhow::Result<()> {
        let (pair, other) = (rcgen::KeyPair::generate()?, rcgen::KeyPair::generate()?);
        let private = EncodingKey::from_ec_der(&pair.serialize_der());
        assert!(PrivateKey::new(Algorithm::ES256, &private).is_some());
        for signer in [signer_factory, DEFAULT_PROVIDER.signer_factory] {
            let signature = signer(&Algorithm::ES256, &private)?.try_sign(b"claims")?;
            for verifier in [verifier_factory, DEFAULT_PROVIDER.verifier_factory] {
                let of = |pair: &rcgen::KeyPair| {
                    verifier(&Algorithm::ES256, &DecodingKey::from_ec_der(pair.public_key_raw()))
                };
                assert!(of(&pair)?.verify(b"claims", &signature).is_ok());
                assert!(of(&pair)?.verify(b"changed", &signature).is_err());
                assert!(of(&pair)?.verify(b"claims", &vec![0; 64]).is_err());
                assert!(of(&other)?.verify(b"claims", &signature).is_err());
            }
        }
        Ok(())
    }
}
