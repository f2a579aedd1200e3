//! The CAs and keys that all control-plane nodes share, and their transfer in a Secret.
//!
//! The Secret's data is encrypted and authenticated with AES-256-GCM. The nonce precedes the ciphertext.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use host_setup::files::{self, PRIVATE};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde_json::{Value, json};

use crate::config::Host;
use crate::paths;

/// File contents by their paths below `/etc/kubernetes`.
pub type Files = BTreeMap<String, String>;

pub fn new_key() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

/// Derives the AES key. `text` must be a random key, not a password.
fn derive_key(text: &str) -> LessSafeKey {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, digest.as_ref()).expect("a digest is as long as a key"))
}

pub fn encrypt(name: &str, files: &Files, secret_key: &str) -> Value {
    let (nonce, mut data) = (rand::random::<[u8; NONCE_LEN]>(), json!(files).to_string().into_bytes());
    derive_key(secret_key)
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), &mut data)
        .expect("the data is below the size limit of AES-GCM");
    json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "kube-system"},
        "data": {"files": BASE64_STANDARD.encode([&nonce[..], &data].concat())},
    })
}

pub fn decrypt(secret: &Value, secret_key: &str) -> anyhow::Result<Files> {
    let name = api::meta::name(secret);
    let mut data = BASE64_STANDARD.decode(secret["data"]["files"].as_str().unwrap_or_default())?;
    let (nonce, ciphertext) =
        data.split_first_chunk_mut().with_context(|| format!("Secret kube-system/{name} is empty or truncated"))?;
    let plain = derive_key(secret_key).open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(name), ciphertext);
    Ok(serde_json::from_slice(
        plain
            .map_err(|_| anyhow!("cannot decrypt Secret kube-system/{name}: it was encrypted with a different key"))?,
    )?)
}

/// Reads the files that all control-plane nodes share.
pub fn read(host: &Host) -> anyhow::Result<Files> {
    host.secrets()
        .iter()
        .map(|name| Ok((name.clone(), files::text(host.resolve_pki_path(&paths::etc(name)))?)))
        .collect()
}

/// Writes those files that are listed in [`Host::secrets`].
pub fn write(host: &Host, all: &Files) -> anyhow::Result<()> {
    for (name, text) in host.secrets().iter().filter_map(|name| all.get_key_value(name)) {
        files::write_if_changed(
            &paths::etc(name),
            text,
            if name.ends_with(".crt") { files::PUBLIC_MODE } else { PRIVATE },
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_decrypts_only_with_its_key_and_its_name() {
        let files = Files::from([("a".to_owned(), "b".to_owned())]);
        let mut ciphertext = encrypt("s", &files, "k");
        assert_eq!(decrypt(&ciphertext, "k").ok(), Some(files));
        assert!(decrypt(&ciphertext, "other").is_err());
        ciphertext["metadata"]["name"] = "t".into();
        assert!(decrypt(&ciphertext, "k").is_err());
    }
}
