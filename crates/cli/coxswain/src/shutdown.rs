//! Stops the pods of local nodes gracefully.
//!
//! The kubelets are stopped first, and the containers are then stopped through CRI. So this works without a kubelet or
//! an API server, and no pod is evicted: when its node starts again, its restart policy applies, as after a reboot.

mod plan;
mod runtime;

use std::os::unix::net::UnixStream;
use std::time::Duration;

use host_setup::system::in_parallel;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::cluster::{Cluster, Node};
use crate::steps::Progress;
use crate::{cleanup, namespaces, unit, units};
use plan::ShutdownPhase;

/// Stops every container on nodes whose kubelets have exited. `grace_seconds` replaces each pod's grace period.
///
/// Failed hooks and killed containers are reported as warnings.
pub fn stop_pods(
    cluster: &Cluster,
    nodes: &[Node],
    grace_seconds: Option<u32>,
    progress: &Progress,
) -> anyhow::Result<()> {
    let mut nodes = Vec::from_iter(nodes.iter().filter(|node| cleanup::has_processes(node)));
    if nodes.is_empty() {
        return Ok(());
    }
    let asks_api = grace_seconds != Some(0) && unit::running(cluster, "kube-apiserver").is_some();
    let pods = if asks_api { api_pods(cluster, &nodes) } else { Vec::new() };
    // While other nodes keep running, their clients must stop using these pods.
    if unit::running(cluster, "kube-controller-manager").is_some()
        && let Err(error) = mark_not_ready(cluster, &pods)
    {
        progress.warn(format!("failed to remove pods from their Services: {error:#}"));
    }
    for phase in [ShutdownPhase::Regular, ShutdownPhase::Critical] {
        let stop = |node: &Node| {
            let stopped = ensure_runtime(cluster, node).and_then(|()| {
                namespaces::in_network(&node.netns, || runtime::stop_pods(node, &pods, phase, grace_seconds, progress))
            });
            stopped.or_else(|error| {
                progress.warn(format!(
                    "failed to stop the pods of {} through containerd, so preStop hooks may not have run: {error:#}",
                    node.name
                ));
                signal_processes(node, plan::longest_grace(&pods, grace_seconds), progress)
            })
        };
        in_parallel(nodes.iter().copied(), stop).into_iter().collect::<anyhow::Result<()>>()?;
        nodes.retain(|node| cleanup::has_processes(node));
    }
    Ok(())
}

/// Lists the pods of the nodes, or none if the API server does not answer.
fn api_pods(cluster: &Cluster, nodes: &[&Node]) -> Vec<Pod> {
    // The watch cache answers even if the store is down.
    let all = cluster.api().and_then(|api| api.list("/api/v1/pods?resourceVersion=0")).unwrap_or_default();
    let own = all.into_iter().filter(|pod| nodes.iter().any(|node| pod["spec"]["nodeName"] == node.name));
    own.filter_map(|pod| serde_json::from_value(pod).ok()).collect()
}

/// Sets the Ready condition to False, as the node lifecycle controller would do later.
fn mark_not_ready(cluster: &Cluster, pods: &[Pod]) -> anyhow::Result<()> {
    let api = cluster.api()?;
    for pod in pods {
        let mut conditions = pod.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
        let Some(ready) = conditions.iter_mut().find(|it| it.type_ == "Ready" && it.status == "True") else { continue };
        (ready.status, ready.last_transition_time) = ("False".to_owned(), Some(Time(jiff::Timestamp::now())));
        let path =
            format!("/api/v1/namespaces/{}/pods/{}/status", podsync::pod::namespace(pod), podsync::pod::name(pod));
        api.merge(
            &path,
            &serde_json::json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": conditions}}),
        )?;
    }
    Ok(())
}

/// Restarts a crashed containerd, whose containers are still running.
fn ensure_runtime(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let listens = || UnixStream::connect(node.containerd_socket()).is_ok();
    if listens() {
        return Ok(());
    }
    let containerd = units::containerd(cluster, node);
    containerd.ensure_running(cluster)?;
    containerd.wait(cluster, runtime::LIST_DEADLINE, listens)
}

/// Stops the containers of a node whose containerd does not work.
fn signal_processes(node: &Node, grace: Duration, progress: &Progress) -> anyhow::Result<()> {
    let (name, seconds) = (&node.name, grace.as_secs());
    progress.report(&format!("sending SIGTERM to the containers of {name} (up to {seconds} s)"));
    if cleanup::terminate(std::slice::from_ref(node), grace)? {
        progress.warn(format!("containers of {name} were killed after {seconds} s"));
    }
    Ok(())
}
