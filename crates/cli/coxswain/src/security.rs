//! `coxswain up --kubeadm-security`: the files of a cluster whose API server has kubeadm's security settings.
//!
//! The choice is fixed at creation, because the API server reads either only encrypted Secrets or only plain ones. The
//! key is generated at that time and never again.

use anyhow::ensure;
use host_setup::files;
use host_setup::security::{self, POLICIES, Settings};

use crate::cluster::Cluster;

/// The directory of the key and the policies. It is not in `pki`, which users delete to get new certificates.
pub const DIR: &str = "kubeadm-security";
/// The audit log has the command lines of `kubectl exec`, and `logs --export` leaves out subdirectories of `log`.
const AUDIT_DIR: &str = "log/audit";

/// Returns the locations of the files, or `None` if the cluster was created without the flag.
pub fn settings(cluster: &Cluster) -> Option<Settings> {
    cluster.has_kubeadm_security().then(|| Settings {
        encryption_config: cluster.dir.join(DIR).join("encryption.yaml"),
        policy_dir: cluster.dir.join(DIR),
        audit_log: cluster.dir.join(AUDIT_DIR).join("audit.log"),
        has_anonymous_flag: has_extra_arg(cluster, "--anonymous-auth"),
    })
}

fn has_extra_arg(cluster: &Cluster, flag: &str) -> bool {
    let mut args = cluster.settings.extra_args.get("kube-apiserver").into_iter().flatten();
    args.any(|arg| arg.split('=').next() == Some(flag))
}

/// Fails if an extra argument would make the API server use other keys than the cluster's.
pub fn check_extra_args(cluster: &Cluster) -> anyhow::Result<()> {
    let Some(settings) = settings(cluster) else { return Ok(()) };
    ensure!(
        !has_extra_arg(cluster, "--encryption-provider-config"),
        "--encryption-provider-config would replace the key of --kubeadm-security; add your providers to {} instead",
        settings.encryption_config.display()
    );
    Ok(())
}

/// Generates the key of a new cluster.
pub fn create_key(cluster: &Cluster) -> anyhow::Result<()> {
    let Some(settings) = settings(cluster) else { return Ok(()) };
    files::private_dir(&settings.policy_dir)?;
    security::create_encryption_config(&settings.encryption_config)
}

/// Fails if an existing cluster has lost its key.
pub fn check_key(cluster: &Cluster) -> anyhow::Result<()> {
    let Some(settings) = settings(cluster) else { return Ok(()) };
    ensure!(
        settings.encryption_config.try_exists()?,
        "{} is missing, and a new key would not decrypt this cluster's Secrets; restore it from a backup, or delete the \
         cluster with `{}`",
        settings.encryption_config.display(),
        cluster.command_hint("down --wipe")
    );
    Ok(())
}

/// Warns if the running API server cannot list Secrets. With a wrong key, it still becomes ready.
pub fn check_secrets(cluster: &Cluster) {
    let Some(settings) = settings(cluster) else { return };
    if let Err(error) = cluster.api().and_then(|api| api.get("/api/v1/secrets?limit=1")) {
        let key = settings.encryption_config.display();
        eprintln!("warning: the cluster cannot read its Secrets; check that {key} has the original key: {error:#}");
    }
}

/// Writes the policies that are missing, so that a user's edits stay, and creates the directory of the audit log.
pub fn write_policies(cluster: &Cluster) -> anyhow::Result<()> {
    let Some(settings) = settings(cluster) else { return Ok(()) };
    for (name, text) in POLICIES {
        let path = settings.policy_dir.join(name);
        if !path.try_exists()? {
            files::write(&path, text, files::PUBLIC_MODE)?;
        }
    }
    files::private_dir(&cluster.dir.join(AUDIT_DIR))
}
