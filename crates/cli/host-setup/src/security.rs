//! The files behind kubeadm's security settings for the API server: encryption of Secrets at rest, the audit policy,
//! and limits on anonymous requests. [`Cluster::apiserver`](crate::daemon_flags::Cluster::apiserver) has the flags.

use std::path::{Path, PathBuf};

use anyhow::{anyhow, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::files;

pub(crate) const AUDIT_POLICY: &str = "audit.yaml";
pub(crate) const AUTHENTICATION: &str = "authentication.yaml";
const ENCRYPTION_TEMPLATE: &str = include_str!("../../../../deploy/kubeadm/encryption.yaml");

/// The names and contents of the files that belong in the policy directory. They are the same in every cluster.
pub const POLICIES: [(&str, &str); 2] = [
    (AUDIT_POLICY, include_str!("../../../../deploy/kubeadm/audit.yaml")),
    (AUTHENTICATION, include_str!("../../../../deploy/kubeadm/authentication.yaml")),
];

/// The locations of one API server's files.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The file that [`create_encryption_config`] wrote.
    pub encryption_config: PathBuf,
    /// The directory with the [`POLICIES`].
    pub policy_dir: PathBuf,
    /// The audit log, which the API server rotates.
    pub audit_log: PathBuf,
    /// Whether the user passes `--anonymous-auth`. The API server refuses that beside a file with anonymous rules.
    pub has_anonymous_flag: bool,
}

/// Writes an EncryptionConfiguration with a new random key, readable only by its owner. Fails if the file exists.
///
/// Call this only for a new cluster: a new key does not decrypt existing Secrets.
pub fn create_encryption_config(path: &Path) -> anyhow::Result<()> {
    ensure!(!path.try_exists()?, "{} already exists", path.display());
    let mut key = [0; 32];
    SystemRandom::new().fill(&mut key).map_err(|_| anyhow!("failed to generate an encryption key"))?;
    files::write(path, &ENCRYPTION_TEMPLATE.replace("${KEY}", &BASE64_STANDARD.encode(key)), files::PRIVATE)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_key_is_random_private_and_never_replaced() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let [first, second] = ["a", "b"].map(|name| dir.path().join(name));
        create_encryption_config(&first)?;
        create_encryption_config(&second)?;
        let text = files::text(&first)?;
        let key = text.split_whitespace().last().unwrap_or_default();
        assert_eq!((BASE64_STANDARD.decode(key)?.len(), first.metadata()?.permissions().mode() & 0o777), (32, 0o600));
        assert_ne!(text, files::text(&second)?);
        assert!(create_encryption_config(&first).is_err());
        assert_eq!(files::text(&first)?, text);
        Ok(())
    }
}
