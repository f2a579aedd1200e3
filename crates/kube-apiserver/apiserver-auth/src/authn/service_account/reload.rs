//! Reloads the ServiceAccount key files, so that a key can be rotated without restarting the API server.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use daemon::watch_file::Watch;

use super::KeySet;
use super::keys::{self, SigningKey};

pub(super) struct Reloader {
    pub key_files: Vec<PathBuf>,
    pub signing_key_file: PathBuf,
    pub verifying: Arc<ArcSwap<KeySet>>,
    pub signing: Weak<ArcSwap<SigningKey>>,
}

impl Reloader {
    /// Follows the files until the signing key is dropped. Unusable files leave the current keys in force.
    pub async fn run(self) {
        let files = Vec::from_iter(self.key_files.iter().chain([&self.signing_key_file]).map(PathBuf::as_path));
        // Reload only regular files, because a pipe cannot be read twice.
        if !files.iter().all(|file| file.is_file()) {
            return;
        }
        let mut watch = match Watch::new(files) {
            Ok(watch) => watch,
            Err(error) => {
                tracing::warn!(%error, "cannot watch the ServiceAccount key files; changes need a restart");
                return;
            }
        };
        let mut last_error = None;
        while let Some(signing) = self.signing.upgrade() {
            let error = self.reload(&signing).err().map(|error| format!("{error:#}"));
            if error.is_some() && error != last_error {
                tracing::error!(error, "failed to reload ServiceAccount keys; keeping the previous keys");
            }
            last_error = error;
            if watch.changed().await.is_err() {
                return;
            }
        }
    }

    fn reload(&self, current: &ArcSwap<SigningKey>) -> anyhow::Result<()> {
        let verifying = keys::load_verifying_keys(&self.key_files)?;
        let signing = keys::load_signing_key(&self.signing_key_file, &verifying)?;
        if verifying.iter().map(|key| &key.kid).ne(self.verifying.load().verifying.iter().map(|key| &key.kid)) {
            tracing::info!(keys = verifying.len(), "reloaded ServiceAccount verification keys");
            self.verifying.store(Arc::new(KeySet::new(verifying)));
        }
        if signing.kid != current.load().kid {
            tracing::info!(kid = signing.kid, "reloaded ServiceAccount signing key");
            current.store(Arc::new(signing));
        }
        Ok(())
    }
}
