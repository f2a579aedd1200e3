//! An index of all names in the cluster, with one lookup per query.
//!
//! Invariant: every ancestor of a name within the zone is in the map too, possibly without records, with a count of its
//! descendants. That distinguishes NXDOMAIN from NODATA without a search.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::rr::rdata::{NS, PTR, SOA, TXT};
use hickory_proto::rr::{LowerName, Name, RData, Record};

use crate::records::{NameRecords, ServiceRecords, TTL, child};

/// The version of the Kubernetes DNS specification that is implemented.
const SPEC_VERSION: &str = "1.1.0";
const NEGATIVE_TTL: u32 = 5;

/// The namespace and name of a Service.
pub(crate) type ServiceKey = (String, String);

pub struct Index {
    zone: Name,
    lower_zone: LowerName,
    soa: Record,
    names: HashMap<LowerName, NameNode, ahash::RandomState>,
    /// The names of each address, with the Service that they belong to.
    reverse: HashMap<IpAddr, Vec<(Arc<ServiceKey>, Name)>, ahash::RandomState>,
    owned: HashMap<ServiceKey, ServiceNames, ahash::RandomState>,
}

#[derive(Debug, Default)]
struct NameNode {
    entry: Option<Arc<NameRecords>>,
    /// How many subdomains and namespaces keep this name in the index, even if it has no records.
    references: usize,
}

/// The names and addresses that one Service has in the index.
#[derive(Debug, Default)]
struct ServiceNames {
    forward: Vec<LowerName>,
    reverse: Vec<IpAddr>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum LookupResult {
    Entry(Arc<NameRecords>),
    /// The name has no records, but exists because a name below it does.
    Empty,
    Missing,
}

impl Index {
    pub fn new(zone: Name) -> Self {
        let server = child(&child(&zone, "dns").unwrap_or_else(|| zone.clone()), "ns").unwrap_or_else(|| zone.clone());
        let contact = child(&zone, "hostmaster").unwrap_or_else(|| zone.clone());
        let soa = RData::SOA(SOA::new(server.clone(), contact, 1, 7200, 1800, 86_400, NEGATIVE_TTL));
        let soa = Record::from_rdata(zone.clone(), NEGATIVE_TTL, soa);
        let mut index = Self {
            lower_zone: LowerName::new(&zone),
            soa: soa.clone(),
            zone,
            names: HashMap::default(),
            reverse: HashMap::default(),
            owned: HashMap::default(),
        };
        let ns = Record::from_rdata(index.zone.clone(), TTL, RData::NS(NS(server)));
        index.set_records(LowerName::new(&index.zone), NameRecords { records: vec![soa, ns], glue: Vec::new() });
        if let Some(name) = child(&index.zone, "dns-version") {
            let text = RData::TXT(TXT::try_from(SPEC_VERSION.to_owned()).expect("the version is short"));
            let records = vec![Record::from_rdata(name.clone(), TTL, text)];
            index.set_records(LowerName::new(&name), NameRecords { records, glue: Vec::new() });
        }
        for label in ["svc", "pod"] {
            if let Some(name) = child(&index.zone, label) {
                index.add_reference(&LowerName::new(&name));
            }
        }
        index
    }

    pub fn zone(&self) -> &LowerName {
        &self.lower_zone
    }

    /// Returns the SOA record, which says how long a negative response may be cached.
    pub(crate) fn soa(&self) -> &Record {
        &self.soa
    }

    pub fn find(&self, name: &LowerName) -> LookupResult {
        match self.names.get(name) {
            Some(NameNode { entry: Some(entry), .. }) => LookupResult::Entry(entry.clone()),
            Some(_) => LookupResult::Empty,
            None => LookupResult::Missing,
        }
    }

    /// Returns the PTR records of an address. Any user can list a cluster IP as an endpoint, so only the shortest names
    /// are returned, which keeps the Service's own.
    pub fn ptr_records(&self, ip: IpAddr) -> Vec<Record> {
        let all = || self.reverse.get(&ip).into_iter().flatten().map(|(_, name)| name);
        let least = all().map(Name::num_labels).min();
        let record = |name: &Name| Record::from_rdata(Name::from(ip), TTL, RData::PTR(PTR(name.clone())));
        all().filter(|name| Some(name.num_labels()) == least).map(record).collect()
    }

    /// Adds `<namespace>.svc` and `<namespace>.pod`, which exist even if the namespace has no Service.
    pub fn add_namespace(&mut self, namespace: &str) {
        self.namespace_names(namespace).into_iter().for_each(|name| self.add_reference(&name));
    }

    pub fn remove_namespace(&mut self, namespace: &str) {
        self.namespace_names(namespace).into_iter().for_each(|name| self.drop_reference(&name));
    }

    fn namespace_names(&self, namespace: &str) -> Vec<LowerName> {
        let names = ["svc", "pod"].iter().filter_map(|kind| child(&child(&self.zone, kind)?, namespace));
        names.map(|name| LowerName::new(&name)).collect()
    }

    /// Replaces all names of a Service.
    pub fn set_service(&mut self, key: &ServiceKey, records: ServiceRecords) {
        let old = self.owned.remove(key).unwrap_or_default();
        self.remove_reverse(key, &old.reverse);
        for name in old.forward.iter().filter(|name| !records.forward.contains_key(*name)) {
            self.clear_records(name);
        }
        let owned = ServiceNames {
            forward: records.forward.keys().cloned().collect(),
            reverse: records.reverse.iter().map(|(ip, _)| *ip).collect(),
        };
        records.forward.into_iter().for_each(|(name, entry)| self.set_records(name, entry));
        let owner = Arc::new(key.clone());
        for (ip, name) in records.reverse {
            self.reverse.entry(ip).or_insert_with(|| Vec::with_capacity(1)).push((owner.clone(), name));
        }
        self.owned.insert(key.clone(), owned);
    }

    pub fn remove_service(&mut self, key: &ServiceKey) {
        self.set_service(key, ServiceRecords::default());
        self.owned.remove(key);
    }

    /// Counts the names that have records.
    pub fn name_count(&self) -> usize {
        self.names.values().filter(|node| node.entry.is_some()).count()
    }

    fn remove_reverse(&mut self, key: &ServiceKey, ips: &[IpAddr]) {
        for ip in ips {
            let Some(records) = self.reverse.get_mut(ip) else { continue };
            records.retain(|(owner, _)| **owner != *key);
            if records.is_empty() {
                self.reverse.remove(ip);
            }
        }
    }

    fn set_records(&mut self, name: LowerName, entry: NameRecords) {
        let node = self.names.entry(name.clone()).or_default();
        let is_new = node.entry.replace(Arc::new(entry)).is_none();
        if is_new {
            self.reference_ancestors(&name);
        }
    }

    fn clear_records(&mut self, name: &LowerName) {
        let Some(node) = self.names.get_mut(name) else { return };
        if node.entry.take().is_none() {
            return;
        }
        if node.references == 0 {
            self.names.remove(name);
        }
        self.unreference_ancestors(name);
    }

    fn add_reference(&mut self, name: &LowerName) {
        self.names.entry(name.clone()).or_default().references += 1;
        self.reference_ancestors(name);
    }

    fn drop_reference(&mut self, name: &LowerName) {
        self.decrement_references(name);
        self.unreference_ancestors(name);
    }

    fn reference_ancestors(&mut self, name: &LowerName) {
        for ancestor in self.ancestors(name) {
            self.names.entry(ancestor).or_default().references += 1;
        }
    }

    fn unreference_ancestors(&mut self, name: &LowerName) {
        for ancestor in self.ancestors(name) {
            self.decrement_references(&ancestor);
        }
    }

    fn decrement_references(&mut self, name: &LowerName) {
        let Some(node) = self.names.get_mut(name) else { return };
        node.references = node.references.saturating_sub(1);
        if node.references == 0 && node.entry.is_none() {
            self.names.remove(name);
        }
    }

    /// Returns the ancestors of a name, from its parent up to the zone.
    fn ancestors(&self, name: &LowerName) -> Vec<LowerName> {
        let mut ancestors = Vec::new();
        let mut name = name.clone();
        while name != self.lower_zone && !name.is_root() {
            name = name.base_name();
            ancestors.push(name.clone());
        }
        ancestors
    }
}
