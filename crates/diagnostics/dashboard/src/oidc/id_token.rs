//! Validates ID tokens, following sections 3.1.3.7 and 12.2 of OpenID Connect Core.

use anyhow::{Context as _, anyhow, ensure};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::Value;

#[derive(Debug, Deserialize)]
pub struct Claims {
    pub sub: String,
    pub exp: f64,
    nonce: Option<String>,
    azp: Option<String>,
}

pub struct ExpectedClaims<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub nonce: &'a str,
    /// Set for a refreshed token, which must keep its subject and may omit the nonce.
    pub subject: Option<&'a str>,
}

/// Checks the signature against the issuer's JWK set, and then the claims.
pub fn verify(token: &str, key_set: &Value, expected: &ExpectedClaims<'_>) -> anyhow::Result<Claims> {
    let header = jsonwebtoken::decode_header(token)?;
    ensure!(!AlgorithmFamily::Hmac.algorithms().contains(&header.alg), "algorithm {:?} is not allowed", header.alg);
    ensure!(header.crit.is_none(), "the crit header is not supported");
    let mut validation = Validation::new(header.alg);
    validation.set_issuer(&[expected.issuer]);
    validation.set_audience(&[expected.client_id]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.validate_nbf = true;

    let keys = key_set["keys"].as_array().context("the issuer's key set has no keys")?.iter();
    let claims = keys
        .filter(|key| key["use"] != "enc" && header.kid.as_deref().is_none_or(|id| key["kid"] == id))
        .filter_map(|key| DecodingKey::from_jwk(&Jwk::deserialize(key).ok()?).ok())
        .map(|key| jsonwebtoken::decode::<Claims>(token, &key, &validation))
        .reduce(Result::or)
        .ok_or_else(|| anyhow!("the issuer has no such signing key"))??
        .claims;
    ensure!(claims.azp.as_ref().is_none_or(|azp| azp == expected.client_id), "it was issued to another client");
    ensure!(expected.subject.is_none_or(|subject| subject == claims.sub), "the subject has changed");
    let has_nonce = claims.nonce.as_ref().map_or(expected.subject.is_some(), |nonce| nonce == expected.nonce);
    ensure!(has_nonce, "the nonce does not match");
    Ok(claims)
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{Algorithm, EncodingKey, Header};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_issuers_tokens_for_this_sign_in_pass() -> anyhow::Result<()> {
        let generate = || {
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map(|pair| EncodingKey::from_ec_der(&pair.serialize_der()))
        };
        let (own, other) = ((generate()?, Algorithm::ES256), (generate()?, Algorithm::ES256));
        let shared = (EncodingKey::from_secret(b"abc").expect("not empty"), Algorithm::HS256);
        let keys =
            json!({"keys": [{"kty": "new"}, Jwk::from_encoding_key(&own.0, own.1)?, {"kty": "oct", "k": "YWJj"}]});
        for ((key, algorithm), claim, value, subject, is_valid) in [
            (&own, "azp", json!("c"), None, true),
            (&other, "azp", json!("c"), None, false),
            (&shared, "azp", json!("c"), None, false),
            (&own, "azp", json!("x"), None, false),
            (&own, "iss", json!("x"), None, false),
            (&own, "aud", json!("x"), None, false),
            (&own, "aud", Value::Null, None, false),
            (&own, "exp", json!(1), None, false),
            (&own, "nbf", json!(u32::MAX), None, false),
            (&own, "nonce", json!("x"), None, false),
            (&own, "nonce", Value::Null, None, false),
            (&own, "nonce", Value::Null, Some("s"), true),
            (&own, "nonce", json!("x"), Some("s"), false),
            (&own, "sub", json!("x"), Some("s"), false),
        ] {
            let mut claims = json!({"iss": "i", "aud": ["c"], "sub": "s", "nonce": "n", "exp": u32::MAX});
            claims[claim] = value;
            let token = jsonwebtoken::encode(&Header::new(*algorithm), &claims, key)?;
            let result = verify(&token, &keys, &ExpectedClaims { issuer: "i", client_id: "c", nonce: "n", subject });
            assert_eq!(result.is_ok(), is_valid, "{claims}: {result:?}");
        }
        Ok(())
    }
}
