//! Scenarios for the cost of separately connected nodes. They ignore `--node-mode`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::meter::{Snapshot, measure, wait_until_quiet};
use super::report::{Figure, Figures, Row};
use super::{Flags, NO_HEARTBEATS, Sizes};
use crate::control_plane::requests::{merge_patch, post};
use crate::control_plane::{ControlPlane, Counters, Daemon, HEARTBEAT_SECONDS, NodeMode, PerDaemon, SECOND};

const SERVICES: &str = "/api/v1/namespaces/default/services";
/// This many events are delivered, so that background work is a small part of the CPU time.
const WATCH_EVENTS: usize = 200_000;
const MAX_SERVICE_UPDATES: usize = 500;
const DELIVERY_POLL: Duration = Duration::from_millis(10);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A control plane that serves a smaller share of the renewals that were due is overloaded.
const MIN_RENEWAL_SHARE: f64 = 0.8;

/// Averages over a period in which nodes only send heartbeats.
struct HeartbeatUsage {
    start: Snapshot,
    end: Snapshot,
    counted: Counters,
    renewals_per_second: f64,
    cores: PerDaemon<f64>,
    /// RSS and anonymous memory, in MiB. A single sample would depend on when Go last collected garbage.
    memory: [PerDaemon<f64>; 2],
}

async fn observe_heartbeats(plane: &ControlPlane, seconds: u64) -> Result<HeartbeatUsage> {
    let (before, start) = (plane.node_counters().await?, Snapshot::take(plane).await?);
    let mut memory = [PerDaemon::<f64>::new(), PerDaemon::new()];
    for _ in 0..seconds {
        sleep(SECOND).await;
        for (means, sample) in memory.iter_mut().zip([plane.resident_mib()?, plane.anonymous_mib()?]) {
            for (daemon, mib) in sample {
                *means.entry(daemon).or_default() += mib / seconds as f64;
            }
        }
    }
    let (after, end) = (plane.node_counters().await?, Snapshot::take(plane).await?);
    let seconds = end.seconds_since(&start);
    let counted = after.since(&before);
    let renewals_per_second = counted.get("lease_renewals") as f64 / seconds;
    Ok(HeartbeatUsage { counted, renewals_per_second, cores: end.cpu_since(&start, 1.0 / seconds), memory, start, end })
}

fn increase(before: &PerDaemon<f64>, after: &PerDaemon<f64>, scale: f64) -> Figure {
    Figure::total(&after.iter().map(|(daemon, value)| (*daemon, (value - before[daemon]) * scale)).collect())
}

/// Measures what the nodes add to a cluster of one node, so that upstream's idle cost does not count against it.
pub(super) async fn heartbeats(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let (sizes, settle) = (&flags.sizes, Duration::from_secs(flags.sizes.settle_seconds));
    plane.start_nodes_in(NodeMode::Separate, 1, HEARTBEAT_SECONDS).await?;
    wait_until_quiet(plane).await?;
    let idle = observe_heartbeats(plane, sizes.settle_seconds).await?;
    plane.start_nodes_in(NodeMode::Separate, sizes.connected_nodes, HEARTBEAT_SECONDS).await?;
    plane.drain_writes().await?;
    sleep(settle).await;
    let profile = plane.record_profile(&Row::LeaseRenewal.name()).await?;
    let busy = observe_heartbeats(plane, sizes.lease_seconds).await?;
    profile.finish().await?;

    let (nodes, rate) = (sizes.connected_nodes as f64, busy.renewals_per_second - idle.renewals_per_second);
    let due = nodes / HEARTBEAT_SECONDS as f64;
    ensure!(rate >= due * MIN_RENEWAL_SHARE, "only {rate:.1} of {due} Lease renewals per second succeeded");
    let mut cpu = increase(&idle.cores, &busy.cores, 1e3 / rate);
    let writes = (busy.end.revision - busy.start.revision) as f64 / busy.end.seconds_since(&busy.start);
    cpu.details = json!({"cpu_ms_each": cpu.details, "per_second": rate, "store_writes_per_second": writes,
        "idle_cores": idle.cores.values().sum::<f64>(), "load": busy.end.load_since(&busy.start),
        "watches_per_node": plane.node_counters().await?.get("open_watches") as f64 / (nodes + 1.0)});
    let [resident, anonymous] = [0, 1].map(|kind| increase(&idle.memory[kind], &busy.memory[kind], 1024.0 / nodes));
    let latency = |share| renewal_ms(&busy.counted, share).context("hollow reports no latencies of Lease renewals");
    let mut figures =
        Figures::from([(Row::LeaseRenewal, cpu), (Row::NodeMemory, resident), (Row::NodeAnonymousMemory, anonymous)]);
    if flags.wants(Row::LeaseP99) {
        // The nodes themselves measure these latencies.
        figures.insert(Row::LeaseP99, Figure { value: latency(0.99)?, details: json!({"median_ms": latency(0.5)?}) });
    }
    Ok(figures)
}

/// Returns the whole milliseconds within which this share of the nodes' renewals were answered.
fn renewal_ms(counted: &Counters, share: f64) -> Option<f64> {
    let bucket =
        |(name, count): (&String, &u64)| Some((name.strip_prefix("lease_renewals_ms_")?.parse().ok()?, *count));
    let buckets: BTreeMap<u32, u64> = counted.0.iter().filter_map(bucket).filter(|(_, count)| *count > 0).collect();
    let (wanted, mut seen) = (buckets.values().sum::<u64>() as f64 * share, 0);
    let found = buckets.into_iter().find(|(_, count)| {
        seen += count;
        seen as f64 >= wanted
    });
    found.map(|(ms, _)| ms.into())
}

/// Updates a Service that every node watches. Each update is delivered before the next, so no server can batch them.
pub(super) async fn watch_events(plane: &ControlPlane, sizes: &Sizes) -> Result<Figures> {
    let nodes = sizes.connected_nodes;
    plane.api.send(post(SERVICES, &json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}}))).await?;
    plane.start_nodes_in(NodeMode::Separate, nodes, NO_HEARTBEATS).await?;
    let updates = WATCH_EVENTS.div_ceil(nodes).min(MAX_SERVICE_UPDATES);
    let deliver = async {
        let before = plane.node_counters().await?;
        for update in 1..=updates {
            let patch = json!({"metadata": {"annotations": {"example.com/update": update.to_string()}}});
            plane.api.send(merge_patch(format!("{SERVICES}/web"), &patch)).await?;
            let sent = Instant::now();
            while plane.node_counters().await?.since(&before).get("watch_events") < (update * nodes) as u64 {
                ensure!(sent.elapsed() < DELIVERY_TIMEOUT, "Service update {update} did not reach all {nodes} nodes");
                sleep(DELIVERY_POLL).await;
            }
        }
        Ok(())
    };
    let cost = measure(plane, Row::WatchEvent, updates * nodes, Box::pin(deliver)).await?;
    Ok([(Row::WatchEvent, Figure { value: cost.cpu_ms[&Daemon::ApiServer] * 1e3, details: cost.details })].into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_come_from_the_buckets_in_numeric_order() {
        let buckets = [("2", 50), ("9", 49), ("100", 1), ("1", 0)];
        let counted = Counters(buckets.map(|(ms, count)| (format!("lease_renewals_ms_{ms}"), count)).into());
        assert_eq!([0.5, 0.99, 1.0].map(|share| renewal_ms(&counted, share)), [2.0, 9.0, 100.0].map(Some));
        assert_eq!(renewal_ms(&Counters::default(), 0.5), None);
    }
}
