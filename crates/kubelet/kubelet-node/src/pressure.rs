//! Measures the eviction signals: available memory, disk space, inodes and PIDs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cri::v1::ImageFsInfoRequest;
use daemon::clock::steady_now;
use kubelet_common::dependencies;
use kubelet_common::deps::{HasCri, HasPressure, HasSettings};
use kubelet_common::machine;
use kubelet_config::settings::Settings;
use kubelet_runtime::cgroups::HasCgroups;
use podsync::eviction::{CrossedThreshold, Pressure, Signal, SignalLevel};

dependencies! {
    /// Dependencies of node pressure detection.
    pub trait PressureDeps: HasCgroups + HasCri + HasPressure + HasSettings {}
}

/// Observes the signals. Returns the node's pressure conditions, and the thresholds that require evictions.
pub(crate) async fn observe(deps: &dyn PressureDeps) -> (Vec<Pressure>, Vec<CrossedThreshold>) {
    let levels = measure_signals(deps).await;
    let transition = deps.settings().config.eviction_pressure_transition_period;
    deps.pressure().lock().observe(&deps.settings().eviction, &levels, transition, steady_now())
}

/// The kinds of data on the filesystem that an eviction signal measures (KEP-4191).
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskConsumers {
    /// Local volumes and container logs.
    pub volumes: bool,
    /// The writable layers of containers.
    pub layers: bool,
    pub images: bool,
}

impl DiskConsumers {
    pub async fn find(settings: &Settings, cri: &cri::Client, signal: Signal) -> Self {
        let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let is_disk = matches!(signal.resource(), "ephemeral-storage" | "inodes");
        let reported =
            if is_disk { cri.image_fs_info(Default::default()).await.unwrap_or_default() } else { Default::default() };
        let [images, layers] = reported.primary().map(|usage| device(usage?.fs_id.as_ref()?.mountpoint.as_ref()));
        Self::on_devices(signal, device(&settings.root_dir), layers, images)
    }

    /// Decides by the device number of each filesystem. One whose device is unknown counts as being on nodefs.
    fn on_devices(signal: Signal, node: Option<u64>, layers: Option<u64>, images: Option<u64>) -> Self {
        let (layers, images) = (layers.or(node), images.or(node));
        let full = if matches!(signal, Signal::ImagefsAvailable | Signal::ImagefsInodesFree) { images } else { node };
        Self { volumes: node == full, layers: layers == full, images: images == full }
    }
}

async fn measure_signals(deps: &dyn PressureDeps) -> BTreeMap<Signal, SignalLevel> {
    let mut levels = BTreeMap::new();
    levels.extend(memory().map(|level| (Signal::MemoryAvailable, level)));
    levels.extend(pids().map(|level| (Signal::PidAvailable, level)));
    if deps.settings().config.enforces_allocatable() {
        levels.insert(Signal::AllocatableMemoryAvailable, deps.cgroups().available_memory());
    }
    levels.extend(disk_levels(&deps.settings().root_dir, Signal::NodefsAvailable, Signal::NodefsInodesFree));
    if let Some(path) = image_filesystem_path(deps.cri()).await {
        levels.extend(disk_levels(&path, Signal::ImagefsAvailable, Signal::ImagefsInodesFree));
    }
    levels
}

async fn image_filesystem_path(cri: &cri::Client) -> Option<PathBuf> {
    let info = cri.image_fs_info(ImageFsInfoRequest {}).await.ok()?;
    Some(info.image_filesystems.first()?.fs_id.as_ref()?.mountpoint.clone().into())
}

/// Returns the available bytes and capacity of the image filesystem.
pub(crate) async fn image_filesystem_level(cri: &cri::Client) -> Option<SignalLevel> {
    let levels = disk_levels(&image_filesystem_path(cri).await?, Signal::ImagefsAvailable, Signal::ImagefsInodesFree);
    levels.first().map(|(_, level)| *level)
}

pub fn memory() -> Option<SignalLevel> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let kib = |name: &str| -> Option<u64> {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().strip_suffix(" kB")?.trim().parse().ok()
    };
    Some(SignalLevel { available: kib("MemAvailable:")? * 1024, capacity: kib("MemTotal:")? * 1024 })
}

pub fn pids() -> Option<SignalLevel> {
    let max = machine::max_tasks(machine::sysctl)?.unsigned_abs();
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    let threads: u64 = load.split(' ').nth(3)?.split_once('/')?.1.parse().ok()?;
    Some(SignalLevel { available: max.saturating_sub(threads), capacity: max })
}

/// Measures a file system. Omits inodes if it has no fixed number of them, and both signals if it cannot be read.
/// The space of deleted volumes counts as available, because they are purged as it is needed.
fn disk_levels(path: &Path, bytes: Signal, inodes: Signal) -> Vec<(Signal, SignalLevel)> {
    let Ok(stat) = nix::sys::statvfs::statvfs(path) else { return Vec::new() };
    let size = stat.fragment_size();
    let deleted = path.metadata().map_or([0, 0], |found| kubelet_volumes::space_of_deleted_volumes(found.dev()));
    let available = stat.blocks_available() * size + deleted[0];
    let mut levels = vec![(bytes, SignalLevel { available, capacity: stat.blocks() * size })];
    if stat.files() > 0 {
        levels.push((inodes, SignalLevel { available: stat.files_free() + deleted[1], capacity: stat.files() }));
    }
    levels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_can_be_measured() {
        let sound = |level: SignalLevel| level.available > 0 && level.available <= level.capacity;
        assert!(memory().is_some_and(sound) && pids().is_some_and(sound));
        let disk = disk_levels(Path::new("/"), Signal::NodefsAvailable, Signal::NodefsInodesFree);
        assert!(!disk.is_empty() && disk.iter().all(|(_, level)| sound(*level)), "{disk:?}");
        assert_eq!(
            super::disk_levels(Path::new("/no/such/dir"), Signal::NodefsAvailable, Signal::NodefsInodesFree),
            []
        );
    }

    #[test]
    fn the_smaller_of_pid_max_and_threads_max_applies() {
        assert_eq!(
            machine::max_tasks(|key| Some(if key == "kernel/pid_max" { 1 << 22 } else { 60_000 })),
            Some(60_000)
        );
    }

    #[test]
    fn only_data_on_the_full_filesystem_is_reclaimed() {
        for (layers, images, nodefs, imagefs) in [
            (None, None, [true; 3], [true; 3]),
            (Some(1), Some(1), [true; 3], [true; 3]),
            (Some(2), Some(2), [true, false, false], [false, true, true]),
            (Some(1), Some(2), [true, true, false], [false, false, true]),
        ] {
            for (signal, expected) in [(Signal::NodefsAvailable, nodefs), (Signal::ImagefsInodesFree, imagefs)] {
                let found = DiskConsumers::on_devices(signal, Some(1), layers, images);
                assert_eq!([found.volumes, found.layers, found.images], expected, "{signal:?} {layers:?} {images:?}");
            }
        }
    }
}
