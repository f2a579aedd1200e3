//! Measures the sync latency of the data directories' disk, which is half of every write's latency.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};

const SYNCS: usize = 100;
const BYTES: usize = 4_096;

#[derive(Debug, Clone, Copy)]
pub struct DiskLatency {
    /// The median time of an append of 4 KiB and fdatasync.
    pub sync: Duration,
    /// Whether the file system is in memory. Syncs are then free, and a comparison says little.
    pub in_memory: bool,
}

impl DiskLatency {
    pub fn probe(dir: &Path) -> Result<DiskLatency> {
        let path = dir.join("probe");
        let mut file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let mut times = Vec::with_capacity(SYNCS);
        for _ in 0..SYNCS {
            let start = Instant::now();
            file.write_all(&[0x5a; BYTES])?;
            file.sync_data()?;
            times.push(start.elapsed());
        }
        std::fs::remove_file(&path)?;
        times.sort_unstable();
        Ok(DiskLatency { sync: times[SYNCS / 2], in_memory: statfs(dir)?.filesystem_type() == TMPFS_MAGIC })
    }
}
