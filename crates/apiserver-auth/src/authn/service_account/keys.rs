//! The keys of service account tokens, RSA or ECDSA with P-256 or P-384, and how they are published (RFC 7517).

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use apiserver_model::config_file::read;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

pub const SUPPORTED: &str = "RSA, ECDSA P-256 or ECDSA P-384";

pub struct VerifyingKey {
    pub kid: String,
    pub algorithm: Algorithm,
    pub key: DecodingKey,
    pub jwk: Value,
    /// Whether OIDC discovery lists the key.
    pub is_published: bool,
}

pub struct SigningKey {
    pub kid: String,
    pub algorithm: Algorithm,
    pub key: EncodingKey,
}

/// All keys of these files, each once.
pub fn verifying(files: &[PathBuf]) -> anyhow::Result<Vec<VerifyingKey>> {
    let mut all: Vec<VerifyingKey> = Vec::new();
    for file in files {
        for der in pki::key::public(&read(file)?).with_context(|| file.display().to_string())? {
            let key =
                with_id(&der, BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&der))).with_context(|| unusable(file))?;
            if all.iter().all(|other| other.kid != key.kid) {
                all.push(key);
            }
        }
    }
    Ok(all)
}

/// It takes the id of the key that verifies what it signs.
pub fn signing(file: &Path, verifying: &[VerifyingKey]) -> anyhow::Result<SigningKey> {
    let (algorithm, key) = private_key(&read(file)?).with_context(|| unusable(file))?;
    let probe = jsonwebtoken::encode(&Header::new(algorithm), &json!({}), &key).with_context(|| unusable(file))?;
    let mut validation = Validation::new(algorithm);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    let fits = |k: &&VerifyingKey| {
        k.algorithm == algorithm && jsonwebtoken::decode::<Value>(&probe, &k.key, &validation).is_ok()
    };
    let paired = verifying
        .iter()
        .find(fits)
        .context("--service-account-signing-key-file matches no key in --service-account-key-file")?;
    Ok(SigningKey { kid: paired.kid.clone(), algorithm, key })
}

fn unusable(file: &Path) -> String {
    format!("{}: expected a PEM-encoded {SUPPORTED} key", file.display())
}

fn private_key(pem: &[u8]) -> Option<(Algorithm, EncodingKey)> {
    let ecdsa = || {
        let pkcs8 = pki::key::pkcs8(pem).ok()?.into_bytes();
        let public = with_id(pki::key::public(&pkcs8).ok()?.first()?, String::new())?;
        Some((public.algorithm, EncodingKey::from_ec_pem(&pkcs8).ok()?))
    };
    EncodingKey::from_rsa_pem(pem).ok().map(|key| (Algorithm::RS256, key)).or_else(ecdsa)
}

/// Parses a DER-encoded `SubjectPublicKeyInfo`. Returns `None` if its type is not supported.
pub fn with_id(der: &[u8], kid: String) -> Option<VerifyingKey> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    let b64 = |bytes: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(bytes);
    let (algorithm, key, jwk) = match info.parsed().ok()? {
        PublicKey::RSA(rsa) => {
            let (n, e) = (b64(rsa.modulus.strip_prefix(&[0]).unwrap_or(rsa.modulus)), b64(rsa.exponent));
            let jwk = json!({"use": "sig", "kty": "RSA", "kid": kid, "alg": "RS256", "n": n, "e": e});
            (Algorithm::RS256, DecodingKey::from_rsa_components(&n, &e), jwk)
        }
        PublicKey::EC(point) => {
            let coordinates = point.data().get(1..)?;
            let (algorithm, curve) = match coordinates.len() {
                64 => (Algorithm::ES256, "P-256"),
                96 => (Algorithm::ES384, "P-384"),
                _ => return None,
            };
            let [x, y] = <[&[u8]; 2]>::from(coordinates.split_at(coordinates.len() / 2)).map(b64);
            let jwk = json!({"use": "sig", "kty": "EC", "kid": kid, "crv": curve, "alg": algorithm, "x": x, "y": y});
            (algorithm, DecodingKey::from_ec_components(&x, &y), jwk)
        }
        _ => return None,
    };
    Some(VerifyingKey { kid, algorithm, key: key.ok()?, jwk, is_published: true })
}
