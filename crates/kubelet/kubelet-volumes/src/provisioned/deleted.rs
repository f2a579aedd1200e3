//! Keeps and purges deleted volumes, and knows how much space they hold on each disk. `local_volumes::deleted_dir`
//! describes their files. Functions block, unless they say that they read only memory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kubelet_common::metrics;
use local_volumes::deleted::{Deletion, count_to_purge};
use local_volumes::deleted_dir::{self, Entry, Folder, State};
use local_volumes::{Record, format_bytes};
use parking_lot::Mutex;
use podsync::volume_pressure::BytesAndInodes;
use tokio::sync::Notify;

use crate::disk;
use crate::mounts::{mounts_below, remove_tree};

/// Some file systems report freed space late. Without this wait, the next check would purge more than is needed.
const FREED_SPACE_TIMEOUT: Duration = Duration::from_secs(2);
const FREED_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The directories that have deleted volumes, by device and inode. Their folders are locked in this order.
static DIRECTORIES: Mutex<BTreeMap<(u64, u64), Directory>> = Mutex::new(BTreeMap::new());
/// The entries that could not be purged. Their space does not count as free.
static FAILED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
/// The messages of the Events that are due for volumes that were purged early.
pub static PURGED_EARLY: Mutex<Vec<String>> = Mutex::new(Vec::new());
/// Notified when a directory gets its first deleted volume, or [`PURGED_EARLY`] a message.
pub static CHANGED: Notify = Notify::const_new();

struct Directory {
    path: PathBuf,
    reclaimable: BytesAndInodes,
    /// The deletions of the volumes that can be brought back.
    kept: Vec<Deletion>,
}

/// Reads which deleted volumes a directory has now.
pub fn scan(parent: &Path) {
    let entries = deleted_dir::entries(parent).unwrap_or_default();
    let found = (!entries.is_empty()).then(|| parent.metadata().ok()).flatten();
    let sizes = Vec::from_iter(entries.iter().filter(|entry| is_reclaimable(entry)).map(Entry::deletion));
    let reclaimable = [sizes.iter().map(|it| it.bytes).sum(), sizes.iter().map(|it| it.inodes).sum()];
    let kept = entries.iter().filter(|entry| entry.state == State::Kept).map(Entry::deletion).collect();
    let mut all = DIRECTORIES.lock();
    let was_known = all.extract_if(.., |_, directory| directory.path == parent).count() > 0;
    if let Some(found) = found {
        all.insert((found.dev(), found.ino()), Directory { path: parent.to_owned(), reclaimable, kept });
        if !was_known {
            CHANGED.notify_one();
        }
    }
    let kept = || all.values().flat_map(|directory| &directory.kept);
    metrics::set_deleted_local_volumes(kept().count(), kept().map(|it| it.bytes).sum());
}

fn is_reclaimable(entry: &Entry) -> bool {
    entry.state != State::Empty && !FAILED.lock().contains(&entry.dir)
}

/// Returns the directories that have deleted volumes, each with its device. Reads only memory.
pub fn directories() -> Vec<(u64, PathBuf)> {
    DIRECTORIES.lock().iter().map(|((device, _), directory)| (*device, directory.path.clone())).collect()
}

/// Returns what purging would free on a device. Reads only memory.
pub fn reclaimable(device: u64) -> BytesAndInodes {
    let all = DIRECTORIES.lock();
    [0, 1].map(|kind| all.range((device, 0)..=(device, u64::MAX)).map(|(_, it)| it.reclaimable[kind]).sum())
}

/// Moves a volume among the deleted ones. `root` is the kubelet's root directory.
pub fn keep(root: &Path, record: &Record, retention: Duration) -> io::Result<()> {
    let (parent, top) = (record.path.parent().unwrap_or(&record.path), record.path.symlink_metadata()?);
    // Purging a symlink frees nothing of what it points to.
    let below = if top.is_dir() { disk::walk_usage(&record.path) } else { disk::DirectoryUsage::default() };
    let time = jiff::Timestamp::now();
    let (bytes, inodes) = (below.bytes + top.blocks() * 512, below.inodes + 1);
    let deletion = Some(Deletion { time, bytes, inodes, retention_seconds: retention.as_secs() });
    // `expire` repeats this, in case the kubelet's own disk is full.
    let _ = deleted_dir::add_parent(root, parent);
    let folder = Folder::lock(parent)?;
    if let Some(earlier) = folder.get(record.name()) {
        purge(&folder, &earlier, "a volume of the same name was deleted")?;
    }
    folder.keep(&Record { deletion, ..record.clone() })?;
    scan(parent);
    Ok(())
}

/// Purges the volumes of a directory whose time is up and what earlier attempts have left, and saves the others' ages.
pub fn expire(root: &Path, parent: &Path, node: &str) -> io::Result<()> {
    let folder = Folder::lock(parent)?;
    let (uptime, mut entries) = (deleted_dir::uptime()?, folder.entries()?);
    for entry in entries.extract_if(.., |entry| entry.state != State::Kept || entry.seconds_left(node, uptime) == 0) {
        let _ = purge(&folder, &entry, "its time is up");
    }
    scan(parent);
    folder.save_ages(&entries, node, uptime).and(deleted_dir::add_parent(root, parent))
}

/// Purges the oldest deleted volumes of a device, until they have freed what `shortage` returns.
pub fn make_room(device: u64, shortage: impl Fn() -> BytesAndInodes) {
    if reclaimable(device) == [0, 0] || shortage() == [0, 0] {
        return;
    }
    let parents = Vec::from_iter(directories().into_iter().filter(|it| it.0 == device).map(|(_, parent)| parent));
    let folders = Vec::from_iter(parents.iter().filter_map(|parent| Folder::lock(parent).ok()));
    let mut entries = Vec::new();
    for folder in &folders {
        entries.extend(folder.entries().into_iter().flatten().filter(is_reclaimable).map(|entry| (folder, entry)));
    }
    let uptime = deleted_dir::uptime().unwrap_or_default();
    entries.sort_by_cached_key(|(_, entry)| (entry.state == State::Kept, entry.oldest_first(uptime)));
    // The shortage is measured again, because another kubelet may have made room while it held the locks.
    let count = count_to_purge(entries.iter().map(|(_, entry)| entry.deletion()), shortage());
    for (folder, entry) in &entries[..count] {
        if purge(folder, entry, "its disk needs the room").is_ok() && entry.state == State::Kept {
            let (name, claim, size) = (entry.record.name(), &entry.record.claim, format_bytes(entry.deletion().bytes));
            PURGED_EARLY
                .lock()
                .push(format!("{name} of the deleted PVC {claim} was purged to free {size} on its disk"));
            CHANGED.notify_one();
        }
    }
    let (began, mut last) = (Instant::now(), shortage());
    // Waiting ends early if the shortage grows, because a writer is then filling the disk.
    while count < entries.len() && last != [0, 0] && began.elapsed() < FREED_SPACE_TIMEOUT {
        std::thread::sleep(FREED_SPACE_POLL_INTERVAL);
        let before = std::mem::replace(&mut last, shortage());
        if last > before {
            break;
        }
    }
    parents.iter().for_each(|parent| scan(parent));
}

fn purge(folder: &Folder, entry: &Entry, reason: &str) -> io::Result<()> {
    let (pv, pvc) = (entry.record.name(), &entry.record.claim);
    let purged = mounts_below(&entry.dir).and_then(|mounts| match mounts.first() {
        Some(mount) => Err(io::Error::other(format!("unmount {} first", mount.display()))),
        None => folder.purge(entry, remove_tree),
    });
    match &purged {
        Ok(()) => {
            FAILED.lock().remove(&entry.dir);
            if entry.state == State::Kept {
                tracing::info!(pv, pvc, reason, "purged deleted volume");
            }
        }
        Err(error) if FAILED.lock().insert(entry.dir.clone()) => {
            tracing::warn!(%error, pv, pvc, "failed to purge deleted volume");
        }
        Err(_) => {}
    }
    purged
}
