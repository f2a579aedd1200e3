//! Reads one namespace from backups, for `restore-namespace`.

use std::cmp::Reverse;
use std::path::Path;

use anyhow::{Context as _, ensure};
use apiserver_storage::store::{Error, SnapshotReader};
use host_setup::files;
use host_setup::system::RUNTIME;
use namespace_restore::Backup;
use prost::bytes::Bytes;

use super::{CLUSTER_IDENTITY_FILE, SNAPSHOT, verify};
use crate::{lease_store, paths};

/// Reads the namespace from each of this cluster's backups on the host, newest first, as the iterator advances.
pub fn read_all_on_host(namespace: &str) -> impl Iterator<Item = anyhow::Result<Backup>> {
    let identity = files::text(paths::etc(CLUSTER_IDENTITY_FILE)).ok();
    let mut archives = Vec::from_iter(super::archives_on_host());
    archives.sort_by_cached_key(|archive| Reverse(super::time_taken(archive).ok()));
    archives.retain(|archive| match super::open(archive) {
        Ok((_, keys)) => identity.is_none() || keys.get(CLUSTER_IDENTITY_FILE) == identity.as_ref(),
        // Reading it reports the damage.
        Err(_) => true,
    });
    archives.into_iter().map(move |archive| read(&archive, namespace))
}

/// Fails if the file is damaged, or if its keys do not decrypt one of the namespace's objects.
pub fn read(archive: &Path, namespace: &str) -> anyhow::Result<Backup> {
    let path = archive.display().to_string();
    std::fs::File::open(archive).with_context(|| format!("cannot open {path}"))?;
    ensure!(
        super::is_archive(archive),
        "{path} is not a kubeadm backup; decrypt a copy from S3 with `kubeadm scheduled-backups download`"
    );
    let (host, mut keys) = super::open(archive)?;
    let name = host.api_flag("encryption-provider-config").unwrap_or("encryption.yaml");
    // Backups of earlier releases lack a custom encryption configuration.
    let configuration = keys.remove(name).map_or_else(|| files::text(paths::etc(name)), Ok)?;
    let revisions = verify::revisions(archive, SNAPSHOT)?;
    let revision = revisions.last().and_then(|(revision, _)| revision.first_chunk()).copied().unwrap_or_default();
    let mut backup =
        Backup { path, time: super::time_taken(archive)?, revision: u64::from_be_bytes(revision), ..Backup::default() };
    let (values, prefix) = (verify::current_values(revisions)?, lease_store::key_prefix(&host));
    add_objects(&mut backup, values, &configuration, &prefix, namespace)
        .with_context(|| format!("cannot read backup {}", archive.display()))?;
    Ok(backup)
}

fn add_objects(
    backup: &mut Backup,
    values: impl IntoIterator<Item = (Bytes, Bytes)>,
    configuration: &str,
    prefix: &str,
    namespace: &str,
) -> anyhow::Result<()> {
    let own = format!("namespaces/{namespace}");
    RUNTIME.block_on(async {
        let reader = SnapshotReader::new(configuration, prefix).context("invalid EncryptionConfiguration")?;
        for (key, value) in values {
            let key = String::from_utf8_lossy(&key);
            let Some(path) = key.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('/')) else { continue };
            if path != own && (path.rsplit('/').nth(1) != Some(namespace) || path.starts_with("events/")) {
                continue;
            }
            match reader.read(key.to_string(), value.to_vec()).await {
                Ok(object) if path == own || api::meta::namespace(&object) == namespace => backup.objects.push(object),
                // A cluster-scoped object, whose resource has the namespace's name.
                Ok(_) => {}
                Err(error @ Error::Decode { .. }) => backup.unreadable.push(error.to_string()),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use serde_json::json;

    use super::*;

    fn read(values: Vec<(&'static str, Vec<u8>)>) -> anyhow::Result<Backup> {
        let configuration = include_str!("../../../../../deploy/kubeadm/encryption.yaml")
            .replace("${KEY}", &BASE64_STANDARD.encode([1; 32]));
        let (mut backup, values) = (Backup::default(), values.into_iter().map(|(key, it)| (key.into(), it.into())));
        add_objects(&mut backup, values, &configuration, "/r", "shop").map(|()| backup)
    }

    fn json(version: &str, kind: &str, namespace: &str) -> Vec<u8> {
        let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "a", "namespace": namespace}});
        object.to_string().into_bytes()
    }

    fn protobuf(version: &str, kind: &str) -> Vec<u8> {
        let field = |tag: u8, value: &[u8]| [&[tag << 3 | 2, value.len() as u8], value].concat();
        let type_meta = [field(1, version.as_bytes()), field(2, kind.as_bytes())].concat();
        let metadata = [field(1, b"a"), field(3, b"shop")].concat();
        [b"k8s\0".to_vec(), field(1, &type_meta), field(2, &field(1, &metadata))].concat()
    }

    #[test]
    fn the_namespace_is_read_in_every_stored_format() -> anyhow::Result<()> {
        let backup = read(vec![
            ("/r/namespaces/shop", json("v1", "Namespace", "")),
            ("/r/configmaps/shop/a", protobuf("v1", "ConfigMap")),
            ("/r/services/specs/shop/a", json("v1", "Service", "shop")),
            ("/r/example.com/things/shop/a", json("example.com/v1", "Thing", "shop")),
            ("/r/deployments/shop/a", protobuf("apps/v1beta1", "Deployment")),
            ("/r/configmaps/shop-2/a", json("v1", "ConfigMap", "shop-2")),
            ("/r/example.com/shop/a", json("example.com/v1", "Shop", "")),
            ("/r.history/configmaps/shop/1", vec![0]),
        ])?;
        let kinds = Vec::from_iter(backup.objects.iter().map(|object| &object["kind"]));
        assert_eq!(kinds, ["Namespace", "ConfigMap", "Service", "Thing"]);
        assert!(matches!(&backup.unreadable[..], [why] if why.contains("/r/deployments/shop/a")));
        Ok(())
    }

    #[test]
    fn a_wrong_key_is_an_error() {
        let error = read(vec![("/r/secrets/shop/a", b"k8s:enc:secretbox:v1:other:x".to_vec())]).err();
        assert!(error.is_some_and(|error| error.to_string().contains("cannot decrypt /r/secrets/shop/a")));
    }
}
