//! Answers queries for the cluster's names from the index.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use hickory_proto::rr::{LowerName, Name, RData, Record, RecordType};

use crate::index::{Index, LookupResult};
use crate::records::{NameRecords, TTL, address_data};

#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// The entry's records of the requested type. SRV records come with their targets' addresses.
    Entry(Arc<NameRecords>),
    Records(Vec<Record>),
    /// The name is an alias, whose target is yet to be looked up.
    Alias(Box<(Record, Name)>),
    /// The name exists, but has no record of this type.
    NoData,
    NxDomain,
    /// The name is outside the cluster, and must be forwarded.
    External,
}

pub fn answer(index: &Index, name: &LowerName, record_type: RecordType) -> Answer {
    if !index.zone().zone_of(name) {
        return answer_reverse(index, name, record_type);
    }
    match index.find(name) {
        LookupResult::Entry(entry) if entry.has(record_type) => Answer::Entry(entry),
        LookupResult::Entry(entry) => cname_answer(&entry).unwrap_or(Answer::NoData),
        LookupResult::Empty => Answer::NoData,
        LookupResult::Missing => answer_pod_name(index, name, record_type),
    }
}

fn cname_answer(entry: &NameRecords) -> Option<Answer> {
    entry.records.iter().find_map(|record| match &record.data {
        RData::CNAME(target) => Some(Answer::Alias(Box::new((record.clone(), target.0.clone())))),
        _ => None,
    })
}

/// Answers a reverse lookup of a cluster address. Other addresses are forwarded.
fn answer_reverse(index: &Index, name: &LowerName, record_type: RecordType) -> Answer {
    let Some(ip) = arpa_ip(name) else { return Answer::External };
    let records = index.ptr_records(ip);
    match record_type {
        _ if records.is_empty() => Answer::External,
        RecordType::PTR | RecordType::ANY => Answer::Records(records),
        _ => Answer::NoData,
    }
}

/// Parses the address in a full reverse name.
fn arpa_ip(name: &LowerName) -> Option<IpAddr> {
    const V4_LABELS: u8 = 4 + 2;
    const V6_LABELS: u8 = 32 + 2;
    if !matches!(name.num_labels(), V4_LABELS | V6_LABELS) {
        return None;
    }
    let name: &Name = name;
    name.parse_arpa_name().ok().map(|net| net.addr())
}

/// Answers `10-244-0-5.<namespace>.pod.<zone>` with the address in the name, without checking that such a pod exists.
fn answer_pod_name(index: &Index, name: &LowerName, record_type: RecordType) -> Answer {
    let pods = name.base_name().base_name();
    let is_pod = first_label(&pods) == Some("pod") && pods.base_name() == *index.zone();
    if !is_pod || index.find(&name.base_name()) == LookupResult::Missing {
        return Answer::NxDomain;
    }
    let Some(ip) = first_label(name).and_then(parse_dashed_ip) else { return Answer::NxDomain };
    let record = Record::from_rdata(name.into(), TTL, address_data(ip));
    if record_type == RecordType::ANY || record.record_type() == record_type {
        Answer::Records(vec![record])
    } else {
        Answer::NoData
    }
}

fn parse_dashed_ip(label: &str) -> Option<IpAddr> {
    let v4 = label.replace('-', ".").parse::<Ipv4Addr>().map(IpAddr::V4);
    v4.or_else(|_| label.replace('-', ":").parse::<Ipv6Addr>().map(IpAddr::V6)).ok()
}

fn first_label(name: &Name) -> Option<&str> {
    std::str::from_utf8(name.iter().next()?).ok()
}
