//! Fills the cluster, and sends the rollouts and the requests whose latency is measured.

use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::durability::{write, write_marker};
use super::latency::{Probe, Request};
use super::{Phase, Run};
use crate::api::connection::Ask;
use crate::control_plane::requests::{DEPLOYMENTS, deployment, deployments_in, post, roll_out};
use crate::control_plane::watch::Object;
use crate::control_plane::{Client, Daemon, HEARTBEAT_SECONDS, SECOND, WRITERS, rounded};

const STARTUP_PODS: &str = "/api/v1/namespaces/default/pods";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_IN_FLIGHT: usize = 64;
/// The control plane has kept up if the last rollout finishes within this time after the run.
const MAX_BACKLOG_SECONDS: f64 = 60.0;

pub(super) async fn fill(run: &Run<'_>) -> Result<()> {
    let (plane, sizes) = (&run.plane, run.sizes);
    let (deployments, namespaces) = (sizes.deployments(), sizes.namespaces());
    run.enter(Phase::Nodes);
    plane.create_namespaces(namespaces).await?;
    plane.start_nodes(sizes.nodes, HEARTBEAT_SECONDS).await?;
    run.enter(Phase::Pods);
    let started = run.now();
    let services = (0..sizes.services).map(|n| {
        let target = n % deployments;
        let spec = json!({"selector": {"app": format!("web-{target}")}, "ports": [{"port": 80}]});
        let path = format!("/api/v1/namespaces/bench-{}/services", target % namespaces);
        post(path, &json!({"metadata": {"name": format!("web-{n}")}, "spec": spec}))
    });
    let workloads = (0..deployments).map(|n| post(deployments_in(n % namespaces), &deployment(n, sizes.replicas)));
    let writes = stream::iter(services.chain(workloads)).map(|request| write(run, &plane.api, request));
    writes.buffer_unordered(WRITERS).try_collect::<()>().await?;
    plane.api.until(DEPLOYMENTS, deployments, Object::is_rolled_out).await?;
    let (seconds, pods) = (run.now() - started, plane.api.count("/api/v1/pods").await?);
    let line = json!({"bench": "fill", "pods": pods, "seconds": rounded(seconds),
        "pods_per_second": rounded(pods as f64 / seconds), "dropped_events": plane.dropped_events().await.ok()});
    println!("{line}");
    Ok(())
}

/// Sends every kind of request at its own fixed rate for the duration of the run.
pub(super) async fn run(run: &Run<'_>) {
    futures::future::join_all(Probe::ALL.map(|probe| repeat(run, probe))).await;
}

/// Latency counts from when a request was due, so a stalled server cannot hide by receiving fewer requests.
async fn repeat(run: &Run<'_>, probe: Probe) {
    let period = match probe {
        Probe::PatchDeployment => SECOND.mul_f64(run.sizes.replicas as f64) / run.sizes.rate,
        Probe::CreateConfigMap | Probe::GetDeployment => SECOND / 4,
        Probe::ListNamespacePods | Probe::PodStartup => 2 * SECOND,
        Probe::ListNodes => 10 * SECOND,
    };
    // A separate connection keeps large lists from delaying small responses.
    let (client, start) = (run.plane.client(Daemon::ApiServer), Instant::now());
    let end = start + Duration::from_secs(run.sizes.seconds);
    let schedule = (0..).map(|n| start + period * n).take_while(|due| *due < end).enumerate();
    let request = async |(n, due): (usize, Instant)| {
        sleep_until(due).await;
        let result = timeout_at(due + REQUEST_TIMEOUT, send(run, &client, probe, n)).await.context("timed out");
        let error = result.and_then(|result| result).err().map(|error| format!("{error:#}"));
        let time = (due - run.started).as_secs_f64()..run.now();
        run.record.borrow_mut().requests.push(Request { probe, time, error });
        if probe == Probe::PodStartup {
            // A pod that an outage leaves behind does not affect the results.
            let delete = Ask::json(Method::DELETE, format!("{STARTUP_PODS}/startup-{n}"), "{}");
            let _ = timeout_at(due + 2 * REQUEST_TIMEOUT, client.send(delete)).await;
        }
    };
    stream::iter(schedule).for_each_concurrent(MAX_IN_FLIGHT, request).await;
}

async fn send(run: &Run<'_>, client: &Client, probe: Probe, n: usize) -> Result<()> {
    let target = n % run.sizes.deployments();
    let namespace = target % run.sizes.namespaces();
    match probe {
        Probe::PatchDeployment => write(run, client, roll_out(namespace, target, n)).await,
        Probe::CreateConfigMap => write_marker(run, client).await,
        Probe::GetDeployment => client.send(Ask::get(format!("{}/web-{target}", deployments_in(namespace)))).await,
        Probe::ListNamespacePods => client.send(Ask::get(format!("/api/v1/namespaces/bench-{namespace}/pods"))).await,
        Probe::ListNodes => client.send(Ask::get("/api/v1/nodes")).await,
        Probe::PodStartup => {
            let mut pod = deployment(0, 1)["spec"]["template"].take();
            pod["metadata"] = json!({"name": format!("startup-{n}")});
            client.send(post(STARTUP_PODS, &pod)).await?;
            let watch = format!("{STARTUP_PODS}?fieldSelector=metadata.name%3Dstartup-{n}");
            client.until(&watch, 1, |pod| pod.status["phase"] == "Running").await
        }
    }
}

/// Waits for the last rollouts and records the rate that was achieved.
pub(super) async fn finish_rollouts(run: &Run<'_>) -> Result<()> {
    run.plane.api.until(DEPLOYMENTS, run.sizes.deployments(), Object::is_rolled_out).await?;
    let (now, mut record) = (run.now(), run.record.borrow_mut());
    let accepted = |request: &&Request| request.probe == Probe::PatchDeployment && request.error.is_none();
    let rollouts = record.requests.iter().filter(accepted).count();
    let backlog = (now - record.window.end).max(0.0);
    let rate = (rollouts * run.sizes.replicas) as f64 / (run.sizes.seconds as f64 + backlog);
    let line = json!({"bench": "rollouts", "rollouts": rollouts, "pods_per_second": rounded(rate),
        "backlog_seconds": rounded(backlog), "dropped_events_since_start": record.dropped_events(),
        "ok": backlog <= MAX_BACKLOG_SECONDS});
    record.lines.push(line);
    Ok(())
}
