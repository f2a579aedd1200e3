//! Limits how many ports of one object get rules. Each port is combined with all of the object's addresses, so a
//! one-megabyte object could otherwise produce gigabytes of rules on every node.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;

const MAX_PORT_ADDRESS_PAIRS: usize = 100_000;

pub fn service_port_limit(service: &Service) -> usize {
    let listed = service.spec.iter().flat_map(|spec| spec.external_ips.iter().chain(&spec.load_balancer_source_ranges));
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    MAX_PORT_ADDRESS_PAIRS / (1 + ingress.map_or(0, Vec::len) + listed.map(Vec::len).sum::<usize>())
}

pub fn slice_port_limit(slice: &EndpointSlice) -> usize {
    MAX_PORT_ADDRESS_PAIRS / slice.endpoints.as_ref().map_or(0, Vec::len).max(1)
}
