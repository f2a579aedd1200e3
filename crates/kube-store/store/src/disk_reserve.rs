//! Keeps disk space reserved for the WAL and the checkpoint.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);
/// While the disk is not full, its free space is checked once per this many bytes of writes.
const BYTES_BETWEEN_CHECKS: usize = 1 << 20;
/// An estimate of what a write needs besides its keys and values.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// Detects that the reserved disk space is exhausted, early enough that the WAL still has most of a segment left.
#[derive(Default)]
pub struct DiskReserveMonitor {
    dirs: Vec<PathBuf>,
    unmeasured_bytes: AtomicUsize,
    are_exhausted: AtomicBool,
}

impl DiskReserveMonitor {
    pub fn new(dirs: &[PathBuf]) -> DiskReserveMonitor {
        DiskReserveMonitor {
            dirs: dirs.to_vec(),
            unmeasured_bytes: BYTES_BETWEEN_CHECKS.into(),
            are_exhausted: false.into(),
        }
    }

    /// Counts a write of this size, and returns whether the disk has no room for more.
    pub fn are_exhausted(&self, bytes: usize) -> bool {
        let unmeasured = self.unmeasured_bytes.fetch_add(bytes + WRITE_OVERHEAD_BYTES, Relaxed);
        if unmeasured < BYTES_BETWEEN_CHECKS && !self.are_exhausted.load(Relaxed) {
            return false;
        }
        self.unmeasured_bytes.store(0, Relaxed);
        let full = self.dirs.iter().find(|dir| raftlog::reserve::is_exhausted(dir));
        match (self.are_exhausted.swap(full.is_some(), Relaxed), full) {
            (false, Some(dir)) => {
                tracing::error!(dir = %dir.display(), "disk is full; refusing writes until space is freed");
            }
            (true, None) => tracing::info!("disk has free space; accepting writes again"),
            _ => {}
        }
        full.is_some()
    }
}

pub async fn run(dirs: [PathBuf; 2]) -> Infallible {
    loop {
        for dir in dirs.clone() {
            let refill = move || {
                if let Err(error) = raftlog::reserve::refill(&dir) {
                    tracing::warn!(%error, dir = %dir.display(), "failed to reserve disk space");
                }
            };
            // The result is ignored, because a panic has already been logged.
            let _ = tokio::task::spawn_blocking(refill).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
