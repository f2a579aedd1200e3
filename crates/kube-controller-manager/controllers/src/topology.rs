//! Topology aware hints for Services with `topology-mode: Auto` (KEP-2433). Each zone gets endpoints in proportion to
//! its allocatable CPU, preferably its own, and enough that none is overloaded by more than 20%.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::quantity::Quantity;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointHints, ForZone};

use crate::meta::Meta;
use crate::node_lifecycle::is_ready;

const MODE_ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints"];
pub const ZONE: &str = "topology.kubernetes.io/zone";
const CONTROL_PLANE_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
const MAX_OVERLOAD: f64 = 0.2;

pub fn is_auto(service: &Service) -> bool {
    MODE_ANNOTATIONS
        .iter()
        .find_map(|mode| service.annotation(mode))
        .is_some_and(|mode| mode == "Auto" || mode == "auto")
}

/// Returns a node's zone and allocatable CPU, if known. Returns `None` for unready and control-plane nodes.
pub fn zone_and_cpu(node: &Node) -> Option<(Option<String>, Option<String>)> {
    if !is_ready(node) || CONTROL_PLANE_LABELS.iter().any(|role| node.label(role).is_some()) {
        return None;
    }
    let cpu = node.status.as_ref().and_then(|status| status.allocatable.as_ref()?.get("cpu"));
    Some((node.label(ZONE).filter(|zone| !zone.is_empty()).map(str::to_owned), cpu.map(|amount| amount.0.clone())))
}

/// Returns each zone's fraction of the allocatable CPU.
fn cpu_ratios(nodes: &[Arc<Node>]) -> Result<BTreeMap<String, f64>, String> {
    let mut zones: BTreeMap<String, f64> = BTreeMap::new();
    for (zone, cpu) in nodes.iter().filter_map(|node| zone_and_cpu(node)) {
        let cpu = cpu.and_then(|amount| amount.parse::<Quantity>().ok()).map(|amount| amount.as_f64());
        let (Some(zone), Some(cpu)) = (zone, cpu.filter(|amount| *amount > 0.0)) else {
            return Err(
                "Insufficient Node information: allocatable CPU or zone not specified on one or more nodes".into()
            );
        };
        *zones.entry(zone).or_default() += cpu;
    }
    if zones.len() < 2 {
        return Err("Nodes only ready in one zone".into());
    }
    let total: f64 = zones.values().sum();
    zones.values_mut().for_each(|cpu| *cpu /= total);
    Ok(zones)
}

/// Sets hints on all ready endpoints, or on none and returns the reason.
pub fn assign_hints(endpoints: &mut [&mut Endpoint], nodes: &[Arc<Node>]) -> Result<(), String> {
    endpoints.iter_mut().for_each(|endpoint| endpoint.hints = None);
    let ready = |endpoint: &Endpoint| endpoint.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true);
    let mut ready_endpoints: Vec<&mut &mut Endpoint> =
        endpoints.iter_mut().filter(|endpoint| ready(endpoint)).collect();
    let desired = desired_per_zone(&cpu_ratios(nodes)?, ready_endpoints.len())?;
    let zones: Option<Vec<String>> = ready_endpoints.iter().map(|endpoint| endpoint.zone.clone()).collect();
    let zones = redistribute_endpoints(zones.ok_or("One or more endpoints do not have a zone specified")?, &desired);
    for (endpoint, zone) in ready_endpoints.iter_mut().zip(zones) {
        endpoint.hints = Some(EndpointHints { for_zones: Some(vec![ForZone { name: zone }]), for_nodes: None });
    }
    Ok(())
}

/// How many endpoints each zone should have.
fn desired_per_zone(ratios: &BTreeMap<String, f64>, endpoints: usize) -> Result<BTreeMap<String, f64>, String> {
    if ratios.len() > endpoints {
        return Err(format!("Insufficient number of endpoints ({endpoints} endpoints, {} zones)", ratios.len()));
    }
    let least = |ratio: f64| (ratio * endpoints as f64 / (1.0 + MAX_OVERLOAD)).ceil();
    if ratios.values().map(|ratio| least(*ratio)).sum::<f64>() > endpoints as f64 {
        return Err(format!(
            "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold ({endpoints} \
             endpoints, {} zones)",
            ratios.len()
        ));
    }
    Ok(ratios.iter().map(|(zone, ratio)| (zone.clone(), (ratio * endpoints as f64).max(least(*ratio)))).collect())
}

/// Reassigns endpoints from zones with too many to zones with too few, while that improves the balance.
fn redistribute_endpoints(mut zones: Vec<String>, desired: &BTreeMap<String, f64>) -> Vec<String> {
    loop {
        let mut missing = desired.clone();
        zones.iter().for_each(|zone| *missing.entry(zone.clone()).or_default() -= 1.0);
        let by_need = |a: &(&String, &f64), b: &(&String, &f64)| a.1.total_cmp(b.1);
        let (Some((taker, needs)), Some((giver, has))) =
            (missing.iter().max_by(by_need), missing.iter().min_by(by_need))
        else {
            return zones;
        };
        if *needs < 0.5 || -has < 0.5 || (*needs < 1.0 && -has < 1.0) {
            return zones;
        }
        let Some(moved) = zones.iter_mut().rev().find(|zone| *zone == giver) else { return zones };
        moved.clone_from(taker);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::object;

    fn nodes(zones: &[(&str, &str)]) -> Vec<Arc<Node>> {
        let node = |(zone, cpu): &(&str, &str)| {
            Arc::new(object(json!({"metadata": {"name": "n", "labels": {ZONE: zone}}, "status": {
                "allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": "True"}]}})))
        };
        zones.iter().map(node).collect()
    }

    /// `own` has the zone of each ready endpoint, and `expected` the zone that each is hinted for.
    fn check(nodes: &[Arc<Node>], own: &[&str], expected: Result<&[&str], &str>) {
        let endpoint = |zone: &&str| Endpoint { zone: Some((*zone).to_owned()), ..Endpoint::default() };
        let mut endpoints: Vec<Endpoint> = own.iter().map(endpoint).collect();
        let hinted = assign_hints(&mut endpoints.iter_mut().collect::<Vec<_>>(), nodes);
        let zone = |endpoint: &Endpoint| endpoint.hints.as_ref()?.for_zones.as_ref()?.first().map(|z| z.name.clone());
        let zones: Vec<String> = endpoints.iter().filter_map(zone).collect();
        match expected {
            Ok(expected) => assert_eq!((hinted, zones), (Ok(()), expected.iter().map(ToString::to_string).collect())),
            Err(why) => assert!(hinted.as_ref().is_err_and(|e| e.contains(why)) && zones.is_empty(), "{hinted:?}"),
        }
    }

    #[test]
    fn zones_get_their_share() {
        let even = nodes(&[("a", "4"), ("b", "4")]);
        check(&even, &["a", "a", "b", "b"], Ok(&["a", "a", "b", "b"]));
        check(&even, &["a", "a", "a", "a"], Ok(&["a", "a", "b", "b"]));
        check(&nodes(&[("a", "6"), ("b", "2")]), &["a", "a", "b", "b"], Ok(&["a", "a", "b", "a"]));
    }

    #[test]
    fn where_it_cannot_be_safe_there_are_no_hints() {
        let even = nodes(&[("a", "4"), ("b", "4")]);
        check(&even, &["a"], Err("Insufficient number of endpoints (1 endpoints, 2 zones)"));
        check(&even, &["a", "a", "b"], Err("overload threshold (3 endpoints, 2 zones)"));
        check(&nodes(&[("a", "4")]), &["a", "a", "a"], Err("only ready in one zone"));
        check(&nodes(&[("a", "4"), ("", "4")]), &["a", "a"], Err("Insufficient Node information"));
        check(&nodes(&[("a", "4"), ("b", "x")]), &["a", "b"], Err("Insufficient Node information"));
    }
}
