//! Private directories for temporary mounts and files. They are named after the kubelet process, so that its successor
//! can remove them.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use local_volumes::Record;
use local_volumes::backups::STAGING_DIR;

use crate::mounts::{path_error, remove_pod_dir};
use crate::volume::Result;

/// The folder in the kubelet's root directory.
const FOLDER: &str = "local-volume-work";
static PREFIX: LazyLock<String> = LazyLock::new(|| format!("{}-", jiff::Timestamp::now().as_nanosecond()));
static COUNT: AtomicU64 = AtomicU64::new(0);

/// A directory that is unmounted and removed when it is dropped, which blocks.
pub struct WorkDir(PathBuf);

impl WorkDir {
    pub fn new(root: &Path) -> Result<Self> {
        let path = path(root, &COUNT.fetch_add(1, Ordering::Relaxed).to_string())?;
        std::fs::create_dir(&path).map_err(path_error(&path))?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn subdirectory(&self, name: &str) -> Result<PathBuf> {
        let path = self.0.join(name);
        std::fs::create_dir(&path).map_err(path_error(&path))?;
        Ok(path)
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        remove(&self.0);
    }
}

/// Returns the path for a file that may stay until the kubelet restarts.
pub fn path(root: &Path, name: &str) -> Result<PathBuf> {
    let folder = root.join(FOLDER);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder).map_err(path_error(&folder))?;
    Ok(folder.join(format!("{}{name}", *PREFIX)))
}

/// Creates a directory on the disk of a volume. The caller removes it.
pub fn create_beside(volume: &Record) -> Result<PathBuf> {
    let name = format!("{}{}", *PREFIX, COUNT.fetch_add(1, Ordering::Relaxed));
    // The nodes of a local cluster share the volumes' directory.
    let folder = volume.path.with_file_name(STAGING_DIR);
    let path = folder.join(&volume.node).join(name);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(path_error(&path))?;
    // In a shared directory, another user could have created the folder.
    if !folder.symlink_metadata().is_ok_and(|found| found.uid() == nix::unistd::geteuid().as_raw()) {
        return Err(format!("{} belongs to another user", folder.display()));
    }
    Ok(path)
}

/// Returns a new path for a temporary file on the disk of `dir`, and removes those of earlier kubelet processes.
pub fn temp_file_in(dir: &Path) -> Result<PathBuf> {
    remove_stale(dir);
    path(dir, &COUNT.fetch_add(1, Ordering::Relaxed).to_string())
}

/// Removes what earlier kubelet processes left in their root directory.
pub fn remove_stale(root: &Path) {
    remove_stale_in(&root.join(FOLDER));
}

/// Removes what earlier kubelet processes left beside the volumes in `parent`.
pub fn remove_stale_beside(parent: &Path, node: &str) {
    let folder = parent.join(STAGING_DIR);
    if folder.symlink_metadata().is_ok_and(|found| found.uid() == nix::unistd::geteuid().as_raw()) {
        remove_stale_in(&folder.join(node));
    }
}

fn remove_stale_in(folder: &Path) {
    let entries = folder.read_dir().into_iter().flatten().flatten();
    entries.filter(|it| !it.file_name().to_string_lossy().starts_with(&*PREFIX)).for_each(|it| remove(&it.path()));
}

fn remove(path: &Path) {
    if let Err(error) = remove_pod_dir(path) {
        tracing::warn!(%error, path = %path.display(), "failed to remove a temporary directory of a volume");
    }
}
