//! Kills the store and the API server, and restarts daemons that exit, as systemd would.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use super::Run;
use super::durability::write_marker;
use crate::control_plane::Daemon::{self, ApiServer, Store};
use crate::control_plane::{SECOND, rounded};

/// The kills, with their times as fractions of the run. The API server comes last, so that its cache is rebuilt from
/// the recovered store and cannot hide a lost write.
const KILLS: [(Daemon, f64); 2] = [(Store, 0.1), (ApiServer, 0.2)];
const WRITERS_AT_KILL: usize = 8;
/// One more writer kills the daemon as soon as this many of its writes have returned.
const WRITES_BEFORE_KILL: usize = 10;
const RETRY: Duration = Duration::from_millis(100);
const MAX_DOWNTIME_SECONDS: f64 = 300.0;
const MAX_RESTARTS: usize = 10;

pub(super) async fn kill_daemons(run: &Run<'_>) -> Result<()> {
    let start = Instant::now();
    for (daemon, fraction) in KILLS {
        sleep_until(start + Duration::from_secs(run.sizes.seconds).mul_f64(fraction)).await;
        kill(run, daemon).await.with_context(|| format!("{} did not recover from SIGKILL", daemon.name()))?;
    }
    Ok(())
}

async fn kill(run: &Run<'_>, daemon: Daemon) -> Result<()> {
    let client = run.plane.client(ApiServer);
    // Writes that are acknowledged just before the kill are the most likely to be lost. Others may fail.
    let write = async |count: usize| {
        for _ in 0..count {
            let _ = write_marker(run, &client).await;
        }
    };
    let kill_and_recover = async {
        write(WRITES_BEFORE_KILL).await;
        let killed = run.now();
        run.record.borrow_mut().outages.push(killed..f64::INFINITY);
        run.plane.restart(daemon)?;
        while let Err(error) = write_marker(run, &client).await {
            ensure!(run.now() - killed < MAX_DOWNTIME_SECONDS, error);
            sleep(RETRY).await;
        }
        anyhow::Ok(killed..run.now())
    };
    let writers = join_all((0..WRITERS_AT_KILL).map(|_| write(2 * WRITES_BEFORE_KILL)));
    let down = tokio::join!(kill_and_recover, writers).0?;
    if let Some(outage) = run.record.borrow_mut().outages.last_mut() {
        outage.end = down.end + run.sizes.recovery_seconds as f64;
    }
    let (at, seconds) = (rounded(down.start), rounded(down.end - down.start));
    println!("{}", json!({"bench": "kill", "daemon": daemon, "at_seconds": at, "seconds_until_writable": seconds}));
    Ok(())
}

/// Restarts daemons that exit, for example after losing their Lease. Returns only with an error.
pub(super) async fn supervise(run: &Run<'_>) -> Result<()> {
    loop {
        sleep(SECOND).await;
        run.plane.check_hollow()?;
        let Some((daemon, error)) = run.plane.exited() else { continue };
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
