//! The pods and ports behind a Service, shared by Endpoints and EndpointSlices.

use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, ObjectReference, Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use crate::meta::Meta;
use crate::pods;
use crate::selector::{self, Labels};

pub(crate) const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
/// The time of the change that caused the last write. kube-proxy measures its programming latency from it:
/// https://kubernetes.io/docs/reference/labels-annotations-taints/#endpoints-kubernetes-io-last-change-trigger-time
pub(crate) const TRIGGER_TIME_ANNOTATION: &str = "endpoints.kubernetes.io/last-change-trigger-time";

/// A Service port, resolved to the target port of one pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    pub name: String,
    pub protocol: String,
    pub number: i32,
    pub app_protocol: Option<String>,
}

/// Returns the selector of a Service whose endpoints the controllers manage. Users manage those of other Services.
pub fn managed_selector(service: &Service) -> Option<&Labels> {
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return None;
    }
    spec.selector.as_ref().filter(|selector| !selector.is_empty())
}

pub fn selects(service: &Service, pod: &Pod) -> bool {
    managed_selector(service).is_some_and(|wanted| selector::contains(pod.meta().labels.as_ref(), wanted))
}

pub fn is_headless(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None")
}

pub(crate) fn publishes_not_ready(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

pub fn addresses(pod: &Pod) -> Vec<&str> {
    let Some(status) = &pod.status else { return Vec::new() };
    let all: Vec<&str> = status.pod_ips.iter().flatten().map(|ip| ip.ip.as_str()).filter(|ip| !ip.is_empty()).collect();
    if all.is_empty() { status.pod_ip.as_deref().filter(|ip| !ip.is_empty()).into_iter().collect() } else { all }
}

/// Returns the canonical form of an IP. EndpointSlices require it, but pods and Endpoints do not.
pub fn canonical(ip: &str) -> String {
    ip.parse::<IpAddr>().map_or_else(|_| ip.to_owned(), |parsed| parsed.to_canonical().to_string())
}

/// Whether the pod has an IP and has not finished.
pub(crate) fn has_endpoint(pod: &Pod, include_terminating: bool) -> bool {
    !pods::is_terminal(pod) && !addresses(pod).is_empty() && (include_terminating || !pod.deleting())
}

pub(crate) fn target_ref(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".into()),
        namespace: pod.meta().namespace.clone(),
        name: pod.meta().name.clone(),
        uid: pod.meta().uid.clone(),
        ..ObjectReference::default()
    }
}

/// Returns the creation time of a `new` Service, or else the earliest readiness change of `changed_pods`.
pub(crate) fn trigger_time<'a>(
    new: Option<&Service>,
    changed_pods: impl Iterator<Item = &'a Pod>,
) -> Option<Timestamp> {
    let transitions = changed_pods.filter_map(|pod| pods::condition(pod, "Ready")?.last_transition_time.as_ref());
    let service_created = new.and_then(|service| service.meta().creation_timestamp.as_ref());
    // Pods that were ready before their Service existed would inflate the latency.
    service_created.map(|time| time.0).or_else(|| transitions.map(|time| time.0).min())
}

/// Sets the annotation. `None` removes it, so that an earlier change is not measured again.
pub(crate) fn set_trigger_time(metadata: &mut ObjectMeta, time: Option<Timestamp>) {
    let mut annotations = metadata.annotations.take().unwrap_or_default();
    annotations.remove(TRIGGER_TIME_ANNOTATION);
    annotations.extend(time.map(|time| (TRIGGER_TIME_ANNOTATION.to_owned(), time.to_string())));
    metadata.annotations = (!annotations.is_empty()).then_some(annotations);
}

/// Returns the pod's hostname if its subdomain is this Service.
pub fn hostname(service: &Service, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let is_in_subdomain = spec.subdomain.as_deref() == Some(service.name()) && pod.namespace() == service.namespace();
    spec.hostname.clone().filter(|name| is_in_subdomain && !name.is_empty())
}

/// Resolves the Service's ports for a pod. A named port that the pod lacks is omitted.
pub fn ports(service: &Service, pod: &Pod) -> Vec<Port> {
    let wanted = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    let resolve = |port: &ServicePort| {
        Some(Port {
            name: port.name.clone().unwrap_or_default(),
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
            number: find_port(pod, port)?,
            app_protocol: port.app_protocol.clone(),
        })
    };
    wanted.filter_map(resolve).collect()
}

fn find_port(pod: &Pod, port: &ServicePort) -> Option<i32> {
    let name = match &port.target_port {
        None => return Some(port.port),
        Some(IntOrString::Int(0)) => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let spec = pod.spec.as_ref()?;
    let sidecars =
        spec.init_containers.iter().flatten().filter(|container| container.restart_policy.as_deref() == Some("Always"));
    spec.containers.iter().chain(sidecars).find_map(|container| named_port(container, name, protocol))
}

fn named_port(container: &Container, name: &str, protocol: &str) -> Option<i32> {
    container
        .ports
        .iter()
        .flatten()
        .find(|port| port.name.as_deref() == Some(name) && port.protocol.as_deref().unwrap_or("TCP") == protocol)
        .map(|port| port.container_port)
}
