//! Decryption of Secrets outside a running API server, to verify backups.

use std::collections::HashMap;

use apiserver_model::config_file::Reloadable;
use apiserver_model::metrics::EncryptionMetrics;
use daemon::metrics::Metrics;
use zeroize::Zeroize as _;

use super::{Encryption, Error, Rules, StoredValue, file};

/// Checks that an API server with a given EncryptionConfiguration could read stored Secrets.
pub struct SecretVerifier(Encryption);

impl SecretVerifier {
    /// Parses `configuration`. `prefix` is the etcd prefix, such as `/registry`. KMS providers need a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the configuration or one of its keys is malformed.
    pub fn new(configuration: &str, prefix: &str) -> anyhow::Result<Self> {
        Ok(Self(Encryption {
            prefix: format!("{prefix}/"),
            builtin: HashMap::from([("secrets".to_owned(), (String::new(), "secrets".to_owned()))]),
            rules: Some(Reloadable::fixed(Rules(file::parse_without_catalog(configuration)?))),
            counts: Metrics::default().register(EncryptionMetrics::register),
        }))
    }

    /// Decrypts the value of the Secret at the etcd key `key`, and discards the result.
    ///
    /// # Errors
    /// Fails if no provider can read the value.
    pub async fn verify(&self, key: String, value: Vec<u8>) -> Result<(), Error> {
        let mut stored = StoredValue { key, value, revision: 0, is_stale: false };
        if self.0.needs_decryption(&stored) {
            self.0.decrypt(&mut stored).await?;
        }
        stored.value.zeroize();
        Ok(())
    }
}
