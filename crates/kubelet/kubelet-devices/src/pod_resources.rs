//! The methods of the pod resources API, which reports the devices, CPUs and memory of containers to node agents.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use podsync::pod as spec;
use prost::Message as _;
use tonic::Status;

use crate::numa::memory::Amounts;
use crate::numa::{self, Mask};
use crate::plugins::wire::pod_resources::{
    AllocatableResourcesResponse, ContainerDevices, ContainerMemory, ContainerResources, GetPodResourcesRequest,
    GetPodResourcesResponse, ListPodResourcesResponse, NumaNode, PodResources, TopologyInfo,
};
use crate::topology_manager::TopologyDeps;
use crate::{cpu_manager, device_manager, dra, memory_manager};

/// Handles the gRPC method at `path` from checkpoint files. `pods` are the admitted pods that have not terminated.
///
/// Fails on an unknown method, an undecodable request or an unknown pod.
pub fn handle(deps: &dyn TopologyDeps, pods: &[Arc<Pod>], path: &str, request: &[u8]) -> tonic::Result<Vec<u8>> {
    let version = if path.starts_with("/v1alpha1.") { "v1alpha1" } else { "v1" };
    deps.plugins().metrics.pod_resources.get_or_create(&[("server_api_version", version)]).inc();
    match path {
        // The v1alpha1 messages are a subset of v1.
        "/v1.PodResourcesLister/List" | "/v1alpha1.PodResourcesLister/List" => {
            let pod_resources = pods.iter().map(|pod| resources_of_pod(deps, pod)).collect();
            Ok(ListPodResourcesResponse { pod_resources }.encode_to_vec())
        }
        "/v1.PodResourcesLister/Get" => {
            let GetPodResourcesRequest { pod_name: name, pod_namespace: namespace } =
                GetPodResourcesRequest::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))?;
            let pod = pods.iter().find(|pod| spec::name(pod) == name && spec::namespace(pod) == namespace);
            let pod = pod.ok_or_else(|| Status::unknown(format!("pod {name} in namespace {namespace} not found")))?;
            Ok(GetPodResourcesResponse { pod_resources: Some(resources_of_pod(deps, pod)) }.encode_to_vec())
        }
        "/v1.PodResourcesLister/GetAllocatableResources" => Ok(allocatable(deps).encode_to_vec()),
        _ => Err(Status::unimplemented(format!("unknown method {path}"))),
    }
}

fn resources_of_pod(deps: &dyn TopologyDeps, pod: &Pod) -> PodResources {
    let long_running = numa::containers_in_start_order(pod).into_iter().filter(|entry| !entry.is_init);
    PodResources {
        name: spec::name(pod).to_owned(),
        namespace: spec::namespace(pod).to_owned(),
        containers: long_running.map(|entry| resources_of_container(deps, pod, entry.container)).collect(),
    }
}

fn resources_of_container(deps: &dyn TopologyDeps, pod: &Pod, container: &Container) -> ContainerResources {
    let (settings, name) = (deps.settings(), &container.name);
    let cpus = deps.cpu_manager().and_then(|_| cpu_manager::exclusive_cpus(settings, spec::uid(pod), name));
    let block = memory_manager::assigned_memory(settings, pod, name);
    let assigned = device_manager::assigned_devices(settings, pod, name);
    ContainerResources {
        name: name.clone(),
        devices: assigned.into_iter().flat_map(|(resource, ids)| devices(deps, &resource, ids)).collect(),
        cpu_ids: cpus.into_iter().flatten().map(i64::from).collect(),
        memory: block.iter().flat_map(|block| memory(&block.amounts, block.nodes)).collect(),
        dynamic_resources: dra::assigned_claims(settings, pod, container),
    }
}

fn allocatable(deps: &dyn TopologyDeps) -> AllocatableResourcesResponse {
    let plugins = deps.plugins();
    let healthy = |name: &String| {
        let all = plugins.devices.get(name).unwrap_or_default().devices;
        devices(deps, name, all.into_iter().filter_map(|(id, healthy)| healthy.then_some(id)).collect())
    };
    AllocatableResourcesResponse {
        devices: plugins.devices.counts().keys().flat_map(healthy).collect(),
        cpu_ids: deps.cpu_manager().iter().flat_map(|manager| manager.allocatable()).map(i64::from).collect(),
        memory: plugins.numa.memory.iter().flat_map(|(id, amounts)| memory(amounts, numa::node_mask(*id))).collect(),
    }
}

fn topology(mask: Mask) -> Option<TopologyInfo> {
    (mask != 0).then(|| TopologyInfo { nodes: numa::nodes(mask).map(|id| NumaNode { id: id.into() }).collect() })
}

fn devices(deps: &dyn TopologyDeps, resource: &str, ids: Vec<String>) -> Vec<ContainerDevices> {
    let locations = deps.plugins().devices.get(resource).unwrap_or_default().locations;
    Vec::from_iter(ids.into_iter().map(|id| ContainerDevices {
        resource_name: resource.to_owned(),
        topology: locations.get(&id).copied().and_then(topology),
        device_ids: vec![id],
    }))
}

fn memory(amounts: &Amounts, nodes: Mask) -> impl Iterator<Item = ContainerMemory> {
    amounts.iter().map(move |(name, size)| ContainerMemory {
        memory_type: name.clone(),
        size: *size,
        topology: topology(nodes),
    })
}
