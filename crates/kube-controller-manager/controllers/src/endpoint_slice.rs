//! EndpointSlice: lists the pods behind a Service, a limited number per object.
//!
//! To minimize writes, endpoints stay in their slice. New ones go first into slices that change anyway, then into one
//! with room, then into new slices. Terminating pods stay listed, marked as such, until they are gone.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::meta::{Meta, controller_reference};
use crate::metrics::{SLICE_ADDED, SLICE_CHANGES, SLICE_REMOVED, SLICE_WRITES};
use crate::plan::{Event, Op, Plan, normal, reference, warning};
use crate::pods;
use crate::selector::Labels;
use crate::service_pods::{self, HEADLESS_LABEL, Port};
use crate::topology::{self, ZONE};

pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
pub const CONTROLLER: &str = "endpointslice-controller.k8s.io";

pub struct Observed<'a> {
    pub service: &'a Service,
    /// The slices that are labeled with the Service's name and as managed by this controller.
    pub slices: &'a [Arc<EndpointSlice>],
    /// Pods the Service selects.
    pub pods: &'a [Arc<Pod>],
    pub node: &'a dyn Fn(&str) -> Option<Arc<Node>>,
    /// Returns all nodes.
    pub nodes: &'a dyn Fn() -> Vec<Arc<Node>>,
    /// The maximum number of endpoints per slice, at least 1.
    pub max_endpoints: usize,
    /// Whether the Service had `topology-mode: Auto` at the last sync. Hints do not record which feature set them.
    pub was_auto: bool,
}

type Endpoints = BTreeMap<String, Endpoint>;

pub fn plan(observed: &Observed) -> Plan {
    let mut plan = Plan::default();
    let service = observed.service;
    if service_pods::managed_selector(service).is_none() {
        return plan;
    }
    let families = ip_families(service);
    // Slices owned by an earlier Service of this name are not reused, because they would outlive this one.
    let is_own =
        |slice: &Arc<EndpointSlice>| slice.controlled_by(service.uid()) && families.contains(&slice.address_type);
    let (own, others): (Vec<_>, Vec<_>) = observed.slices.iter().cloned().partition(is_own);
    let pods = &endpoint_pods(observed, &mut plan);
    for family in families {
        plan_family(&Observed { slices: &own, pods, ..*observed }, &family, &mut plan);
    }
    if service.deleting() {
        // A terminating Service still gets traffic, but slices that the garbage collector deleted or orphaned are not
        // recreated.
        plan.ops.retain(|op| !op.is_create());
    } else {
        plan.ops.extend(others.iter().filter(|slice| !slice.deleting()).map(|slice| delete(service, slice)));
    }
    // Create, then update, then delete, so that an endpoint that moves is briefly in two slices instead of none.
    plan.ops.sort_by_key(|op| (op.sequence, op.is_delete(), !op.is_create()));
    let distribution = service.spec.as_ref().and_then(|spec| spec.traffic_distribution.as_deref()).unwrap_or_default();
    let writes = SLICE_WRITES
        .count(plan.ops.len())
        .with("topology", if topology::is_auto(service) { "Auto" } else { "Disabled" });
    plan.samples.push(writes.with("traffic_distribution", distribution));
    plan
}

/// Returns the pods that are endpoints. Pods of a deleted node are omitted, because nothing would mark them as not
/// ready.
fn endpoint_pods(observed: &Observed, plan: &mut Plan) -> Vec<Arc<Pod>> {
    let service = observed.service;
    let is_gone = |node: &str| !node.is_empty() && (observed.node)(node).is_none();
    let is_on_deleted_node =
        |pod: &Arc<Pod>| !service_pods::publishes_not_ready(service) && is_gone(pods::node_name(pod));
    let all = observed.pods.iter().filter(|pod| service_pods::has_endpoint(pod, true));
    let (lost, listed): (Vec<_>, Vec<_>) = all.cloned().partition(is_on_deleted_node);
    if let Some(pod) = lost.first() {
        let (namespace, name, node) = (service.namespace(), service.name(), pods::node_name(pod));
        let why = format!("skipping Pod {} for Service {namespace}/{name}: Node {node} Not Found", pod.name());
        plan.events.push(failure_event(service, &why));
    }
    listed
}

/// Returns the numbers of added, removed and changed endpoints.
pub(crate) fn count_changes<'a>(
    slices: impl Iterator<Item = &'a EndpointSlice>,
    wanted: impl Iterator<Item = &'a Endpoint>,
) -> [usize; 3] {
    let known = |one: &'a Endpoint| ((&one.addresses, one.target_ref.as_ref().map(|pod| &pod.uid)), one);
    let before: HashMap<_, _> = slices.flat_map(|slice| slice.endpoints.iter().flatten()).map(known).collect();
    let after: HashMap<_, _> = wanted.map(known).collect();
    let kept = Vec::from_iter(after.iter().filter_map(|(key, new)| Some(before.get(key)? != new)));
    [after.len() - kept.len(), before.len() - kept.len(), kept.iter().filter(|differs| **differs).count()]
}

fn ip_families(service: &Service) -> Vec<String> {
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.clone()).unwrap_or_default();
    if families.is_empty() { vec!["IPv4".to_owned()] } else { families }
}

fn endpoints_by_ports(observed: &Observed, family: &str, plan: &mut Plan) -> BTreeMap<Vec<Port>, Endpoints> {
    let mut wanted: BTreeMap<Vec<Port>, Endpoints> = BTreeMap::new();
    for pod in observed.pods {
        if let Some(endpoint) = pod_endpoint(observed, pod, family) {
            let mut ports = service_pods::ports(observed.service, pod);
            ports.sort();
            wanted.entry(ports).or_default().insert(pod.uid().to_owned(), endpoint);
        }
    }
    if topology::is_auto(observed.service) {
        add_topology_hints(observed, family, &mut wanted, plan);
    } else if observed.was_auto && has_hints(observed, family) {
        let message = format!("Topology Aware Hints has been disabled, addressType: {family}");
        plan.events.push(warning(&reference(observed.service), "TopologyAwareHintsDisabled", message));
    }
    wanted
}

fn plan_family(observed: &Observed, family: &str, plan: &mut Plan) {
    let mut wanted = endpoints_by_ports(observed, family, plan);
    let mut existing: BTreeMap<Vec<Port>, Vec<&Arc<EndpointSlice>>> = BTreeMap::new();
    for slice in observed.slices.iter().filter(|slice| slice.address_type == family && !slice.deleting()) {
        existing.entry(ports_of(slice)).or_default().push(slice);
    }
    let before = existing.values().flatten().map(|slice| &***slice);
    let [added, removed, _] = count_changes(before, wanted.values().flat_map(Endpoints::values));
    plan.samples.extend([SLICE_ADDED.count(added), SLICE_REMOVED.count(removed)]);
    let trigger_time = trigger_time(observed, family, &wanted);
    if wanted.is_empty() {
        // A Service without endpoints gets one empty slice, which shows that it has been synced.
        wanted.insert(Vec::new(), Endpoints::new());
    }
    let (mut fitting, mut spare): (BTreeMap<_, _>, BTreeMap<_, _>) =
        existing.into_iter().partition(|(ports, _)| wanted.contains_key(ports));
    for (ports, endpoints) in wanted {
        let slices = fitting.remove(&ports).or_else(|| Some(spare.pop_first()?.1)).unwrap_or_default();
        let template = SliceTemplate {
            service: observed.service,
            family,
            ports: &ports,
            trigger_time,
            max_endpoints: observed.max_endpoints,
        };
        pack_into_slices(&template, endpoints, &slices, plan);
    }
    plan.ops.extend(spare.into_values().flatten().map(|slice| delete(observed.service, slice)));
}

fn trigger_time(observed: &Observed, family: &str, wanted: &BTreeMap<Vec<Port>, Endpoints>) -> Option<Timestamp> {
    fn serving_pod_uids<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> HashSet<&'a str> {
        let serving = endpoints.filter(|of| of.conditions.as_ref().is_some_and(|is| is.serving == Some(true)));
        serving.filter_map(|endpoint| endpoint.target_ref.as_ref()?.uid.as_deref()).collect()
    }
    let of_family = observed.slices.iter().filter(|slice| slice.address_type == family);
    let before = serving_pod_uids(of_family.flat_map(|slice| slice.endpoints.iter().flatten()));
    let changed_readiness = observed.pods.iter().map(Arc::as_ref).filter(|pod| {
        pods::is_ready(pod) != before.contains(pod.uid()) && wanted.values().any(|of| of.contains_key(pod.uid()))
    });
    service_pods::trigger_time(observed.slices.is_empty().then_some(observed.service), changed_readiness)
}

fn has_hints(observed: &Observed, family: &str) -> bool {
    let of_family = observed.slices.iter().filter(|slice| slice.address_type == family);
    of_family.flat_map(|slice| slice.endpoints.iter().flatten()).any(|endpoint| endpoint.hints.is_some())
}

fn add_topology_hints(observed: &Observed, family: &str, wanted: &mut BTreeMap<Vec<Port>, Endpoints>, plan: &mut Plan) {
    let mut endpoints: Vec<&mut Endpoint> = wanted.values_mut().flat_map(Endpoints::values_mut).collect();
    let about = reference(observed.service);
    match topology::assign_hints(&mut endpoints, &(observed.nodes)()) {
        Ok(()) if has_hints(observed, family) => {}
        Ok(()) => {
            let message = format!("Topology Aware Hints has been enabled, addressType: {family}");
            plan.events.push(normal(&about, "TopologyAwareHintsEnabled", message));
        }
        Err(why) => {
            let message = format!("{why}, addressType: {family}");
            plan.events.push(warning(&about, "TopologyAwareHintsDisabled", message));
        }
    }
}

/// The planned contents of one slice.
struct SliceDraft<'a> {
    slice: &'a Arc<EndpointSlice>,
    endpoints: Vec<Endpoint>,
    changed: bool,
}

/// The properties shared by the slices into which a set of endpoints is packed.
struct SliceTemplate<'a> {
    service: &'a Service,
    family: &'a str,
    ports: &'a [Port],
    trigger_time: Option<Timestamp>,
    max_endpoints: usize,
}

fn pack_into_slices(template: &SliceTemplate, mut wanted: Endpoints, slices: &[&Arc<EndpointSlice>], plan: &mut Plan) {
    let service = template.service;
    let mut drafts: Vec<SliceDraft> = slices.iter().map(|slice| keep_wanted_endpoints(slice, &mut wanted)).collect();
    let mut unplaced: Vec<Endpoint> = wanted.into_values().collect();
    for draft in &mut drafts {
        draft.changed |= draft.slice.meta().labels.as_ref() != Some(&slice_labels(service));
        draft.changed |= ports_of(draft.slice) != template.ports;
        if draft.changed {
            fill_slice(draft, &mut unplaced, template.max_endpoints);
        }
    }
    while let Some(draft) = drafts
        .iter_mut()
        .filter(|draft| !unplaced.is_empty() && draft.endpoints.len() < template.max_endpoints)
        .max_by_key(|draft| draft.endpoints.len())
    {
        fill_slice(draft, &mut unplaced, template.max_endpoints);
        draft.changed = true;
    }
    let has_no_endpoints = drafts.iter().all(|draft| draft.endpoints.is_empty()) && unplaced.is_empty();
    for (index, draft) in drafts.iter().enumerate() {
        if draft.endpoints.is_empty() && !(has_no_endpoints && index == 0) {
            plan.push(delete(service, draft.slice));
        } else if draft.changed {
            plan.push(update_slice(template, draft));
        }
    }
    if drafts.is_empty() && unplaced.is_empty() {
        plan.push(create_slice(template, &[]));
    }
    for chunk in unplaced.chunks(template.max_endpoints) {
        plan.push(create_slice(template, chunk));
    }
}

/// Keeps the slice's endpoints that are still wanted, updates them, and removes them from `wanted`.
fn keep_wanted_endpoints<'a>(slice: &'a Arc<EndpointSlice>, wanted: &mut Endpoints) -> SliceDraft<'a> {
    let old: &[Endpoint] = slice.endpoints.as_deref().unwrap_or_default();
    let uid = |endpoint: &Endpoint| endpoint.target_ref.as_ref().and_then(|target| target.uid.clone());
    let endpoints: Vec<Endpoint> = old.iter().filter_map(|endpoint| wanted.remove(&uid(endpoint)?)).collect();
    let changed = endpoints != old;
    SliceDraft { slice, endpoints, changed }
}

fn fill_slice(draft: &mut SliceDraft, unplaced: &mut Vec<Endpoint>, max_endpoints: usize) {
    let room = max_endpoints.saturating_sub(draft.endpoints.len()).min(unplaced.len());
    draft.endpoints.extend(unplaced.drain(..room));
}

fn pod_endpoint(observed: &Observed, pod: &Pod, family: &str) -> Option<Endpoint> {
    let v6 = family == "IPv6";
    let addresses: Vec<String> = service_pods::addresses(pod)
        .into_iter()
        .map(service_pods::canonical)
        .filter(|ip| ip.contains(':') == v6)
        .collect();
    if addresses.is_empty() {
        return None;
    }
    let (serving, terminating) = (pods::is_ready(pod), pod.deleting());
    let ready = service_pods::publishes_not_ready(observed.service) || serving && !terminating;
    let node = Some(pods::node_name(pod)).filter(|name| !name.is_empty());
    let known = node.and_then(observed.node);
    let zone = known.and_then(|node| node.label(ZONE).map(str::to_owned));
    Some(Endpoint {
        addresses,
        conditions: Some(EndpointConditions {
            ready: Some(ready),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        hostname: service_pods::hostname(observed.service, pod),
        node_name: node.map(str::to_owned),
        target_ref: Some(service_pods::target_ref(pod)),
        hints: if ready { hints(observed.service, node, zone.as_deref()) } else { None },
        zone,
        ..Endpoint::default()
    })
}

/// Returns an endpoint's hints for the Service's `trafficDistribution` (KEP-3015).
fn hints(service: &Service, node: Option<&str>, zone: Option<&str>) -> Option<EndpointHints> {
    let near = match service.spec.as_ref()?.traffic_distribution.as_deref()? {
        "PreferClose" | "PreferSameZone" => None,
        "PreferSameNode" => node,
        _ => return None,
    };
    let for_zones = zone.filter(|zone| !zone.is_empty()).map(|zone| vec![ForZone { name: zone.to_owned() }]);
    let for_nodes = near.map(|node| vec![ForNode { name: node.to_owned() }]);
    (for_zones.is_some() || for_nodes.is_some()).then_some(EndpointHints { for_nodes, for_zones })
}

fn ports_of(slice: &EndpointSlice) -> Vec<Port> {
    let convert = |port: &EndpointPort| Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        number: port.port.unwrap_or_default(),
        app_protocol: port.app_protocol.clone(),
    };
    let mut ports: Vec<Port> = slice.ports.iter().flatten().map(convert).collect();
    ports.sort();
    ports
}

fn slice_labels(service: &Service) -> Labels {
    let mut labels = service.meta().labels.clone().unwrap_or_default();
    labels.remove(HEADLESS_LABEL);
    if service_pods::is_headless(service) {
        labels.insert(HEADLESS_LABEL.into(), String::new());
    }
    labels.insert(SERVICE_NAME.into(), service.name().to_owned());
    labels.insert(MANAGED_BY.into(), CONTROLLER.into());
    labels
}

fn slice_ports(ports: &[Port]) -> Option<Vec<EndpointPort>> {
    let convert = |port: &Port| EndpointPort {
        name: Some(port.name.clone()),
        protocol: Some(port.protocol.clone()),
        port: Some(port.number),
        app_protocol: port.app_protocol.clone(),
    };
    (!ports.is_empty()).then(|| ports.iter().map(convert).collect())
}

fn create_slice(
    &SliceTemplate { service, family, ports, trigger_time, .. }: &SliceTemplate,
    endpoints: &[Endpoint],
) -> Op {
    let mut slice = EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", service.name())),
            namespace: service.meta().namespace.clone(),
            labels: Some(slice_labels(service)),
            owner_references: Some(vec![controller_reference(service)]),
            ..ObjectMeta::default()
        },
        address_type: family.to_owned(),
        endpoints: Some(endpoints.to_vec()),
        ports: slice_ports(ports),
    };
    service_pods::set_trigger_time(&mut slice.metadata, trigger_time);
    with_event(
        per_family_op(Op::create, &slice).with_samples([SLICE_CHANGES.of(1).with("operation", "create")]),
        service,
    )
}

fn update_slice(&SliceTemplate { service, ports, trigger_time, .. }: &SliceTemplate, draft: &SliceDraft) -> Op {
    let mut slice = EndpointSlice { endpoints: Some(draft.endpoints.clone()), ..(**draft.slice).clone() };
    slice.ports = slice_ports(ports);
    slice.metadata.labels = Some(slice_labels(service));
    service_pods::set_trigger_time(&mut slice.metadata, trigger_time);
    let op = per_family_op(Op::update, &slice).unless_repeated(&draft.slice.metadata);
    with_event(op.with_samples([SLICE_CHANGES.of(1).with("operation", "update")]), service)
}

fn delete(service: &Service, slice: &EndpointSlice) -> Op {
    with_event(
        per_family_op(Op::delete, slice).with_samples([SLICE_CHANGES.of(1).with("operation", "delete")]),
        service,
    )
}

/// Gives each IP family its own sequence of writes. No endpoint moves between families, so a failure in one need not
/// stop the other.
pub(crate) fn per_family_op(write: fn(&EndpointSlice) -> Op, slice: &EndpointSlice) -> Op {
    Op { sequence: u8::from(slice.address_type == "IPv6"), ..write(slice) }
}

fn with_event(op: Op, service: &Service) -> Op {
    op.on_failure(failure_event(service, "{error}"))
}

fn failure_event(service: &Service, why: &str) -> Event {
    let message =
        format!("Error updating Endpoint Slices for Service {}/{}: {why}", service.namespace(), service.name());
    warning(&reference(service), "FailedToUpdateEndpointSlices", message)
}

#[cfg(test)]
mod tests;
