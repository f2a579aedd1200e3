//! Signs the tokens in ServiceAccount token Secrets.

use pki::jws;
use serde::Serialize;
use serde_json::json;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("expected a PEM-encoded {} private key", jws::SUPPORTED)]
    Key,
    #[error("failed to sign the token")]
    Sign(#[source] Box<dyn std::error::Error + Send + Sync>),
}

#[derive(Debug)]
pub struct Signer {
    key: jws::SigningKey,
}

impl Signer {
    /// Signs once as a test, so that an unusable key fails at startup.
    pub fn load(pem: &[u8]) -> Result<Self, Error> {
        let signer = Self { key: jws::SigningKey::from_pem(pem).ok_or(Error::Key)? };
        signer.sign(&json!({})).map(|_| signer)
    }

    pub(crate) fn sign<C: Serialize>(&self, claims: &C) -> Result<String, Error> {
        let json = serde_json::to_vec(claims).map_err(|error| Error::Sign(error.into()))?;
        self.key.sign(None, &json).map_err(|error| Error::Sign(error.to_string().into()))
    }
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::Algorithm::{ES256, ES384};
    use pki::key::Algorithm::{EcdsaP256, EcdsaP384};

    use super::*;

    #[test]
    fn signs_with_what_kubeadm_makes() -> Result<(), Box<dyn std::error::Error>> {
        for (key_type, algorithm) in [(EcdsaP256, ES256), (EcdsaP384, ES384)] {
            let (private, public) = pki::authority::service_account_keys_with(key_type)?;
            let token = Signer::load(private.as_bytes())?.sign(&json!({"sub": "x"}))?;
            let mut validation = jsonwebtoken::Validation::new(algorithm);
            validation.required_spec_claims.clear();
            let key = jsonwebtoken::DecodingKey::from_ec_pem(public.as_bytes())?;
            let read = jsonwebtoken::decode::<serde_json::Value>(&token, &key, &validation)?;
            assert_eq!(read.claims, json!({"sub": "x"}));
            assert!(matches!(Signer::load(public.as_bytes()), Err(Error::Key)));
        }
        Ok(())
    }
}
