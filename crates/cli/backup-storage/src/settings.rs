//! `/etc/kubernetes/backup.yaml`. It is separate from the ClusterConfiguration, which every node can read.

use std::num::NonZeroUsize;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use host_setup::files;
use serde::Deserialize;

/// The default location of the settings.
pub const PATH: &str = "/etc/kubernetes/backup.yaml";
const DEFAULT_RETENTION: usize = 5;
/// An older last backup is reported. This allows two 12-hour periods, plus an hour for the backup itself.
const MAX_AGE: Duration = Duration::from_secs(25 * 3600);

/// A host's settings for scheduled backups.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Settings {
    retention: Option<NonZeroUsize>,
    #[serde(deserialize_with = "gosyntax::duration::deserialize")]
    max_age: Option<Duration>,
    /// Where copies are uploaded, if anywhere.
    pub s3: Option<S3>,
}

/// A folder in a bucket, and its credentials.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct S3 {
    pub(crate) endpoint: String,
    /// The name of the bucket.
    pub bucket: String,
    pub(crate) region: Option<String>,
    pub(crate) folder: String,
    pub(crate) virtual_hosted: bool,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    /// The age public keys that copies are encrypted for.
    pub recipients: Vec<String>,
    pub(crate) retention: Option<NonZeroUsize>,
}

impl Settings {
    /// Returns the defaults if the file does not exist.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = files::read(path)?.unwrap_or_default();
        let settings = Self::parse(&text).with_context(|| format!("invalid {}", path.display()))?;
        ensure!(
            settings.s3.is_none() || path.metadata()?.mode() & 0o077 == 0,
            "{0} holds credentials, but other users have access to it: run `chmod 600 {0}`",
            path.display()
        );
        Ok(settings)
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        // The parser's message could quote the secret key.
        let parsed: Option<Self> = daemon::config::yaml(text).map_err(|error| {
            let line = error.location().map(|at| format!(" at line {}", at.line())).unwrap_or_default();
            anyhow!("unknown field, invalid value or malformed YAML{line}")
        })?;
        let settings = parsed.unwrap_or_default();
        if let Some(S3 { endpoint, bucket, access_key, secret_key, folder, .. }) = &settings.s3 {
            for (name, value) in
                [("endpoint", endpoint), ("bucket", bucket), ("accessKey", access_key), ("secretKey", secret_key)]
            {
                ensure!(!value.is_empty(), "s3.{name} is required");
            }
            ensure!(folder.split('/').all(|part| part != "." && part != ".."), "s3.folder must not contain . or ..");
        }
        Ok(settings)
    }

    /// Returns how many local backups to keep.
    pub fn retention(&self) -> usize {
        self.retention.map_or(DEFAULT_RETENTION, NonZeroUsize::get)
    }

    /// Returns how many copies to keep in S3 or on other nodes.
    pub fn copy_retention(&self) -> usize {
        self.s3.as_ref().and_then(|s3| s3.retention).map_or(self.retention(), NonZeroUsize::get)
    }

    /// Returns the age above which `kubeadm doctor` reports the last backup.
    pub fn max_age(&self) -> Duration {
        self.max_age.unwrap_or(MAX_AGE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_refused_without_quoting_credentials() {
        for (text, retention) in [("", 5), ("# none\n", 5), ("maxAge: 2h\nretention: 9", 9)] {
            assert_eq!(Settings::parse(text).expect("valid").retention(), retention);
        }
        for (text, expected) in [
            ("retention: 0", "invalid value"),
            ("maxAge: 1h\ns3: {secretKey:sesame}", "line 2"),
            ("s3: {endpoint: e, bucket: b, secretKey: sesame}", "s3.accessKey is required"),
            ("s3: {endpoint: e, bucket: b, accessKey: a, secretKey: sesame, folder: ../c}", "s3.folder"),
        ] {
            let error = format!("{:#}", Settings::parse(text).err().expect("invalid"));
            assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
        }
    }
}
