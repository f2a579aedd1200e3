//! Stores the state of [`podsync::volume_pressure`] in files: one that reserves space on each disk with directory
//! volumes, and a marker for each volume whose pods were stopped. Both survive a kubelet restart.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kubelet_common::interrupt::interruptible;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_config::settings::Settings;
use local_volumes::RECORD_COPIES_DIR;
use local_volumes::limited::is_size_limited;
use nix::fcntl::{FallocateFlags, fallocate};
use podsync::eviction::{SignalLevel, Thresholds};
use podsync::volume_pressure::{BytesAndInodes, Filesystem, is_evictable_writer};

use super::deleted;
use crate::directory::run_with_timeout;
use crate::disk::{self, Disk};
use crate::usage_cache;
use crate::volume::Result;

/// Folder in the kubelet's root directory with a file per stopped volume, named after the PV. It holds the request.
const STOPPED_VOLUMES_DIR: &str = "stopped-volumes";
/// Folder with one file per node, because the nodes of a local cluster share their volumes' directory.
const RESERVES_DIR: &str = "volume-reserve";
/// The block count of a file is not exact, so smaller differences are ignored.
const RESERVE_SLACK: u64 = 64 << 10;

/// Measures the file system of a directory, and returns it with its device number. The space of deleted volumes counts as
/// free.
pub async fn filesystem(settings: &Settings, locks: &KeyedMutex, dir: &Path) -> Option<(u64, Filesystem)> {
    let (path, root) = (dir.to_owned(), settings.root_dir.clone());
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let measure = move || Ok(device(&path).zip(Disk::at(&path)).zip(device(&root)));
    let ((device, disk), nodefs) = run_with_timeout(locks, dir, measure).await.ok()??;
    // A file system other than the kubelet's causes no evictions, so volumes may use nearly all of it.
    let thresholds = if device == nodefs { &settings.eviction } else { &Thresholds::default() };
    let [deleted_bytes, deleted_inodes] = deleted::reclaimable(device);
    let bytes = SignalLevel { available: disk.available_bytes + deleted_bytes, capacity: disk.capacity_bytes };
    let inodes = SignalLevel { available: disk.inodes_free + deleted_inodes, capacity: disk.inodes };
    Some((device, Filesystem::new([bytes, inodes], thresholds)))
}

/// Measures a volume, which can take minutes.
pub async fn measure_volume(dir: &Path) -> Option<BytesAndInodes> {
    let dir = dir.to_owned();
    let used = usage_cache::on_detached_thread(move || Some(disk::walk_usage(&dir))).await?;
    Some([used.bytes, used.inodes])
}

/// Records that a volume's pods were stopped, and forgets the volumes for which `exists` is false.
pub fn mark_stopped(root: &Path, name: &str, requested: u64, exists: impl Fn(&str) -> bool) -> io::Result<()> {
    let folder = root.join(STOPPED_VOLUMES_DIR);
    fs::create_dir_all(&folder)?;
    for marker in folder.read_dir()?.flatten().filter(|marker| !exists(&marker.file_name().to_string_lossy())) {
        fs::remove_file(marker.path())?;
    }
    fs::write(folder.join(name), requested.to_string())
}

/// Fails if the pod would go on filling the disk for which the volume's earlier pods were stopped.
pub async fn check_mount(
    settings: &Settings,
    locks: &KeyedMutex,
    pod: &Pod,
    name: &str,
    volume: &PersistentVolume,
) -> Result<()> {
    let (Some(dir), Some(requested)) = (local_volumes::directory(volume), local_volumes::capacity(volume)) else {
        return Ok(());
    };
    if is_size_limited(volume) || !is_evictable_writer(pod, name) {
        return Ok(());
    }
    let Some((_, disk)) = filesystem(settings, locks, dir).await else { return Ok(()) };
    let marker = settings.root_dir.join(STOPPED_VOLUMES_DIR).join(dir.file_name().unwrap_or_default());
    // On a full disk, the marker file may be missing or empty, because there was no room to write it.
    let stopped_at = fs::read_to_string(&marker).ok().map(|text| text.parse().unwrap_or(u64::MAX));
    if !disk.has_recovered()
        && (stopped_at.is_some() || disk.is_nearly_full())
        && let Some(why) =
            interruptible(measure_volume(dir)).await?.and_then(|used| disk.mount_refusal(requested, used, stopped_at))
    {
        return Err(why);
    }
    let _ = fs::remove_file(marker);
    Ok(())
}

/// A preallocated file that reserves space on a file system with volumes. All of its methods block.
#[derive(Clone)]
pub struct Reserve(pub PathBuf);

impl Reserve {
    pub fn in_dir(dir: &Path, node: &str) -> Self {
        Self(dir.join(RESERVES_DIR).join(node))
    }

    /// Prefers the kubelet's directory, which a reset removes. Returns `None` for a volume that is a mount point.
    pub fn of_volume(root: &Path, node: &str, volume: &Path, device: u64) -> Option<Self> {
        let dirs = [root.to_owned(), volume.with_file_name(RECORD_COPIES_DIR)];
        let dir = dirs.iter().find(|dir| dir.metadata().is_ok_and(|found| found.dev() == device))?;
        Some(Self::in_dir(dir, node))
    }

    /// Gives the file the size that `wanted` returns for its current one, and returns the bytes that were released.
    pub fn resize(&self, wanted: impl FnOnce(u64) -> u64) -> io::Result<u64> {
        let current = self.0.metadata().map_or(0, |file| file.blocks() * 512);
        let size = wanted(current);
        if size.abs_diff(current) < RESERVE_SLACK {
            return Ok(0);
        }
        // Parent directories are not created, because the disk may have been unmounted.
        let _ = self.0.parent().map(fs::create_dir);
        let file = File::options().append(true).create(true).open(&self.0)?;
        if size < current {
            // Only a file that gets shorter loses the blocks beyond its end.
            return file.set_len(current).and_then(|()| file.set_len(size)).map(|()| current - size);
        }
        // The file stays empty, so that copies and archives of it take no space.
        fallocate(&file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, i64::try_from(size).map_err(io::Error::other)?)?;
        Ok(0)
    }

    /// Also removes its folder, which fails if another node has a reserve there.
    pub fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.0).and_then(|()| self.0.parent().map_or(Ok(()), fs::remove_dir))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn eviction_thresholds_apply_only_to_volumes_on_the_kubelets_disk() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let flags = ["kubelet", "--fail-swap-on=false", "--eviction-hard=nodefs.available<1Ei"];
        let mut settings = Settings::load(&clap::Parser::parse_from(flags)).expect("valid flags");
        for (root, is_low) in [(dir.path(), true), ("/proc".as_ref(), false)] {
            settings.root_dir = root.to_owned();
            let (_, disk) = filesystem(&settings, &KeyedMutex::default(), dir.path()).await.expect("a disk");
            assert_eq!(disk.is_low(), is_low, "{}", root.display());
        }
    }

    #[test]
    fn a_reserve_grows_and_shrinks_and_leaves_nothing_behind() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let device = root.path().metadata().expect("present").dev();
        assert!(Reserve::of_volume(root.path(), "n", &root.path().join("pvc-1"), device + 1).is_none());
        let reserve = Reserve::of_volume(root.path(), "n", "/absent/pvc-1".as_ref(), device).expect("on this disk");
        for (mebibytes, released) in [(8, 0), (3, 5), (6, 0), (6, 0)] {
            assert_eq!(reserve.resize(|_| mebibytes << 20).expect("a healthy disk") >> 20, released);
            assert_eq!(reserve.0.metadata().expect("present").blocks() >> 11, mebibytes);
        }
        reserve.remove().expect("removable");
        assert_eq!(root.path().read_dir().expect("readable").count(), 0);
    }
}
