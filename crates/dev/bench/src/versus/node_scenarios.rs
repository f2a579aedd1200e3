//! Scenarios for the cost of separately connected nodes. They ignore `--node-mode`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::json;
use tokio::time::{Instant, interval, sleep};

use super::meter::{Snapshot, measure, p99, quiet};
use super::operator_scenarios::LEASES;
use super::report::{Figure, Figures, Row};
use super::{Flags, NO_HEARTBEATS, Sizes};
use crate::api::connection::Ask;
use crate::control_plane::requests::{merge_patch, post};
use crate::control_plane::{ControlPlane, Daemon, HEARTBEAT_SECONDS, NodeMode, PerDaemon, SECOND};
use crate::measure::median;

const SERVICES: &str = "/api/v1/namespaces/default/services";
/// The kernel reports CPU time in steps of 10 ms, so this many events are needed for two significant digits.
const WATCH_EVENTS: usize = 200_000;
const MAX_SERVICE_UPDATES: usize = 500;
const DELIVERY_POLL: Duration = Duration::from_millis(10);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// A side that serves a smaller share of the renewals that were due is overloaded.
const MIN_RENEWAL_SHARE: f64 = 0.8;

/// Averages over a period in which nodes only send heartbeats.
struct Period {
    start: Snapshot,
    end: Snapshot,
    renewals_per_second: f64,
    cores: PerDaemon<f64>,
    /// RSS and anonymous memory, in MiB. A single sample would depend on when Go last collected garbage.
    memory: [PerDaemon<f64>; 2],
}

async fn observe(plane: &ControlPlane, seconds: u64) -> Result<Period> {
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
    let renewals_per_second = after.since(&before).get("lease_renewals") as f64 / seconds;
    Ok(Period { renewals_per_second, cores: end.cpu_since(&start, 1.0 / seconds), memory, start, end })
}

fn increase(before: &PerDaemon<f64>, after: &PerDaemon<f64>, scale: f64) -> Figure {
    Figure::total(&after.iter().map(|(daemon, value)| (*daemon, (value - before[daemon]) * scale)).collect())
}

/// Measures what the nodes add to a cluster of one node, so that upstream's idle cost does not count against it.
pub(super) async fn heartbeats(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let (sizes, settle) = (&flags.sizes, Duration::from_secs(flags.sizes.settle_seconds));
    plane.start_nodes_in(NodeMode::Separate, 1, HEARTBEAT_SECONDS).await?;
    quiet(plane).await?;
    let idle = observe(plane, sizes.settle_seconds).await?;
    plane.start_nodes_in(NodeMode::Separate, sizes.connected_nodes, HEARTBEAT_SECONDS).await?;
    plane.drain_writes().await?;
    sleep(settle).await;
    let profile = plane.record_profile(&Row::LeaseRenewal.name()).await?;
    let busy = observe(plane, sizes.lease_seconds).await?;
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
    let mut figures =
        Figures::from([(Row::LeaseRenewal, cpu), (Row::NodeMemory, resident), (Row::NodeAnonymousMemory, anonymous)]);
    if flags.wants(Row::LeaseP99) {
        figures.insert(Row::LeaseP99, renewal_latency(plane, sizes.lease_seconds).await?);
    }
    Ok(figures)
}

/// Renews a Lease at a fixed rate. A latency counts from when its request was due, so a stall delays all that it should.
async fn renewal_latency(plane: &ControlPlane, seconds: u64) -> Result<Figure> {
    let mut lease = plane.api.read(post(LEASES, &json!({"metadata": {"name": "probe"}, "spec": {}}))).await?;
    let (mut latencies, mut ticks) = (Vec::new(), interval(PROBE_INTERVAL));
    for _ in 0..Duration::from_secs(seconds).as_millis() / PROBE_INTERVAL.as_millis() {
        let due = ticks.tick().await;
        lease["spec"]["renewTime"] = format!("{:.6}", jiff::Timestamp::now()).into();
        lease = plane.api.read(Ask::json(Method::PUT, format!("{LEASES}/probe"), lease.to_string())).await?;
        latencies.push(due.elapsed().as_secs_f64() * 1e3);
    }
    let details = json!({"median_ms": median(latencies.iter().copied()), "renewals": latencies.len()});
    Ok(Figure { value: p99(latencies).context("no Lease was renewed")?, details })
}

/// Updates a Service that every node watches. Each update is delivered before the next, so no side can batch them.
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
