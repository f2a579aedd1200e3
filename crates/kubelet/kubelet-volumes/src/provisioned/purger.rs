//! Purges deleted volumes when their time is up, and before their disk gets short of space. It needs no API server,
//! which a full disk may have stopped.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::recorder::Type;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kubelet_common::blocking;
use kubelet_common::events::Events;
use kubelet_config::settings::Settings;
use podsync::eviction::Thresholds;
use podsync::volume_pressure::{BytesAndInodes, DiskRoles, purge_watermarks};
use tokio::time::{Instant, sleep, timeout};

use super::deleted;
use super::records::{LOCKS, Records};
use crate::directory::run_with_timeout;
use crate::disk::Disk;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest and the longest interval at which free space is read. In between, it is the time in which a writer of
/// [`FAST_WRITER_BYTES_PER_SECOND`] would use up what the disk has to spare.
const CHECK_INTERVALS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];
const FAST_WRITER_BYTES_PER_SECOND: u64 = 2 << 30;
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds the deleted volumes. Call it before measuring disk pressure, for which their space counts as free.
pub async fn find_deleted_volumes(settings: &Settings) {
    let scans = Records(settings.root_dir.clone()).volume_directories().into_iter().map(|dir| async move {
        let own = dir.clone();
        let scan = move || {
            deleted::scan(&own);
            Ok(())
        };
        // The measurement of the free capacity scans again.
        let _ = run_with_timeout(&LOCKS, &dir, scan).await;
    });
    futures::future::join_all(scans).await;
}

/// Runs until it is dropped. Each directory is watched on its own, so that a slow disk does not delay another.
pub async fn purge_deleted_volumes(settings: &Settings, cri: &cri::Client, events: &Events) {
    let (mut watched, mut watches) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        for message in std::mem::take(&mut *deleted::PURGED_EARLY.lock()) {
            events.record_for_node(&settings.node_name, Type::Normal, "DeletedVolumePurged", &message);
        }
        for directory in deleted::directories() {
            if watched.insert(directory.clone()) {
                watches.push(Box::pin(watch(settings, cri, directory)));
            }
        }
        tokio::select! {
            () = deleted::CHANGED.notified() => {}
            Some(directory) = watches.next() => drop(watched.remove(&directory)),
        }
    }
}

/// Returns its argument when that directory has no deleted volumes left.
async fn watch(settings: &Settings, cri: &cri::Client, directory: (u64, PathBuf)) -> (u64, PathBuf) {
    let (mut next_expiry, mut image_dir) = (Instant::now(), None);
    while deleted::directories().contains(&directory) {
        let is_expiry_due = Instant::now() >= next_expiry;
        if is_expiry_due {
            next_expiry = Instant::now() + EXPIRY_INTERVAL;
            if image_dir.is_none() {
                image_dir = find_image_dir(cri).await;
            }
        }
        let check = Check {
            device: directory.0,
            parent: directory.1.clone(),
            node: settings.node_name.clone(),
            root: settings.root_dir.clone(),
            image_dir: image_dir.clone().unwrap_or_else(|| settings.root_dir.clone()),
            eviction: settings.eviction.clone(),
            image_gc_percent: settings.config.image_gc_high_threshold_percent,
        };
        let spare = blocking::spawn(move || check.run(is_expiry_due)).await.unwrap_or(0);
        let pause = Duration::from_millis(spare / (FAST_WRITER_BYTES_PER_SECOND / 1000));
        sleep(pause.clamp(CHECK_INTERVALS[0], CHECK_INTERVALS[1])).await;
    }
    directory
}

async fn find_image_dir(cri: &cri::Client) -> Option<PathBuf> {
    let info = timeout(RUNTIME_TIMEOUT, cri.image_fs_info(Default::default())).await.ok()?.ok()?;
    Some(info.image_filesystems.first()?.fs_id.as_ref()?.mountpoint.clone().into())
}

/// One check of a directory with deleted volumes. Its methods block.
struct Check {
    device: u64,
    parent: PathBuf,
    node: String,
    root: PathBuf,
    image_dir: PathBuf,
    eviction: Thresholds,
    image_gc_percent: u8,
}

impl Check {
    /// Returns the bytes that can be written until the next volume has to be purged.
    fn run(&self, is_expiry_due: bool) -> u64 {
        if is_expiry_due && let Err(error) = deleted::expire(&self.root, &self.parent, &self.node) {
            tracing::warn!(%error, path = %self.parent.display(), "failed to update the ages of deleted volumes");
        }
        let shortage = |[free, wanted]: [BytesAndInodes; 2]| [0, 1].map(|kind| wanted[kind].saturating_sub(free[kind]));
        deleted::make_room(self.device, || self.free_and_wanted().map_or([0, 0], shortage));
        self.free_and_wanted().map_or(u64::MAX, |[free, wanted]| free[0].saturating_sub(wanted[0]))
    }

    /// Returns `None` if the disk has been unmounted.
    fn free_and_wanted(&self) -> Option<[BytesAndInodes; 2]> {
        let is_here = |path: &Path| path.metadata().is_ok_and(|found| found.dev() == self.device);
        let disk = Disk::at(&self.parent).filter(|_| is_here(&self.parent))?;
        let roles = DiskRoles { is_nodefs: is_here(&self.root), is_imagefs: is_here(&self.image_dir) };
        let wanted = purge_watermarks([disk.capacity_bytes, disk.inodes], roles, &self.eviction, self.image_gc_percent);
        Some([[disk.available_bytes, disk.inodes_free], wanted])
    }
}
