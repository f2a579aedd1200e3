//! Checks that a backup can be restored, using only what the archive holds (and the KMS plugin, if one is configured).

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use apiserver_storage::store::SecretVerifier;
use apiserver_storage::store::lease_location::{self, Marker};
use host_setup::system::RUNTIME;
use prost::Message;
use prost::bytes::Bytes;

use crate::lease_store;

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

/// Reads the keys and all snapshots, and decrypts every Secret. Returns the number of Secrets.
pub fn verify(backup: &Path) -> anyhow::Result<usize> {
    let (host, keys) = super::open(backup)?;
    let (main, prefix) = (revisions(backup, super::SNAPSHOT)?, lease_store::key_prefix(&host));
    check_leases(
        backup,
        lease_location_marker(&main, &prefix),
        lease_store::separate_store(&host)?.is_some(),
        &prefix,
    )?;
    let name = host.api_flag("encryption-provider-config").unwrap_or("encryption.yaml");
    let configuration = keys.get(name).with_context(|| format!("the backup does not contain {name}"))?;
    decrypt(main, configuration, &prefix)
}

/// Checks a snapshot in the archive and returns its records, oldest first.
pub(super) fn revisions(backup: &Path, name: &str) -> anyhow::Result<Vec<(Bytes, Bytes)>> {
    super::verify_checksum(backup, name)?;
    let mut snapshot = Vec::new();
    super::read_archive_entry(backup, name, |entry| Ok(entry.read_to_end(&mut snapshot)?))?;
    Ok(bolt::Database::open(snapshot.into())?.bucket("key")?)
}

/// Returns the current value of a key. The record of a deletion has an empty one.
pub(super) fn current_value(revisions: &[(Bytes, Bytes)], key: &[u8]) -> Option<Bytes> {
    let mut records = revisions.iter().filter_map(|(_, record)| KeyValue::decode(record.clone()).ok());
    Some(records.rfind(|record| record.key == key)?.value)
}

/// Returns a snapshot's current Lease location marker.
pub(super) fn lease_location_marker(revisions: &[(Bytes, Bytes)], prefix: &str) -> Option<Marker> {
    Marker::parse(&current_value(revisions, lease_location::key(prefix).as_bytes())?)
}

/// Checks that the archive holds the Leases where the restored API server will look for them.
fn check_leases(backup: &Path, main: Option<Marker>, has_override: bool, prefix: &str) -> anyhow::Result<()> {
    let is_consistent = match main {
        Some(Marker::Moved(id)) => {
            has_override
                && lease_location_marker(&revisions(backup, super::LEASE_SNAPSHOT)?, prefix) == Some(Marker::Active(id))
        }
        _ => !has_override,
    };
    ensure!(
        is_consistent,
        "the Leases are not in the store that this node is configured for: finish `kubeadm move-leases`, update \
         --etcd-servers-overrides, and back up again"
    );
    Ok(())
}

/// Returns the keys of a snapshot with their current values.
pub(super) fn current_values(revisions: Vec<(Bytes, Bytes)>) -> anyhow::Result<BTreeMap<Bytes, Bytes>> {
    let mut current = BTreeMap::new();
    for (revision, record) in revisions {
        let KeyValue { key, value } = KeyValue::decode(record).context("the snapshot has a malformed record")?;
        if revision.len() > REVISION_BYTES {
            current.remove(&key);
        } else {
            current.insert(key, value);
        }
    }
    Ok(current)
}

/// Decrypts the current version of each Secret. Earlier versions may use a key that has been retired.
fn decrypt(revisions: Vec<(Bytes, Bytes)>, configuration: &str, prefix: &str) -> anyhow::Result<usize> {
    let mut current = current_values(revisions)?;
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
        let configuration = include_str!("../../../../../deploy/kubeadm/encryption.yaml")
            .replace("secretbox", "aesgcm")
            .replace("[secrets]", "[deployments.apps, '*.']")
            .replace("${KEY}", &BASE64_STANDARD.encode([1; 32]));
        decrypt(all, &configuration, prefix)
    }

    /// Returns an archive whose Lease snapshot has these versions of the marker, or no such snapshot.
    fn archive(markers: &[&'static str], is_damaged: bool) -> tempfile::NamedTempFile {
        let records = Vec::from_iter((0_u8..).zip(markers).map(|(n, marker)| {
            (
                vec![n; REVISION_BYTES],
                KeyValue { key: "/r/leases-location".into(), value: (*marker).into() }.encode_to_vec(),
            )
        }));
        let bucket = bolt::Bucket { name: "key", entries: Box::new(records) };
        let mut snapshot = Vec::from_iter(bolt::Writer::new(vec![bucket]).flatten());
        snapshot.extend_from_slice(ring::digest::digest(&ring::digest::SHA256, &snapshot).as_ref());
        snapshot[1000] ^= u8::from(is_damaged);
        let (mut archive, mut header) =
            (tar::Builder::new(tempfile::NamedTempFile::new().expect("a file")), tar::Header::new_gnu());
        header.set_size(snapshot.len() as u64);
        if !markers.is_empty() {
            archive.append_data(&mut header, "leases.db", &snapshot[..]).expect("written");
        }
        archive.into_inner().expect("written")
    }

    #[test]
    fn a_backup_must_hold_the_store_that_serves_the_leases() {
        for (main, has_override, markers, is_damaged, expected) in [
            ("", false, &[][..], false, true),
            ("active a", false, &[], false, true),
            ("moved a", true, &["moved b", "active a"], false, true),
            ("moved a", true, &["active a"], true, false),
            ("moved a", true, &["active a", "moved b"], false, false),
            ("moved a", true, &["active b"], false, false),
            ("moved a", true, &[], false, false),
            ("moved a", false, &[], false, false),
            ("active a", true, &["moved a"], false, false),
        ] {
            let result =
                check_leases(archive(markers, is_damaged).path(), Marker::parse(main.as_bytes()), has_override, "/r");
            assert_eq!(result.is_ok(), expected, "{main:?} {has_override} {markers:?}: {result:?}");
        }
    }

    #[test]
    fn only_the_current_version_of_a_secret_must_decrypt() {
        assert_eq!(check(&[Some(2), Some(1)], "/r").expect("rewritten"), 1);
        assert_eq!(check(&[Some(2), None], "/r").expect("deleted"), 0);
        assert!(check(&[Some(1), Some(2)], "/r").expect_err("another key").to_string().contains(SECRET));
        assert!(check(&[Some(1)], "/other").expect_err("empty").to_string().contains("no cluster"));
    }
}
