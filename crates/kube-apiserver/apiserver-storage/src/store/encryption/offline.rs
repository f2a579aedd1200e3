//! Decryption outside a running API server, to verify backups and to read objects from them.

use std::collections::HashMap;

use apiserver_model::catalog::Catalog;
use apiserver_model::config_file::Reloadable;
use apiserver_model::metrics::EncryptionMetrics;
use daemon::metrics::Metrics;
use features::{Features, Version};
use serde_json::Value;
use zeroize::Zeroize as _;

use super::{Encryption, Error, Rules, StoredValue, file, resources_by_path};
use crate::store::upstream_format::UpstreamDecoder;

impl Encryption {
    fn offline(configuration: &str, prefix: &str, builtin: HashMap<String, (String, String)>) -> anyhow::Result<Self> {
        Ok(Self {
            prefix: format!("{prefix}/"),
            builtin,
            rules: Some(Reloadable::fixed(Rules(file::parse_without_catalog(configuration)?))),
            counts: Metrics::default().register(EncryptionMetrics::register),
        })
    }

    async fn decrypted(&self, key: String, value: Vec<u8>) -> Result<StoredValue, Error> {
        let mut stored = StoredValue { key, value, revision: 0, is_stale: false };
        if self.needs_decryption(&stored) {
            self.decrypt(&mut stored).await?;
        }
        Ok(stored)
    }
}

/// Checks that an API server with a given EncryptionConfiguration could read stored Secrets.
pub struct SecretVerifier(Encryption);

impl SecretVerifier {
    /// Parses `configuration`. `prefix` is the etcd prefix, such as `/registry`. KMS providers need a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the configuration or one of its keys is malformed.
    pub fn new(configuration: &str, prefix: &str) -> anyhow::Result<Self> {
        let builtin = HashMap::from([("secrets".to_owned(), (String::new(), "secrets".to_owned()))]);
        Encryption::offline(configuration, prefix, builtin).map(Self)
    }

    /// Decrypts the value of the Secret at the etcd key `key`, and discards the result.
    ///
    /// # Errors
    /// Fails if no provider can read the value.
    pub async fn verify(&self, key: String, value: Vec<u8>) -> Result<(), Error> {
        self.0.decrypted(key, value).await?.value.zeroize();
        Ok(())
    }
}

/// Reads stored objects of any kind as an API server would, including those that upstream's wrote.
pub struct SnapshotReader {
    encryption: Encryption,
    decoder: UpstreamDecoder,
    /// The decoder has only weak references to some of these kinds.
    _catalog: Catalog,
}

impl SnapshotReader {
    /// Has the arguments and errors of [`SecretVerifier::new`].
    pub fn new(configuration: &str, prefix: &str) -> anyhow::Result<Self> {
        let catalog = Catalog::for_features(Features::of(Version::LATEST));
        let encryption = Encryption::offline(configuration, prefix, resources_by_path(&catalog))?;
        Ok(Self { encryption, decoder: UpstreamDecoder::new(prefix, &catalog), _catalog: catalog })
    }

    /// Returns the object at the etcd key `key`, in its storage version.
    ///
    /// # Errors
    /// Fails with [`Error::Open`] if no provider can decrypt the value, and with [`Error::Decode`] if its format or
    /// version is not supported.
    pub async fn read(&self, key: String, value: Vec<u8>) -> Result<Value, Error> {
        let mut stored = self.encryption.decrypted(key, value).await?;
        self.decoder.translate(&mut stored)?;
        serde_json::from_slice(&stored.value).map_err(|error| Error::Decode { key: stored.key, why: error.to_string() })
    }
}
