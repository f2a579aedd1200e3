//! Lets NetworkPolicies select kube-dns in the usual way, as pods in `kube-system` with the label `k8s-app: kube-dns`.
//!
//! It actually runs on the addresses of the control-plane hosts, which no selector matches. For egress, each of those
//! addresses therefore stands for such a pod. Only the Service's ports are allowed on it, because the other ports
//! belong to the host.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ContainerPort, Pod, PodIP, PodSpec, PodStatus};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicyEgressRule;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::pods::Pods;
use super::rule::{self, Ports, Protocol, Rule};

pub const NAMESPACE: &str = "kube-system";
/// Selects the EndpointSlices of the DNS add-on. There are none if DNS runs as pods.
pub const DNS_SLICE_SELECTOR: &str = "k8s-app=kube-dns,endpointslice.kubernetes.io/managed-by=addons.coxswain.io";

/// Returns a stand-in pod with the addresses of all endpoints of a slice.
pub fn placeholder_pod(slice: &EndpointSlice) -> Arc<Pod> {
    let ports = slice.ports.iter().flatten().filter_map(|port| {
        let (name, protocol) = (port.name.clone(), port.protocol.clone());
        Some(ContainerPort { name, protocol, container_port: port.port?, ..ContainerPort::default() })
    });
    let container = Container { ports: Some(ports.collect()), ..Container::default() };
    let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| endpoint.addresses.clone());
    let (name, namespace) = (slice.metadata.name.clone(), Some(NAMESPACE.to_owned()));
    let labels = Some([("k8s-app".to_owned(), "kube-dns".to_owned())].into());
    Arc::new(Pod {
        metadata: ObjectMeta { name, namespace, labels, ..ObjectMeta::default() },
        spec: Some(PodSpec { containers: vec![container], ..PodSpec::default() }),
        status: Some(PodStatus { pod_ips: Some(addresses.map(|ip| PodIP { ip }).collect()), ..PodStatus::default() }),
    })
}

/// Returns the access to the stand-in pods that an egress rule in `namespace` allows.
pub fn dns_egress_rule(listed: &NetworkPolicyEgressRule, namespace: &str, servers: &Pods<'_>) -> Option<Rule> {
    let peers = rule::resolve_peers(listed.to.as_deref().unwrap_or_default(), namespace, servers);
    let reached =
        Vec::from_iter(servers.all().filter(|server| peers.as_ref().is_none_or(|it| rule::covers(it, server))));
    let allowed = rule::resolve_ports(listed.ports.as_deref().unwrap_or_default(), &reached);
    let mut ports = Ports::default();
    for (server, port) in reached.iter().flat_map(|server| server.ports().map(move |port| (server, port))) {
        let (protocol, number) = (Protocol::parse(port.protocol.as_deref())?, u16::try_from(port.container_port).ok()?);
        let served = server.ips.iter().map(|ip| (*ip, protocol, number));
        ports.named.extend(served.filter(|served| allowed.as_ref().is_none_or(|allowed| allowed.has(*served))));
    }
    (!ports.named.is_empty()).then_some(Rule { peers, ports: Some(ports) })
}
