//! Mounts a volume for a program that runs as root and reads or writes what pods control.

use std::path::{Path, PathBuf};

use local_volumes::Record;
use nix::mount::MsFlags;

use crate::mounts::{mounts_below, path_error};
use crate::provisioned::image_file::MountedImage;
use crate::provisioned::work_dir::WorkDir;
use crate::volume::Result;

/// Kernels before 5.10 ignore this flag.
const NO_SYMLINKS: MsFlags = MsFlags::from_bits_retain(256);

/// A volume that is bind-mounted at `data` in a private directory. Symlinks and devices in it cannot be opened.
pub struct PrivateMount(WorkDir);

impl PrivateMount {
    pub fn new(root: &Path, record: &Record, is_writable: bool) -> Result<Self> {
        let (dir, path) = (WorkDir::new(root)?, &record.path);
        if let Some(mount) =
            mounts_below(path).map_err(path_error(path))?.iter().find(|it| it.file_name() != path.file_name())
        {
            return Err(format!("the volume contains the mount {}; unmount it first", mount.display()));
        }
        let image = record.is_limited.then(|| MountedImage::new(root, path)).transpose()?;
        let (source, target) = (image.as_ref().map_or(path.clone(), MountedImage::data_dir), dir.subdirectory("data")?);
        let mut flags = MsFlags::MS_REMOUNT | MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC | NO_SYMLINKS;
        flags.set(MsFlags::MS_RDONLY, !is_writable);
        for flags in [MsFlags::empty(), flags] {
            nix::mount::mount(Some(&source), &target, None::<&str>, MsFlags::MS_BIND | flags, None::<&str>)
                .map_err(|error| format!("failed to bind mount {}: {error}", path.display()))?;
        }
        Ok(Self(dir))
    }

    /// Returns the private directory, which may hold other temporary files.
    pub fn work_dir(&self) -> &Path {
        self.0.path()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.0.path().join("data")
    }

    pub fn sync(&self) -> Result<()> {
        let top = std::fs::File::open(self.data_dir()).map_err(path_error(&self.data_dir()))?;
        nix::unistd::syncfs(top).map_err(|error| format!("failed to write the volume to disk: {error}"))
    }
}

/// Fails if the kernel follows symlinks in a [`PrivateMount`], so that a pod could redirect a reader to the host's files.
pub fn check_symlinks_are_blocked(root: &Path) -> Result<()> {
    let dir = WorkDir::new(root)?;
    let source = dir.subdirectory("source")?;
    std::os::unix::fs::symlink(".", source.join("link")).map_err(path_error(&source))?;
    match PrivateMount::new(root, &Record::from_path(source), false)?.data_dir().join("link").exists() {
        true => Err("volume backups need Linux 5.10 or later".to_owned()),
        false => Ok(()),
    }
}
