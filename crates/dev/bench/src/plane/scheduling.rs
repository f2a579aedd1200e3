//! Runs the workloads of [`crate::scheduler`] through the API server, from the scheduler's start until it has handled
//! the last pending pod.
//!
//! The time excludes pod creation, and the scheduler may drop Events.

use std::time::Duration;

use anyhow::Result;
use http::Method;
use serde_json::{Value, json};

use super::{BOUND_PODS, Flags, NAMESPACE, Plane, post, tolerations};
use crate::api::connection::ApiRequest;
use crate::scheduler::loads::{HIGH, PodBatch, Workload, oversized_pod, scaled_to_nodes};

const SCHEDULER: &str = "kube-scheduler";
/// With churn, a node and an unschedulable pod are added or removed at this interval.
const CHURN_INTERVAL: Duration = Duration::from_millis(100);

/// With `nodes_live`, the nodes renew their Leases, and run and report their pods meanwhile.
pub async fn measure(flags: &Flags, nodes: usize, load: &Workload, nodes_live: bool) -> Result<Value> {
    let mut plane = Plane::start(flags, nodes).await?;
    plane.hollow.take_if(|_| !nodes_live);
    let class = json!({"metadata": {"name": "high"}, "value": HIGH});
    post(&plane.connections[0], "/apis/scheduling.k8s.io/v1/priorityclasses", &class).await?;
    let [before, measured] = [load.before, load.measured].map(|pods| scaled_to_nodes(pods, nodes));
    let scheduler = plane.start_daemon(SCHEDULER)?;
    create(&plane, "before", before).await?;
    wait_until_scheduled(&plane, "before", before).await?;
    drop(scheduler);
    create(&plane, "measured", measured).await?;
    let begun = plane.start_phase().await?;
    let scheduler = plane.start_daemon(SCHEDULER)?;
    tokio::select! {
        done = wait_until_scheduled(&plane, "measured", measured) => done?,
        failed = churn(&plane), if load.churns => failed?,
    }
    plane.line(begun, measured.0, &[(SCHEDULER, &scheduler)]).await
}

fn pod_for_stage(mut pod: Value, stage: &str, n: usize) -> Value {
    pod["metadata"]["name"] = format!("{stage}-{n}").into();
    pod["metadata"]["labels"]["stage"] = stage.into();
    pod["spec"]["tolerations"] = tolerations();
    if pod["spec"]["priority"] == HIGH {
        pod["spec"]["priorityClassName"] = "high".into();
    }
    pod
}

async fn create(plane: &Plane<'_>, stage: &str, (count, make): PodBatch) -> Result<()> {
    plane.post_all(&format!("{NAMESPACE}/pods"), count, |n| pod_for_stage(make(n), stage, n)).await
}

async fn wait_until_scheduled(plane: &Plane<'_>, stage: &str, (count, make): PodBatch) -> Result<()> {
    let these = format!("labelSelector=stage%3D{stage}");
    if make(0) != oversized_pod(0) {
        return plane.wait_for_added(&format!("{BOUND_PODS}&{these}"), count).await;
    }
    let is_refused = |pod: &Value| pod["status"]["conditions"][0]["reason"] == "Unschedulable";
    plane.wait_for_objects(&format!("/api/v1/pods?{these}"), count, is_refused).await
}

async fn churn(plane: &Plane<'_>) -> Result<()> {
    let mut pod = oversized_pod(0);
    pod["spec"]["priority"] = HIGH.into();
    let node = json!({"metadata": {"name": "stranger-0"}});
    let both = [("/api/v1/nodes".to_owned(), node), (format!("{NAMESPACE}/pods"), pod_for_stage(pod, "stranger", 0))];
    loop {
        for (path, object) in &both {
            post(&plane.connections[0], path, object).await?;
        }
        tokio::time::sleep(CHURN_INTERVAL).await;
        for (path, _) in &both {
            plane.connections[0].send(ApiRequest::json(Method::DELETE, format!("{path}/stranger-0"), "{}")).await?;
        }
        tokio::time::sleep(CHURN_INTERVAL).await;
    }
}
