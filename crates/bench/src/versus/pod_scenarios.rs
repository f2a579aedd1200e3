//! Scenarios in which the scheduler and the controllers do most of the work.

use anyhow::Result;
use serde_json::{Value, json};

use super::meter::{Cost, measure};
use super::report::{Figure, Figures, Row};
use super::{NO_HEARTBEATS, Sizes};
use crate::api::pods::NAMESPACES;
use crate::control_plane::ControlPlane;
use crate::control_plane::requests::{DEPLOYMENTS, deployment, deployments_in, post, roll_out};
use crate::control_plane::watch::Object;
use crate::scheduler::loads::{HIGH, high, low, sized};

const PODS: &str = "/api/v1/namespaces/default/pods";
/// This many low-priority pods fill a node.
const LOW_PODS_PER_NODE: usize = 4;

/// Creates pods and waits until all match a field selector.
async fn create_until(
    plane: &ControlPlane,
    stage: &str,
    count: usize,
    fields: &str,
    pod: &dyn Fn(usize) -> Value,
) -> Result<()> {
    let create = |n| {
        let mut pod = pod(n);
        pod["metadata"] = json!({"name": format!("{stage}-{n}"), "labels": {"stage": stage}});
        post(PODS, &pod)
    };
    let watch = format!("{PODS}?labelSelector=stage%3D{stage}&fieldSelector={fields}");
    tokio::try_join!(plane.api.until(&watch, count, |_| true), plane.api.send_all(count, &create)).map(drop)
}

/// Measures from the first create to the last binding, once the scheduler has shown that it is leading.
async fn schedule(plane: &ControlPlane, count: usize, pod: Value) -> Result<Cost> {
    let bound = "spec.nodeName!%3D";
    create_until(plane, "warm-up", 1, bound, &|_| sized("10m", 0)).await?;
    measure(plane, count, Box::pin(create_until(plane, "measured", count, bound, &|_| pod.clone()))).await
}

pub(super) async fn scheduling(plane: &ControlPlane, sizes: &Sizes) -> Result<Figures> {
    plane.start_nodes(sizes.nodes, NO_HEARTBEATS).await?;
    plane.stop_kubelets();
    let cost = schedule(plane, sizes.pods, deployment(0, 1)["spec"]["template"].take()).await?;
    Ok([(Row::Scheduling, Figure { value: cost.per_second, details: cost.details })].into())
}

pub(super) async fn preemption(plane: &ControlPlane, sizes: &Sizes) -> Result<Figures> {
    let class = json!({"metadata": {"name": "high"}, "value": HIGH});
    plane.api.send(post("/apis/scheduling.k8s.io/v1/priorityclasses", &class)).await?;
    plane.start_nodes(sizes.nodes, NO_HEARTBEATS).await?;
    let victim = |n| {
        let mut pod = low(n);
        pod["spec"]["nodeName"] = format!("node-{}", n % sizes.nodes).into();
        pod
    };
    let victims = sizes.nodes * LOW_PODS_PER_NODE;
    create_until(plane, "victim", victims, "status.phase%3DRunning", &victim).await?;
    let mut preemptor = high(0);
    preemptor["spec"]["priorityClassName"] = "high".into();
    let mut cost = schedule(plane, sizes.nodes, preemptor).await?;
    let created = victims + sizes.nodes + 1;
    cost.details["preempted_pods"] = (created - plane.api.count(PODS).await?).into();
    Ok([(Row::Preemption, Figure { value: cost.per_second, details: cost.details })].into())
}

/// Costs are reported per replaced pod.
pub(super) async fn rollout(plane: &ControlPlane, sizes: &Sizes) -> Result<Figures> {
    let (api, count) = (&plane.api, sizes.deployments);
    plane.start_nodes(sizes.nodes, NO_HEARTBEATS).await?;
    plane.create_namespaces(NAMESPACES).await?;
    api.send_all(count, &|n| post(deployments_in(n % NAMESPACES), &deployment(n, sizes.replicas))).await?;
    api.until(DEPLOYMENTS, count, Object::is_rolled_out).await?;
    let update = async {
        api.send_all(count, &|n| roll_out(n % NAMESPACES, n, 1)).await?;
        api.until(DEPLOYMENTS, count, |found| found.metadata.generation > 1 && found.is_rolled_out()).await
    };
    let cost = measure(plane, count * sizes.replicas, update).await?;
    Ok([(Row::Rollout, Figure { value: cost.seconds, details: cost.details })].into())
}
