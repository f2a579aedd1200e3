//! Checks that a backup can be restored, using only what the archive holds (and the KMS plugin, if one is configured).

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use apiserver_storage::store::SecretVerifier;
use prost::Message;
use prost::bytes::Bytes;

use crate::system::RUNTIME;

/// The length of a revision in the snapshot. A longer one ends with the mark of a deletion.
const REVISION_BYTES: usize = 17;

/// The fields of etcd's `KeyValue` that are checked.
#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = 1)]
    key: Bytes,
    #[prost(bytes = "bytes", tag = 5)]
    value: Bytes,
}

/// Reads the keys and the whole snapshot, and decrypts every Secret. Returns the number of Secrets.
pub fn verify(backup: &Path) -> anyhow::Result<usize> {
    let (host, keys) = super::open(backup)?;
    super::check_snapshot(backup)?;
    let mut snapshot = Vec::new();
    super::entry(backup, super::SNAPSHOT, |entry| Ok(entry.read_to_end(&mut snapshot)?))?;
    let prefix = format!("/{}", host.api_flag("etcd-prefix").unwrap_or("registry").trim_matches('/'));
    let name = host.api_flag("encryption-provider-config").unwrap_or("encryption.yaml");
    let configuration = keys.get(name).with_context(|| format!("the backup does not contain {name}"))?;
    decrypt(bolt::Database::open(snapshot.into())?.bucket("key")?, configuration, &prefix)
}

/// Decrypts the current version of each Secret. Earlier versions may use a key that has been retired.
fn decrypt(revisions: Vec<(Bytes, Bytes)>, configuration: &str, prefix: &str) -> anyhow::Result<usize> {
    let mut current = BTreeMap::new();
    for (revision, record) in revisions {
        let KeyValue { key, value } = KeyValue::decode(record).context("the snapshot has a malformed record")?;
        if revision.len() > REVISION_BYTES {
            current.remove(&key);
        } else {
            current.insert(key, value);
        }
    }
    let (namespace, secrets) = (format!("{prefix}/namespaces/kube-system"), format!("{prefix}/secrets/"));
    ensure!(current.contains_key(namespace.as_bytes()), "the snapshot contains no cluster under {prefix}");
    current.retain(|key, _| key.starts_with(secrets.as_bytes()));
    RUNTIME.block_on(async {
        let verifier = SecretVerifier::new(configuration, prefix).context("invalid EncryptionConfiguration")?;
        for (key, value) in &current {
            verifier.verify(String::from_utf8_lossy(key).into_owned(), value.to_vec()).await?;
        }
        Ok(current.len())
    })
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

    use super::*;

    const SECRET: &str = "/r/secrets/a/b";

    /// Verifies, with key 1, a history of one Secret: the key of each version, or `None` for a deletion.
    fn check(history: &[Option<u8>], prefix: &str) -> anyhow::Result<usize> {
        let encrypt = |key: u8| {
            let mut data = b"{}".to_vec();
            LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[key; 32]).expect("a key"))
                .seal_in_place_append_tag(Nonce::assume_unique_for_key([0; 12]), Aad::from(SECRET), &mut data)
                .expect("short");
            [&b"k8s:enc:aesgcm:v1:key1:"[..], &[0; 12], &data].concat()
        };
        let record = |key: &'static str, value: Option<Vec<u8>>| {
            let revision = Bytes::from(vec![0; REVISION_BYTES + usize::from(value.is_none())]);
            (revision, KeyValue { key: key.into(), value: value.unwrap_or_default().into() }.encode_to_vec().into())
        };
        let mut all = vec![record("/r/namespaces/kube-system", Some(Vec::new()))];
        all.extend(history.iter().map(|key| record(SECRET, key.map(encrypt))));
        let configuration = include_str!("../../../../deploy/kubeadm/encryption.yaml")
            .replace("secretbox", "aesgcm")
            .replace("[secrets]", "[deployments.apps, '*.']")
            .replace("${KEY}", &BASE64_STANDARD.encode([1; 32]));
        decrypt(all, &configuration, prefix)
    }

    #[test]
    fn only_the_current_version_of_a_secret_must_decrypt() {
        assert_eq!(check(&[Some(2), Some(1)], "/r").expect("rewritten"), 1);
        assert_eq!(check(&[Some(2), None], "/r").expect("deleted"), 0);
        assert!(check(&[Some(1), Some(2)], "/r").expect_err("another key").to_string().contains(SECRET));
        assert!(check(&[Some(1)], "/other").expect_err("empty").to_string().contains("no cluster"));
    }
}
