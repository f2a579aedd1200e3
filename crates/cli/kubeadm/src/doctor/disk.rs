//! Checks of the host's file systems.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use host_setup::files;

/// The slowest acceptable fsync, which is half of the store's Raft heartbeat interval.
const MAX_FSYNC_LATENCY: Duration = Duration::from_millis(50);
/// Below these, a file system counts as full. The kubelet's eviction thresholds usually apply much earlier.
const MIN_BYTES: u64 = 100 << 20;
const MIN_INODES: u64 = 1000;

/// Fails if one of the file systems that hold `dirs` is full. Directories that do not exist are left out.
pub fn check_free_space(dirs: &[&str]) -> anyhow::Result<String> {
    let (mut seen, mut faults, mut least) = (BTreeSet::new(), Vec::new(), u64::MAX);
    for dir in dirs.iter().filter(|dir| Path::new(dir).metadata().is_ok_and(|found| seen.insert(found.dev()))) {
        let stats = nix::sys::statvfs::statvfs(*dir).with_context(|| dir.to_string())?;
        let bytes = stats.blocks_available() * stats.fragment_size();
        // Btrfs has no fixed number of inodes, and reports none.
        let inodes = (stats.files() > 0).then(|| stats.files_available());
        faults.extend(describe_shortage(bytes, inodes).map(|left| format!("the disk of {dir} is full: {left}")));
        least = least.min(bytes);
    }
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    ensure!(least != u64::MAX, "none of {} exists", dirs.join(", "));
    Ok(format!("at least {:.1} GiB free", least as f64 / f64::from(1 << 30)))
}

fn describe_shortage(bytes: u64, inodes: Option<u64>) -> Option<String> {
    let of_inodes = || inodes.filter(|free| *free < MIN_INODES).map(|free| format!("{free} inodes free"));
    (bytes < MIN_BYTES).then(|| format!("{} MiB free", bytes >> 20)).or_else(of_inodes)
}

/// Fails if writes in `dir` are too slow for a store member.
pub fn check_latency(dir: &Path) -> anyhow::Result<String> {
    let path = dir.join(format!(".doctor-{}", std::process::id()));
    let sync = || {
        let mut file = std::fs::File::create(&path)?;
        files::remove(&path)?;
        let once = |_| {
            let started = Instant::now();
            file.write_all(&[0; 4096]).and_then(|()| file.sync_data()).map(|()| started.elapsed())
        };
        anyhow::Ok((0..21).map(once).collect::<Result<Vec<_>, _>>()?)
    };
    let mut times = sync().with_context(|| format!("cannot write to {}", dir.display()))?;
    times.sort();
    let summary = format!("fdatasync latency: median {:.1?}, maximum {:.1?}", times[10], times[20]);
    ensure!(times[10] <= MAX_FSYNC_LATENCY, summary);
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_without_bytes_or_without_inodes() {
        assert_eq!(describe_shortage(5 << 20, None).as_deref(), Some("5 MiB free"));
        assert_eq!(describe_shortage(1 << 30, Some(3)).as_deref(), Some("3 inodes free"));
        assert_eq!([describe_shortage(1 << 30, None), describe_shortage(MIN_BYTES, Some(MIN_INODES))], [None, None]);
    }
}
