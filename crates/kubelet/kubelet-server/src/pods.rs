//! `/pods` lists this node's pods, including static ones. `/runningpods` lists those with running containers.

use std::collections::BTreeMap;

use cri::v1::{Container, ContainerState, PodSandbox, PodSandboxState};
use http::{Response, StatusCode};
use kubelet_pods::manager::Pods;
use serde_json::{Value, json};

use crate::body::{Body, json as respond, text};

pub fn list(pods: &Pods) -> Response<Body> {
    let pods: Vec<_> = pods.all().iter().map(|entry| codec::to_value(&entry.pod()).unwrap_or_default()).collect();
    respond(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods}))
}

pub async fn list_running_pods(cri: &cri::Client) -> Response<Body> {
    let sandboxes = cri.list_pod_sandbox(cri::v1::ListPodSandboxRequest::default());
    let containers = cri.list_containers(cri::v1::ListContainersRequest::default());
    let pods = match tokio::try_join!(sandboxes, containers) {
        Ok((sandboxes, containers)) => minimal_pods(&sandboxes.items, &containers.containers),
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    respond(&json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods}))
}

fn minimal_pods(sandboxes: &[PodSandbox], containers: &[Container]) -> Vec<Value> {
    let minimal_container = |container: &Container| {
        let name = container.metadata.as_ref().map(|meta| &meta.name);
        json!({"name": name, "image": container.image.as_ref().map(|spec| &spec.image), "resources": {}})
    };
    let mut pods = BTreeMap::<_, Vec<Value>>::new();
    for sandbox in sandboxes {
        let Some(meta) = &sandbox.metadata else { continue };
        let within = containers.iter().filter(|container| container.pod_sandbox_id == sandbox.id);
        let running: Vec<_> =
            within.filter(|c| c.state() == ContainerState::ContainerRunning).map(minimal_container).collect();
        if sandbox.state() == PodSandboxState::SandboxReady || !running.is_empty() {
            pods.entry((&meta.namespace, &meta.name, &meta.uid)).or_default().extend(running);
        }
    }
    Vec::from_iter(pods.into_iter().map(|((namespace, name, uid), containers)| {
        let meta = json!({"namespace": namespace, "name": name, "uid": uid});
        json!({"metadata": meta, "spec": {"containers": containers}, "status": {}})
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_runs_is_listed() {
        let state = PodSandboxState::SandboxNotready.into();
        let stopped = [PodSandbox { state, metadata: Some(Default::default()), ..Default::default() }];
        let count = |state: ContainerState| {
            minimal_pods(&stopped, &[Container { state: state.into(), ..Default::default() }]).len()
        };
        assert_eq!([ContainerState::ContainerRunning, ContainerState::ContainerExited].map(count), [1, 0]);
    }
}
