//! The DNS records of one Service, according to the Kubernetes DNS specification 1.1.0.
//!
//! For a Service `web` in `shop` with a port `http`:
//! - with a cluster IP: A `web.shop.svc`, SRV `_http._tcp.web.shop.svc` to it, PTR of the cluster IP;
//! - headless: A `web.shop.svc` of every ready endpoint, SRV `_http._tcp.web.shop.svc` to each endpoint's own name;
//! - either: A and PTR of each endpoint's own name, `<hostname>.web.shop.svc` or `10-244-0-5.web.shop.svc`;
//! - ExternalName: CNAME `web.shop.svc`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use hickory_proto::rr::rdata::{A, AAAA, CNAME, SRV};
use hickory_proto::rr::{LowerName, Name, RData, Record, RecordType};
use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};

/// The TTL of cluster records, in seconds.
pub(crate) const TTL: u32 = 5;
/// The total weight that is divided among the SRV records of one name. Each gets at least 1.
const SRV_WEIGHT: usize = 100;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct NameRecords {
    pub records: Vec<Record>,
    /// The address records of the SRV targets, for the additional section.
    pub glue: Vec<Record>,
}

impl NameRecords {
    pub fn has(&self, record_type: RecordType) -> bool {
        self.records.iter().any(|record| record_type == RecordType::ANY || record.record_type() == record_type)
    }
}

/// The targets of SRV records, by the record's name and then by the target's name.
type SrvTargets = HashMap<Name, BTreeMap<Name, SrvTarget>>;

#[derive(Default)]
struct SrvTarget {
    ports: BTreeSet<u16>,
    ips: BTreeSet<IpAddr>,
}

impl SrvTarget {
    fn add(&mut self, port: u16, ips: &[IpAddr]) {
        self.ports.insert(port);
        self.ips.extend(ips);
    }
}

/// All names of a Service.
#[derive(Debug, Default, PartialEq)]
pub struct ServiceRecords {
    pub forward: HashMap<LowerName, NameRecords>,
    pub reverse: Vec<(IpAddr, Name)>,
}

/// An endpoint's address and host label, with the ports it offers.
type Endpoints = BTreeMap<(IpAddr, String), BTreeSet<(String, String, u16)>>;

/// Returns the records of a Service and its EndpointSlices. `zone` is the cluster domain.
pub fn records_of<'a>(
    zone: &Name,
    service: &Service,
    slices: impl Iterator<Item = &'a EndpointSlice>,
) -> ServiceRecords {
    let mut names = RecordsBuilder::default();
    let Some((spec, base)) = service.spec.as_ref().zip(service_name(zone, service)) else { return names.0 };
    if spec.type_.as_deref() == Some("ExternalName") {
        names.add_external_name(&base, spec);
        return names.0;
    }
    let headless = spec.cluster_ip.as_deref() == Some("None");
    let endpoints = endpoints(slices);
    if headless {
        names.add_headless(&base, &endpoints);
    } else {
        names.add_cluster_ips(&base, spec);
    }
    for (ip, host) in endpoints.keys() {
        if let Some(name) = child(&base, host) {
            names.add_address(&name, *ip);
            names.0.reverse.push((*ip, name));
        }
    }
    // Most names have one record, but room for four.
    for name in names.0.forward.values_mut() {
        (name.records, name.glue) = (name.records.clone(), name.glue.clone());
    }
    names.0
}

/// `<name>.<namespace>.svc.<zone>`
fn service_name(zone: &Name, service: &Service) -> Option<Name> {
    let namespace = child(&child(zone, "svc")?, service.metadata.namespace.as_deref()?)?;
    child(&namespace, service.metadata.name.as_deref()?)
}

/// Prepends a label to `parent`. Returns `None` if the name would be too long.
pub(crate) fn child(parent: &Name, label: &str) -> Option<Name> {
    parent.prepend_label(label.to_ascii_lowercase().as_bytes()).ok()
}

/// Formats `10.244.0.5` as `10-244-0-5`.
fn dashed_ip(ip: IpAddr) -> String {
    ip.to_string().replace(['.', ':'], "-")
}

/// Returns the data of an A or AAAA record.
pub(crate) fn address_data(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(ip) => RData::A(A(ip)),
        IpAddr::V6(ip) => RData::AAAA(AAAA(ip)),
    }
}

/// The most address and port pairs of one Service that get SRV records. It is far more than fit in a response.
const MAX_SRV_TARGETS: usize = 50_000;

fn endpoints<'a>(slices: impl Iterator<Item = &'a EndpointSlice>) -> Endpoints {
    let (mut endpoints, mut left) = (Endpoints::new(), MAX_SRV_TARGETS);
    for slice in slices {
        let port = |port: &k8s_openapi::api::discovery::v1::EndpointPort| {
            let name = port.name.clone().unwrap_or_default();
            let protocol = port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase();
            Some((name, protocol, u16::try_from(port.port?).ok()?))
        };
        let ports: Vec<_> = slice.ports.iter().flatten().filter_map(port).collect();
        for endpoint in slice.endpoints.iter().flatten().filter(|endpoint| is_ready(endpoint)) {
            for ip in endpoint.addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()) {
                let host = endpoint.hostname.clone().filter(|host| !host.is_empty()).unwrap_or_else(|| dashed_ip(ip));
                endpoints.entry((ip, host)).or_default().extend(ports.iter().take(left).cloned());
                left = left.saturating_sub(ports.len());
            }
        }
    }
    endpoints
}

/// An unknown state counts as ready. The condition already reflects `publishNotReadyAddresses`.
fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready).unwrap_or(true)
}

#[derive(Default)]
struct RecordsBuilder(ServiceRecords);

impl RecordsBuilder {
    fn add(&mut self, name: &Name, data: RData) {
        let record = Record::from_rdata(name.clone(), TTL, data);
        self.0.forward.entry(LowerName::new(name)).or_default().records.push(record);
    }

    fn add_address(&mut self, name: &Name, ip: IpAddr) {
        self.add(name, address_data(ip));
    }

    fn add_external_name(&mut self, base: &Name, spec: &ServiceSpec) {
        let Some(target) = spec.external_name.as_deref().filter(|target| !target.is_empty()) else { return };
        if let Ok(ip) = target.parse() {
            return self.add_address(base, ip);
        }
        if let Ok(mut target) = Name::from_ascii(target) {
            target.set_fqdn(true);
            self.add(base, RData::CNAME(CNAME(target)));
        }
    }

    fn add_cluster_ips(&mut self, base: &Name, spec: &ServiceSpec) {
        let listed = spec.cluster_ips.clone().unwrap_or_else(|| spec.cluster_ip.iter().cloned().collect());
        let ips: Vec<IpAddr> = listed.iter().filter_map(|ip| ip.parse().ok()).collect();
        for ip in &ips {
            self.add_address(base, *ip);
            self.0.reverse.push((*ip, base.clone()));
        }
        let mut targets = SrvTargets::new();
        for port in spec.ports.iter().flatten().filter(|_| !ips.is_empty()) {
            let Ok(number) = u16::try_from(port.port) else { continue };
            let protocol = port.protocol.as_deref().unwrap_or("TCP").to_ascii_lowercase();
            let named = port.name.as_deref().and_then(|port| srv_name(base, port, &protocol));
            // An SRV query for the Service's own name returns all of its ports.
            for name in named.into_iter().chain([base.clone()]) {
                targets.entry(name).or_default().entry(base.clone()).or_default().add(number, &ips);
            }
        }
        self.add_srv_records(targets);
    }

    fn add_headless(&mut self, base: &Name, endpoints: &Endpoints) {
        for ip in endpoints.keys().map(|(ip, _)| *ip).collect::<BTreeSet<_>>() {
            self.add_address(base, ip);
        }
        let mut targets = SrvTargets::new();
        for ((ip, host), offered) in endpoints {
            let Some(host) = child(base, host) else { continue };
            for (port, protocol, number) in offered {
                for name in srv_name(base, port, protocol).into_iter().chain([base.clone(), host.clone()]) {
                    targets.entry(name).or_default().entry(host.clone()).or_default().add(*number, &[*ip]);
                }
            }
        }
        self.add_srv_records(targets);
    }

    fn add_srv_records(&mut self, targets: SrvTargets) {
        for (name, hosts) in targets {
            let count: usize = hosts.values().map(|target| target.ports.len()).sum();
            let weight = u16::try_from(SRV_WEIGHT / count.clamp(1, SRV_WEIGHT)).unwrap_or_default();
            for (host, SrvTarget { ports, ips }) in hosts {
                for port in ports {
                    self.add(&name, RData::SRV(SRV::new(0, weight, port, host.clone())));
                }
                let glue = ips.into_iter().map(|ip| Record::from_rdata(host.clone(), TTL, address_data(ip)));
                self.0.forward.entry(LowerName::new(&name)).or_default().glue.extend(glue);
            }
        }
    }
}

/// `_<port>._<protocol>.<base>`
fn srv_name(base: &Name, port: &str, protocol: &str) -> Option<Name> {
    let protocol = child(base, &format!("_{protocol}"))?;
    child(&protocol, &format!("_{port}")).filter(|_| !port.is_empty())
}
