//! Endpoints: the single-object predecessor of EndpointSlices, which some clients still read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::meta::Meta;
use crate::plan::{Op, Plan, reference, warning};
use crate::pods;
use crate::service_pods::{self, HEADLESS_LABEL, Port};

/// Endpoints are truncated to this many addresses, and then get the over-capacity annotation.
const MAX_ADDRESSES: usize = 1000;
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const CONTROLLER: &str = "endpoint-controller";
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

pub struct ObservedState<'a> {
    /// `None` once the Service is gone.
    pub service: Option<&'a Service>,
    pub endpoints: Option<&'a Endpoints>,
    /// Pods the Service selects.
    pub pods: &'a [Arc<Pod>],
}

/// The ready and unready addresses that serve the same ports, by IP.
#[derive(Default)]
struct AddressGroup {
    ready: BTreeMap<String, EndpointAddress>,
    not_ready: BTreeMap<String, EndpointAddress>,
}

pub fn plan(observed: &ObservedState) -> Plan {
    let mut plan = Plan::default();
    let Some(service) = observed.service else {
        // Delete only Endpoints with this controller's label. Others were created by a user.
        let ours = observed.endpoints.filter(|endpoints| endpoints.label(MANAGED_BY) == Some(CONTROLLER));
        plan.ops.extend(ours.map(Op::delete));
        return plan;
    };
    if service_pods::managed_selector(service).is_none() {
        return plan;
    }
    let (subsets, truncated) = subsets(service, observed.pods);
    let mut wanted = desired_endpoints(service, observed.endpoints, subsets, truncated);
    if observed.endpoints != Some(&wanted) {
        let time = trigger_time(service, observed, &wanted);
        service_pods::set_trigger_time(&mut wanted.metadata, time);
        let (op, reason, what) = match observed.endpoints {
            Some(seen) => {
                (Op::update(&wanted).unless_repeated(&seen.metadata), "FailedToUpdateEndpoint", "update endpoint")
            }
            None => (Op::create(&wanted), "FailedToCreateEndpoint", "create endpoint for service"),
        };
        let message = format!("Failed to {what} {}/{}: {{error}}", service.namespace(), service.name());
        plan.push(op.on_failure(warning(&reference(&wanted), reason, message)));
    }
    plan
}

/// Whether the Endpoints are left over from a deleted Service. The API server deletes them with it, but tries only
/// once. Endpoints written after the deletion may belong to a new Service of the same name.
pub fn is_leftover_of(endpoints: &Endpoints, deleted: &Service) -> bool {
    let version = |meta: &ObjectMeta| meta.resource_version.as_ref()?.parse::<u64>().ok();
    endpoints.label(MANAGED_BY) != Some(CONTROLLER)
        && !endpoints.deleting()
        && version(&endpoints.metadata).zip(version(&deleted.metadata)).is_some_and(|(written, gone)| written < gone)
}

fn trigger_time(service: &Service, observed: &ObservedState, wanted: &Endpoints) -> Option<Timestamp> {
    fn ready_pod_uids(endpoints: &Endpoints) -> BTreeSet<&str> {
        let addresses = endpoints.subsets.iter().flatten().flat_map(|subset| subset.addresses.iter().flatten());
        addresses.filter_map(|address| address.target_ref.as_ref()?.uid.as_deref()).collect()
    }
    let (before, after) = (observed.endpoints.map(ready_pod_uids).unwrap_or_default(), ready_pod_uids(wanted));
    let changed_readiness = observed.pods.iter().map(Arc::as_ref).filter(|pod| {
        let is_listed = after.contains(pod.uid());
        is_listed != before.contains(pod.uid()) && is_listed == pods::is_ready(pod)
    });
    service_pods::trigger_time(observed.endpoints.is_none().then_some(service), changed_readiness)
}

fn desired_endpoints(
    service: &Service,
    current: Option<&Endpoints>,
    subsets: Vec<EndpointSubset>,
    is_truncated: bool,
) -> Endpoints {
    let mut labels = service.meta().labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.into(), CONTROLLER.into());
    if service_pods::is_headless(service) {
        labels.insert(HEADLESS_LABEL.into(), String::new());
    } else {
        labels.remove(HEADLESS_LABEL);
    }
    let mut annotations = current.and_then(|endpoints| endpoints.meta().annotations.clone()).unwrap_or_default();
    annotations.remove(OVER_CAPACITY);
    if is_truncated {
        annotations.insert(OVER_CAPACITY.into(), "truncated".into());
    }
    let mut metadata = current.map_or_else(
        || ObjectMeta {
            name: service.meta().name.clone(),
            namespace: service.meta().namespace.clone(),
            ..ObjectMeta::default()
        },
        |endpoints| endpoints.metadata.clone(),
    );
    metadata.labels = Some(labels);
    metadata.annotations = (!annotations.is_empty()).then_some(annotations);
    Endpoints { metadata, subsets: (!subsets.is_empty()).then_some(subsets) }
}

fn subsets(service: &Service, pods: &[Arc<Pod>]) -> (Vec<EndpointSubset>, bool) {
    let unready_too = service_pods::publishes_not_ready(service);
    let headless_without_ports = service_pods::is_headless(service)
        && service.spec.as_ref().is_none_or(|spec| spec.ports.as_ref().is_none_or(Vec::is_empty));
    // Collect each address with all its ports, so that addresses with the same ports share a subset.
    let mut by_address: BTreeMap<String, (EndpointAddress, bool, BTreeSet<Port>)> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| service_pods::has_endpoint(pod, unready_too)) {
        let ports = service_pods::ports(service, pod);
        let Some(address) = address(service, pod).filter(|_| !ports.is_empty() || headless_without_ports) else {
            continue;
        };
        let ready = unready_too || pods::is_ready(pod);
        let key = format!("{}/{}", address.ip, pod.uid());
        by_address.entry(key).or_insert((address, ready, BTreeSet::new())).2.extend(ports);
    }
    let total = by_address.len();
    let mut groups: BTreeMap<BTreeSet<Port>, AddressGroup> = BTreeMap::new();
    // Ready addresses are kept first when there are too many.
    let (ready, rest): (Vec<_>, Vec<_>) = by_address.into_iter().partition(|(_, (_, ready, _))| *ready);
    for (key, (address, ready, ports)) in ready.into_iter().chain(rest).take(MAX_ADDRESSES) {
        let group = groups.entry(ports).or_default();
        if ready { &mut group.ready } else { &mut group.not_ready }.insert(key, address);
    }
    (groups.into_iter().map(|(ports, group)| subset(ports, group)).collect(), total > MAX_ADDRESSES)
}

fn subset(ports: BTreeSet<Port>, group: AddressGroup) -> EndpointSubset {
    let list = |map: BTreeMap<String, EndpointAddress>| (!map.is_empty()).then(|| map.into_values().collect());
    let ports: Vec<EndpointPort> = ports
        .into_iter()
        .map(|port| EndpointPort {
            name: Some(port.name).filter(|name| !name.is_empty()),
            port: port.number,
            protocol: Some(port.protocol),
            app_protocol: port.app_protocol,
        })
        .collect();
    EndpointSubset {
        addresses: list(group.ready),
        not_ready_addresses: list(group.not_ready),
        ports: (!ports.is_empty()).then_some(ports),
    }
}

/// Returns the pod's address in the Service's primary IP family.
fn address(service: &Service, pod: &Pod) -> Option<EndpointAddress> {
    let v6 =
        service.spec.as_ref().and_then(|spec| spec.ip_families.as_ref()?.first().cloned()).as_deref() == Some("IPv6");
    let ip = service_pods::addresses(pod).into_iter().find(|ip| ip.contains(':') == v6)?;
    Some(EndpointAddress {
        ip: ip.to_owned(),
        node_name: Some(pods::node_name(pod).to_owned()).filter(|name| !name.is_empty()),
        target_ref: Some(service_pods::target_ref(pod)),
        hostname: service_pods::hostname(service, pod),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{object, writes};
    use serde_json::json;

    fn pod(name: &str, ip: &str, ready: bool) -> Arc<Pod> {
        let mut pod = (*crate::testing::pod(name, "o", json!({"app": "web"}), "Running", ready)).clone();
        pod.status.get_or_insert_default().pod_ip = Some(ip.into());
        Arc::new(pod)
    }

    fn service() -> Service {
        object(json!({
            "metadata": {"name": "web", "namespace": "ns", "labels": {"a": "b"}},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
        }))
    }

    #[test]
    fn ready_and_unready_addresses_are_listed_separately() {
        let service = service();
        let pods = [pod("a", "10.0.0.1", true), pod("b", "10.0.0.2", false)];
        let created = plan(&ObservedState { service: Some(&service), endpoints: None, pods: &pods });
        let crate::plan::Verb::Create(value) = &created.ops[0].verb else { panic!("{created:?}") };
        let subset = &value["subsets"][0];
        assert_eq!(subset["addresses"][0]["ip"], "10.0.0.1");
        assert_eq!(subset["notReadyAddresses"][0]["targetRef"]["name"], "b");
        assert_eq!(value["metadata"]["labels"], json!({"a": "b", MANAGED_BY: CONTROLLER}));
        let current: Endpoints = object(value.clone());
        let again = plan(&ObservedState { service: Some(&service), endpoints: Some(&current), pods: &pods });
        assert!(again.is_empty());
        let gone = plan(&ObservedState { service: None, endpoints: Some(&current), pods: &[] });
        assert_eq!(writes(&gone), ["delete endpoints/web"]);
    }

    #[test]
    fn excess_addresses_are_truncated_and_annotated() {
        let pods: Vec<Arc<Pod>> =
            (0..1001).map(|n| pod(&format!("p{n}"), &format!("10.0.{}.{}", n / 256, n % 256), true)).collect();
        let service = service();
        let plan = plan(&ObservedState { service: Some(&service), endpoints: None, pods: &pods });
        let crate::plan::Verb::Create(value) = &plan.ops[0].verb else { panic!("created") };
        assert_eq!(value["subsets"][0]["addresses"].as_array().map(Vec::len), Some(1000));
        assert_eq!(value["metadata"]["annotations"][OVER_CAPACITY], "truncated");
    }

    #[test]
    fn a_write_records_its_trigger_time() {
        let mut service = service();
        service.metadata.creation_timestamp = Some(crate::meta::time(crate::testing::at(60)));
        let mut current: Option<Endpoints> = None;
        let mut after = |pods: &[Arc<Pod>]| {
            let plan = plan(&ObservedState { service: Some(&service), endpoints: current.as_ref(), pods });
            let written: Endpoints = crate::testing::written(plan.ops.first()?);
            Some(
                current
                    .insert(written)
                    .annotation(service_pods::TRIGGER_TIME_ANNOTATION)
                    .unwrap_or_default()
                    .to_owned(),
            )
        };
        assert_eq!(after(&[pod("a", "10.0.0.1", false)]).as_deref(), Some("1970-01-01T00:01:00Z"));
        assert_eq!(after(&[pod("a", "10.0.0.1", true)]).as_deref(), Some("1970-01-01T00:00:00Z"));
        assert_eq!(after(&[pod("a", "10.0.0.1", true)]), None);
        assert_eq!(after(&[]).as_deref(), Some(""));
    }

    #[test]
    fn only_endpoints_older_than_the_service_deletion_are_leftovers() {
        let of = |version: &str| json!({"metadata": {"resourceVersion": version}});
        assert_eq!(["9", "11"].map(|written| is_leftover_of(&object(of(written)), &object(of("10")))), [true, false]);
    }
}
