//! Runs preStop hooks and stops containers through a node's CRI socket.

use std::time::Duration;

use anyhow::Context as _;
use cri::v1::{ContainerState, ContainerStatusRequest, ListContainersRequest, PodSandboxStatusRequest};
use futures::future::join_all;
use k8s_openapi::api::core::v1::{LifecycleHandler, Pod};
use kubelet_common::deps::{HasCri, HasEvents};
use kubelet_common::events::Events;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::plan::{self, ContainerStop, PodStop, ShutdownPhase};
use crate::cluster::Node;
use crate::steps::Progress;

/// How long containerd may take to start, or to list its containers.
pub const LIST_DEADLINE: Duration = Duration::from_secs(15);
const LIST_RETRY: Duration = Duration::from_millis(100);
const KILLED: i32 = 137;

struct Runtime<'a> {
    cri: cri::Client,
    events: Events,
    node: &'a Node,
    progress: &'a Progress,
}

kubelet_common::provide! {
    Runtime<'_>, self;
    HasCri::cri -> &cri::Client = &self.cri;
    HasEvents::events -> &Events = &self.events;
}

/// Stops the node's pods of `phase` and earlier phases in parallel.
///
/// Call it in the node's network namespace, so that NetworkPolicies admit HTTP and TCP hooks.
pub fn stop_pods(
    node: &Node,
    api_pods: &[Pod],
    phase: ShutdownPhase,
    grace_seconds: Option<u32>,
    progress: &Progress,
) -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let cri = cri::Client::new(&format!("unix://{}", node.containerd_socket().display()))?;
        let runtime = Runtime { cri, events: Events::new(None), node, progress };
        let pods = plan::plan_pod_stops(&runtime.running_containers().await?, api_pods, grace_seconds);
        join_all(pods.iter().filter(|pod| pod.phase <= phase).map(|pod| runtime.stop_pod(pod)))
            .await
            .into_iter()
            .collect()
    })
}

impl Runtime<'_> {
    /// Lists the containers that may be running. Retries while containerd is starting.
    async fn running_containers(&self) -> anyhow::Result<Vec<cri::v1::Container>> {
        let deadline = Instant::now() + LIST_DEADLINE;
        loop {
            let listed = timeout_at(deadline, self.cri.list_containers(ListContainersRequest::default())).await;
            match listed.context("containerd did not answer")? {
                Ok(mut list) => {
                    list.containers.retain(|it| {
                        matches!(it.state(), ContainerState::ContainerRunning | ContainerState::ContainerUnknown)
                    });
                    return Ok(list.containers);
                }
                Err(error) if Instant::now() + LIST_RETRY >= deadline => return Err(error.into()),
                Err(_) => tokio::time::sleep(LIST_RETRY).await,
            }
        }
    }

    /// All hooks start at once. A container is signalled after its own hook and after the groups before its own, or
    /// when the grace period ends.
    async fn stop_pod(&self, pod: &PodStop) -> anyhow::Result<()> {
        self.progress.report(&format!("stopping pod {} (up to {} s)", pod.name, pod.grace.as_secs()));
        let (started, exited) = (Instant::now(), &watch::Sender::new(0));
        let mut stops = Vec::new();
        for group in &pod.groups {
            let earlier = stops.len();
            stops.extend(group.iter().map(|container| async move {
                self.pre_stop(pod, container).await;
                let _ = timeout_at(started + pod.grace, exited.subscribe().wait_for(|count| *count >= earlier)).await;
                let stopped = self.stop_container(pod, container, pod.seconds_left(started.elapsed())).await;
                exited.send_modify(|count| *count += 1);
                stopped
            }));
        }
        let killed = join_all(stops).await.into_iter().collect::<anyhow::Result<Vec<bool>>>()?;
        let outcome = if killed.contains(&true) { "was killed" } else { "stopped" };
        self.progress.report(&format!("pod {} {outcome} after {:.1} s", pod.name, started.elapsed().as_secs_f64()));
        Ok(())
    }

    async fn pre_stop(&self, pod: &PodStop, container: &ContainerStop) {
        let Some(handler) = &container.pre_stop else { return };
        let failure = match timeout(pod.grace, Box::pin(self.run_hook(pod, container, handler))).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => format!("failed: {}", error.trim_end()),
            Err(_) => format!("did not finish within {} s", pod.grace.as_secs()),
        };
        self.progress
            .warn(format!("the preStop hook of container {} in pod {} {failure}", container.spec.name, pod.name));
    }

    async fn run_hook(
        &self,
        pod: &PodStop,
        container: &ContainerStop,
        handler: &LifecycleHandler,
    ) -> Result<(), String> {
        let request = PodSandboxStatusRequest { pod_sandbox_id: pod.sandbox_id.clone(), verbose: false };
        let sandbox = self.cri.pod_sandbox_status(request).await.map_err(|error| error.to_string())?.status;
        // A sandbox on the host network has no address of its own.
        let ip = sandbox.and_then(|sandbox| sandbox.network).map(|network| network.ip).filter(|ip| !ip.is_empty());
        let ip = ip.unwrap_or_else(|| self.node.address.to_string());
        // The pod is only the subject of Events, which are not recorded here.
        kubelet_pods::hooks::run(self, &Pod::default(), &container.spec, &container.id, Some(&ip), handler, pod.grace)
            .await
    }

    /// Returns true if the container had to be killed.
    async fn stop_container(&self, pod: &PodStop, container: &ContainerStop, seconds: i64) -> anyhow::Result<bool> {
        self.cri.stop_container(&container.id, seconds).await?;
        let request = ContainerStatusRequest { container_id: container.id.clone(), verbose: false };
        let was_killed = self.cri.container_status(request).await?.status.is_some_and(|it| it.exit_code == KILLED);
        if was_killed {
            let (name, grace) = (&container.spec.name, pod.grace.as_secs());
            self.progress
                .warn(format!("container {name} in pod {} was killed; its grace period was {grace} s", pod.name));
        }
        Ok(was_killed)
    }
}
