//! The versions in a kubeadm release's files, and those that the systemd units run with.
//!
//! A move edits the current release in place, so `kubeadm upgrade rollback` still leads to the previous package. A
//! release that becomes current is first given the host's versions. The edits are textual, because it can be one of
//! another build.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use features::Version;
use host_setup::files::{self, PRIVATE};
use host_setup::system;
use serde_json::{Value, json};

use crate::versions::{self, DAEMONS, FLAG, Versions};

const CURRENT_RELEASE_DIR: &str = "/opt/coxswain/current";
/// This file marks an unfinished version switch. It is removed once all daemons have restarted.
const SWITCH_MARKER_FILE: &str = "/opt/coxswain/current/switching";
const HOST_RECORD_FILE: &str = "host.json";
/// The last field of `host.json`. It is absent at 1.36, because earlier releases refuse unknown fields.
const VERSIONS_FIELD: &str = "kubernetesVersions";
const ARGUMENTS_PREFIX: &str = "KUBEADM_ARGS='";

fn read_host_record(release: &Path) -> anyhow::Result<(Value, Versions)> {
    let path = release.join(HOST_RECORD_FILE);
    let corrupt = || format!("{} is corrupt", path.display());
    let record: Value = serde_json::from_str(&files::text(&path)?).with_context(corrupt)?;
    let versions = record.get(VERSIONS_FIELD).cloned().map(serde_json::from_value).transpose().with_context(corrupt)?;
    Ok((record, versions.unwrap_or_default()))
}

/// Replaces kubeadm's flag, which is the first argument, in a unit's `EnvironmentFile`.
fn with_flag(environment: &str, argument: Option<String>) -> String {
    let Some((head, arguments)) = environment.rsplit_once(ARGUMENTS_PREFIX) else { return environment.to_owned() };
    let rest = arguments.split_once(' ').filter(|(first, _)| first.starts_with(&format!("--{FLAG}=")));
    let argument = argument.map(|argument| argument + " ").unwrap_or_default();
    format!("{head}{ARGUMENTS_PREFIX}{argument}{}", rest.map_or(arguments, |(_, rest)| rest))
}

/// Returns the files that do not have these versions, with their new contents. `host.json` comes first.
fn outdated_files(release: &Path, versions: Versions) -> anyhow::Result<Vec<(PathBuf, String)>> {
    let ((mut record, before), mut all) = (read_host_record(release)?, Vec::new());
    if let Some(fields) = record.as_object_mut().filter(|_| before != versions) {
        fields.remove(VERSIONS_FIELD);
        fields.extend((versions != Versions::default()).then(|| (VERSIONS_FIELD.to_owned(), json!(versions))));
        all.push((release.join(HOST_RECORD_FILE), format!("{record:#}\n")));
    }
    for daemon in DAEMONS {
        let path = release.join(format!("{daemon}.env"));
        let Some(old) = files::read(&path)? else { continue };
        all.extend(Some(with_flag(&old, versions.argument(daemon))).filter(|new| *new != old).map(|new| (path, new)));
    }
    Ok(all)
}

/// Writes the versions into the files of a release, unless it has them.
pub fn write_versions(release: &Path, versions: Versions) -> anyhow::Result<()> {
    outdated_files(release, versions)?.iter().try_for_each(|(path, text)| files::write(path, text, PRIVATE))
}

/// Returns the versions that this host is configured with.
pub fn configured() -> anyhow::Result<Versions> {
    Ok(read_host_record(CURRENT_RELEASE_DIR.as_ref())?.1)
}

/// Returns the host's daemons that accept `--emulated-version`, and are stopped or run at another version.
fn daemons_to_restart(versions: Versions) -> Vec<&'static str> {
    let is_installed = |daemon: &&str| Path::new(CURRENT_RELEASE_DIR).join(format!("{daemon}.env")).exists();
    let version = |daemon| system::arguments(daemon).map(|it| versions::of_arguments(&it).unwrap_or_default());
    DAEMONS
        .into_iter()
        .filter(is_installed)
        .filter(|daemon| version(*daemon) != Some(versions.of_daemon(daemon)))
        .collect()
}

/// Whether a switch to the configured `versions` has not finished.
pub fn is_interrupted(versions: Versions) -> bool {
    Path::new(SWITCH_MARKER_FILE).exists()
        || outdated_files(CURRENT_RELEASE_DIR.as_ref(), versions).is_ok_and(|edits| !edits.is_empty())
}

/// Describes this host's versions. The text equals that of a [`Version`] only if all daemons run at that version.
pub fn host_state() -> String {
    configured().map(|own| format!("{own}{}", if is_interrupted(own) { " (partly)" } else { "" })).unwrap_or_default()
}

/// Configures this host with the versions, and restarts the daemons that do not run with them.
pub fn switch(versions: Versions, restart: impl FnOnce(&[&'static str]) -> anyhow::Result<()>) -> anyhow::Result<()> {
    files::write(SWITCH_MARKER_FILE.as_ref(), "", PRIVATE)?;
    write_versions(CURRENT_RELEASE_DIR.as_ref(), versions)?;
    restart(&daemons_to_restart(versions))?;
    let left = daemons_to_restart(versions).join(", ");
    ensure!(left.is_empty(), "{left} did not take the version: remove --{FLAG} from /etc/default and systemd drop-ins");
    files::remove(SWITCH_MARKER_FILE)
}

/// Fails if an installed release, to which the host is to be rolled back, does not support `version`.
pub(crate) fn check_supported(release: &Path, version: Version) -> anyhow::Result<()> {
    if version == Version::default() {
        return Ok(());
    }
    let path = format!("/run/kubeadm-version-{}.yaml", std::process::id());
    let document = json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration", "kubernetesVersion": format!("v{version}.0"),
    });
    files::write(path.as_ref(), &document.to_string(), PRIVATE)?;
    let outcome = system::run(&release.join("kubeadm").to_string_lossy(), &["config", "validate", "--config", &path]);
    files::remove(path)?;
    // Only an error that names `kubernetesVersion` means that the version is unsupported. Others concern the host.
    ensure!(
        !outcome.is_err_and(|error| error.to_string().contains("kubernetesVersion")),
        "cannot roll back to the previous release, which does not support Kubernetes {version}: first move the cluster \
         back with `kubeadm upgrade apply v{}`",
        Version::default()
    );
    Ok(())
}
