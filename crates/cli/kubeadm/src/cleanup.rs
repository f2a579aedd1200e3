//! The limits of what `reset` deletes.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::bail;
use host_setup::{files, system};

use crate::backup;
use crate::config::{Host, Servers};
use crate::paths::{self, ETC};

/// Deleted with all their contents. Releases come last, so that an interrupted reset still finds the host's configuration.
pub const DELETED_DIRS: [&str; 5] =
    [paths::KUBELET, paths::STORE, paths::SCHEDULER_DECISIONS, paths::CONTROLLER_MANAGER, paths::RELEASES];
/// Entries of `/etc/kubernetes` that are deleted, besides the kubeconfigs.
const DELETED_CONFIG_FILES: [&str; 9] = [
    "manifests",
    "pki",
    "tmp",
    paths::ENCRYPTION,
    paths::STORE_MEMBERS,
    paths::RESTORE_MARKER,
    "cluster.json",
    paths::FENCED_MARKER,
    paths::STORE_DOWNTIMES,
];
/// Directories that outlive a reset.
const PRESERVED_DIRS: [&str; 3] = ["/var/lib/coxswain-volumes", paths::SNAPSHOTS, paths::BACKUPS];

/// Deletes kubeadm's files in `/etc/kubernetes`, and the directory unless the administrator has files in it.
/// If it is a symlink, deletes those files and the link, but no directory behind it.
pub fn remove_configuration() -> anyhow::Result<()> {
    let is_link = Path::new(ETC).is_symlink();
    let kubeconfigs = Host { is_control_plane: true, ..Host::default() }.wanted(&Servers::new()).kubeconfigs;
    let names =
        kubeconfigs.iter().map(|one| one.file.as_str()).chain(DELETED_CONFIG_FILES).chain(paths::DEFERRED_WRITES);
    let ours = Vec::from_iter(names.map(paths::etc));
    if !is_link {
        system::unmount_below(ETC.as_ref())?;
    }
    for entry in fs::read_dir(ETC).into_iter().flatten() {
        let path = entry?.path();
        let is_ours = ours.contains(&files::target_of_temp_file(&path).unwrap_or_else(|| path.clone()));
        if is_ours && !(is_link && path.is_dir()) {
            files::remove(path)?;
        }
    }
    if is_link || files::is_empty(ETC) { files::remove(ETC) } else { Ok(()) }
}

/// Fails if a directory that `reset` deletes holds a backup, or is where a link or bind mount keeps volumes or backups.
pub fn check() -> anyhow::Result<()> {
    let kept = Vec::from_iter(PRESERVED_DIRS.iter().filter_map(|path| fs::metadata(path).ok()));
    let roots = DELETED_DIRS.into_iter().chain(DELETED_CONFIG_FILES).map(paths::etc).filter(|root| !root.is_symlink());
    for root in roots.filter_map(|root| root.canonicalize().ok()) {
        // Mounts are detached, not deleted, and the files of pods go with the pods.
        let mut skipped = system::mounts_below(&root)?;
        skipped.push(root.join("pods"));
        if let Some(path) = find_preserved_path(&root, &kept, &skipped) {
            bail!(
                "{} holds volumes or a backup, and reset would delete it: move it out of {}, or delete it with \
                 --skip-phases preflight",
                path.display(),
                root.display()
            );
        }
    }
    Ok(())
}

fn find_preserved_path(path: &Path, kept: &[fs::Metadata], skipped: &[PathBuf]) -> Option<PathBuf> {
    if skipped.iter().any(|other| other == path) {
        return None;
    }
    let found = path.symlink_metadata().ok()?;
    let is_kept = kept.iter().any(|other| (other.dev(), other.ino()) == (found.dev(), found.ino()));
    if is_kept || (found.is_file() && backup::is_archive(path)) {
        return Some(path.to_owned());
    }
    let entries = found.is_dir().then(|| fs::read_dir(path))?.ok()?;
    entries.flatten().find_map(|entry| find_preserved_path(&entry.path(), kept, skipped))
}
