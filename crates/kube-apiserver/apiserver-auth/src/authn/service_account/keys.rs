//! Loads the keys of ServiceAccount tokens and assigns their key IDs.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use apiserver_model::config_file::read;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use pki::jws;
use sha2::{Digest as _, Sha256};

pub use pki::jws::SUPPORTED;

pub struct VerifyingKey {
    pub kid: String,
    pub key: jws::VerifyingKey,
    /// Whether OIDC discovery lists the key.
    pub is_published: bool,
}

pub struct SigningKey {
    pub kid: String,
    pub key: jws::SigningKey,
}

/// Returns the supported keys of these files, each once. Every file must have at least one.
pub fn load_verifying_keys(files: &[PathBuf]) -> anyhow::Result<Vec<VerifyingKey>> {
    let mut all: Vec<VerifyingKey> = Vec::new();
    for file in files {
        let found = pki::key::public(&read(file)?).unwrap_or_default();
        let keys = Vec::from_iter(
            found.iter().filter_map(|der| parse_public_key(der, BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(der)))),
        );
        ensure!(!keys.is_empty(), unusable_key_message(file));
        for key in keys {
            if all.iter().all(|other| other.kid != key.kid) {
                all.push(key);
            }
        }
    }
    Ok(all)
}

/// Loads the signing key, with the ID of its public key among `verifying`.
pub fn load_signing_key(file: &Path, verifying: &[VerifyingKey]) -> anyhow::Result<SigningKey> {
    let key = jws::SigningKey::from_pem(&read(file)?).with_context(|| unusable_key_message(file))?;
    let probe = key.sign(None, b"{}").with_context(|| unusable_key_message(file))?;
    let paired = verifying
        .iter()
        .find(|public| public.key.verify(&probe).is_some())
        .context("--service-account-signing-key-file matches no key in --service-account-key-file")?;
    Ok(SigningKey { kid: paired.kid.clone(), key })
}

fn unusable_key_message(file: &Path) -> String {
    format!("{}: expected a PEM-encoded {SUPPORTED} key", file.display())
}

/// Parses a DER-encoded `SubjectPublicKeyInfo`. Returns `None` if its type is not supported.
pub fn parse_public_key(der: &[u8], kid: String) -> Option<VerifyingKey> {
    Some(VerifyingKey { kid, key: jws::VerifyingKey::from_der(der)?, is_published: true })
}
