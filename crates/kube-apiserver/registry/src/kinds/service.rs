//! Service. Cluster IPs, IP families and node ports are allocated by the API server between `prepare_create` and the
//! write; an update that leaves them out keeps them.

mod check;
pub mod families;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    ClientIPConfig, LoadBalancerStatus, Service, ServicePort, ServiceSpec, ServiceStatus, SessionAffinityConfig,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::Value;

use super::reset_spec_or_status;
use crate::defaults::{fill, fill_text};
use crate::strategy::{Changed, Context, Strategy};
use crate::validation::{Error, ErrorList, items, load_balancer, spec, status, text};
use crate::warnings;

const DEFAULT_AFFINITY_SECONDS: i32 = 3 * 60 * 60;
const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const OLD_HINTS: &str = "service.kubernetes.io/topology-aware-hints";

pub struct Rules;

impl Strategy for Rules {
    type Object = Service;

    const ALLOW_CREATE_ON_UPDATE: bool = true;

    fn default(&self, object: &mut Service) {
        let spec = object.spec.get_or_insert_with(ServiceSpec::default);
        fill_text(&mut spec.session_affinity, "None");
        default_session_affinity(spec);
        fill_text(&mut spec.type_, "ClusterIP");
        spec.ports.iter_mut().flatten().for_each(default_port);
        let kind = text(&spec.type_).to_owned();
        if externally_accessible(spec) {
            fill_text(&mut spec.external_traffic_policy, "Cluster");
        }
        if kind != "ExternalName" {
            fill(&mut spec.internal_traffic_policy, "Cluster".to_owned());
        }
        if kind == "LoadBalancer" {
            fill(&mut spec.allocate_load_balancer_node_ports, true);
        }
        let status = object.status.get_or_insert_with(ServiceStatus::default);
        let balancer = status.load_balancer.get_or_insert_with(LoadBalancerStatus::default);
        for ingress in balancer.ingress.iter_mut().flatten() {
            if kind == "LoadBalancer" && !text(&ingress.ip).is_empty() {
                fill(&mut ingress.ip_mode, "VIP".to_owned());
            }
        }
    }

    fn refresh_spec(&self, object: &mut Service, spec: &Value, _changed: Changed) -> Result<bool, serde_json::Error> {
        object.spec = crate::decode::from_value(spec)?;
        Ok(true)
    }

    fn is_prepared(&self, new: &Service, old: Option<&Service>, ctx: &Context) -> bool {
        // Prepare a copy and compare, because many fields matter and a Service is small.
        let mut prepared = new.clone();
        match old {
            Some(old) => self.prepare_update(&mut prepared, old, ctx),
            None => self.prepare_create(&mut prepared, ctx),
        }
        prepared == *new
    }

    fn prepare_create(&self, object: &mut Service, _ctx: &Context) {
        let empty = LoadBalancerStatus::default();
        object.status = Some(ServiceStatus { load_balancer: Some(empty), ..ServiceStatus::default() });
        sync_cluster_ips(object.spec.get_or_insert_with(ServiceSpec::default), None);
    }

    fn prepare_update(&self, new: &mut Service, old: &Service, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
        if !ctx.status && !is_load_balancer(new) {
            new.status.get_or_insert_default().load_balancer = Some(LoadBalancerStatus::default());
        }
        let (Some(new), Some(old)) = (&mut new.spec, &old.spec) else { return };
        if !ctx.status {
            sync_cluster_ips(new, Some(old));
            keep_allocated(new, old);
            drop_fields_of_old_type(new, old);
        }
    }

    fn validate_create(&self, object: &Service, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        check::validate(object, &mut errs);
        errs
    }

    fn validate_update(&self, new: &Service, old: &Service, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            let ingress = new.status.as_ref().and_then(|of| of.load_balancer.as_ref()?.ingress.as_ref()?.first());
            if ingress.is_some() && !is_load_balancer(new) {
                let why = "may only be used when `spec.type` is 'LoadBalancer'";
                return ErrorList::from_iter([Error::forbidden(&status().child("loadBalancer.ingress"), why)]);
            }
            new.status.iter().for_each(|of| load_balancer::service_status(of, &mut errs));
            return errs;
        }
        check::validate(new, &mut errs);
        if let (Some(new), Some(old)) = (&new.spec, &old.spec) {
            check::validate_immutable_ips(new, old, &mut errs);
            load_balancer::immutable_fields(new, old, &mut errs);
        }
        errs
    }

    fn warnings(&self, object: &Service) -> Vec<String> {
        let Some(s) = &object.spec else { return Vec::new() };
        let (headless, external) = (is_headless(s), text(&s.type_) == "ExternalName");
        let has_ips = s.external_ips.as_ref().is_some_and(|ips| !ips.is_empty());
        let ignored = [
            (headless && !text(&s.load_balancer_ip).is_empty(), "loadBalancerIP", "for headless services"),
            (headless && has_ips, "externalIPs", "for headless services"),
            (headless && text(&s.session_affinity) == "ClientIP", "SessionAffinity", "for headless services"),
            (external && has_ips, "externalIPs", "when spec.type is \"ExternalName\""),
            (!external && !text(&s.external_name).is_empty(), "externalName", "when spec.type is not \"ExternalName\""),
        ];
        let ignored =
            ignored.iter().filter(|(set, ..)| *set).map(|(_, field, when)| format!("spec.{field} is ignored {when}"));
        let (inner, outer) = (spec().child("clusterIPs"), spec().child("externalIPs"));
        let all = items(&s.cluster_ips, &inner).chain(items(&s.external_ips, &outer));
        let ip_warnings = all.filter_map(|(at, ip)| warnings::ip_warning(ip, &at));
        let deprecated = [
            (
                has_ips && !headless && !external,
                "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
            ),
            (
                text(&s.traffic_distribution) == "PreferClose",
                r#"spec.trafficDistribution: "PreferClose" is deprecated; use "PreferSameZone""#,
            ),
        ];
        let deprecated = deprecated.iter().filter(|(set, _)| *set).map(|(_, message)| (*message).to_owned());
        let balancer = warnings::ip_warning(text(&s.load_balancer_ip), &spec().child("loadBalancerIP"));
        let path = spec().child("loadBalancerSourceRanges");
        let sources =
            items(&s.load_balancer_source_ranges, &path).filter_map(|(at, range)| warnings::range(range, &at));
        let hints = object.metadata.annotations.as_ref().and_then(|all| all.get(OLD_HINTS));
        let hints = hints.map(|_| format!("annotation {OLD_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"));
        hints.into_iter().chain(ip_warnings).chain(balancer).chain(sources).chain(ignored).chain(deprecated).collect()
    }

    fn status_warnings(&self, object: &Service) -> Vec<String> {
        let all = object.status.iter().filter_map(|of| of.load_balancer.as_ref()?.ingress.as_ref()).flatten();
        warnings::load_balancer_status(all.map(|ingress| &ingress.ip))
    }
}

fn default_session_affinity(spec: &mut ServiceSpec) {
    match text(&spec.session_affinity) {
        "None" => spec.session_affinity_config = None,
        "ClientIP" => {
            let config = spec.session_affinity_config.as_ref().and_then(|c| c.client_ip.as_ref());
            if config.and_then(|c| c.timeout_seconds).is_none() {
                let client_ip = Some(ClientIPConfig { timeout_seconds: Some(DEFAULT_AFFINITY_SECONDS) });
                spec.session_affinity_config = Some(SessionAffinityConfig { client_ip });
            }
        }
        _ => {}
    }
}

fn default_port(p: &mut ServicePort) {
    fill_text(&mut p.protocol, "TCP");
    let unset = match &p.target_port {
        None | Some(IntOrString::Int(0)) => true,
        Some(IntOrString::String(name)) => name.is_empty(),
        Some(IntOrString::Int(_)) => false,
    };
    if unset {
        p.target_port = Some(IntOrString::Int(p.port));
    }
}

fn is_load_balancer(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|s| text(&s.type_) == "LoadBalancer")
}

fn is_headless(s: &ServiceSpec) -> bool {
    text(&s.cluster_ip) == "None"
}

fn needs_cluster_ip(s: &ServiceSpec) -> bool {
    text(&s.type_) != "ExternalName"
}

fn needs_node_port(s: &ServiceSpec) -> bool {
    match text(&s.type_) {
        "NodePort" => true,
        "LoadBalancer" => s.allocate_load_balancer_node_ports.unwrap_or(true),
        _ => false,
    }
}

fn externally_accessible(s: &ServiceSpec) -> bool {
    let external_ips = s.external_ips.as_ref().is_some_and(|e| !e.is_empty());
    matches!(text(&s.type_), "LoadBalancer" | "NodePort") || (text(&s.type_) == "ClusterIP" && external_ips)
}

fn needs_health_check_port(s: &ServiceSpec) -> bool {
    text(&s.type_) == "LoadBalancer" && text(&s.external_traffic_policy) == "Local"
}

fn ips(s: &ServiceSpec) -> &[String] {
    s.cluster_ips.as_deref().unwrap_or_default()
}

/// Keeps `clusterIPs` consistent with `clusterIP`, its first item, for clients that know only that field.
fn sync_cluster_ips(new: &mut ServiceSpec, old: Option<&ServiceSpec>) {
    let ip = text(&new.cluster_ip).to_owned();
    let Some(old) = old else {
        if !ip.is_empty() && ips(new).is_empty() {
            new.cluster_ips = Some(vec![ip]);
        }
        return;
    };
    let untouched = ips(new) == ips(old) || ips(new).is_empty();
    let changed = ip != text(&old.cluster_ip);
    if changed && untouched || ips(new).is_empty() {
        new.cluster_ips = (!ip.is_empty()).then(|| vec![ip]);
    }
}

/// Keeps the allocated values that an update omits.
fn keep_allocated(new: &mut ServiceSpec, old: &ServiceSpec) {
    if needs_cluster_ip(new) && needs_cluster_ip(old) {
        if text(&new.cluster_ip).is_empty() {
            new.cluster_ip.clone_from(&old.cluster_ip);
        }
        if ips(new).is_empty() && text(&new.cluster_ip) == text(&old.cluster_ip) {
            new.cluster_ips.clone_from(&old.cluster_ips);
        }
        if new.ip_family_policy.is_none() {
            new.ip_family_policy.clone_from(&old.ip_family_policy);
        }
    }
    if needs_node_port(new) && needs_node_port(old) {
        keep_node_ports(new, old);
    }
    if needs_health_check_port(new) && needs_health_check_port(old) && new.health_check_node_port.unwrap_or(0) == 0 {
        new.health_check_node_port = old.health_check_node_port;
    }
}

fn node_ports(s: &ServiceSpec) -> BTreeSet<i32> {
    s.ports.iter().flatten().filter_map(|p| p.node_port).filter(|n| *n != 0).collect()
}

/// Ports are matched by name.
fn keep_node_ports(new: &mut ServiceSpec, old: &ServiceSpec) {
    let used = node_ports(new);
    let before: BTreeMap<_, _> = old.ports.iter().flatten().map(|p| (text(&p.name), p.node_port)).collect();
    for p in new.ports.iter_mut().flatten().filter(|p| p.node_port.unwrap_or(0) == 0) {
        p.node_port = before.get(text(&p.name)).copied().flatten().filter(|n| !used.contains(n));
    }
}

/// When the type changes, drops the fields that the new type does not use, unless the client has changed them.
fn drop_fields_of_old_type(new: &mut ServiceSpec, old: &ServiceSpec) {
    if needs_cluster_ip(old) && !needs_cluster_ip(new) {
        if text(&new.cluster_ip) == text(&old.cluster_ip) && ips(new) == ips(old) {
            new.cluster_ip = None;
            new.cluster_ips = None;
        }
        new.ip_families.take_if(|families| Some(&*families) == old.ip_families.as_ref());
        new.ip_family_policy.take_if(|policy| Some(&*policy) == old.ip_family_policy.as_ref());
    }
    let on_nodes = |s: &ServiceSpec| matches!(text(&s.type_), "NodePort" | "LoadBalancer");
    if on_nodes(old) && !on_nodes(new) && node_ports(new).is_subset(&node_ports(old)) {
        new.ports.iter_mut().flatten().for_each(|p| p.node_port = None);
    }
    let was = old.health_check_node_port;
    if needs_health_check_port(old) && !needs_health_check_port(new) && new.health_check_node_port == was {
        new.health_check_node_port = None;
    }
    if text(&old.type_) == "LoadBalancer" && text(&new.type_) != "LoadBalancer" {
        if new.allocate_load_balancer_node_ports == old.allocate_load_balancer_node_ports {
            new.allocate_load_balancer_node_ports = None;
        }
        if new.load_balancer_class == old.load_balancer_class {
            new.load_balancer_class = None;
        }
    }
    let same_policy = new.external_traffic_policy == old.external_traffic_policy;
    if externally_accessible(old) && !externally_accessible(new) && same_policy {
        new.external_traffic_policy = None;
    }
}
