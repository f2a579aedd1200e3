//! The backups that leave their host: their key, and which data has no second copy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use backup_storage::key::BackupKey;
use backup_storage::s3::Folder;
use backup_storage::settings::{self, Settings};
use host_setup::files::{self, PRIVATE};
use host_setup::rest::Api;
use host_setup::system::in_parallel;
use host_volumes::backups::{self, Config, KubeletCredentials, Protected};
use jiff::SignedDuration;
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
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

fn key() -> anyhow::Result<BackupKey> {
    BackupKey::derive(&files::text(paths::etc(CLUSTER_IDENTITY_FILE))?)
}

pub fn config(settings: &Settings) -> anyhow::Result<Config> {
    let read = |name: &str| files::text(paths::etc(&format!("pki/{name}")));
    let [certificate, client_key] =
        ["crt", "key"].map(|end| read(&format!("apiserver-kubelet-client.{end}")).unwrap_or_default());
    let kubelet_credentials = KubeletCredentials { ca: read("ca.crt")?, certificate, key: client_key };
    Ok(Config {
        kubelet_credentials,
        key: key()?,
        s3: settings.s3.as_ref().map(Folder::new).transpose()?.map(Arc::new),
    })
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
    let (series, key, now) = (schedule::backup_series(host)?, key()?, api.server_time()?);
    let max_age = SignedDuration::try_from(Settings::read(settings::PATH.as_ref())?.max_age())?;
    let (status, volumes) = (Status::read(&series), backups::protected_volumes(api)?);
    // A node that stores backups may have been lost or reinstalled since.
    let locations = volumes.iter().map(|volume| &volume.status.location).chain([&status.copy]);
    let nodes = BTreeSet::from_iter(locations.filter_map(|location| location.strip_prefix("node ")));
    let list = |node| (node, backups::stored_on_node(&api.with_timeout(LIST_TIMEOUT), &key, node).ok());
    let stored = BTreeMap::from_iter(in_parallel(nodes, list));
    let loss = |location: &str, name: &str| match stored.get(location.strip_prefix("node ")?)? {
        None => Some(format!("its backups are on {location}, which is gone or does not answer")),
        Some(names) => {
            (!names.iter().any(|it| it.starts_with(name))).then(|| format!("{location} has lost its backups"))
        }
    };
    let problem = status.copy_problem.clone().or_else(|| loss(&status.copy, series.prefix()));
    let cluster = (status.copy.is_empty() || problem.is_some()).then(|| ("the cluster's state".to_owned(), problem));
    let describe = |Protected { record, status, was_created }: &Protected| {
        let problem = status.problem.clone().or_else(|| loss(&status.location, record.name()));
        let is_current = status.time.is_some_and(|time| now.duration_since(time).abs() <= max_age);
        let age = status.time.map(|time| format!(" (last backup {} ago)", backups::format_age(time, now)));
        (*was_created && (!is_current || problem.is_some()))
            .then(|| (format!("PVC {}{}", record.claim, age.unwrap_or_default()), problem))
    };
    Ok(cluster.into_iter().chain(volumes.iter().filter_map(describe)).collect())
}
