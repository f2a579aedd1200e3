//! Validates the spec of a Service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};

use super::families::{family_of, ip_families};
use super::{
    OLD_HINTS, TOPOLOGY_MODE, externally_accessible, ips, is_headless, needs_cluster_ip, needs_health_check_port,
};
use crate::validation::{
    Error, ErrorList, Path, absent_or_one_of, check_name, forbid_set, items, json as to_json, load_balancer, names,
    one_of, port, port_or_name, push_invalid, required_name, selector, spec, supported, text,
};

const TYPES: [&str; 4] = ["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"];
const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];
const MAX_AFFINITY_SECONDS: i32 = 24 * 60 * 60;

pub(super) fn validate(object: &Service, errs: &mut ErrorList) {
    let empty = ServiceSpec::default();
    let (s, at) = (object.spec.as_ref().unwrap_or(&empty), spec());
    validate_by_type(s, &at, errs);
    validate_ports(s, &at.child("ports"), errs);
    selector::labels(&s.selector, &at.child("selector"), errs);
    validate_session_affinity(s, &at, errs);
    one_of(text(&s.type_), &TYPES, &at.child("type"), errs);
    for (path, ip) in items(&s.external_ips, &at.child("externalIPs")) {
        match names::ip(ip) {
            messages if messages.is_empty() => crate::kinds::endpoints::validate_routable_ip(ip, &path, errs),
            messages => push_invalid(messages, ip, &path, errs),
        }
    }
    validate_traffic_policies(s, &at, errs);
    if needs_cluster_ip(s) {
        validate_cluster_ips(s, &at, errs);
    }
    load_balancer::spec_fields(s, errs);
    if let Some(all) = &object.metadata.annotations {
        load_balancer::source_ranges_annotation(all, s, errs);
        if let Some(mode) = all.get(TOPOLOGY_MODE).filter(|mode| all.get(OLD_HINTS).is_some_and(|old| old != *mode)) {
            let detail = format!("must match annotations[{OLD_HINTS}] when both are specified");
            errs.push(Error::invalid(&Path::new("metadata.annotations").key(TOPOLOGY_MODE), mode.as_str(), &detail));
        }
    }
}

fn validate_by_type(s: &ServiceSpec, at: &Path, errs: &mut ErrorList) {
    let kind = text(&s.type_);
    let has_ports = s.ports.as_ref().is_some_and(|p| !p.is_empty());
    if !has_ports && !is_headless(s) && kind != "ExternalName" {
        errs.push(Error::required(&at.child("ports"), ""));
    }
    match kind {
        "LoadBalancer" | "NodePort" if is_headless(s) => {
            let detail = format!("may not be set to 'None' for {kind} services");
            errs.push(Error::invalid(&at.child("clusterIPs").index(0), "None", &detail));
        }
        "ExternalName" => {
            let set = [
                (!ips(s).is_empty(), "clusterIPs"),
                (s.ip_families.as_ref().is_some_and(|families| !families.is_empty()), "ipFamilies"),
                (s.ip_family_policy.is_some(), "ipFamilyPolicy"),
            ];
            forbid_set(&set, "may not be set for ExternalName services", at, errs);
            let name = text(&s.external_name);
            let bare = name.strip_suffix('.').unwrap_or(name);
            required_name(bare, names::dns_subdomain, &at.child("externalName"), errs);
        }
        _ => {}
    }
}

fn validate_ports(s: &ServiceSpec, path: &Path, errs: &mut ErrorList) {
    let many = s.ports.as_ref().is_some_and(|p| p.len() > 1);
    let (mut seen, mut taken, mut on_nodes) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (path, p) in items(&s.ports, path) {
        port_name(text(&p.name), many, &mut seen, &path.child("name"), errs);
        port(p.port, &path.child("port"), errs);
        one_of(text(&p.protocol), &["SCTP", "TCP", "UDP"], &path.child("protocol"), errs);
        if let Some(target) = &p.target_port {
            port_or_name(target, &path.child("targetPort"), errs);
        }
        if let Some(protocol) = p.app_protocol.as_deref() {
            check_name(protocol, names::qualified_name, &path.child("appProtocol"), errs);
        }
        if !taken.insert((text(&p.protocol), p.port)) {
            // The message prints upstream's internal type, with its field names.
            let (protocol, port) = (to_json(&p.protocol), p.port);
            let key = format!(
                r#"{{"Name":"","Protocol":{protocol},"AppProtocol":null,"Port":{port},"TargetPort":0,"NodePort":0}}"#
            );
            errs.push(Error::duplicate_json(&path, &key));
        }
        validate_node_port(s, p, &mut on_nodes, &path.child("nodePort"), errs);
    }
}

fn port_name<'a>(name: &'a str, needed: bool, seen: &mut BTreeSet<&'a str>, path: &Path, errs: &mut ErrorList) {
    if name.is_empty() {
        if needed {
            errs.push(Error::required(path, ""));
        }
        return;
    }
    check_name(name, names::dns_label, path, errs);
    if !seen.insert(name) {
        errs.push(Error::duplicate(path, name));
    }
}

fn validate_node_port<'a>(
    s: &ServiceSpec,
    p: &'a ServicePort,
    seen: &mut BTreeSet<(&'a str, i32)>,
    path: &Path,
    errs: &mut ErrorList,
) {
    let number = p.node_port.unwrap_or(0);
    if number == 0 {
        return;
    }
    match text(&s.type_) {
        "ClusterIP" => errs.push(Error::forbidden(path, "may not be used when `type` is 'ClusterIP'")),
        _ if !seen.insert((text(&p.protocol), number)) => {
            errs.push(Error::duplicate(path, number));
        }
        _ => {}
    }
}

fn validate_session_affinity(s: &ServiceSpec, at: &Path, errs: &mut ErrorList) {
    let mode = text(&s.session_affinity);
    one_of(mode, &["ClientIP", "None"], &at.child("sessionAffinity"), errs);
    let path = at.child("sessionAffinityConfig");
    if mode == "None" && s.session_affinity_config.is_some() {
        let detail = "must not be set when session affinity is None";
        errs.push(Error::forbidden(&path, detail));
    } else if mode == "ClientIP" {
        let config = s.session_affinity_config.as_ref().and_then(|c| c.client_ip.as_ref());
        let at = path.child("clientIP").child("timeoutSeconds");
        match config.and_then(|c| c.timeout_seconds) {
            Some(seconds) if !(1..=MAX_AFFINITY_SECONDS).contains(&seconds) => {
                let detail = format!("must be greater than 0 and less than {MAX_AFFINITY_SECONDS}");
                errs.push(Error::invalid(&at, seconds, &detail));
            }
            Some(_) => {}
            None => errs.push(Error::required(&path, "when session affinity type is ClientIP")),
        }
    }
}

fn validate_traffic_policies(s: &ServiceSpec, at: &Path, errs: &mut ErrorList) {
    let external = text(&s.external_traffic_policy);
    let path = at.child("externalTrafficPolicy");
    if !externally_accessible(s) {
        if !external.is_empty() {
            errs.push(Error::invalid(&path, external, "may only be set for externally-accessible services"));
        }
    } else {
        one_of(external, &["Cluster", "Local"], &path, errs);
    }
    absent_or_one_of(&s.internal_traffic_policy, &["Cluster", "Local"], &at.child("internalTrafficPolicy"), errs);
    let number = s.health_check_node_port.unwrap_or(0);
    if number != 0 && !needs_health_check_port(s) {
        let detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
        errs.push(Error::invalid(&at.child("healthCheckNodePort"), number, detail));
    } else if number != 0 {
        port(number, &at.child("healthCheckNodePort"), errs);
    }
    let distributions = ["PreferClose", "PreferSameZone", "PreferSameNode"];
    absent_or_one_of(&s.traffic_distribution, &distributions, &at.child("trafficDistribution"), errs);
}

pub(super) fn validate_cluster_ips(s: &ServiceSpec, at: &Path, errs: &mut ErrorList) {
    let (path, list) = (at.child("clusterIPs"), ips(s));
    let invalid = |why: &str| Error::invalid(&path, to_json(&s.cluster_ips), why);
    match (text(&s.cluster_ip), list.first()) {
        ("", Some(_)) => errs.push(invalid("must be empty when `clusterIP` is not specified")),
        (ip, Some(first)) if ip != first => errs.push(invalid("first value must match `clusterIP`")),
        _ => {}
    }
    validate_families(s, at, errs);
    let mut addresses: Vec<IpAddr> = Vec::new();
    for (i, value) in list.iter().enumerate() {
        if i > 0 || value != "None" {
            let messages = names::ip(value);
            addresses.extend(value.parse::<IpAddr>().ok().filter(|_| messages.is_empty()));
            push_invalid(messages, value, &path.index(i), errs);
        } else if list.len() > 1 {
            errs.push(invalid("'None' must be the first and only value"));
        }
    }
    if list.len() > 2 {
        errs.push(invalid("may only hold up to 2 values"));
    }
    if addresses.len() == list.len() {
        if list.len() > 1 && addresses.iter().all(|address| address.is_ipv4() == addresses[0].is_ipv4()) {
            errs.push(invalid("may specify no more than one IP for each IP family"));
        }
        validate_addresses_match_families(s, &addresses, &path, errs);
    }
}

fn validate_addresses_match_families(s: &ServiceSpec, addresses: &[IpAddr], path: &Path, errs: &mut ErrorList) {
    for (i, (address, family)) in addresses.iter().zip(ip_families(s)).enumerate() {
        if FAMILIES.contains(&family.as_str()) && family_of(*address) != family {
            let why = format!("expected an {family} value as indicated by `ipFamilies[{i}]`");
            errs.push(Error::invalid(&path.index(i), ips(s)[i].as_str(), &why));
        }
    }
}

fn validate_families(s: &ServiceSpec, at: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (path, family) in items(&s.ip_families, &at.child("ipFamilies")) {
        supported(family, &FAMILIES, &path, errs);
        if !seen.insert(family) {
            errs.push(Error::duplicate(&path, family.as_str()));
        }
    }
    let policies = ["PreferDualStack", "RequireDualStack", "SingleStack"];
    absent_or_one_of(&s.ip_family_policy, &policies, &at.child("ipFamilyPolicy"), errs);
}

/// The primary ClusterIP is immutable, except when the type changes. A secondary one may be added or removed.
pub(super) fn validate_immutable_ips(new: &ServiceSpec, old: &ServiceSpec, errs: &mut ErrorList) {
    const SET_ONCE: &str = "may not change once set";
    if !needs_cluster_ip(new) || !needs_cluster_ip(old) {
        return;
    }
    let invalid =
        |at: usize, why: &str| Error::invalid(&spec().child("clusterIPs").index(at), to_json(&new.cluster_ips), why);
    if ips(new).is_empty() && !ips(old).is_empty() {
        errs.push(invalid(0, "primary clusterIP can not be unset"));
    }
    for (at, _) in ips(new).iter().zip(ips(old)).enumerate().filter(|(_, (now, was))| now != was) {
        errs.push(invalid(at, SET_ONCE));
    }
    let (now, was) = (ip_families(new), ip_families(old));
    if !is_headless(new) && !is_headless(old) && now.iter().zip(was).any(|(now, was)| now != was) {
        errs.push(Error::invalid(&spec().child("ipFamilies").index(0), to_json(&new.ip_families), SET_ONCE));
    }
}
