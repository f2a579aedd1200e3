//! The backups that leave their host: their key, and which data has no second copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::ensure;
use backup_storage::key::BackupKey;
use backup_storage::s3::Folder;
use backup_storage::settings::{self, Settings};
use host_setup::files::{self, PRIVATE};
use host_setup::rest::Api;
use host_volumes::backups::{self, Config, Protected};
use jiff::{SignedDuration, Timestamp};
use local_volumes::backups::STORE_DIR;
use serde_json::json;

use super::CLUSTER_IDENTITY_FILE;
use super::schedule::{self, DEFAULT_CONFIG_MAP, Status};
use crate::cluster_state::ClusterState;
use crate::config::Host;
use crate::paths;

/// The annotation of [`DEFAULT_CONFIG_MAP`] with the directory name of the key that the user has exported.
const EXPORTED_ANNOTATION: &str = "coxswain.io/exported-backup-key";
pub const EXPORT_ADVICE: &str =
    "run `kubeadm scheduled-backups export-key backup.key`, and keep that file outside the cluster";
pub const RUN_ADVICE: &str = "run `kubeadm scheduled-backups run`";

fn key() -> anyhow::Result<BackupKey> {
    BackupKey::derive(&files::text(paths::etc(CLUSTER_IDENTITY_FILE))?)
}

pub fn config(settings: &Settings) -> anyhow::Result<Config> {
    Ok(Config { key: key()?, s3: settings.s3.as_ref().map(Folder::new).transpose()?.map(Arc::new) })
}

/// Returns the configuration of this control-plane node.
pub fn host_config() -> anyhow::Result<Config> {
    config(&Settings::read(settings::PATH.as_ref())?)
}

fn config_map_path() -> String {
    format!("/api/v1/namespaces/kube-system/configmaps/{DEFAULT_CONFIG_MAP}")
}

/// Writes the key to a new file, and notes in the cluster that the user has it.
pub fn export_key(api: &Api, file: &Path) -> anyhow::Result<()> {
    let (key, path) = (key()?, config_map_path());
    let text = format!("{}\n", key.export());
    ensure!(files::read(file)?.is_none_or(|old| old == text), "{} already exists", file.display());
    files::write(file, &text, PRIVATE)?;
    if api.find(&path)?.is_none() {
        schedule::set_cluster_default(api, schedule::enabled_since().is_some())?;
    }
    api.merge(&path, &json!({"metadata": {"annotations": {EXPORTED_ANNOTATION: key.directory()}}})).map(drop)
}

/// Whether losing this host would lose the only key of the backups on other nodes.
pub fn needs_export(api: &Api) -> anyhow::Result<bool> {
    // The copies in S3 have the user's own recipients, and contain the key.
    if ClusterState::cached()?.servers.len() > 1 || Settings::read(settings::PATH.as_ref())?.s3.is_some() {
        return Ok(false);
    }
    let map = api.find(&config_map_path())?.unwrap_or_default();
    Ok(api::meta::annotation(&map, EXPORTED_ANNOTATION) != Some(&key()?.directory()))
}

/// Lists the encrypted cluster backups that this host stores for control-plane nodes.
pub fn stored_on_host() -> Vec<PathBuf> {
    let entries = |dir: &Path| dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found = Vec::from_iter(entries(STORE_DIR.as_ref()).flat_map(|dir| entries(&dir.join("cluster"))));
    found.sort();
    found
}

/// Returns each piece of data that has no current backup off its host, with the reason. No reason means that no run has
/// come by yet.
pub fn single_copies(host: &Host, api: &Api) -> anyhow::Result<Vec<(String, Option<String>)>> {
    let (status, now) = (Status::read(&schedule::backup_series(host)?), api.server_time()?);
    let max_age = SignedDuration::try_from(Settings::read(settings::PATH.as_ref())?.max_age())?;
    let cluster = (status.copy.is_empty() || status.copy_problem.is_some())
        .then(|| ("the cluster's state".to_owned(), status.copy_problem));
    let volumes = backups::protected_volumes(api)?.into_iter().filter_map(|volume| single_copy(volume, now, max_age));
    Ok(cluster.into_iter().chain(volumes).collect())
}

fn single_copy(volume: Protected, now: Timestamp, max_age: SignedDuration) -> Option<(String, Option<String>)> {
    let is_current = volume.status.time.is_some_and(|time| now.duration_since(time).abs() <= max_age);
    let name = match volume.status.time {
        Some(time) => format!("PVC {} (last backup {} ago)", volume.record.claim, backups::format_age(time, now)),
        None => format!("PVC {}", volume.record.claim),
    };
    (volume.was_created && (!is_current || volume.status.problem.is_some())).then_some((name, volume.status.problem))
}
