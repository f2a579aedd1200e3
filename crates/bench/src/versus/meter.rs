//! Measures what a piece of work costs the daemons, including work that they defer.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::control_plane::{ControlPlane, PerDaemon, SECOND};
use crate::process::Usage;
use crate::processors::Processors;

/// A control plane is quiet after so many seconds with at most this much CPU time and this many store writes.
const QUIET_SECONDS: usize = 3;
const QUIET_CPU_SECONDS: f64 = 0.5;
const QUIET_WRITES: i64 = 5;
/// Above this fraction of a core, the single-threaded client may limit the result.
const BUSY_CLIENT: f64 = 0.8;

/// Counters at one moment.
pub struct Snapshot {
    at: Instant,
    daemons: PerDaemon<Usage>,
    client: Duration,
    hollow: Duration,
    processors: Processors,
    pub revision: i64,
}

impl Snapshot {
    pub async fn take(plane: &ControlPlane) -> Result<Self> {
        Ok(Self {
            revision: plane.store_status().await?.header.context("the store's status has no header")?.revision,
            daemons: plane.usage()?,
            client: Usage::of(std::process::id())?.cpu,
            hollow: plane.hollow_cpu()?,
            processors: Processors::now()?,
            at: Instant::now(),
        })
    }

    pub fn seconds_since(&self, before: &Self) -> f64 {
        (self.at - before.at).as_secs_f64()
    }

    /// Returns each daemon's CPU seconds, multiplied by `scale`.
    pub fn cpu_since(&self, before: &Self, scale: f64) -> PerDaemon<f64> {
        let spent = |daemon| (self.daemons[daemon].cpu - before.daemons[daemon].cpu).as_secs_f64();
        self.daemons.keys().map(|daemon| (*daemon, spent(daemon) * scale)).collect()
    }

    /// Describes who used the CPUs, in cores, and warns if the client was close to its limit.
    pub fn load_since(&self, before: &Self) -> Value {
        let seconds = self.seconds_since(before);
        let client = (self.client - before.client).as_secs_f64() / seconds;
        if client > BUSY_CLIENT {
            eprintln!("warning: the client used {client:.2} cores and may have limited this round");
        }
        let daemons: f64 = self.cpu_since(before, 1.0 / seconds).values().sum();
        json!({"daemon_cores": daemons, "client_cores": client,
            "hollow_cores": (self.hollow - before.hollow).as_secs_f64() / seconds,
            "stolen_share": self.processors.stolen_since(before.processors)})
    }
}

/// Waits for a quiet period, and returns the counters at its start.
pub async fn quiet(plane: &ControlPlane) -> Result<Snapshot> {
    let mut recent = Vec::new();
    loop {
        let now = Snapshot::take(plane).await?;
        if recent.len() == QUIET_SECONDS {
            let before = recent.remove(0);
            let cpu: f64 = now.cpu_since(&before, 1.0).values().sum();
            if cpu <= QUIET_CPU_SECONDS && now.revision - before.revision <= QUIET_WRITES {
                return Ok(before);
            }
        }
        recent.push(now);
        sleep(SECOND).await;
    }
}

pub struct Cost {
    pub seconds: f64,
    pub per_second: f64,
    /// CPU time of all daemons per operation, until they were quiet again.
    pub cpu_ms: f64,
    pub details: Value,
}

/// Runs `work`, which consists of so many operations, between two quiet periods.
pub async fn measure(plane: &ControlPlane, operations: usize, work: impl Future<Output = Result<()>>) -> Result<Cost> {
    quiet(plane).await?;
    let (stored_before, dropped_before) = events(plane).await?;
    let start = Snapshot::take(plane).await?;
    work.await?;
    let seconds = start.at.elapsed().as_secs_f64();
    let end = Snapshot::take(plane).await?;
    let drained = quiet(plane).await?;
    let (stored, dropped) = events(plane).await?;
    let operations = operations as f64;
    let cpu_ms = drained.cpu_since(&start, 1e3 / operations);
    let details = json!({
        "per_second": operations / seconds, "drain_seconds": drained.seconds_since(&end), "load": end.load_since(&start),
        "cpu_ms_each": cpu_ms, "store_writes_each": (drained.revision - start.revision) as f64 / operations,
        "stored_events": stored.saturating_sub(stored_before),
        "dropped_events": dropped.zip(dropped_before).map(|(after, before)| after - before),
    });
    Ok(Cost { seconds, per_second: operations / seconds, cpu_ms: cpu_ms.values().sum(), details })
}

/// Counts stored and dropped Events. Upstream drops them silently, which shows only as fewer stored Events.
async fn events(plane: &ControlPlane) -> Result<(usize, Option<u64>)> {
    let dropped = plane.dropped_events().await?.into_values().reduce(|sum, count| sum + count);
    Ok((plane.api.count("/api/v1/events").await?, dropped))
}
