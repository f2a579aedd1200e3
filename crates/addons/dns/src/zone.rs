//! Answers queries for the cluster's names from the index.

use std::net::IpAddr;

use hickory_proto::rr::rdata::{NS, PTR, SOA, TXT};
use hickory_proto::rr::{LowerName, Name, RData, Record, RecordType};

use crate::index::Index;
use crate::records::{self, NameRecords, Query, TTL, address_data, child, parse_dashed_ip};

/// The version of the Kubernetes DNS specification that is implemented.
const SPEC_VERSION: &str = "1.1.0";

#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    Records(NameRecords),
    /// The name is an alias, whose target is yet to be looked up.
    Alias(Box<(Record, Name)>),
    /// The name exists, but has no record of this type.
    NoData,
    NxDomain,
    /// The name is outside the cluster, and must be forwarded.
    External,
}

/// The cluster domain.
pub struct Zone {
    name: LowerName,
    soa: SOA,
}

impl Zone {
    pub fn new(name: &Name) -> Self {
        let below = |labels: &[&str]| labels.iter().try_rfold(name.clone(), |name, label| child(&name, label));
        let [server, contact] =
            [&["ns", "dns"][..], &["hostmaster"]].map(|it| below(it).unwrap_or_else(|| name.clone()));
        Self { name: LowerName::new(name), soa: SOA::new(server, contact, 1, 7200, 1800, 86_400, TTL) }
    }

    /// Returns the SOA record, which says how long a negative response may be cached.
    pub(crate) fn soa(&self) -> Record {
        Record::from_rdata((&self.name).into(), TTL, RData::SOA(self.soa.clone()))
    }

    pub fn answer(&self, index: &Index, name: &LowerName, record_type: RecordType) -> Answer {
        let query = Query { name, record_type };
        let is_own = self.name.zone_of(name);
        let found = if is_own { self.look_up(index, query) } else { self.look_up_address(index, query) };
        let Some(found) = found else { return if is_own { Answer::NxDomain } else { Answer::External } };
        match &found.records[..] {
            [] => Answer::NoData,
            [alias @ Record { data: RData::CNAME(target), .. }] if !query.wants(RecordType::CNAME) => {
                Answer::Alias(Box::new((alias.clone(), target.0.clone())))
            }
            _ => Answer::Records(found),
        }
    }

    /// Returns `None` if the name does not exist. A name without records exists if there can be names below it.
    fn look_up(&self, index: &Index, query: Query<'_>) -> Option<NameRecords> {
        let labels = query.name.iter().take(query.name.iter().len() - self.name.iter().len());
        let labels: Vec<&str> = labels.map(|label| str::from_utf8(label).ok()).collect::<Option<_>>()?;
        let values = match labels[..] {
            [ref below @ .., name, namespace, "svc"] => {
                return records::look_up(index.service(namespace, name)?, below, query);
            }
            // The address is taken from the name, without checking that such a pod exists.
            [ip, namespace, "pod"] if index.has_namespace(namespace) => vec![address_data(parse_dashed_ip(ip)?)],
            [namespace, "svc" | "pod"] if index.has_namespace(namespace) => Vec::new(),
            [namespace, "svc"] if index.has_service_in(namespace) => Vec::new(),
            ["svc" | "pod"] => Vec::new(),
            ["dns-version"] => vec![RData::TXT(TXT::try_from(SPEC_VERSION.to_owned()).ok()?)],
            [] => vec![RData::SOA(self.soa.clone()), RData::NS(NS(self.soa.mname.clone()))],
            _ => return None,
        };
        Some(query.matching(values).into())
    }

    /// Answers a reverse lookup of a cluster address. Any user can list a cluster IP as an endpoint, so only the
    /// shortest names are returned, which keeps the Service's own.
    fn look_up_address(&self, index: &Index, query: Query<'_>) -> Option<NameRecords> {
        let ip = arpa_ip(query.name)?;
        let names = index.services_of(ip).filter_map(|(key, service)| {
            let labels = ["svc", &key.namespace, &key.name];
            let base = labels.iter().try_fold(Name::from(&self.name), |name, label| child(&name, label))?;
            Some(records::names_of(service, &base, ip))
        });
        let names = Vec::from_iter(names.flatten());
        let least = names.iter().map(Name::num_labels).min()?;
        let shortest = names.into_iter().filter(|name| name.num_labels() == least);
        Some(query.matching(shortest.map(|name| RData::PTR(PTR(name)))).into())
    }
}

/// Parses the address in a full reverse name.
fn arpa_ip(name: &Name) -> Option<IpAddr> {
    const V4_LABELS: u8 = 4 + 2;
    const V6_LABELS: u8 = 32 + 2;
    if !matches!(name.num_labels(), V4_LABELS | V6_LABELS) {
        return None;
    }
    name.parse_arpa_name().ok().map(|net| net.addr())
}
