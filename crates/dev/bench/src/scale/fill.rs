//! Grows a cluster to a number of nodes and pods.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use tokio::time::timeout;

use super::durability::write;
use super::{Phase, STARTUP_APP, ScaleRun};
use crate::control_plane::requests::{DEPLOYMENTS, deployments_in, post, service};
use crate::control_plane::watch::Object;
use crate::control_plane::{HEARTBEAT_SECONDS, WRITERS, rounded};

/// Upstream's limit for one namespace.
const PODS_PER_NAMESPACE: usize = 3_000;
/// Pods start in batches, which keep the daemons busy without starving the heartbeats.
const PODS_PER_BATCH: usize = 300;
const CONCURRENT_BATCHES: usize = 3;
const BATCH_TIMEOUT: Duration = Duration::from_secs(600);
/// After this time, the rate so far is used to predict whether the fill can finish.
const PREDICT_AFTER_SECONDS: f64 = 180.0;

/// Adds nodes and Deployments up to these totals. Only the first call creates Services.
pub(super) async fn grow(run: &ScaleRun<'_>, nodes: usize, pods: usize, services: usize) -> Result<()> {
    let filling = timeout(run.timeout(), Box::pin(add_objects(run, nodes, pods, services)));
    filling.await.context("timed out filling the cluster")?
}

async fn add_objects(run: &ScaleRun<'_>, nodes: usize, pods: usize, services: usize) -> Result<()> {
    let (plane, replicas) = (&run.plane, run.settings.replicas);
    let added = run.deployments()..pods.div_ceil(replicas);
    run.enter_phase(Phase::Nodes);
    let namespaces = assign_namespaces(&mut run.namespaces.borrow_mut(), added.len(), replicas);
    plane.create_namespaces(namespaces).await?;
    if added.start == 0 {
        plane.api.send_sequentially(plane.options.pod_shape.dependencies("default", STARTUP_APP)).await?;
        // Nodes that start afterwards list the Services once, which is cheaper than an event for each.
        let requests = (0..services).map(|n| service(run.namespace_of(n % added.end), n, n % added.end));
        let writes = stream::iter(requests).map(|request| write(run, &plane.api, request));
        writes.buffer_unordered(WRITERS).try_collect::<()>().await?;
    }
    let started = run.now();
    plane.start_nodes(nodes - plane.node_count(), HEARTBEAT_SECONDS).await?;
    let (seconds, hollow) = (rounded(run.now() - started), plane.node_settings().await?);
    println!("{}", json!({"bench": "nodes", "nodes": nodes, "seconds": seconds, "hollow": hollow}));

    run.enter_phase(Phase::Pods);
    let started = run.now();
    deploy(run, added.clone()).await?;
    let (seconds, pods) = (run.now() - started, plane.api.count("/api/v1/pods").await?);
    let dropped = plane.counters().await.ok().map(|counters| counters.dropped_events());
    let line = json!({"bench": "fill", "pods": pods, "seconds": rounded(seconds),
        "pods_per_second": rounded((added.len() * replicas) as f64 / seconds), "dropped_events": dropped,
        "not_ready_nodes": run.record.borrow().not_ready.len()});
    println!("{line}");
    Ok(())
}

/// Spreads further Deployments over as few new namespaces as can hold them, and returns those namespaces.
pub(super) fn assign_namespaces(assigned: &mut Vec<usize>, deployments: usize, replicas: usize) -> Range<usize> {
    let first = assigned.iter().max().map_or(0, |last| last + 1);
    let count = (deployments * replicas).div_ceil(PODS_PER_NAMESPACE).min(deployments);
    assigned.extend((0..deployments).map(|n| first + n % count));
    first..first + count
}

async fn deploy(run: &ScaleRun<'_>, all: Range<usize>) -> Result<()> {
    let (size, started) = (PODS_PER_BATCH.div_ceil(run.settings.replicas), run.now());
    let batches = all.clone().step_by(size).map(|first| first..all.end.min(first + size));
    let batches = stream::iter(batches).map(|batch| timeout(BATCH_TIMEOUT, deploy_batch(run, batch)));
    let (mut batches, mut done) = (batches.buffer_unordered(CONCURRENT_BATCHES), 0);
    while let Some(result) = batches.next().await {
        done += result.with_context(|| format!("{size} Deployments were not available after {BATCH_TIMEOUT:?}"))??;
        run.filled_pods.set((all.start + done) * run.settings.replicas);
        // Counting the running batches as done keeps the prediction optimistic.
        let seconds = run.now() - started;
        let predicted = seconds * all.len() as f64 / (done + (CONCURRENT_BATCHES - 1) * size) as f64;
        ensure!(
            seconds < PREDICT_AFTER_SECONDS || predicted < run.timeout().as_secs_f64(),
            "filling would take at least {predicted:.0} s, which exceeds --timeout-seconds"
        );
    }
    Ok(())
}

/// Returns the number of Deployments, once they are available.
async fn deploy_batch(run: &ScaleRun<'_>, batch: Range<usize>) -> Result<usize> {
    let (api, shape) = (&run.plane.api, run.plane.options.pod_shape);
    let create = async |n: usize| {
        let namespace = run.namespace_of(n);
        api.send_sequentially(shape.dependencies(&format!("bench-{namespace}"), &format!("web-{n}"))).await?;
        let mut deployment = shape.deployment(n, run.settings.replicas);
        deployment["metadata"]["labels"]["bench"] = batch.start.to_string().into();
        write(run, api, post(deployments_in(namespace), &deployment)).await
    };
    try_join_all(batch.clone().map(create)).await?;
    api.until(&format!("{DEPLOYMENTS}%3D{}", batch.start), batch.len(), Object::is_rolled_out).await?;
    Ok(batch.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_gets_new_namespaces() {
        let mut assigned = Vec::new();
        assert_eq!([4, 0, 2].map(|added| assign_namespaces(&mut assigned, added, 1_000)), [0..2, 2..2, 2..3]);
        assert_eq!(assigned, [0, 1, 0, 1, 2, 2]);
    }
}
