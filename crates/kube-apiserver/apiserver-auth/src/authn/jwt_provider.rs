//! Verifies ES256 tokens of OIDC issuers with the `ring` crate, for speed.
//! Other algorithms and unsupported keys fall back to the default provider of `jsonwebtoken`.

use std::sync::LazyLock;

use jsonwebtoken::crypto::rust_crypto::DEFAULT_PROVIDER;
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier};
use jsonwebtoken::signature::{Error, Verifier};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

/// The first byte of an uncompressed point in SEC 1.
const UNCOMPRESSED: u8 = 4;

/// Makes this the provider of the process. Has no effect once a token was signed or verified.
pub fn install() {
    static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| CryptoProvider {
        signer_factory: DEFAULT_PROVIDER.signer_factory,
        verifier_factory,
        key_utils: DEFAULT_PROVIDER.key_utils.clone(),
    });
    PROVIDER.install_default().ok();
}

fn verifier_factory(algorithm: &Algorithm, key: &DecodingKey) -> jsonwebtoken::errors::Result<Box<dyn JwtVerifier>> {
    match (algorithm, key.family(), key.try_get_as_bytes()) {
        (Algorithm::ES256, AlgorithmFamily::Ec, Ok(point @ [UNCOMPRESSED, ..])) => {
            Ok(Box::new(PublicKey(UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point.to_vec()))))
        }
        _ => (DEFAULT_PROVIDER.verifier_factory)(algorithm, key),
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
    fn both_providers_accept_valid_signatures_and_reject_others() -> anyhow::Result<()> {
        let (pair, other) = (
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        );
        let private = jsonwebtoken::EncodingKey::from_ec_der(&pair.serialize_der());
        let signature = (DEFAULT_PROVIDER.signer_factory)(&Algorithm::ES256, &private)?.try_sign(b"claims")?;
        for verifier in [verifier_factory, DEFAULT_PROVIDER.verifier_factory] {
            let of =
                |pair: &rcgen::KeyPair| verifier(&Algorithm::ES256, &DecodingKey::from_ec_der(pair.public_key_raw()));
            assert!(of(&pair)?.verify(b"claims", &signature).is_ok());
            assert!(of(&pair)?.verify(b"changed", &signature).is_err());
            assert!(of(&pair)?.verify(b"claims", &vec![0; 64]).is_err());
            assert!(of(&other)?.verify(b"claims", &signature).is_err());
        }
        Ok(())
    }
}
