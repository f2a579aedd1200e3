//! Kills the stores and the API server, measures their recovery, and restarts daemons that exit, as systemd would.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::ScaleRun;
use super::durability::{CONFIG_MAPS, LEASES, write_marker};
use super::report::KillRecovery;
use crate::control_plane::Daemon::{self, ApiServer, SecondStore, Store};
use crate::control_plane::watch::Object;
use crate::control_plane::{Counters, NodeMode, SECOND, rounded};

const WRITERS_AT_KILL: usize = 8;
/// The daemon is killed as soon as an additional writer has completed this many writes.
const WRITES_BEFORE_KILL: usize = 10;
const RETRY: Duration = Duration::from_millis(100);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// Nodes are back once all stay healthy for this long, because a resumed watch can still expire and relist.
const STABLE_SECONDS: f64 = 5.0;
/// The node lifecycle controller's grace period of 50 s, and two of its checks.
const NOT_READY_DELAY: Duration = Duration::from_secs(60);
const MAX_RESTARTS: usize = 10;

/// Orders the kills. The API server comes last, so that its cache is rebuilt from the recovered stores and cannot hide
/// a lost write.
pub(super) fn kill_schedule(run: &ScaleRun<'_>, stores: Duration, api_server: Duration) -> Vec<(Daemon, Duration)> {
    let kills = [(Store, stores), (SecondStore, stores), (ApiServer, api_server)].into_iter();
    kills.filter(|(daemon, _)| !run.settings.no_kills && run.plane.daemons().any(|it| it == *daemon)).collect()
}

/// Each kill waits for its time, and for the end of the previous outage.
pub(super) async fn kill_daemons(run: &ScaleRun<'_>, kills: &[(Daemon, Duration)]) -> Result<()> {
    let start = Instant::now();
    for &(daemon, after) in kills {
        sleep_until(start + after).await;
        let measured = Box::pin(measure_kill(run, daemon)).await;
        let kill = measured.with_context(|| format!("the cluster did not recover from killing {}", daemon.name()))?;
        let mut line = json!(kill);
        line["bench"] = "kill".into();
        println!("{line}");
        run.record.borrow_mut().kills.push(kill);
    }
    Ok(())
}

async fn measure_kill(run: &ScaleRun<'_>, daemon: Daemon) -> Result<KillRecovery> {
    let before = counters(run).await?;
    let not_ready_before = run.record.borrow().not_ready.len();
    let client = run.plane.client(ApiServer);
    let markers = if daemon == SecondStore { LEASES } else { CONFIG_MAPS };
    // Writes that are acknowledged just before the kill are the most likely to be lost. Others may fail.
    let write = async |count: usize| {
        for _ in 0..count {
            let _ = write_marker(run, &client, markers).await;
        }
    };
    let mut pending = "the writes before the kill".to_owned();
    let kill_and_recover = async {
        write(WRITES_BEFORE_KILL).await;
        let killed = run.now();
        run.record.borrow_mut().outages.push(killed..f64::INFINITY);
        run.plane.restart(daemon)?;
        pending = "a successful write".to_owned();
        while let Err(error) = write_marker(run, &client, markers).await {
            pending = format!("a successful write: {error:#}");
            sleep(RETRY).await;
        }
        let writable = run.now();
        pending = "/readyz and the nodes".to_owned();
        run.plane.wait_ready(ApiServer).await?;
        anyhow::Ok([killed, writable, run.now(), nodes_recovered_at(run).await])
    };
    let writers = join_all((0..WRITERS_AT_KILL).map(|_| write(2 * WRITES_BEFORE_KILL)));
    let times = timeout(RECOVERY_TIMEOUT, Box::pin(futures::future::join(kill_and_recover, writers))).await;
    let [killed, writable, ready, back] =
        times.with_context(|| format!("waited {RECOVERY_TIMEOUT:?} for {pending}"))?.0?;
    let end = back + run.settings.recovery_seconds as f64;
    if let Some(outage) = run.record.borrow_mut().outages.last_mut() {
        outage.end = end;
    }
    sleep_until(run.started + SECOND.mul_f64(end)).await;
    if daemon == ApiServer {
        // This is the last kill, so the run must not end before its effect on the nodes can show.
        sleep_until(run.started + SECOND.mul_f64(killed) + NOT_READY_DELAY).await;
    }
    let counted = counters(run).await?.since(&before);
    let is_separate = run.plane.options.node_mode == NodeMode::Separate;
    Ok(KillRecovery {
        daemon,
        at_seconds: rounded(killed),
        seconds_until_writable: rounded(writable - killed),
        seconds_until_ready: rounded(ready - killed),
        seconds_until_nodes_back: is_separate.then(|| rounded(back - killed)),
        not_ready_nodes: not_ready_nodes(run.record.borrow().not_ready.len() - not_ready_before, &counted),
        evicted_pods: counted.evicted_pods(),
        dropped_events: counted.dropped_events().values().sum(),
        node_relists: counted.0.get("relists").copied(),
        node_watch_resumes: counted.0.get("watch_resumes").copied(),
    })
}

/// Reads the counters, and retries while the scheduler or controller manager is restarting after an outage.
async fn counters(run: &ScaleRun<'_>) -> Result<Counters> {
    let retrying = async {
        loop {
            if let Ok(counters) = run.plane.counters().await {
                return counters;
            }
            sleep(SECOND).await;
        }
    };
    timeout(RECOVERY_TIMEOUT, Box::pin(retrying)).await.context("cannot read the daemons' metrics")
}

/// Returns the time from which all nodes have stayed healthy.
async fn nodes_recovered_at(run: &ScaleRun<'_>) -> f64 {
    let mut since = None;
    loop {
        let is_healthy = run.plane.nodes_are_healthy().await;
        since = is_healthy.then(|| since.unwrap_or_else(|| run.now()));
        if let Some(since) = since.filter(|since| run.now() - since >= STABLE_SECONDS) {
            return since;
        }
        sleep(RETRY).await;
    }
}

/// Combines our watch's count with the nodes' own, because the watch can miss a NotReady node while it reconnects.
pub(super) fn not_ready_nodes(watched: usize, counted: &Counters) -> u64 {
    counted.get("node_ready_repairs").max(watched as u64)
}

/// Records the nodes that the node lifecycle controller marks as unreachable. Never returns.
pub(super) async fn watch_nodes(run: &ScaleRun<'_>) -> Result<()> {
    let client = run.plane.client(ApiServer);
    let record = |node: &Object| {
        if node.condition_is("Ready", "Unknown") {
            run.record.borrow_mut().not_ready.insert(node.metadata.uid.clone());
        }
        false
    };
    loop {
        // The watch ends only with an error, such as a killed API server.
        let _ = client.until("/api/v1/nodes", 1, record).await;
        sleep(SECOND).await;
    }
}

/// Restarts daemons that exit, for example after losing their Lease. Returns only with an error.
pub(super) async fn supervise(run: &ScaleRun<'_>) -> Result<()> {
    loop {
        sleep(SECOND).await;
        run.plane.check_hollow_and_memory()?;
        let Some((daemon, error)) = run.plane.exited_daemon() else { continue };
        let at = rounded(run.now());
        println!("{}", json!({"bench": "exit", "daemon": daemon, "at_seconds": at, "error": error.to_string()}));
        let exits = &mut run.record.borrow_mut().exits;
        exits.push((daemon, at));
        if exits.len() > MAX_RESTARTS {
            return Err(error.context(format!("{} exited after {MAX_RESTARTS} restarts of daemons", daemon.name())));
        }
        run.plane.restart(daemon)?;
    }
}
