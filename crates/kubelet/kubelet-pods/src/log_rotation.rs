//! Keeps container logs within `containerLogMaxSize`: renames a full log, has the runtime reopen it, and compresses older ones.
//!
//! Sizes are read much more often than `containerLogMonitorInterval`, because a container can fill a log in a second.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cri::v1::ReopenContainerLogRequest;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::blocking;
use kubelet_common::fs::ignore_not_found;
use kubelet_config::settings::Settings;
use kubelet_runtime::{log_links, sandbox};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::entry;
use crate::manager::Pods;

const MIN_MONITOR_INTERVAL: Duration = Duration::from_secs(1);
/// How often sizes are read in one monitor interval, normally and after a log has grown fast.
const CHECKS_PER_INTERVAL: u32 = 10;
const FAST_CHECKS_PER_INTERVAL: u32 = 100;
/// A log counts as growing fast if it gains its size limit divided by this number between two checks.
const FAST_GROWTH_DIVISOR: u64 = 10;
/// The maximum number of logs that wait for compression. A log that is not queued is compressed after its next
/// rotation.
const MAX_QUEUED_COMPRESSIONS: usize = 256;
/// The time in the name of a rotated log. Milliseconds follow it.
const ROTATION_TIME: &str = "%Y%m%d-%H%M%S";
const ROTATION_TIME_LENGTH: usize = "20060102-150405".len();

/// The log of a running container.
struct Log {
    pod: Arc<Pod>,
    container: String,
    id: String,
    restart_count: u32,
    /// The size at the last check.
    bytes: u64,
}

pub async fn run(settings: &Settings, cri: &cri::Client, pods: &Pods) {
    let (rotated, mut queue) = mpsc::channel::<PathBuf>(MAX_QUEUED_COMPRESSIONS);
    // Compression takes long enough for a log to overflow, so it must not delay the checks.
    let compress_all = async {
        while let Some(path) = queue.recv().await {
            if let Ok(Err(error)) = blocking::spawn(move || compress_older(&path)).await {
                tracing::warn!(%error, "failed to compress a rotated container log");
            }
        }
    };
    futures::future::join(monitor(settings, cri, pods, rotated), compress_all).await;
}

async fn monitor(settings: &Settings, cri: &cri::Client, pods: &Pods, rotated: mpsc::Sender<PathBuf>) {
    let interval = settings.config.container_log_monitor_interval.max(MIN_MONITOR_INTERVAL);
    let (mut changes, mut logs) = (entry::changes(), BTreeMap::new());
    let (mut next_repair, mut fast_until) = (Instant::now() + interval, Instant::now());
    loop {
        let checks = if Instant::now() < fast_until { FAST_CHECKS_PER_INTERVAL } else { CHECKS_PER_INTERVAL };
        tokio::time::sleep(interval / checks).await;
        let is_repair_due = Instant::now() >= next_repair;
        if is_repair_due || changes.borrow_and_update().has_changed() {
            logs = running_logs(settings, pods, &logs);
        }
        if is_repair_due {
            restore_logs_and_links(settings, cri, &logs).await;
            next_repair = Instant::now() + interval;
        }
        for (path, log) in &mut logs {
            let Ok(bytes) = std::fs::metadata(path).map(|found| found.len()) else { continue };
            if bytes.saturating_sub(log.bytes) > settings.log_max_bytes / FAST_GROWTH_DIVISOR {
                fast_until = Instant::now() + interval;
            }
            // A failed rotation is retried when the next repair is due.
            let is_due = bytes >= settings.log_max_bytes && (log.bytes < settings.log_max_bytes || is_repair_due);
            log.bytes = bytes;
            if !is_due {
                continue;
            }
            match rotate(settings, cri, path, &log.id).await {
                Ok(()) => {
                    log.bytes = 0;
                    let _ = rotated.try_send(path.clone());
                }
                Err(error) => {
                    tracing::warn!(error = format!("{error:#}"), log = %path.display(), "failed to rotate container log");
                }
            }
        }
    }
}

/// Lists the logs of running containers, with the sizes that are `known`.
fn running_logs(settings: &Settings, pods: &Pods, known: &BTreeMap<PathBuf, Log>) -> BTreeMap<PathBuf, Log> {
    let mut logs = BTreeMap::new();
    for entry in pods.all() {
        let pod = entry.desired().pod;
        let dir = sandbox::log_dir(settings, &pod);
        for container in entry.view().runtime.containers.iter().filter(|c| c.is_running()) {
            let (name, id, restart_count) = (container.name.clone(), container.id.clone(), container.restart_count);
            let path = dir.join(&name).join(format!("{restart_count}.log"));
            let bytes = known.get(&path).map_or(0, |log| log.bytes);
            logs.insert(path, Log { pod: pod.clone(), container: name, id, restart_count, bytes });
        }
    }
    logs
}

/// Recreates missing symlinks to logs, and has the runtime reopen logs that were deleted.
async fn restore_logs_and_links(settings: &Settings, cri: &cri::Client, logs: &BTreeMap<PathBuf, Log>) {
    log_links::remove_dangling(settings);
    for (path, log) in logs {
        if path.exists() {
            log_links::ensure(settings, &log.pod, &log.container, &log.id, log.restart_count);
        } else {
            // Without reopening, the runtime keeps writing to a deleted file that nobody can read or rotate.
            let _ = cri.reopen_container_log(ReopenContainerLogRequest { container_id: log.id.clone() }).await;
        }
    }
}

async fn rotate(settings: &Settings, cri: &cri::Client, path: &Path, id: &str) -> anyhow::Result<()> {
    // The limit includes the log that is rotated now, and its successor.
    remove_oldest(path, settings.config.container_log_max_files.saturating_sub(2) as usize)?;
    let rotated_path = next_rotated_path(path)?;
    if path.is_symlink() {
        let path = path.to_owned();
        return Ok(blocking::spawn(move || copy_and_truncate(&path, &rotated_path)).await??);
    }
    std::fs::rename(path, &rotated_path)?;
    if let Err(error) = cri.reopen_container_log(ReopenContainerLogRequest { container_id: id.to_owned() }).await {
        // The runtime still writes to the old file, so the rename is undone.
        std::fs::rename(&rotated_path, path)?;
        return Err(error.into());
    }
    Ok(())
}

/// Returns a name with the current time, which sorts after all earlier names even if the clock has been set back.
fn next_rotated_path(path: &Path) -> std::io::Result<PathBuf> {
    let time = |file: &PathBuf| {
        let text = file.extension()?.to_str()?.get(..ROTATION_TIME_LENGTH)?;
        Offset::UTC.to_timestamp(DateTime::strptime(ROTATION_TIME, text).ok()?).ok()
    };
    let (now, last) = (Timestamp::now(), list_rotated_files(path)?.iter().filter_map(time).max());
    let next = last.filter(|last| *last > now).map_or(now, |last| last + SignedDuration::from_secs(1));
    Ok(path.with_added_extension(format!("{}{:03}", next.strftime(ROTATION_TIME), next.subsec_millisecond())))
}

/// Rotates a log that is a link to Docker's own file, which Docker cannot reopen. A line that is written in the moment
/// between the second copy and the truncation is lost.
fn copy_and_truncate(path: &Path, rotated: &Path) -> std::io::Result<()> {
    let (mut log, unfinished) =
        (std::fs::File::options().read(true).write(true).open(path)?, rotated.with_added_extension("gz.tmp"));
    let mut copy = std::fs::File::create(&unfinished)?;
    copy.set_permissions(log.metadata()?.permissions())?;
    std::io::copy(&mut log, &mut copy)?;
    std::fs::rename(unfinished, rotated)?;
    std::io::copy(&mut log, &mut copy)?;
    log.set_len(0)
}

/// Lists the rotated files by their uncompressed names. They are oldest first, because the time is in the name.
fn list_rotated_files(path: &Path) -> std::io::Result<BTreeSet<PathBuf>> {
    let prefix = format!("{}.", path.file_name().unwrap_or_default().display());
    let uncompressed = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        let time = name.to_str()?.strip_prefix(&prefix)?.trim_end_matches(".tmp").trim_end_matches(".gz");
        Some(path.with_added_extension(time))
    };
    Ok(std::fs::read_dir(path.with_file_name(""))?.flatten().filter_map(uncompressed).collect())
}

/// A file can be missing here and in [`compress_older`], because removal and compression run concurrently.
fn remove_oldest(path: &Path, keep: usize) -> std::io::Result<()> {
    for old in list_rotated_files(path)?.into_iter().rev().skip(keep) {
        for file in ["", "gz.tmp", "gz"].map(|extension| old.with_added_extension(extension)) {
            ignore_not_found(std::fs::remove_file(file))?;
        }
    }
    Ok(())
}

/// Leaves the newest rotated file uncompressed, because clients that follow the log may still be reading it.
fn compress_older(path: &Path) -> std::io::Result<()> {
    let compress_all =
        |old: BTreeSet<PathBuf>| old.iter().rev().skip(1).try_for_each(|old| ignore_not_found(compress(old)));
    ignore_not_found(list_rotated_files(path).and_then(compress_all))
}

fn compress(path: &Path) -> std::io::Result<()> {
    let (compressed, unfinished) = (path.with_added_extension("gz"), path.with_added_extension("gz.tmp"));
    let mut plain = std::fs::File::open(path)?;
    let file = std::fs::File::create(&unfinished)?;
    file.set_permissions(plain.metadata()?.permissions())?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    std::io::copy(&mut plain, &mut encoder)?;
    encoder.finish()?.flush()?;
    std::fs::rename(&unfinished, &compressed)?;
    std::fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotated_logs_are_compressed_and_ordered() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("0.log");
        for name in ["0.log", "0.log.2", "0.log.1", "0.log.1.gz.tmp", "0.log.0.gz", "0.log.0.gz.tmp", "1.log"] {
            std::fs::write(dir.path().join(name), name).expect("writable");
        }
        remove_oldest(&path, 2).expect("removed");
        compress_older(&path).expect("packed");
        let names = BTreeSet::from_iter(dir.path().read_dir().expect("readable").flatten().map(|it| it.file_name()));
        assert_eq!(Vec::from_iter(names), ["0.log", "0.log.1.gz", "0.log.2", "1.log"]);
        let mut text = String::new();
        let compressed = std::fs::File::open(dir.path().join("0.log.1.gz")).expect("there");
        std::io::Read::read_to_string(&mut flate2::read::GzDecoder::new(compressed), &mut text).expect("gzip");
        assert_eq!(text, "0.log.1");
    }

    #[test]
    fn a_compressed_log_keeps_its_permissions() {
        use std::os::unix::fs::PermissionsExt as _;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("0.log.1");
        std::fs::write(&path, "").expect("writable");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).expect("ours");
        compress(&path).expect("packed");
        assert_eq!(dir.path().join("0.log.1.gz").metadata().expect("there").permissions().mode() & 0o777, 0o640);
    }
}
