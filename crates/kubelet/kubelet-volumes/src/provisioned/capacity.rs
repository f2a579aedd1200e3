//! Measures how much space a node has for size-limited volumes, and whether it can enforce their sizes. All functions
//! block.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kubelet_config::settings::Settings;
use local_volumes::backups::NOT_INSTALLED;
use local_volumes::format_bytes;
use local_volumes::limited::FreeCapacity;
use nix::sys::statfs::{self, EXT4_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC, XFS_SUPER_MAGIC};
use podsync::eviction::{Signal, Thresholds};
use podsync::volume_pressure::BytesAndInodes;

use super::deleted;
use crate::disk::Disk;
use crate::mounts::path_error;
use crate::volume::Result;

/// The programs that size-limited volumes need, with their Debian packages.
const REQUIRED_PROGRAMS: [(&str, &str); 3] =
    [("losetup", "mount"), ("mkfs.ext4", "e2fsprogs"), ("resize2fs", "e2fsprogs")];
/// Backups leave a tenth of a disk for applications to grow into, but no more than this.
const MAX_BACKUP_HEADROOM: u64 = 4 << 30;

/// The kubelet's settings that determine the free capacity.
#[derive(Clone)]
pub struct Limits {
    pub root: PathBuf,
    pub eviction: Thresholds,
}

impl Limits {
    pub fn of(settings: &Settings) -> Self {
        Self { root: settings.root_dir.clone(), eviction: settings.eviction.clone() }
    }

    /// Returns the disk of `dir`, its device, and the bytes that must stay free on it: 1% and, if the disk is the
    /// kubelet's, the hard eviction threshold too.
    fn measure(&self, dir: &Path) -> Result<(Disk, u64, u64)> {
        let dir = nearest_existing_dir(dir);
        let disk = Disk::at(dir).ok_or_else(|| format!("{} is not a directory", dir.display()))?;
        let device = dir.metadata().map_err(path_error(dir))?.dev();
        let signals = [Signal::NodefsAvailable, Signal::ImagefsAvailable].into_iter();
        let threshold = signals.map(|signal| self.eviction.hard_threshold(signal, disk.capacity_bytes)).max();
        let threshold = threshold.filter(|_| self.root.metadata().is_ok_and(|root| root.dev() == device)).unwrap_or(0);
        Ok((disk, device, threshold.saturating_add(disk.capacity_bytes / 100)))
    }

    /// Returns the bytes and inodes that `dir` can grow by. Those of deleted volumes count as free.
    pub fn free_space(&self, dir: &Path) -> Result<BytesAndInodes> {
        let (disk, device, reserved) = self.measure(dir)?;
        let [bytes, inodes] = deleted::reclaimable(device);
        Ok([(disk.available_bytes + bytes).saturating_sub(reserved), disk.inodes_free + inodes])
    }

    /// Returns the bytes and inodes that backups may add to the disk of `dir`. They stay clear of the eviction
    /// thresholds, and of the level at which deleted volumes are purged.
    pub fn spare_for_backups(&self, dir: &Path) -> Result<BytesAndInodes> {
        let (disk, _, reserved) = self.measure(dir)?;
        let kept = reserved.saturating_add(MAX_BACKUP_HEADROOM.min(disk.capacity_bytes / 10));
        // A file system without a fixed number of inodes reports none.
        let inodes = if disk.inodes == 0 { u64::MAX } else { disk.inodes_free.saturating_sub(disk.inodes / 10) };
        Ok([disk.available_bytes.saturating_sub(kept), inodes])
    }

    /// Purges deleted volumes so that `dir` can grow by these bytes and inodes. Purges none if that would not be enough.
    pub fn make_room(&self, dir: &Path, [bytes, inodes]: BytesAndInodes) -> Result<()> {
        let ((disk, device, reserved), free) = (self.measure(dir)?, self.free_space(dir)?);
        // A file system without a fixed number of inodes reports none.
        let inodes = if disk.inodes == 0 { 0 } else { inodes };
        if bytes <= free[0] && inodes <= free[1] {
            let bytes = if bytes == 0 { 0 } else { bytes + reserved };
            let shortage =
                |now: Disk| [bytes.saturating_sub(now.available_bytes), inodes.saturating_sub(now.inodes_free)];
            deleted::make_room(device, || Disk::at(nearest_existing_dir(dir)).map_or([0, 0], shortage));
        }
        Ok(())
    }

    pub fn free_capacity(&self, dir: &Path) -> FreeCapacity {
        check_file_system(dir)
            .and_then(|()| self.free_space(dir))
            .map_or_else(FreeCapacity::Problem, |[bytes, _]| FreeCapacity::Bytes(bytes))
    }

    /// Makes room for the image files in `dir` to grow by `bytes`, or fails.
    pub fn ensure_free_space(&self, dir: &Path, bytes: u64) -> Result<()> {
        missing_requirement()
            .map_or_else(|| check_file_system(dir), Err)
            .map_err(|why| format!("cannot enforce volume sizes: {why}"))?;
        deleted::scan(dir);
        self.make_room(dir, [bytes, 0])?;
        let [free, _] = self.free_space(dir)?;
        if free < bytes {
            let [bytes, free] = [bytes, free].map(format_bytes);
            return Err(format!("the volume needs {bytes} more, but {} has room for only {free}", dir.display()));
        }
        Ok(())
    }
}

/// Returns why this node cannot have size-limited volumes at all.
pub fn missing_requirement() -> Option<String> {
    if let Some((program, package)) = REQUIRED_PROGRAMS.into_iter().find(|(program, _)| !is_installed(program)) {
        return Some(format!("{program} is missing; install the package {package}"));
    }
    let control = std::fs::File::options().read(true).write(true).open("/dev/loop-control");
    control.err().map(|error| format!("loop devices are not available (/dev/loop-control: {error})"))
}

/// Fails unless a program that has a package of its name is installed.
pub fn require_program(program: &str) -> Result<()> {
    is_installed(program)
        .then_some(())
        .ok_or_else(|| format!("{program} {NOT_INSTALLED}; install the package {program}"))
}

fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).is_file())
}

/// A copy-on-write file system needs new blocks for every write, so a full disk would break the volume.
fn check_file_system(dir: &Path) -> Result<()> {
    let found = statfs::statfs(nearest_existing_dir(dir)).map_err(|error| path_error(dir)(error.into()))?;
    let is_suitable =
        [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, TMPFS_MAGIC].contains(&found.filesystem_type());
    if is_suitable {
        Ok(())
    } else {
        Err(format!("{} is not on ext4 or XFS, so space cannot be reserved", dir.display()))
    }
}

/// Returns the directory, or the ancestor in which it would be created.
fn nearest_existing_dir(dir: &Path) -> &Path {
    dir.ancestors().find(|it| it.exists()).unwrap_or(dir)
}
