//! EndpointSlice mirroring: copies manually managed Endpoints to EndpointSlices.
//!
//! Only the Endpoints of a Service without a selector are mirrored. The EndpointSlice controller handles the others.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::endpoint_slice::{MANAGED_BY, SERVICE_NAME, count_changes, per_family_op};
use crate::endpoints::LAST_APPLIED;
use crate::meta::{Meta, controller_reference};
use crate::metrics::{MIRROR_ADDED, MIRROR_CHANGES, MIRROR_REMOVED, MIRROR_SKIPPED, MIRROR_UPDATED};
use crate::plan::{Op, Plan, reference, warning};
use crate::service_pods::{TRIGGER_TIME_ANNOTATION, canonical};

pub const CONTROLLER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// The maximum number of addresses mirrored from one subset. The rest are skipped.
pub(crate) const MAX_PER_SUBSET: usize = 1000;

pub struct ObservedState<'a> {
    pub endpoints: Option<&'a Endpoints>,
    pub service: Option<&'a Service>,
    /// The slices that are labeled with the Service's name and as managed by this controller.
    pub slices: &'a [Arc<EndpointSlice>],
}

pub fn plan(observed: &ObservedState) -> Plan {
    let mut plan = Plan::default();
    let mut left: Vec<&Arc<EndpointSlice>> = observed.slices.iter().filter(|slice| !slice.deleting()).collect();
    if let Some(endpoints) = observed.endpoints.filter(|endpoints| is_mirrored(endpoints, observed.service)) {
        let all = desired_slices(endpoints);
        report_changes(endpoints, observed.slices, &all, &mut plan);
        let is_spare = |slice: &EndpointSlice| !all.iter().any(|wanted| has_same_ports(slice, wanted));
        for wanted in &all {
            let spare = || left.iter().position(|slice| slice.address_type == wanted.address_type && is_spare(slice));
            let found = left.iter().position(|slice| has_same_ports(slice, wanted)).or_else(spare);
            let op = match found.map(|at| left.remove(at)) {
                None => with_change_sample(per_family_op(Op::create, wanted), "create"),
                Some(seen) => match updated(seen, wanted.clone()) {
                    Some(changed) => with_change_sample(
                        per_family_op(Op::update, &changed).unless_repeated(&seen.metadata),
                        "update",
                    ),
                    None => continue,
                },
            };
            plan.push(with_failure_event(op, endpoints));
        }
    }
    plan.ops.extend(left.into_iter().map(|slice| with_change_sample(per_family_op(Op::delete, slice), "delete")));
    plan.ops.sort_by_key(|op| op.sequence);
    plan
}

fn has_same_ports(one: &EndpointSlice, other: &EndpointSlice) -> bool {
    one.address_type == other.address_type && one.ports == other.ports
}

fn report_changes(endpoints: &Endpoints, before: &[Arc<EndpointSlice>], after: &[EndpointSlice], plan: &mut Plan) {
    let size = |subset: &EndpointSubset| subset.addresses.iter().chain(&subset.not_ready_addresses).flatten().count();
    let skipped = endpoints.subsets.iter().flatten().map(|subset| size(subset).saturating_sub(MAX_PER_SUBSET)).sum();
    let [added, removed, updated] =
        count_changes(before.iter().map(Arc::as_ref), after.iter().flat_map(|slice| slice.endpoints.iter().flatten()));
    plan.samples = vec![
        MIRROR_ADDED.count(added),
        MIRROR_REMOVED.count(removed),
        MIRROR_UPDATED.count(updated),
        MIRROR_SKIPPED.count(skipped),
    ];
    if skipped > 0 {
        let message = format!(
            "A max of {MAX_PER_SUBSET} addresses can be mirrored to EndpointSlices per Endpoints subset. {skipped} addresses were skipped"
        );
        plan.events.push(warning(&reference(endpoints), "TooManyAddressesToMirror", message));
    }
}

fn with_change_sample(op: Op, operation: &str) -> Op {
    op.with_samples([MIRROR_CHANGES.of(1).with("operation", operation)])
}

fn is_mirrored(endpoints: &Endpoints, service: Option<&Service>) -> bool {
    let has_no_selector = |service: &Service| service.spec.as_ref().is_some_and(|spec| spec.selector.is_none());
    !endpoints.deleting()
        && endpoints.label(SKIP_MIRROR_LABEL) != Some("true")
        && endpoints.annotation(LEADER_ANNOTATION).is_none()
        && service.is_some_and(has_no_selector)
}

/// A set of ports, and the endpoints that serve exactly those, by IP.
type PortGroup = (Vec<EndpointPort>, BTreeMap<String, Endpoint>);

/// Builds one slice per set of ports and IP family, or several if one would be too large.
fn desired_slices(endpoints: &Endpoints) -> Vec<EndpointSlice> {
    let mut slices = Vec::new();
    for ((ports, all), family) in port_groups(endpoints).iter().flat_map(|group| [(group, "IPv4"), (group, "IPv6")]) {
        let of_family = all.iter().filter(|(ip, _)| ip.contains(':') == (family == "IPv6")).map(|(_, it)| it.clone());
        slices.extend(Vec::from_iter(of_family).chunks(MAX_PER_SUBSET).map(|chunk| EndpointSlice {
            metadata: metadata(endpoints),
            address_type: family.to_owned(),
            endpoints: Some(chunk.to_vec()),
            ports: Some(ports.clone()).filter(|ports| !ports.is_empty()),
        }));
    }
    slices
}

fn port_groups(endpoints: &Endpoints) -> Vec<PortGroup> {
    let mut port_groups: Vec<PortGroup> = Vec::new();
    for subset in endpoints.subsets.iter().flatten() {
        let ports = ports(subset);
        let at = port_groups.iter().position(|(known, _)| *known == ports).unwrap_or_else(|| {
            port_groups.push((ports, BTreeMap::new()));
            port_groups.len() - 1
        });
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let others = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        for (address, ready) in ready.chain(others).take(MAX_PER_SUBSET) {
            let listed = port_groups[at].1.entry(canonical(&address.ip)).or_insert_with(|| endpoint(address, ready));
            if !ready && listed.target_ref == address.target_ref {
                listed.conditions.get_or_insert_default().ready = Some(false);
            }
        }
    }
    port_groups
}

fn ports(subset: &EndpointSubset) -> Vec<EndpointPort> {
    let mut ports = Vec::from_iter(subset.ports.iter().flatten().map(|port| EndpointPort {
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: Some(port.protocol.clone().unwrap_or_else(|| "TCP".into())),
        app_protocol: port.app_protocol.clone(),
    }));
    ports.sort_by(|a, b| a.name.cmp(&b.name));
    ports
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![canonical(&address.ip)],
        conditions: Some(EndpointConditions { ready: Some(ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn metadata(endpoints: &Endpoints) -> ObjectMeta {
    let mut labels = endpoints.meta().labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.into(), endpoints.name().to_owned());
    labels.insert(MANAGED_BY.into(), CONTROLLER.into());
    let mut annotations = endpoints.meta().annotations.clone().unwrap_or_default();
    annotations.remove(LAST_APPLIED);
    annotations.remove(TRIGGER_TIME_ANNOTATION);
    ObjectMeta {
        generate_name: Some(format!("{}-", endpoints.name())),
        namespace: endpoints.meta().namespace.clone(),
        labels: Some(labels),
        annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
        owner_references: Some(vec![controller_reference(endpoints)]),
        ..ObjectMeta::default()
    }
}

/// Returns the updated slice, or `None` if nothing changes.
fn updated(current: &EndpointSlice, wanted: EndpointSlice) -> Option<EndpointSlice> {
    let mut changed = current.clone();
    changed.endpoints = wanted.endpoints;
    changed.ports = wanted.ports;
    changed.metadata.labels = wanted.metadata.labels;
    changed.metadata.annotations = wanted.metadata.annotations;
    changed.metadata.owner_references = wanted.metadata.owner_references;
    (changed != *current).then_some(changed)
}

fn with_failure_event(op: Op, endpoints: &Endpoints) -> Op {
    let message = format!(
        "Error updating mirrored Endpoint Slices for Endpoints {}/{}: {{error}}",
        endpoints.namespace(),
        endpoints.name()
    );
    op.on_failure(warning(&reference(endpoints), "FailedToUpdateEndpointSlices", message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, writes};
    use serde_json::{Value, json};

    fn endpoints(metadata: Value, subsets: Value) -> Endpoints {
        let mut full = json!({"name": "db", "namespace": "ns", "uid": "e"});
        full.as_object_mut().expect("an object").extend(metadata.as_object().expect("an object").clone());
        object(json!({"metadata": full, "subsets": subsets}))
    }

    fn service(selector: Value) -> Service {
        object(json!({"metadata": {"name": "db", "namespace": "ns", "uid": "s"}, "spec": {"selector": selector}}))
    }

    fn both() -> Value {
        json!([{
            "addresses": [{"ip": "10.9.0.1"}, {"ip": "fd00::1"}],
            "notReadyAddresses": [{"ip": "10.9.0.2"}],
            "ports": [{"name": "sql", "port": 5432}],
        }])
    }

    fn made(plan: &Plan) -> Vec<Arc<EndpointSlice>> {
        let mut number = 0;
        let objects = plan.ops.iter().filter_map(|op| match &op.verb {
            crate::plan::Verb::Create(value) => Some(value.clone()),
            _ => None,
        });
        objects
            .map(|mut value| {
                number += 1;
                value["metadata"]["name"] = json!(format!("db-{number}"));
                Arc::new(object(value))
            })
            .collect()
    }

    fn run(endpoints: &Endpoints, service: &Service, slices: &[Arc<EndpointSlice>]) -> Plan {
        plan(&ObservedState { endpoints: Some(endpoints), service: Some(service), slices })
    }

    #[test]
    fn each_family_gets_a_slice_idempotently() {
        let service = service(Value::Null);
        let first = endpoints(json!({}), both());
        let slices = made(&run(&first, &service, &[]));
        let shape = slices.iter().map(|s| (s.address_type.as_str(), s.endpoints.as_ref().map_or(0, Vec::len)));
        assert_eq!(shape.collect::<Vec<_>>(), [("IPv4", 2), ("IPv6", 1)]);
        assert_eq!(slices[0].label(MANAGED_BY), Some(CONTROLLER));
        assert_eq!(slices[0].label(SERVICE_NAME), Some("db"));
        assert!(run(&first, &service, &slices).ops.is_empty());
        let fewer = endpoints(json!({}), json!([{"addresses": [{"ip": "10.9.0.1"}], "ports": both()[0]["ports"]}]));
        let plan = run(&fewer, &service, &slices);
        assert_eq!(writes(&plan), ["update endpointslices/db-1", "delete endpointslices/db-2"]);
    }

    #[test]
    fn only_eligible_endpoints_are_mirrored() {
        let check = |metadata: Value, selector: Value, expected: bool| {
            let plan = run(&endpoints(metadata.clone(), both()), &service(selector.clone()), &[]);
            assert_eq!(!plan.ops.is_empty(), expected, "{metadata} {selector}");
        };
        check(json!({}), Value::Null, true);
        check(json!({}), json!({"app": "db"}), false);
        check(json!({"labels": {SKIP_MIRROR_LABEL: "true"}}), Value::Null, false);
        check(json!({"annotations": {LEADER_ANNOTATION: "{}"}}), Value::Null, false);
        let slices = made(&run(&endpoints(json!({}), both()), &service(Value::Null), &[]));
        let orphaned = plan(&ObservedState { endpoints: None, service: None, slices: &slices });
        assert_eq!(writes(&orphaned).len(), 2);
    }

    #[test]
    fn subsets_with_the_same_ports_are_merged_and_labels_are_kept() {
        let subset = |ips: [&str; 2]| json!({"addresses": ips.map(|ip| json!({"ip": ip})), "ports": [{"port": 80}]});
        let headless = crate::service_pods::HEADLESS_LABEL;
        let subsets = json!([subset(["10.9.0.1", "10.9.0.2"]), subset(["10.9.0.2", "10.9.0.3"])]);
        let slices = made(&run(&endpoints(json!({"labels": {headless: ""}}), subsets), &service(Value::Null), &[]));
        let shapes = slices.iter().map(|slice| (slice.endpoints.iter().flatten().count(), slice.label(headless)));
        assert_eq!(Vec::from_iter(shapes), [(3, Some(""))]);
    }

    #[test]
    fn other_ports_are_written_into_the_same_slice() {
        let on =
            |port: i32| endpoints(json!({}), json!([{"addresses": [{"ip": "10.9.0.1"}], "ports": [{"port": port}]}]));
        let service = service(Value::Null);
        let plan = run(&on(81), &service, &made(&run(&on(80), &service, &[])));
        assert_eq!(writes(&plan), ["update endpointslices/db-1"]);
        let slice: EndpointSlice = crate::testing::written(&plan.ops[0]);
        assert_eq!(slice.ports.expect("one")[0].port, Some(81));
    }

    #[test]
    fn addresses_are_canonicalized() {
        let written = endpoints(json!({}), json!([{"addresses": [{"ip": "fd00:0::A"}]}]));
        assert_eq!(desired_slices(&written)[0].endpoints.as_ref().expect("one")[0].addresses, ["fd00::a"]);
    }

    #[test]
    fn an_address_listed_as_ready_and_unready_is_not_ready() {
        let one = json!([{"ip": "10.9.0.1"}]);
        let all = desired_slices(&endpoints(json!({}), json!([{"addresses": one, "notReadyAddresses": one}])));
        assert_eq!(json!(all[0].endpoints), json!([{"addresses": ["10.9.0.1"], "conditions": {"ready": false}}]));
    }

    #[test]
    fn each_family_has_its_own_write_sequence() {
        let (endpoints, service) = (endpoints(json!({}), both()), service(Value::Null));
        let plan = plan(&ObservedState { endpoints: Some(&endpoints), service: Some(&service), slices: &[] });
        assert_eq!(Vec::from_iter(plan.ops.iter().map(|op| op.sequence)), [0, 1]);
    }
}
