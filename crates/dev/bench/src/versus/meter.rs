//! Measures what a piece of work costs the daemons, including work that they defer.

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::report::Row;
use crate::control_plane::events::count_by_reason;
use crate::control_plane::{ControlPlane, Counters, PerDaemon, SECOND};
use crate::cpus::CpuTimes;
use crate::process::Usage;

/// A control plane is quiet after so many seconds with at most this much CPU time and this many store writes.
const QUIET_SECONDS: usize = 3;
const QUIET_CPU_SECONDS: f64 = 0.5;
const QUIET_WRITES: i64 = 5;
/// Many open watches keep the CPU above that limit, so this many seconds without writes are also enough.
const MAX_BUSY_SECONDS: usize = 30;
const EVENTS: &str = "/api/v1/events";
/// Above this fraction of a core, the single-threaded client may limit the result.
const BUSY_CLIENT_CORES: f64 = 0.8;

/// Counters at one moment.
pub struct Snapshot {
    at: Instant,
    daemons: PerDaemon<Usage>,
    client: Duration,
    hollow: Duration,
    processors: CpuTimes,
    pub revision: i64,
}

impl Snapshot {
    pub async fn take(plane: &ControlPlane) -> Result<Self> {
        Ok(Self {
            revision: plane.revision().await?,
            daemons: plane.usage()?,
            client: Usage::of(std::process::id())?.cpu,
            hollow: plane.hollow_cpu()?,
            processors: CpuTimes::now()?,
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
        if client > BUSY_CLIENT_CORES {
            eprintln!("warning: the client used {client:.2} cores and may have limited this round");
        }
        let daemons: f64 = self.cpu_since(before, 1.0 / seconds).values().sum();
        json!({"daemon_cores": daemons, "client_cores": client,
            "hollow_cores": (self.hollow - before.hollow).as_secs_f64() / seconds,
            "stolen_share": self.processors.stolen_since(before.processors)})
    }
}

/// Waits for a quiet period, and returns the counters at its start.
pub async fn wait_until_quiet(plane: &ControlPlane) -> Result<Snapshot> {
    let (mut recent, mut without_writes) = (Vec::new(), Vec::new());
    loop {
        let now = Snapshot::take(plane).await?;
        if recent.len() == QUIET_SECONDS {
            let before = recent.remove(0);
            let cpu: f64 = now.cpu_since(&before, 1.0).values().sum();
            if now.revision - before.revision > QUIET_WRITES {
                without_writes.clear();
            } else if cpu <= QUIET_CPU_SECONDS {
                return Ok(before);
            } else if without_writes.len() == MAX_BUSY_SECONDS {
                return Ok(without_writes.swap_remove(0));
            } else {
                without_writes.push(before);
            }
        }
        recent.push(now);
        sleep(SECOND).await;
    }
}

pub struct Cost {
    pub seconds: f64,
    pub per_second: f64,
    /// CPU time per operation, until the daemons were quiet again.
    pub cpu_ms: PerDaemon<f64>,
    pub details: Value,
    /// The Events that the work added to the API, by reason.
    events: Counters,
    dropped_events: u64,
}

impl Cost {
    /// Reports how many of the expected Events are not in the API, or how many were dropped if that is more.
    pub fn expect_events(&mut self, expected: &[(&str, usize)]) {
        let mut missing = 0;
        for &(reason, count) in expected {
            self.details["events"][reason] = json!({"expected": count, "stored": self.events.get(reason)});
            missing += (count as u64).saturating_sub(self.events.get(reason));
        }
        self.details["missing_events"] = missing.max(self.dropped_events).into();
    }
}

/// Returns the smallest value that at most 1% of the values exceed.
pub fn p99(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    values.get(values.len().checked_sub(1 + values.len() / 100)?).copied()
}

/// Runs `work`, which consists of so many operations, between two quiet periods.
pub async fn measure(
    plane: &ControlPlane,
    row: Row,
    operations: usize,
    work: impl Future<Output = Result<()>>,
) -> Result<Cost> {
    wait_until_quiet(plane).await?;
    let (stored_before, counted_before) = (plane.api.events(EVENTS).await?, plane.counters().await?);
    // Let upstream's Go garbage collector clean up after the requests above, so that its CPU time is not measured.
    sleep(SECOND).await;
    let profile = plane.record_profile(&row.name()).await?;
    plane.api.take_latencies().await;
    let start = Snapshot::take(plane).await?;
    work.await?;
    let seconds = start.at.elapsed().as_secs_f64();
    let end = Snapshot::take(plane).await?;
    let drained = wait_until_quiet(plane).await?;
    profile.finish().await?;
    let (stored, counted) = (plane.api.events(EVENTS).await?, plane.counters().await?.since(&counted_before));
    let dropped = counted.dropped_events();
    let dropped_events = dropped.values().sum();
    let operations = operations as f64;
    let cpu_ms = drained.cpu_since(&start, 1e3 / operations);
    let details = json!({
        "per_second": operations / seconds, "drain_seconds": drained.seconds_since(&end), "load": end.load_since(&start),
        "cpu_ms_each": cpu_ms, "store_writes_each": (drained.revision - start.revision) as f64 / operations,
        "stored_events": stored.len().saturating_sub(stored_before.len()),
        "dropped_events": dropped.contains_key("scheduler").then_some(dropped_events),
        "node_events": counted.get("events_written"), "p99_ms": p99(plane.api.take_latencies().await),
    });
    let events = count_by_reason(stored).since(&count_by_reason(stored_before));
    let mut cost = Cost { seconds, per_second: operations / seconds, cpu_ms, details, events, dropped_events };
    cost.expect_events(&[]);
    Ok(cost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_p99_leaves_out_one_value_in_a_hundred() {
        let of = |count: u32| p99((1..=count).rev().map(f64::from).collect());
        assert_eq!([0, 1, 99, 100, 1000].map(of), [None, Some(1.0), Some(99.0), Some(99.0), Some(990.0)]);
    }
}
