//! One period of rollouts and kills in a filled cluster, and the checks that follow it.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::FutureExt;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::latency::{ProbeRequest, overlaps};
use super::{Churn, Phase, ScaleRun, durability, events, faults, workload};
use crate::control_plane::{Counters, SECOND};

const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);
const PROFILE_DURATION: Duration = Duration::from_secs(30);
/// Up to this many slow or failed requests never end a run early.
const TOLERATED_REQUESTS: f64 = 5.0;

/// Adds its results to the run's record. Fails if it has to end early.
pub(super) async fn run(run: &ScaleRun<'_>, churn: &Churn) -> Result<()> {
    run.plane.wait_for_nodes().await?;
    run.plane.drain_writes().await?;
    let before = run.plane.counters().await?;
    run.enter_phase(Phase::Rollouts);
    run.record.borrow_mut().begin_rollouts(run.now());
    let loaded = tokio::select! {
        result = Box::pin(send_workload(run, churn)) => result,
        failed = fail_early(run, churn), if churn.ends_early => failed,
    };
    let end = run.record.borrow().window.end.min(run.now());
    run.record.borrow_mut().window.end = end;
    run.enter_phase(Phase::Verify);
    let finishing = async {
        loaded?;
        workload::finish_rollouts(run).await?;
        events::verify(run, &before).await
    };
    let finished = timeout(VERIFY_TIMEOUT, Box::pin(finishing)).await.context("timed out checking the Events");
    // Verify the writes even if the rollouts do not finish, because a lost Deployment could be the reason.
    let verifying = async {
        durability::verify(run).await?;
        check_nodes(run, &before).await
    };
    let verified = timeout(VERIFY_TIMEOUT, Box::pin(verifying)).await.context("timed out verifying the writes");
    finished??;
    verified?
}

/// Sends the workload for the planned time, or until the last kill's recovery has been observed if that is later.
async fn send_workload(run: &ScaleRun<'_>, churn: &Churn) -> Result<()> {
    let stop = CancellationToken::new();
    let schedule = async {
        tokio::try_join!(sleep(churn.duration).map(Ok), Box::pin(faults::kill_daemons(run, &churn.kills)))?;
        run.record.borrow_mut().window.end = run.now();
        stop.cancel();
        anyhow::Ok(())
    };
    let profile = async {
        if churn.duration.is_zero() {
            return Ok(());
        }
        let profile = run.plane.record_profile(&format!("{}-nodes", run.plane.node_count())).await?;
        sleep(PROFILE_DURATION.min(churn.duration)).await;
        profile.finish().await
    };
    tokio::try_join!(schedule, profile, workload::run(run, churn, &stop).map(Ok)).map(drop)
}

/// Returns an error as soon as the run can no longer pass, but lets a kill's recovery be measured first.
async fn fail_early(run: &ScaleRun<'_>, churn: &Churn) -> Result<()> {
    loop {
        sleep(5 * SECOND).await;
        let (now, record) = (run.now(), run.record.borrow());
        if overlaps(&record.outages, &(now..now)) || record.kills.len() < record.outages.len() {
            continue;
        }
        if !record.not_ready.is_empty() {
            bail!("{} nodes became NotReady", record.not_ready.len());
        }
        for probe in ProbeRequest::ALL {
            let planned = churn.duration.div_duration_f64(workload::period(run, churn, probe));
            let missed = probe.count_slo_misses(&record.requests, &record.outages);
            if missed as f64 > TOLERATED_REQUESTS.max(planned / 100.0) {
                bail!("{missed} {} requests failed or missed their latency objective", json!(probe));
            }
        }
    }
}

async fn check_nodes(run: &ScaleRun<'_>, before: &Counters) -> Result<()> {
    let counted = run.plane.counters().await?.since(before);
    let mut record = run.record.borrow_mut();
    let not_ready = faults::not_ready_nodes(record.not_ready.len(), &counted);
    let mut line = json!({"bench": "node-health", "not_ready_nodes": not_ready, "evicted_pods": counted.evicted_pods(),
        "ok": not_ready == 0 && counted.evicted_pods() == 0});
    for name in ["relists", "lease_renewals", "lease_failures", "throttled_requests", "denied_requests"] {
        line[name] = json!(counted.0.get(name));
    }
    record.lines.push(line);
    Ok(())
}
