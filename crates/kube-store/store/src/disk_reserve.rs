//! Keeps disk space reserved for the WAL and the checkpoint.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);
/// While there is room, the disk is measured after this many bytes of writes.
const MEASURE_BYTES: usize = 1 << 20;
/// An estimate of what a write needs besides its keys and values.
const WRITE_OVERHEAD_BYTES: usize = 256;

/// Notices that a reserve is used up, while the WAL still has most of a segment left.
#[derive(Default)]
pub struct Reserves {
    dirs: Vec<PathBuf>,
    unmeasured_bytes: AtomicUsize,
    are_used_up: AtomicBool,
}

impl Reserves {
    pub fn new(dirs: &[PathBuf]) -> Reserves {
        Reserves { dirs: dirs.to_vec(), unmeasured_bytes: MEASURE_BYTES.into(), are_used_up: false.into() }
    }

    /// Counts a write of this size, and returns whether the disk has no room for more.
    pub fn are_used_up(&self, bytes: usize) -> bool {
        let unmeasured = self.unmeasured_bytes.fetch_add(bytes + WRITE_OVERHEAD_BYTES, Relaxed);
        if unmeasured < MEASURE_BYTES && !self.are_used_up.load(Relaxed) {
            return false;
        }
        self.unmeasured_bytes.store(0, Relaxed);
        let full = self.dirs.iter().find(|dir| raftlog::reserve::is_used_up(dir));
        match (self.are_used_up.swap(full.is_some(), Relaxed), full) {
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
            // A panic is logged where it happens.
            let _ = tokio::task::spawn_blocking(refill).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
