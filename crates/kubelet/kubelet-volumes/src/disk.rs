//! Measures the usage of file systems and directories. All functions block.

use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt as _};
use std::path::Path;
use std::rc::Rc;

use jiff::Timestamp;
use kubelet_devices::plugins::wire::csi::VolumeUsage;
use kubelet_devices::plugins::wire::csi::volume_usage::Unit;
use serde::Serialize;

use crate::mounts::MountPoints;

const LONG_PATH_BYTES: usize = 1_024;

/// `FsStats` of the summary API. The used bytes and inodes may be those of one directory; the rest is of the whole file
/// system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Disk {
    pub time: Timestamp,
    pub available_bytes: u64,
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub inodes_free: u64,
    pub inodes: u64,
    pub inodes_used: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DirectoryUsage {
    pub bytes: u64,
    pub inodes: u64,
}

impl Disk {
    pub fn at(dir: &Path) -> Option<Disk> {
        let stat = nix::sys::statvfs::statvfs(dir).ok().filter(|_| dir.is_dir())?;
        let size = stat.fragment_size();
        Some(Disk {
            time: Timestamp::now(),
            available_bytes: stat.blocks_available() * size,
            capacity_bytes: stat.blocks() * size,
            used_bytes: stat.blocks().saturating_sub(stat.blocks_free()) * size,
            inodes_free: stat.files_free(),
            inodes: stat.files(),
            inodes_used: stat.files().saturating_sub(stat.files_free()),
        })
    }

    /// Measures a directory that shares its file system with others.
    pub(crate) fn measure_directory(dir: &Path) -> Option<Disk> {
        let mounts = MountPoints::recent();
        if mounts.is_foreign(dir) { None } else { Some(Disk::at(dir)?.with_usage(walk(dir, &mounts))) }
    }

    /// Converts the usage that a CSI driver reports. Returns `None` if that is empty.
    pub fn from_csi_usage(usage: &[VolumeUsage]) -> Option<Disk> {
        let figures = |unit| {
            let entry = usage.iter().find(|entry| entry.unit() == unit).copied().unwrap_or_default();
            [entry.available, entry.total, entry.used].map(|figure| u64::try_from(figure).unwrap_or(0))
        };
        let [available_bytes, capacity_bytes, used_bytes] = figures(Unit::Bytes);
        let ([inodes_free, inodes, inodes_used], time) = (figures(Unit::Inodes), Timestamp::now());
        let disk = Disk { time, available_bytes, capacity_bytes, used_bytes, inodes_free, inodes, inodes_used };
        (!usage.is_empty()).then_some(disk)
    }

    #[must_use]
    pub fn with_usage(self, used: DirectoryUsage) -> Disk {
        Disk { used_bytes: used.bytes, inodes_used: used.inodes, ..self }
    }

    /// Sets the used bytes and inodes to the sum of `parts`.
    #[must_use]
    pub fn with_total_usage<'a>(self, parts: impl Iterator<Item = &'a Disk>) -> Disk {
        let add = |sum: DirectoryUsage, part: &Disk| DirectoryUsage {
            bytes: sum.bytes + part.used_bytes,
            inodes: sum.inodes + part.inodes_used,
        };
        self.with_usage(parts.fold(DirectoryUsage::default(), add))
    }
}

/// Returns the usage of the files below a directory, excluding other file systems that are mounted there.
pub fn usage_below(dir: &Path) -> DirectoryUsage {
    let mounts = MountPoints::read();
    if mounts.is_foreign(dir) { DirectoryUsage::default() } else { walk(dir, &mounts) }
}

/// Like [`usage_below`], even if the directory is a mount point.
pub(crate) fn walk_usage(dir: &Path) -> DirectoryUsage {
    walk(dir, &MountPoints::read())
}

/// Mount points are skipped without a `stat`, because their server may be unreachable.
fn walk(dir: &Path, mounted: &MountPoints) -> DirectoryUsage {
    let mut used = DirectoryUsage::default();
    let Ok(dir) = dir.canonicalize() else { return used };
    let Ok(top) = std::fs::symlink_metadata(&dir) else { return used };
    let (mut open, mut linked) = (vec![(dir, None)], std::collections::HashSet::new());
    while let Some((mut dir, mut anchor)) = open.pop() {
        // A pod can nest directories beyond the 4 KiB path limit, so deep ones are reached through a descriptor.
        if let Some(Ok(opened)) = (dir.as_os_str().len() > LONG_PATH_BYTES).then(|| open_directory(&dir)) {
            (dir, anchor) = (format!("/proc/self/fd/{}", opened.as_raw_fd()).into(), Some(Rc::new(opened)));
        }
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| !mounted.contains(&entry.path())) {
            // On overlayfs, only directories have the device number of the mount.
            let is_here = |found: &std::fs::Metadata| !found.is_dir() || found.dev() == top.dev();
            let Some(found) = entry.metadata().ok().filter(is_here) else { continue };
            if found.is_file() && found.nlink() > 1 && !linked.insert(found.ino()) {
                continue;
            }
            used = DirectoryUsage { bytes: used.bytes + found.blocks() * 512, inodes: used.inodes + 1 };
            open.extend(found.is_dir().then(|| (entry.path(), anchor.clone())));
        }
    }
    used
}

fn open_directory(path: &Path) -> std::io::Result<std::fs::File> {
    std::fs::File::options().read(true).custom_flags(nix::libc::O_DIRECTORY | nix::libc::O_NOFOLLOW).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_counted_with_those_below() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir(dir.path().join("a")).expect("writable");
        std::fs::write(dir.path().join("a/file"), vec![1; 100_000]).expect("writable");
        std::fs::hard_link(dir.path().join("a/file"), dir.path().join("again")).expect("writable");
        let disk = Disk::measure_directory(dir.path()).expect("it is there");
        assert!((100_000..1_000_000).contains(&disk.used_bytes) && disk.inodes_used == 2, "{disk:?}");
        assert!(disk.available_bytes < disk.capacity_bytes, "{disk:?}");
        assert_eq!(usage_below(&dir.path().join("missing")), DirectoryUsage::default());
        assert_eq!(Disk::at(Path::new("/dev/null")), None, "a device has no file system of its own");
    }

    #[test]
    fn files_beyond_the_path_limit_are_counted() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (top, above) = (dir.path().join("top"), dir.path().join("above"));
        std::fs::write(&top, vec![1; 1 << 20]).expect("writable");
        for _ in 0..20 {
            let wrapped = std::fs::create_dir(&above).and_then(|()| std::fs::rename(&top, above.join("d".repeat(255))));
            wrapped.and_then(|()| std::fs::rename(&above, &top)).expect("writable");
        }
        assert!(usage_below(dir.path()).bytes >= 1 << 20);
    }
}
