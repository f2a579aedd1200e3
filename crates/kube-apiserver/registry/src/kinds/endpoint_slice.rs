//! EndpointSlice: addresses of one family behind one set of ports.

use std::collections::BTreeSet;

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

use super::endpoints::validate_routable_ip;
use crate::defaults::fill;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, absent_or_one_of, check_name, immutable, items, maybe_name, names, one_of, push_invalid,
    repeated, text,
};

const MAX_ENDPOINTS: usize = 1000;
const MAX_ADDRESSES: usize = 100;
const MAX_HINTS: usize = 8;
const MAX_PORTS: usize = 20000;
const TYPES: [&str; 3] = ["FQDN", "IPv4", "IPv6"];

pub struct Rules;

impl Strategy for Rules {
    type Object = EndpointSlice;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut EndpointSlice) {
        // The deprecated topology cannot be written through v1.
        object.endpoints.iter_mut().flatten().for_each(|endpoint| endpoint.deprecated_topology = None);
        for p in object.ports.iter_mut().flatten() {
            fill(&mut p.name, String::new());
            fill(&mut p.protocol, "TCP".to_owned());
        }
    }

    fn validate_create(&self, object: &EndpointSlice, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        one_of(&object.address_type, &TYPES, &Path::new("addressType"), &mut errs);
        let path = Path::new("endpoints");
        let count = object.endpoints.as_ref().map_or(0, Vec::len);
        if count > MAX_ENDPOINTS {
            errs.push(Error::too_many(&path, count, MAX_ENDPOINTS));
            return errs;
        }
        for (path, e) in items(&object.endpoints, &path) {
            validate_endpoint(e, &object.address_type, &path, &mut errs);
        }
        validate_ports(&object.ports, &Path::new("ports"), &mut errs);
        errs
    }

    fn validate_update(&self, new: &EndpointSlice, old: &EndpointSlice, ctx: &Context) -> ErrorList {
        let mut errs = self.validate_create(new, ctx);
        immutable(&new.address_type, &old.address_type, &Path::new("addressType"), &mut errs);
        errs
    }

    fn warnings(&self, object: &EndpointSlice) -> Vec<String> {
        let advice = "spec.addressType: FQDN endpoints are deprecated";
        let applies = object.address_type == "FQDN";
        Vec::from_iter(applies.then(|| advice.to_owned()))
    }
}

fn validate_endpoint(e: &Endpoint, kind: &str, path: &Path, errs: &mut ErrorList) {
    let at = path.child("addresses");
    match e.addresses.len() {
        0 => errs.push(Error::required(&at, "must contain at least 1 address")),
        n if n > MAX_ADDRESSES => errs.push(Error::too_many(&at, n, MAX_ADDRESSES)),
        _ => {}
    }
    for (i, value) in e.addresses.iter().enumerate() {
        validate_address(value, kind, &at, i, errs);
    }
    if let Some(node) = e.node_name.as_deref() {
        check_name(node, names::dns_subdomain, &path.child("nodeName"), errs);
    }
    if let Some(host) = e.hostname.as_deref() {
        check_name(host, names::dns_label, &path.child("hostname"), errs);
    }
    if let Some(of) = &e.hints {
        let zones: Vec<_> = of.for_zones.iter().flatten().map(|zone| zone.name.as_str()).collect();
        validate_hints(&zones, names::label_value, &path.child("hints.forZones"), errs);
        let nodes: Vec<_> = of.for_nodes.iter().flatten().map(|node| node.name.as_str()).collect();
        validate_hints(&nodes, names::dns_subdomain, &path.child("hints.forNodes"), errs);
    }
}

fn validate_hints(list: &[&str], rule: fn(&str) -> Vec<String>, path: &Path, errs: &mut ErrorList) {
    if list.len() > MAX_HINTS {
        return errs.push(Error::too_many(path, list.len(), MAX_HINTS));
    }
    for (i, name) in list.iter().enumerate() {
        check_name(name, rule, &path.index(i).child("name"), errs);
    }
    repeated(list).for_each(|(i, name)| errs.push(Error::duplicate(&path.index(i).child("name"), *name)));
}

fn validate_address(value: &str, kind: &str, list: &Path, index: usize, errs: &mut ErrorList) {
    let (path, problems) = (list.index(index), names::ip(value));
    match kind {
        "FQDN" => validate_domain(value, &path, errs),
        "IPv4" | "IPv6" if !problems.is_empty() => push_invalid(problems, value, &path, errs),
        "IPv4" | "IPv6" if value.contains(':') != (kind == "IPv6") => {
            errs.push(Error::invalid(list, value, &format!("must be an {kind} address")));
        }
        "IPv4" | "IPv6" => match value.parse::<std::net::IpAddr>().map(|ip| ip.to_string()) {
            Ok(canonical) if canonical != value => {
                errs.push(Error::invalid(&path, value, &format!("must be in canonical form ({canonical:?})")));
            }
            _ => validate_routable_ip(value, &path, errs),
        },
        _ => {}
    }
}

/// Validates a domain of at least two labels, which may end with a dot.
fn validate_domain(value: &str, path: &Path, errs: &mut ErrorList) {
    if value.is_empty() {
        return errs.push(Error::required(path, ""));
    }
    let name = value.strip_suffix('.').unwrap_or(value);
    let problems = names::dns_subdomain(name);
    if !problems.is_empty() {
        errs.push(Error::invalid(path, name, &problems.join(",")));
    } else if !name.contains('.') {
        errs.push(Error::invalid(path, name, "should be a domain with at least two segments separated by dots"));
    } else {
        name.split('.').for_each(|label| check_name(label, names::dns_label, path, errs));
    }
}

fn validate_ports(list: &Option<Vec<EndpointPort>>, path: &Path, errs: &mut ErrorList) {
    let count = list.as_ref().map_or(0, Vec::len);
    if count > MAX_PORTS {
        errs.push(Error::too_many(path, count, MAX_PORTS));
        return;
    }
    let mut seen = BTreeSet::new();
    for (path, p) in items(list, path) {
        let name = text(&p.name);
        maybe_name(name, names::dns_label, &path.child("name"), errs);
        if !seen.insert(name) {
            errs.push(Error::duplicate(&path.child("name"), name));
        }
        absent_or_one_of(&p.protocol, &["SCTP", "TCP", "UDP"], &path.child("protocol"), errs);
        if let Some(protocol) = p.app_protocol.as_deref() {
            check_name(protocol, names::qualified_name, &path.child("appProtocol"), errs);
        }
    }
}
