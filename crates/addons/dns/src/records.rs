//! The DNS records of one Service, according to the Kubernetes DNS specification 1.1.0. They are made for each query.
//!
//! For a Service `web` in `shop` with a port `http`:
//! - with a cluster IP: A `web.shop.svc`, SRV `_http._tcp.web.shop.svc` to it, PTR of the cluster IP;
//! - headless: A `web.shop.svc` of every ready endpoint, SRV `_http._tcp.web.shop.svc` to each endpoint's own name;
//! - either: A and PTR of each endpoint's own name, `<hostname>.web.shop.svc` or `10-244-0-5.web.shop.svc`;
//! - ExternalName: CNAME `web.shop.svc`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::rdata::{A, AAAA, CNAME, SRV};
use hickory_proto::rr::{Name, RData, Record, RecordType};

use crate::service::{Endpoint, Port, Service, Spec};

/// The TTL of cluster records, in seconds.
pub(crate) const TTL: u32 = 5;
/// The total weight that is divided among the SRV records of one name. Each gets at least 1.
const SRV_WEIGHT: usize = 100;
/// The most address and port pairs that get SRV records for one name. It is more than fit in a response.
const MAX_SRV_TARGETS: usize = 5000;

/// The records of one name that answer a query. There are none if the name has only other types.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NameRecords {
    pub records: Vec<Record>,
    /// The address records of the SRV targets, for the additional section.
    pub glue: Vec<Record>,
}

impl From<Vec<Record>> for NameRecords {
    fn from(records: Vec<Record>) -> Self {
        Self { records, glue: Vec::new() }
    }
}

/// A name and the type of the records that are wanted for it.
#[derive(Clone, Copy)]
pub(crate) struct Query<'a> {
    pub name: &'a Name,
    pub record_type: RecordType,
}

impl Query<'_> {
    /// Returns a record for each value of the wanted type.
    pub fn matching(self, values: impl IntoIterator<Item = RData>) -> Vec<Record> {
        let wanted = values.into_iter().filter(|data| self.wants(data.record_type()));
        wanted.map(|data| Record::from_rdata(self.name.clone(), TTL, data)).collect()
    }

    pub fn wants(self, record_type: RecordType) -> bool {
        self.record_type == RecordType::ANY || self.record_type == record_type
    }
}

/// An address that a Service's names resolve to. `endpoint` is `None` for a cluster IP.
#[derive(Clone, Copy)]
struct Target<'a> {
    ip: IpAddr,
    endpoint: Option<&'a Endpoint>,
    ports: &'a [Port],
}

/// Answers a query whose name has these `labels` before the Service's. Returns `None` if the name does not exist.
pub(crate) fn look_up(service: &Service, labels: &[&str], query: Query<'_>) -> Option<NameRecords> {
    let spec = service.spec.as_ref()?;
    let is_headless = *spec == Spec::Headless;
    let cluster_ports = if let Spec::ClusterIp { ports, .. } = spec { &**ports } else { &[] };
    let endpoints = || {
        service.endpoints().map(|(endpoint, ports)| Target {
            ip: endpoint.ip,
            endpoint: Some(endpoint),
            ports: if is_headless { ports } else { &[] },
        })
    };
    let targets = || {
        let own = spec.cluster_ips().iter().map(|&ip| Target { ip, endpoint: None, ports: cluster_ports });
        own.chain(is_headless.then(endpoints).into_iter().flatten())
    };
    let is_named =
        |port: &Port| port.labels.as_ref().is_some_and(|own| own.each_ref().map(|it| &**it).ends_with(labels));
    let has_port = || targets().any(|target| target.ports.iter().any(is_named));
    match (spec, labels) {
        (Spec::ExternalName(target), []) => external_name(target, query),
        (_, []) => (targets().chain(endpoints()).next().is_some()).then(|| host_records(targets().collect(), 0, query)),
        (_, [host]) if !host.starts_with('_') => {
            let ip = parse_dashed_ip(host).filter(|ip| dashed_ip(*ip) == *host);
            let found = Vec::from_iter(endpoints().filter(|target| {
                let hostname = target.endpoint.and_then(|endpoint| endpoint.hostname.as_deref());
                hostname.map_or(Some(target.ip) == ip, |hostname| hostname == *host)
            }));
            (!found.is_empty()).then(|| host_records(found, 1, query))
        }
        (_, [_protocol]) => has_port().then(NameRecords::default),
        (_, [_port, _protocol]) => has_port().then(|| srv_records(targets(), is_named, 2, query)),
        _ => None,
    }
}

/// Returns the names of an address. `base` is the Service's name.
pub(crate) fn names_of(service: &Service, base: &Name, ip: IpAddr) -> BTreeSet<Name> {
    let is_own = service.spec.as_ref().is_some_and(|spec| spec.cluster_ips().contains(&ip));
    let endpoints = service.endpoints().filter(|(endpoint, _)| endpoint.ip == ip);
    endpoints.filter_map(|(endpoint, _)| endpoint_name(base, endpoint)).chain(is_own.then(|| base.clone())).collect()
}

/// A CNAME answers a query of any type.
fn external_name(target: &str, query: Query<'_>) -> Option<NameRecords> {
    if let Ok(ip) = target.parse() {
        return Some(query.matching([address_data(ip)]).into());
    }
    let mut target = Name::from_ascii(target).ok().filter(|_| !target.is_empty())?;
    target.set_fqdn(true);
    Some(vec![Record::from_rdata(query.name.clone(), TTL, RData::CNAME(CNAME(target)))].into())
}

/// Returns the addresses of a name that is `depth` labels below the Service's, and SRV records for all of its ports.
fn host_records(mut targets: Vec<Target<'_>>, depth: usize, query: Query<'_>) -> NameRecords {
    let mut found = srv_records(targets.iter().copied(), |_| true, depth, query);
    targets.sort_unstable_by_key(|target| target.ip);
    targets.dedup_by_key(|target| target.ip);
    found.records.splice(..0, query.matching(targets.iter().map(|target| address_data(target.ip))));
    found
}

fn srv_records<'a>(
    targets: impl Iterator<Item = Target<'a>>,
    is_wanted: impl Fn(&Port) -> bool,
    depth: usize,
    query: Query<'_>,
) -> NameRecords {
    if !query.wants(RecordType::SRV) {
        return NameRecords::default();
    }
    let base = (0..depth).fold(query.name.clone(), |name, _| name.base_name());
    let mut hosts = BTreeMap::<Name, (BTreeSet<u16>, BTreeSet<IpAddr>)>::new();
    let pairs = targets.flat_map(|target| target.ports.iter().map(move |port| (target, port)));
    for (target, port) in pairs.filter(|(_, port)| is_wanted(port)).take(MAX_SRV_TARGETS) {
        if let Some(host) = target.endpoint.map_or(Some(base.clone()), |endpoint| endpoint_name(&base, endpoint)) {
            let (ports, ips) = hosts.entry(host).or_default();
            ports.insert(port.number);
            ips.insert(target.ip);
        }
    }
    let count: usize = hosts.values().map(|(ports, _)| ports.len()).sum();
    let weight = u16::try_from(SRV_WEIGHT / count.clamp(1, SRV_WEIGHT)).unwrap_or_default();
    let mut found = NameRecords::default();
    for (host, (ports, ips)) in hosts {
        let values = ports.into_iter().map(|port| RData::SRV(SRV::new(0, weight, port, host.clone())));
        found.records.extend(query.matching(values));
        if query.record_type == RecordType::SRV {
            found.glue.extend(ips.into_iter().map(|ip| Record::from_rdata(host.clone(), TTL, address_data(ip))));
        }
    }
    found
}

fn endpoint_name(base: &Name, endpoint: &Endpoint) -> Option<Name> {
    match &endpoint.hostname {
        Some(hostname) => child(base, hostname),
        None => child(base, &dashed_ip(endpoint.ip)),
    }
}

/// Prepends a label to `parent`. Returns `None` if the name would be too long.
pub(crate) fn child(parent: &Name, label: &str) -> Option<Name> {
    parent.prepend_label(label.to_ascii_lowercase().as_bytes()).ok()
}

/// Formats `10.244.0.5` as `10-244-0-5`.
fn dashed_ip(ip: IpAddr) -> String {
    ip.to_string().replace(['.', ':'], "-")
}

pub(crate) fn parse_dashed_ip(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".").parse::<Ipv4Addr>().map(IpAddr::V4);
    v4.or_else(|_| label.replace('-', ":").parse::<Ipv6Addr>().map(IpAddr::V6)).ok()
}

/// Returns the data of an A or AAAA record.
pub(crate) fn address_data(ip: IpAddr) -> RData {
    match ip {
        IpAddr::V4(ip) => RData::A(A(ip)),
        IpAddr::V6(ip) => RData::AAAA(AAAA(ip)),
    }
}
