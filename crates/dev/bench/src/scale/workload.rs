//! Sends the rollouts and the requests whose latency is measured.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, stream};
use http::Method;
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::durability::{CONFIG_MAPS, write, write_marker};
use super::latency::{ProbeRequest, Request};
use super::{Churn, STARTUP_APP, ScaleRun};
use crate::api::connection::ApiRequest;
use crate::control_plane::requests::{DEPLOYMENTS, deployments_in, post, roll_out};
use crate::control_plane::watch::Object;
use crate::control_plane::{Client, Daemon, SECOND, rounded};

const STARTUP_PODS: &str = "/api/v1/namespaces/default/pods";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_IN_FLIGHT: usize = 64;
/// The control plane has kept up if the last rollout finishes within this time after the run.
const MAX_BACKLOG_SECONDS: f64 = 60.0;

/// Sends every kind of request at its own fixed rate until it is stopped.
pub(super) async fn run(run: &ScaleRun<'_>, churn: &Churn, stop: &CancellationToken) {
    futures::future::join_all(ProbeRequest::ALL.map(|probe| repeat(run, probe, period(run, churn, probe), stop))).await;
}

pub(super) fn period(run: &ScaleRun<'_>, churn: &Churn, probe: ProbeRequest) -> Duration {
    match probe {
        ProbeRequest::PatchDeployment => SECOND.mul_f64(run.settings.replicas as f64) / churn.rate,
        ProbeRequest::CreateConfigMap | ProbeRequest::GetDeployment => SECOND / 4,
        ProbeRequest::PodStartup => 2 * SECOND,
        ProbeRequest::ListNamespacePods => churn.list_period,
        ProbeRequest::ListNodes => 5 * churn.list_period,
    }
}

/// Names a pod whose startup is timed. An earlier period of rollouts may have left one behind.
fn startup_pod(run: &ScaleRun<'_>, n: usize) -> String {
    format!("startup-{:.0}-{n}", run.record.borrow().window.start)
}

/// Latency counts from when a request was due, so a stalled server cannot hide by receiving fewer requests.
async fn repeat(run: &ScaleRun<'_>, probe: ProbeRequest, period: Duration, stop: &CancellationToken) {
    // A separate connection keeps large lists from delaying small responses.
    let (client, start) = (run.plane.client(Daemon::ApiServer), Instant::now());
    let schedule = stream::iter(0..).then(async |n: u32| {
        let due = start + period * n;
        sleep_until(due).await;
        due
    });
    let request = async |(n, due): (usize, Instant)| {
        let result = timeout_at(due + REQUEST_TIMEOUT, send(run, &client, probe, n)).await.context("timed out");
        let error = result.and_then(|result| result).err().map(|error| format!("{error:#}"));
        let time = (due - run.started).as_secs_f64()..run.now();
        run.record.borrow_mut().requests.push(Request { probe, time, error });
        if probe == ProbeRequest::PodStartup {
            // A pod that an outage leaves behind does not affect the results.
            let delete = ApiRequest::json(Method::DELETE, format!("{STARTUP_PODS}/{}", startup_pod(run, n)), "{}");
            let _ = timeout_at(due + 2 * REQUEST_TIMEOUT, client.send(delete)).await;
        }
    };
    schedule.enumerate().take_until(stop.cancelled()).for_each_concurrent(MAX_IN_FLIGHT, request).await;
}

async fn send(run: &ScaleRun<'_>, client: &Client, probe: ProbeRequest, n: usize) -> Result<()> {
    let target = n % run.deployments();
    let namespace = run.namespace_of(target);
    match probe {
        ProbeRequest::PatchDeployment => {
            let release = run.started_rollouts.replace(run.started_rollouts.get() + 1);
            let target = release % run.deployments();
            write(run, client, roll_out(run.namespace_of(target), target, release)).await?;
            run.record.borrow_mut().rollouts.push((target, run.now()));
            Ok(())
        }
        ProbeRequest::CreateConfigMap => write_marker(run, client, CONFIG_MAPS).await,
        ProbeRequest::GetDeployment => {
            client.send(ApiRequest::get(format!("{}/web-{target}", deployments_in(namespace)))).await
        }
        ProbeRequest::ListNamespacePods => {
            client.send(ApiRequest::get(format!("/api/v1/namespaces/bench-{namespace}/pods"))).await
        }
        ProbeRequest::ListNodes => client.send(ApiRequest::get("/api/v1/nodes")).await,
        ProbeRequest::PodStartup => {
            let name = startup_pod(run, n);
            let pod = run.plane.options.pod_shape.pod(STARTUP_APP, &name);
            client.send(post(STARTUP_PODS, &pod)).await?;
            let watch = format!("{STARTUP_PODS}?fieldSelector=metadata.name%3D{name}");
            client.until(&watch, 1, |pod| pod.status["phase"] == "Running").await
        }
    }
}

/// Waits for the last rollouts and records the rate that was achieved.
pub(super) async fn finish_rollouts(run: &ScaleRun<'_>) -> Result<()> {
    let limit = SECOND.mul_f64(2.0 * MAX_BACKLOG_SECONDS);
    let finished = timeout(limit, run.plane.api.until(DEPLOYMENTS, run.deployments(), Object::is_rolled_out)).await;
    finished.with_context(|| format!("rollouts were still running {limit:?} after the last one started"))??;
    let dropped = run.plane.counters().await?.dropped_events();
    let (now, mut record) = (run.now(), run.record.borrow_mut());
    let rollouts = record.rollouts.len();
    let backlog = (now - record.window.end).max(0.0);
    let rate = (rollouts * run.settings.replicas) as f64 / (now - record.window.start);
    let line = json!({"bench": "rollouts", "rollouts": rollouts, "pods_per_second": rounded(rate),
        "backlog_seconds": rounded(backlog), "dropped_events_since_start": dropped,
        "ok": backlog <= MAX_BACKLOG_SECONDS});
    record.lines.push(line);
    Ok(())
}
