//! The load balancer fields of a Service's spec, and the load balancer status of Services and Ingresses.

use k8s_openapi::api::core::v1::{ServiceSpec, ServiceStatus};

use super::selector::Labels;
use super::{
    Error, ErrorList, IMMUTABLE, Path, absent_or_one_of, check_name, forbid_set, items, json, maybe_name, names,
    push_invalid, spec, status, text,
};

/// Upstream capitalizes this field name in error paths.
const SOURCE_RANGES_FIELD: &str = "LoadBalancerSourceRanges";
const RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
const ONLY_LOAD_BALANCER: &str = "may only be used when `type` is 'LoadBalancer'";

pub fn spec_fields(s: &ServiceSpec, errs: &mut ErrorList) {
    if text(&s.type_) != "LoadBalancer" {
        let set = [
            (s.load_balancer_source_ranges.as_ref().is_some_and(|ranges| !ranges.is_empty()), SOURCE_RANGES_FIELD),
            (s.allocate_load_balancer_node_ports.is_some(), "allocateLoadBalancerNodePorts"),
            (s.load_balancer_class.is_some(), "loadBalancerClass"),
        ];
        forbid_set(&set, ONLY_LOAD_BALANCER, &spec(), errs);
    } else if let Some(class) = &s.load_balancer_class {
        check_name(class, names::qualified_name, &spec().child("loadBalancerClass"), errs);
    }
    for (path, range) in items(&s.load_balancer_source_ranges, &spec().child(SOURCE_RANGES_FIELD)) {
        push_invalid(names::cidr(range.trim()), range, &path, errs);
    }
}

/// Validates the source ranges annotation, which applies if the field is empty.
pub(crate) fn source_ranges_annotation(all: &Labels, s: &ServiceSpec, errs: &mut ErrorList) {
    let has_field = s.load_balancer_source_ranges.as_ref().is_some_and(|ranges| !ranges.is_empty());
    let Some(ranges) = all.get(RANGES_ANNOTATION).filter(|_| !has_field) else { return };
    let path = Path::new("metadata.annotations").key(RANGES_ANNOTATION);
    if text(&s.type_) != "LoadBalancer" {
        errs.push(Error::forbidden(&path, ONLY_LOAD_BALANCER));
    }
    if !ranges.trim().is_empty() {
        ranges.split(',').map(str::trim).for_each(|range| check_name(range, names::cidr, &path, errs));
    }
}

/// The fields that a load balancer was created with are immutable while the type is LoadBalancer.
pub(crate) fn immutable_fields(new: &ServiceSpec, old: &ServiceSpec, errs: &mut ErrorList) {
    if text(&new.type_) != "LoadBalancer" || text(&old.type_) != "LoadBalancer" {
        return;
    }
    if new.load_balancer_class != old.load_balancer_class {
        let path = spec().child("loadBalancerClass");
        errs.push(Error::invalid(&path, json(&new.load_balancer_class), "may not change once set"));
    }
    let [now, was] = [new, old].map(|s| s.health_check_node_port.unwrap_or(0));
    if now != 0 && was != 0 && now != was {
        errs.push(Error::forbidden(&spec().child("healthCheckNodePort"), IMMUTABLE));
    }
}

pub(crate) fn service_status(of: &ServiceStatus, errs: &mut ErrorList) {
    let Some(lb_status) = &of.load_balancer else { return };
    for (path, entry) in items(&lb_status.ingress, &status().child("loadBalancer.ingress")) {
        address(text(&entry.ip), text(&entry.hostname), &path, errs);
        if entry.ip_mode.is_some() && text(&entry.ip).is_empty() {
            errs.push(Error::forbidden(&path.child("ipMode"), "may not be specified when `ip` is not set"));
        }
        absent_or_one_of(&entry.ip_mode, &["Proxy", "VIP"], &path.child("ipMode"), errs);
    }
}

pub fn address(ip: &str, hostname: &str, path: &Path, errs: &mut ErrorList) {
    maybe_name(ip, names::ip, &path.child("ip"), errs);
    maybe_name(hostname, names::dns_subdomain, &path.child("hostname"), errs);
    if gosyntax::net::ip(hostname).is_some() {
        errs.push(Error::invalid(&path.child("hostname"), hostname, "must be a DNS name, not an IP address"));
    }
}
