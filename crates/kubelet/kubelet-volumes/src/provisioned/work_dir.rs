//! Private directories for temporary mounts and files. They are named after the kubelet process, so that its successor
//! can remove them.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::mounts::{path_error, remove_pod_dir};
use crate::volume::Result;

/// The folder in the kubelet's root directory.
const FOLDER: &str = "local-volume-work";
static PREFIX: LazyLock<String> = LazyLock::new(|| format!("{}-", jiff::Timestamp::now().as_nanosecond()));

/// A directory that is unmounted and removed when it is dropped, which blocks.
pub struct WorkDir(PathBuf);

impl WorkDir {
    pub fn new(root: &Path) -> Result<Self> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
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

/// Removes what earlier kubelet processes left.
pub fn remove_stale(root: &Path) {
    let entries = root.join(FOLDER).read_dir().into_iter().flatten().flatten();
    entries.filter(|it| !it.file_name().to_string_lossy().starts_with(&*PREFIX)).for_each(|it| remove(&it.path()));
}

fn remove(path: &Path) {
    if let Err(error) = remove_pod_dir(path) {
        tracing::warn!(%error, path = %path.display(), "failed to remove a temporary directory of a volume");
    }
}
