//! The fields of a Service and its EndpointSlices that DNS records are built from.
//! They use much less memory than the API objects or the records.

use std::net::IpAddr;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::discovery::v1 as discovery;

/// A Service and its slices. Either can exist without the other.
#[derive(Debug, Default, PartialEq)]
pub struct Service {
    pub spec: Option<Spec>,
    pub slices: Vec<Slice>,
}

#[derive(Debug, PartialEq)]
pub enum Spec {
    ExternalName(Box<str>),
    Headless,
    ClusterIp { ips: Box<[IpAddr]>, ports: Box<[Port]> },
}

/// The ready endpoints of one EndpointSlice.
#[derive(Debug, PartialEq)]
pub struct Slice {
    pub name: Box<str>,
    pub ports: Box<[Port]>,
    pub endpoints: Box<[Endpoint]>,
}

#[derive(Debug, PartialEq)]
pub struct Port {
    /// The labels of its SRV name, such as `_http` and `_tcp`, if the port has a name.
    pub labels: Option<[Box<str>; 2]>,
    pub number: u16,
}

#[derive(Debug, PartialEq)]
pub struct Endpoint {
    pub ip: IpAddr,
    pub hostname: Option<Box<str>>,
}

impl Service {
    /// Returns the endpoints that have a DNS name, each with its ports.
    pub fn endpoints(&self) -> impl Iterator<Item = (&Endpoint, &[Port])> {
        let has_endpoints = matches!(self.spec, Some(Spec::Headless | Spec::ClusterIp { .. }));
        let slices = self.slices.iter().filter(move |_| has_endpoints);
        slices.flat_map(|slice| slice.endpoints.iter().map(|endpoint| (endpoint, &*slice.ports)))
    }
}

impl Spec {
    pub fn of(spec: &core::ServiceSpec) -> Self {
        if spec.type_.as_deref() == Some("ExternalName") {
            return Self::ExternalName(spec.external_name.as_deref().unwrap_or_default().into());
        }
        if spec.cluster_ip.as_deref() == Some("None") {
            return Self::Headless;
        }
        let ips = spec.cluster_ips.as_deref().unwrap_or(spec.cluster_ip.as_slice());
        let ports = spec.ports.iter().flatten();
        Self::ClusterIp {
            ips: ips.iter().filter_map(|ip| ip.parse().ok()).collect(),
            ports: ports.filter_map(|it| Port::new(it.name.as_deref(), it.protocol.as_deref(), it.port)).collect(),
        }
    }

    pub fn cluster_ips(&self) -> &[IpAddr] {
        match self {
            Self::ClusterIp { ips, .. } => ips,
            Self::ExternalName(_) | Self::Headless => &[],
        }
    }
}

impl Slice {
    pub fn of(slice: &discovery::EndpointSlice) -> Self {
        let ports = slice.ports.iter().flatten();
        // An unknown state counts as ready. The condition already reflects `publishNotReadyAddresses`.
        let ready =
            slice.endpoints.iter().flatten().filter(|endpoint| {
                endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
            });
        let endpoints = ready.flat_map(|endpoint| {
            let hostname = endpoint.hostname.as_deref().filter(|hostname| !hostname.is_empty());
            let ips = endpoint.addresses.iter().filter_map(|address| address.parse().ok());
            ips.map(move |ip| Endpoint { ip, hostname: hostname.map(Box::from) })
        });
        Self {
            name: slice.metadata.name.as_deref().unwrap_or_default().into(),
            ports: ports.filter_map(|it| Port::new(it.name.as_deref(), it.protocol.as_deref(), it.port?)).collect(),
            endpoints: endpoints.collect(),
        }
    }

    pub fn ips(&self) -> impl Iterator<Item = IpAddr> {
        self.endpoints.iter().map(|endpoint| endpoint.ip)
    }
}

impl Port {
    fn new(name: Option<&str>, protocol: Option<&str>, number: i32) -> Option<Self> {
        let label = |text: &str| format!("_{}", text.to_ascii_lowercase()).into();
        let labels = name.filter(|name| !name.is_empty()).map(|name| [name, protocol.unwrap_or("TCP")].map(label));
        Some(Self { labels, number: number.try_into().ok()? })
    }
}
