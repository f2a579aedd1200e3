//! Shows what limits writes: the utilization of the CPUs and of the store's WAL.

use anyhow::{Context, Result};
use serde::Serialize;
use tokio::time::Instant;

use super::server::Server;
use crate::process::Usage;

/// Counters at one moment.
pub struct UsageCounters {
    at: Instant,
    /// The CPU time of the server, the store and the clients together.
    cpu_seconds: f64,
    sync_seconds: f64,
    syncs: f64,
    writes: f64,
}

/// The utilization of each resource. The one that is near 1 is the bottleneck.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Utilization {
    cpu_share: f64,
    sync_share: f64,
    writes_per_sync: f64,
}

impl UsageCounters {
    pub async fn read(server: &Server) -> Result<Self> {
        let metrics = server.read_store_metrics().await?;
        let metric = |name: &str| {
            let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
            value.with_context(|| format!("the store has no metric {name}"))
        };
        let usage = server.usage()?.combined_with(server.store_usage()?).combined_with(Usage::of(std::process::id())?);
        Ok(Self {
            at: Instant::now(),
            cpu_seconds: usage.cpu.as_secs_f64(),
            sync_seconds: metric("etcd_disk_wal_fsync_duration_seconds_sum")?,
            syncs: metric("etcd_disk_wal_fsync_duration_seconds_count")?,
            writes: metric("etcd_mvcc_put_total")?,
        })
    }

    pub fn since(&self, before: &Self) -> Utilization {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let seconds = (self.at - before.at).as_secs_f64();
        Utilization {
            cpu_share: (self.cpu_seconds - before.cpu_seconds) / seconds / cores,
            sync_share: (self.sync_seconds - before.sync_seconds) / seconds,
            writes_per_sync: (self.writes - before.writes) / (self.syncs - before.syncs),
        }
    }
}

impl std::fmt::Display for Utilization {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (cpu, sync) = (self.cpu_share * 1e2, self.sync_share * 1e2);
        write!(f, "processors {cpu:.0} %, log {sync:.0} %, {:.1} writes a sync", self.writes_per_sync)
    }
}
