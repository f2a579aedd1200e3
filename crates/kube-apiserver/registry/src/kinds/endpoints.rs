//! Endpoints, the predecessor of EndpointSlice.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, Endpoints};

use crate::defaults::fill_text;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, check_name, items, maybe_name, names, one_of, port, required_name, text,
};
use crate::warnings;

pub struct Rules;

impl Strategy for Rules {
    type Object = Endpoints;

    const PREPARE_CHANGES_OBJECT: bool = false;
    const ALLOW_CREATE_ON_UPDATE: bool = true;

    fn default(&self, object: &mut Endpoints) {
        for subset in object.subsets.iter_mut().flatten() {
            for p in subset.ports.iter_mut().flatten() {
                fill_text(&mut p.protocol, "TCP");
            }
        }
    }

    fn validate_create(&self, object: &Endpoints, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        for (path, subset) in items(&object.subsets, &Path::new("subsets")) {
            let none = |list: &Option<Vec<EndpointAddress>>| list.as_ref().is_none_or(Vec::is_empty);
            if none(&subset.addresses) && none(&subset.not_ready_addresses) {
                errs.push(Error::required(&path, "must specify `addresses` or `notReadyAddresses`"));
            }
            validate_addresses(&subset.addresses, &path.child("addresses"), &mut errs);
            validate_addresses(&subset.not_ready_addresses, &path.child("notReadyAddresses"), &mut errs);
            validate_ports(&subset.ports, &path.child("ports"), &mut errs);
        }
        errs
    }

    fn warnings(&self, object: &Endpoints) -> Vec<String> {
        let mut found = vec!["v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice".to_owned()];
        for (path, subset) in items(&object.subsets, &Path::new("subsets")) {
            for (list, field) in [(&subset.addresses, "addresses"), (&subset.not_ready_addresses, "notReadyAddresses")]
            {
                let path = path.child(field);
                found.extend(items(list, &path).filter_map(|(at, of)| warnings::ip_warning(&of.ip, &at.child("ip"))));
            }
        }
        found
    }
}

fn validate_addresses(list: &Option<Vec<EndpointAddress>>, path: &Path, errs: &mut ErrorList) {
    for (path, address) in items(list, path) {
        check_name(&address.ip, names::ip, &path.child("ip"), errs);
        maybe_name(text(&address.hostname), names::dns_label, &path.child("hostname"), errs);
        if let Some(node) = address.node_name.as_deref() {
            check_name(node, names::dns_subdomain, &path.child("nodeName"), errs);
        }
        validate_routable_ip(&address.ip, &path.child("ip"), errs);
    }
}

fn validate_ports(list: &Option<Vec<EndpointPort>>, path: &Path, errs: &mut ErrorList) {
    let named = list.as_ref().is_some_and(|l| l.len() > 1);
    for (path, p) in items(list, path) {
        let name = text(&p.name);
        if named || !name.is_empty() {
            required_name(name, names::dns_label, &path.child("name"), errs);
        }
        port(p.port, &path.child("port"), errs);
        one_of(text(&p.protocol), &["SCTP", "TCP", "UDP"], &path.child("protocol"), errs);
        if let Some(protocol) = p.app_protocol.as_deref() {
            check_name(protocol, names::qualified_name, &path.child("appProtocol"), errs);
        }
    }
}

/// Rejects loopback and link-local addresses. An endpoint could otherwise be used to reach services that listen only
/// there.
pub(super) fn validate_routable_ip(value: &str, path: &Path, errs: &mut ErrorList) {
    let Some(ip) = gosyntax::net::ip(value) else {
        return errs.push(Error::invalid(path, value, "must be a valid IP address"));
    };
    let detail = match ip {
        ip if ip.is_unspecified() => format!("may not be unspecified ({value})"),
        ip if ip.is_loopback() => "may not be in the loopback range (127.0.0.0/8, ::1/128)".to_owned(),
        IpAddr::V4(v4) if v4.is_link_local() => {
            "may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned()
        }
        IpAddr::V6(v6) if v6.is_unicast_link_local() => {
            "may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned()
        }
        IpAddr::V4(v4) if v4.octets()[..3] == [224, 0, 0] => {
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned()
        }
        IpAddr::V6(v6) if (v6.segments()[0] & 0xff0f) == 0xff02 => {
            "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned()
        }
        _ => return,
    };
    errs.push(Error::invalid(path, value, &detail));
}
