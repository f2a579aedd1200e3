//! Finds missing and damaged keys on a host, for `doctor` and before a backup.

use std::path::Path;

use anyhow::{Context, ensure};
use host_setup::rest::each;
use host_setup::{certs, files};
use serde_json::Value;

use crate::config::Host;
use crate::paths;

/// Lists the damaged keys that kubeadm cannot regenerate.
pub fn damaged_keys(host: &Host) -> Vec<String> {
    let others = [check_service_account_keys(), check_encryption_config(host)]
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"));
    host.authorities().into_iter().filter_map(|ca| key_mismatch(ca.path())).chain(others).collect()
}

/// Describes the problem if the named certificate is missing or does not match its key.
pub fn key_mismatch(name: &str) -> Option<String> {
    match certs::read_pair(&Path::new(paths::PKI).join(name)) {
        Ok(Some(pair)) => (!certs::key_matches(&pair)).then(|| format!("{name}.key does not match {name}.crt")),
        Ok(None) => Some(format!("{name}.crt is missing")),
        Err(error) => Some(format!("{error:#}")),
    }
}

/// Checks that the encryption configuration is valid and loaded. An API server that rejected it keeps using keys that
/// may exist only in its memory.
fn check_encryption_config(host: &Host) -> anyhow::Result<()> {
    const LOADED_CONFIG_METRIC: &str = "apiserver_encryption_config_controller_last_config_info{";
    let path = host.api_flag("encryption-provider-config").unwrap_or(paths::ENCRYPTION);
    let text = files::text(path)?;
    let all: Value = daemon::config::yaml(&text).unwrap_or_default();
    ensure!(all["resources"][0]["providers"][0].is_object(), "{path} is not a valid EncryptionConfiguration");
    for provider in each(&all["resources"]).flat_map(|rule| each(&rule["providers"])) {
        for (kind, lengths) in [("secretbox", &[32][..]), ("aesgcm", &[16, 32]), ("aescbc", &[16, 24, 32])] {
            let decoded = |key: &Value| gosyntax::base64(key["secret"].as_str().unwrap_or_default());
            let is_valid = |key: &Value| decoded(key).is_ok_and(|bytes| lengths.contains(&bytes.len()));
            let Some(keys) = provider.get(kind).map(|given| &given["keys"]) else { continue };
            ensure!(
                keys[0].is_object() && each(keys).all(is_valid),
                "provider {kind} in {path} has a missing or invalid key"
            );
        }
    }
    let digest = hex::encode(ring::digest::digest(&ring::digest::SHA256, text.as_bytes()).as_ref());
    let metrics = host.api_at(host.address()).and_then(|api| api.get("/metrics")).unwrap_or_default();
    let loaded = metrics.as_str().unwrap_or_default().lines().find(|line| line.starts_with(LOADED_CONFIG_METRIC));
    ensure!(
        loaded.is_none_or(|line| line.contains(&digest)),
        "kube-apiserver has not loaded the current {path}: check `journalctl -u kube-apiserver`"
    );
    Ok(())
}

/// Checks the ServiceAccount key pair. `sa.pub` may hold further keys, whose tokens are still accepted.
fn check_service_account_keys() -> anyhow::Result<()> {
    let public = |name: &'static str| {
        let text = files::read(&Path::new(paths::PKI).join(name))?.with_context(|| format!("{name} is missing"))?;
        pki::key::public(text.as_bytes()).context(name)
    };
    let (signing, accepted) = (public("sa.key")?, public("sa.pub")?);
    ensure!(signing.iter().any(|key| accepted.contains(key)), "sa.key does not match sa.pub");
    Ok(())
}
