//! Scenarios in which the scheduler and the controllers do most of the work.

use anyhow::Result;
use serde_json::{Value, json};

use super::meter::{Cost, measure};
use super::report::{Figure, Figures, Row};
use super::{NO_HEARTBEATS, Sizes};
use crate::api::pods::NAMESPACES;
use crate::control_plane::requests::{DEPLOYMENTS, deployments_in, post, roll_out};
use crate::control_plane::watch::Object;
use crate::control_plane::{ControlPlane, NodeMode, PodShape};
use crate::scheduler::loads::{HIGH, high_priority_pod, low_priority_pod, pod_requesting};

const PODS: &str = "/api/v1/namespaces/default/pods";
/// This many low-priority pods fill a node.
const LOW_PODS_PER_NODE: usize = 4;
const VICTIMS_PER_PREEMPTOR: usize = 3;
/// Recorders limit the Events of an object to 25, and a ReplicaSet gets two per pod.
const MAX_REPLICAS_WITH_ALL_EVENTS: usize = 12;
const APP: &str = "web";

/// Gives a pod of the chosen shape the priority and the resources of a scheduler benchmark's pod.
fn with_pod_shape(shape: PodShape, mut minimal: Value) -> Value {
    if shape == PodShape::Minimal {
        return minimal;
    }
    let mut pod = shape.template(APP);
    pod["spec"]["priority"] = minimal["spec"]["priority"].take();
    pod["spec"]["containers"][0]["resources"] = minimal["spec"]["containers"][0]["resources"].take();
    pod
}

/// Creates pods and waits until all match a field selector.
async fn create_pods_and_wait(
    plane: &ControlPlane,
    stage: &str,
    count: usize,
    fields: &str,
    pod: &dyn Fn(usize) -> Value,
) -> Result<()> {
    let create = |n| {
        let mut pod = pod(n);
        pod["metadata"]["name"] = format!("{stage}-{n}").into();
        pod["metadata"]["labels"]["stage"] = stage.into();
        post(PODS, &pod)
    };
    let watch = format!("{PODS}?labelSelector=stage%3D{stage}&fieldSelector={fields}");
    tokio::try_join!(plane.api.until(&watch, count, |_| true), plane.api.send_all(count, &create)).map(drop)
}

/// Measures from the first create to the last binding, once the scheduler has shown that it is leading.
async fn schedule(plane: &ControlPlane, row: Row, count: usize, pod: Value) -> Result<Cost> {
    let bound = "spec.nodeName!%3D";
    create_pods_and_wait(plane, "warm-up", 1, bound, &|_| pod_requesting("10m", 0)).await?;
    measure(plane, row, count, Box::pin(create_pods_and_wait(plane, "measured", count, bound, &|_| pod.clone()))).await
}

pub(super) async fn scheduling(plane: &ControlPlane, sizes: &Sizes) -> Result<Figures> {
    plane.start_nodes_in(NodeMode::Shared, sizes.nodes, NO_HEARTBEATS).await?;
    plane.stop_kubelets();
    let mut cost = schedule(plane, Row::Scheduling, sizes.pods, plane.options.pod_shape.template(APP)).await?;
    cost.expect_events(&[("Scheduled", sizes.pods)]);
    Ok([(Row::Scheduling, Figure { value: cost.per_second, details: cost.details })].into())
}

pub(super) async fn preemption(plane: &ControlPlane, sizes: &Sizes) -> Result<Figures> {
    let class = json!({"metadata": {"name": "high"}, "value": HIGH});
    plane.api.send(post("/apis/scheduling.k8s.io/v1/priorityclasses", &class)).await?;
    plane.start_nodes(sizes.nodes, NO_HEARTBEATS).await?;
    let shape = plane.options.pod_shape;
    plane.api.send_sequentially(shape.dependencies("default", APP)).await?;
    let victim = |n| {
        let mut pod = with_pod_shape(shape, low_priority_pod(n));
        pod["spec"]["nodeName"] = format!("node-{}", n % sizes.nodes).into();
        pod
    };
    let victims = sizes.nodes * LOW_PODS_PER_NODE;
    create_pods_and_wait(plane, "victim", victims, "status.phase%3DRunning", &victim).await?;
    let mut preemptor = with_pod_shape(shape, high_priority_pod(0));
    preemptor["spec"]["priorityClassName"] = "high".into();
    let mut cost = schedule(plane, Row::Preemption, sizes.nodes, preemptor).await?;
    cost.expect_events(&[("Scheduled", sizes.nodes), ("Preempted", VICTIMS_PER_PREEMPTOR * sizes.nodes)]);
    let created = victims + sizes.nodes + 1;
    cost.details["preempted_pods"] = (created - plane.api.count(PODS).await?).into();
    Ok([(Row::Preemption, Figure { value: cost.per_second, details: cost.details })].into())
}

/// Costs are reported per replaced pod.
pub(super) async fn rollout(plane: &ControlPlane, sizes: &Sizes) -> Result<Figures> {
    let (api, count, shape) = (&plane.api, sizes.deployments, plane.options.pod_shape);
    plane.start_nodes(sizes.nodes, NO_HEARTBEATS).await?;
    plane.create_namespaces(0..NAMESPACES).await?;
    let dependencies = |n| shape.dependencies(&format!("bench-{}", n % NAMESPACES), &format!("web-{n}"));
    let dependencies: Vec<_> = (0..count).flat_map(dependencies).collect();
    api.send_all(dependencies.len(), &|n| dependencies[n].clone()).await?;
    api.send_all(count, &|n| post(deployments_in(n % NAMESPACES), &shape.deployment(n, sizes.replicas))).await?;
    api.until(DEPLOYMENTS, count, Object::is_rolled_out).await?;
    let update = async {
        api.send_all(count, &|n| roll_out(n % NAMESPACES, n, 1)).await?;
        api.until(DEPLOYMENTS, count, |found| found.metadata.generation > 1 && found.is_rolled_out()).await
    };
    let pods = count * sizes.replicas;
    let mut cost = measure(plane, Row::Rollout, pods, Box::pin(update)).await?;
    // The number of scaling steps depends on timing, but each ReplicaSet has at least one.
    let mut expected = vec![("Scheduled", pods), ("ScalingReplicaSet", 2 * count)];
    if sizes.replicas <= MAX_REPLICAS_WITH_ALL_EVENTS {
        expected.extend([("SuccessfulCreate", pods), ("SuccessfulDelete", pods)]);
    }
    cost.expect_events(&expected);
    Ok([(Row::Rollout, Figure { value: cost.seconds, details: cost.details })].into())
}
