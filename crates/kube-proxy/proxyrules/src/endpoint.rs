//! Endpoints of a service port, taken from EndpointSlices.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointPort, EndpointSlice};

use crate::config::Family;
use crate::names::{Protocol, ServiceKey};

const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SliceKey {
    pub namespace: String,
    pub name: String,
}

impl SliceKey {
    pub fn of(slice: &EndpointSlice) -> Self {
        Self {
            namespace: slice.metadata.namespace.clone().unwrap_or_default(),
            name: slice.metadata.name.clone().unwrap_or_default(),
        }
    }
}

/// One address and port behind a service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    pub address: SocketAddr,
    /// Whether the endpoint is on this node.
    pub local: bool,
    /// Whether the endpoint is on another node. One without a `nodeName` is neither local nor remote.
    pub remote: bool,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    pub for_nodes: Box<[String]>,
    pub for_zones: Box<[String]>,
}

/// The endpoints that one slice contributes, by port name and protocol.
pub(crate) type SliceEndpoints = Box<[((String, Protocol), Box<[Endpoint]>)]>;

/// The Service that a slice belongs to.
pub(crate) fn service_of(slice: &EndpointSlice) -> Option<ServiceKey> {
    let name = slice.metadata.labels.as_ref()?.get(SERVICE_NAME_LABEL)?;
    Some(ServiceKey::new(slice.metadata.namespace.clone().unwrap_or_default(), name))
}

/// Returns the endpoints of a slice, or none if it is of another IP family.
pub(crate) fn endpoints_of(slice: &EndpointSlice, family: Family, node_name: &str) -> SliceEndpoints {
    if slice.address_type != family.address_type() {
        return SliceEndpoints::default();
    }
    let ports = slice.ports.iter().flatten().take(crate::bounds::slice_port_limit(slice)).filter_map(port_key);
    let at = |port| slice.endpoints.iter().flatten().filter_map(move |it| endpoint(it, port, family, node_name));
    ports.map(|(key, number)| (key, at(number).collect())).collect()
}

fn port_key(port: &EndpointPort) -> Option<((String, Protocol), u16)> {
    let protocol = Protocol::parse(port.protocol.as_deref())?;
    let number = u16::try_from(port.port?).ok().filter(|number| *number != 0)?;
    Some(((port.name.clone().unwrap_or_default(), protocol), number))
}

/// Only the first address counts: an endpoint's addresses are interchangeable by definition of the API.
fn endpoint(endpoint: &ApiEndpoint, port: u16, family: Family, node_name: &str) -> Option<Endpoint> {
    let ip: IpAddr = endpoint.addresses.first()?.parse().ok()?;
    if !family.contains(ip) {
        return None;
    }
    let conditions = endpoint.conditions.as_ref();
    let ready = conditions.and_then(|c| c.ready).unwrap_or(true);
    let hints = endpoint.hints.as_ref();
    Some(Endpoint {
        address: SocketAddr::new(ip, port),
        local: endpoint.node_name.as_deref() == Some(node_name),
        remote: endpoint.node_name.as_deref().is_some_and(|name| name != node_name),
        ready,
        serving: conditions.and_then(|c| c.serving).unwrap_or(true),
        terminating: conditions.and_then(|c| c.terminating).unwrap_or(false),
        for_nodes: hints.and_then(|h| h.for_nodes.as_ref()).into_iter().flatten().map(|n| n.name.clone()).collect(),
        for_zones: hints.and_then(|h| h.for_zones.as_ref()).into_iter().flatten().map(|z| z.name.clone()).collect(),
    })
}

/// Merges the endpoints of one port from several slices. If an address appears twice, as while a pod moves between
/// slices, the ready one wins. The result is sorted by the address's text, so that equal state renders equal rules.
pub(crate) fn merge<'a>(slices: impl Iterator<Item = &'a Endpoint>) -> Vec<Endpoint> {
    let mut by_text: BTreeMap<String, &Endpoint> = BTreeMap::new();
    for endpoint in slices {
        let known = by_text.entry(endpoint.address.to_string()).or_insert(endpoint);
        if endpoint.ready && !known.ready {
            *known = endpoint;
        }
    }
    by_text.into_values().cloned().collect()
}
