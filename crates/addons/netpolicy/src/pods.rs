//! An index of pods and namespaces, with the addresses, labels and port names that policies refer to.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use controllers::selector::{self, Labels};
use k8s_openapi::api::core::v1::{Container, ContainerPort, Namespace, Pod, PodCondition, PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

/// A pod that has addresses of its own.
#[derive(Debug)]
pub struct AddressedPod<'a> {
    pub pod: &'a Pod,
    pub ips: Vec<IpAddr>,
}

/// Pods by namespace. Each address belongs to one pod. Namespaces and pods are sorted, so that plans are deterministic.
#[derive(Debug)]
pub struct Pods<'a> {
    by_namespace: BTreeMap<&'a str, Vec<AddressedPod<'a>>>,
    namespace_labels: BTreeMap<&'a str, Option<&'a Labels>>,
}

impl<'a> Pods<'a> {
    pub fn new(pods: &'a [Arc<Pod>], namespaces: &'a [Arc<Namespace>]) -> Self {
        let mut pods: Vec<&Pod> = pods.iter().map(AsRef::as_ref).collect();
        pods.sort_by_key(|pod| (&pod.metadata.namespace, &pod.metadata.name));
        let owners = pods_by_address(&pods);
        let mut by_namespace: BTreeMap<&str, Vec<AddressedPod<'_>>> = BTreeMap::new();
        for pod in pods {
            let ips: Vec<IpAddr> = addresses(pod).filter(|ip| std::ptr::eq(owners[ip], pod)).collect();
            if !ips.is_empty() {
                by_namespace.entry(namespace(&pod.metadata)).or_default().push(AddressedPod { pod, ips });
            }
        }
        let labels = namespaces.iter().map(|ns| (name(&ns.metadata), ns.metadata.labels.as_ref()));
        Self { by_namespace, namespace_labels: labels.collect() }
    }

    pub fn all(&self) -> impl Iterator<Item = &AddressedPod<'a>> {
        self.by_namespace.values().flatten()
    }

    pub fn in_namespace(&self, namespace: &str) -> &[AddressedPod<'a>] {
        self.by_namespace.get(namespace).map_or(&[], Vec::as_slice)
    }

    /// A namespace that has not been seen yet matches nothing: without its labels, it would pass every `NotIn`.
    pub(crate) fn in_namespaces(&self, wanted: &LabelSelector) -> Vec<&AddressedPod<'a>> {
        let matching = self.namespace_labels.iter().filter(|(_, labels)| selector::matches(wanted, **labels));
        matching.flat_map(|(namespace, _)| self.in_namespace(namespace)).collect()
    }
}

impl AddressedPod<'_> {
    /// A missing selector matches every pod.
    pub fn matches(&self, wanted: Option<&LabelSelector>) -> bool {
        wanted.is_none_or(|wanted| selector::matches(wanted, self.pod.metadata.labels.as_ref()))
    }

    pub fn is_on(&self, node_name: &str) -> bool {
        self.pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) == Some(node_name)
    }

    pub fn ports(&self) -> impl Iterator<Item = &ContainerPort> {
        self.pod.spec.iter().flat_map(ports)
    }
}

/// Removes the fields that plans do not read, because a node may hold every pod of the cluster.
pub fn trim_pod(pod: &mut Pod) {
    trim_metadata(&mut pod.metadata);
    pod.spec = pod.spec.take().map(|spec| {
        let named = ports(&spec).filter(|port| port.name.is_some()).cloned().collect::<Vec<_>>();
        let container = (!named.is_empty()).then(|| Container { ports: Some(named), ..Container::default() });
        let containers = container.into_iter().collect();
        PodSpec { containers, node_name: spec.node_name, host_network: spec.host_network, ..PodSpec::default() }
    });
    let conditions = missing_sandbox(pod).map(|condition| vec![condition.clone()]);
    let status = |PodStatus { phase, pod_ips, .. }| PodStatus { phase, pod_ips, conditions, ..PodStatus::default() };
    pod.status = pod.status.take().map(status);
}

pub fn trim_metadata(metadata: &mut ObjectMeta) {
    let ObjectMeta { name, namespace, labels, resource_version, creation_timestamp, deletion_timestamp, .. } =
        std::mem::take(metadata);
    let rest = ObjectMeta::default();
    *metadata =
        ObjectMeta { name, namespace, labels, resource_version, creation_timestamp, deletion_timestamp, ..rest };
}

/// Returns the fields of a trimmed pod that a plan depends on.
pub fn relevant_fields(pod: &Pod) -> impl PartialEq {
    let deleted = pod.metadata.deletion_timestamp.is_some();
    (&pod.metadata.labels, &pod.spec, deleted, missing_sandbox(pod).is_some(), addresses(pod).collect::<Vec<_>>())
}

pub fn namespace(metadata: &ObjectMeta) -> &str {
    metadata.namespace.as_deref().unwrap_or_default()
}

pub fn name(metadata: &ObjectMeta) -> &str {
    metadata.name.as_deref().unwrap_or_default()
}

pub(crate) fn node(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// Returns false for a `hostNetwork` pod, which shows its node's addresses, and for a finished one, which has released its own.
pub(crate) fn uses_pod_network(pod: &Pod) -> bool {
    let on_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    let finished = |status: &PodStatus| matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    !on_host && !pod.status.as_ref().is_some_and(finished)
}

pub(crate) fn addresses(pod: &Pod) -> impl Iterator<Item = IpAddr> {
    let status = pod.status.iter().filter(move |_| uses_pod_network(pod));
    status.flat_map(|status| status.pod_ips.iter().flatten()).filter_map(|ip| ip.ip.parse().ok())
}

/// Returns the condition that says that the pod has no sandbox, as after a reboot. Its addresses are then stale.
pub(crate) fn missing_sandbox(pod: &Pod) -> Option<&PodCondition> {
    let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == "PodReadyToStartContainers" && condition.status == "False")
}

/// Assigns each address to one pod, because a reused address may still be in the status of its previous pod. It prefers
/// a pod that has a sandbox, then one that is not being deleted, then the newer one.
fn pods_by_address<'a>(pods: &[&'a Pod]) -> BTreeMap<IpAddr, &'a Pod> {
    let mut pods = pods.to_vec();
    pods.sort_by_key(|pod| {
        (missing_sandbox(pod).is_none(), pod.metadata.deletion_timestamp.is_none(), &pod.metadata.creation_timestamp)
    });
    pods.into_iter().flat_map(|pod| addresses(pod).map(move |ip| (ip, pod))).collect()
}

/// Returns the ports of the containers and sidecars. Other init containers have exited before the pod serves.
fn ports(spec: &PodSpec) -> impl Iterator<Item = &ContainerPort> {
    let sidecars = spec.init_containers.iter().flatten().filter(|c| c.restart_policy.as_deref() == Some("Always"));
    spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten())
}
