//! LoadBalancer Services: each gets an IP from a pool, and one node announces that IP, as in MetalLB's layer 2 mode.

pub mod external;
pub mod finalizer;
pub mod pending;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

use ipnet::{IpAddrRange, IpNet, Ipv4AddrRange, Ipv6AddrRange};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use ring::digest;

use crate::endpoint_slice::SERVICE_NAME;
use crate::meta::Meta;
use crate::plan::{Op, Plan, normal, reference, warning};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// A range of pool addresses, written as in MetalLB: `192.168.9.0/28`, `192.168.9.1-192.168.9.5` or one IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    first: IpAddr,
    last: IpAddr,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} must be a CIDR, an IP address or a FIRST-LAST range within one IP family")]
pub struct RangeError(String);

impl FromStr for AddressRange {
    type Err = RangeError;

    fn from_str(text: &str) -> Result<Self, RangeError> {
        let error = || RangeError(text.to_owned());
        if let Ok(net) = text.parse::<IpNet>() {
            return Ok(Self { first: net.network(), last: net.broadcast() });
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let address = |text: &str| text.trim().parse::<IpAddr>().map_err(|_| error());
        let (first, last) = (address(first)?, address(last)?);
        let fits = first.is_ipv4() == last.is_ipv4() && first <= last;
        fits.then_some(Self { first, last }).ok_or_else(error)
    }
}

impl AddressRange {
    pub fn contains(&self, address: &IpAddr) -> bool {
        address.is_ipv4() == self.first.is_ipv4() && (self.first..=self.last).contains(address)
    }

    fn addresses(&self) -> IpAddrRange {
        match (self.first, self.last) {
            (IpAddr::V4(first), IpAddr::V4(last)) => Ipv4AddrRange::new(first, last).into(),
            (IpAddr::V6(first), IpAddr::V6(last)) => Ipv6AddrRange::new(first, last).into(),
            _ => unreachable!("a range has one family"),
        }
    }
}

/// IPs that were assigned but may not be in the informer cache yet, by Service UID.
pub type ReservedIps = BTreeMap<String, Vec<IpAddr>>;

pub struct ObservedState<'a> {
    pub service: &'a Service,
    pub services: &'a [Arc<Service>],
    pub pool: &'a [AddressRange],
}

/// Returns the IPs in `status.loadBalancer.ingress`.
pub fn ingress(service: &Service) -> Vec<IpAddr> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = balancer.and_then(|balancer| balancer.ingress.as_ref()).into_iter().flatten();
    ingress.filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect()
}

/// Whether this controller handles the Service: it is a LoadBalancer without a class, and is not being deleted.
pub fn is_managed(service: &Service) -> bool {
    let is_balancer = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer");
    is_balancer && !has_class(service) && !service.deleting()
}

/// Whether the Service lacks its requested IP or an IP of one family, so that a freed IP could help it.
pub fn is_waiting_for_ip(service: &Service) -> bool {
    let (Some(spec), current) = (service.spec.as_ref().filter(|_| is_managed(service)), ingress(service)) else {
        return false;
    };
    requested_ip(service).is_some_and(|requested| !current.contains(&requested))
        || current.len() < spec.ip_families.as_ref().map_or(1, Vec::len)
}

fn has_ingress(service: &Service) -> bool {
    let ingress = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    ingress.is_some_and(|ingress| !ingress.is_empty())
}

fn has_class(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.as_ref().is_some_and(|class| !class.is_empty()))
}

pub fn plan(observed: &ObservedState, reserved: &mut ReservedIps) -> Plan {
    let (mut plan, service) = (Plan::default(), observed.service);
    let current = ingress(service);
    let is_pending = |uid: &String, addresses: &mut Vec<IpAddr>| {
        observed
            .services
            .iter()
            .any(|service| service.uid() == uid && is_managed(service) && ingress(service) != *addresses)
    };
    reserved.retain(is_pending);
    if !is_managed(service) {
        let ours = current.iter().any(|address| observed.pool.iter().any(|range| range.contains(address)));
        if ours && !has_class(service) && !service.deleting() {
            plan.events.push(normal(&reference(service), "DeletingLoadBalancer", "Deleting load balancer"));
            let gone = normal(&reference(service), "DeletedLoadBalancer", "Deleted load balancer");
            plan.push(set_ingress(service, &[]).on_success(gone));
        }
        return plan;
    }
    if external::is_assigned(service, observed.pool) {
        reserved.remove(service.uid());
        return plan;
    }
    if let Some(message) = external::conflict_message(service) {
        reserved.remove(service.uid());
        plan.events.push(normal(&reference(service), "LoadBalancerYielded", message));
        return plan;
    }
    match choose_addresses(observed, reserved) {
        Ok(addresses) if addresses == current => {}
        Ok(addresses) => {
            plan.events.push(normal(&reference(service), "EnsuringLoadBalancer", "Ensuring load balancer"));
            let ensured = normal(&reference(service), "EnsuredLoadBalancer", "Ensured load balancer");
            plan.push(set_ingress(service, &addresses).on_success(ensured));
            reserved.insert(service.uid().to_owned(), addresses);
        }
        Err(why) => {
            let message = format!("Error syncing load balancer: failed to ensure load balancer: {why}");
            plan.events.push(warning(&reference(service), "SyncLoadBalancerFailed", message));
            plan.ops.extend(release_requested_ip(observed));
        }
    }
    plan
}

fn requested_ip(service: &Service) -> Option<IpAddr> {
    service.spec.as_ref()?.load_balancer_ip.as_ref()?.parse().ok()
}

/// A Service that waits for its requested IP keeps its old one, unless another Service requests that. Otherwise two
/// Services that swap IPs would deadlock.
fn release_requested_ip(ObservedState { service, services, .. }: &ObservedState) -> Option<Op> {
    let requested = requested_ip(service)?;
    let is_awaited = |own: &IpAddr| services.iter().any(|other| is_managed(other) && requested_ip(other) == Some(*own));
    let is_released = |own: &IpAddr| *own != requested && own.is_ipv4() == requested.is_ipv4() && is_awaited(own);
    let (gone, kept): (Vec<_>, Vec<_>) = ingress(service).into_iter().partition(is_released);
    (!gone.is_empty()).then(|| set_ingress(service, &kept))
}

fn set_ingress(service: &Service, addresses: &[IpAddr]) -> Op {
    let mut current = service.clone();
    external::count_assignment(&mut current, addresses.is_empty());
    let ingress = |address: &IpAddr| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some("VIP".to_owned()),
        ..Default::default()
    };
    let balancer = current.status.get_or_insert_default().load_balancer.get_or_insert_default();
    balancer.ingress = (!addresses.is_empty()).then(|| addresses.iter().map(ingress).collect());
    // The cache holds only part of `managedFields`. If the field is omitted, the API server keeps all of it.
    current.metadata.managed_fields = None;
    Op::update_status(&current)
}

/// Chooses one IP for each of the Service's IP families that the pool can serve.
fn choose_addresses(observed: &ObservedState, reserved: &ReservedIps) -> Result<Vec<IpAddr>, String> {
    let ObservedState { service, services, pool } = observed;
    let spec = service.spec.as_ref();
    let others = services.iter().filter(|other| other.uid() != service.uid());
    let pending = reserved.iter().filter(|(uid, _)| *uid != service.uid()).flat_map(|(_, addresses)| addresses);
    // A Service keeps its IP even if a Service of another load balancer class has the same one.
    let current = &ingress(service);
    let of_others =
        others.flat_map(|other| ingress(other).into_iter().filter(|it| !(has_class(other) && current.contains(it))));
    let taken: Vec<IpAddr> = of_others.chain(pending.copied()).collect();
    let requested = spec.and_then(|spec| spec.load_balancer_ip.as_deref()).filter(|requested| !requested.is_empty());
    let families = spec.and_then(|spec| spec.ip_families.clone()).unwrap_or_else(|| vec!["IPv4".to_owned()]);
    let requested = requested.map(|requested| validate_requested_ip(requested, &families, pool, &taken)).transpose()?;
    let held = reserved.get(service.uid()).unwrap_or(current);
    let of_family = |family: &String| {
        let fits = |address: &IpAddr| address.is_ipv4() == (family == "IPv4") && !taken.contains(address);
        let known = held.iter().copied().find(|held| fits(held) && pool.iter().any(|range| range.contains(held)));
        let ranges = pool.iter().filter(|range| range.first.is_ipv4() == (family == "IPv4"));
        requested.filter(fits).or(known).or_else(|| ranges.flat_map(AddressRange::addresses).find(fits))
    };
    let found: Vec<IpAddr> = families.iter().filter_map(of_family).collect();
    if found.is_empty() { Err("no free IP in --load-balancer-addresses".to_owned()) } else { Ok(found) }
}

fn validate_requested_ip(
    requested: &str,
    families: &[String],
    pool: &[AddressRange],
    taken: &[IpAddr],
) -> Result<IpAddr, String> {
    let address = requested.parse::<IpAddr>().map_err(|_| format!("{requested:?} is not a valid IP address"))?;
    if !pool.iter().any(|range| range.contains(&address)) {
        Err(format!("{requested} is not in --load-balancer-addresses"))
    } else if !families.iter().any(|family| address.is_ipv4() == (family == "IPv4")) {
        Err(format!("{requested} does not match the Service's ipFamilies"))
    } else if taken.contains(&address) {
        Err(format!("{requested} is already allocated to another Service"))
    } else {
        Ok(address)
    }
}

/// Returns the node that announces a Service's IP. Rendezvous hashing lets each node compute this independently, and
/// moves few IPs when a node joins or leaves.
pub fn announcing_node<'a>(
    service: &Service,
    address: &IpAddr,
    nodes: &'a [Arc<Node>],
    slices: &[Arc<EndpointSlice>],
) -> Option<&'a str> {
    let local = service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local");
    let own = Vec::from_iter(slices.iter().filter(|slice| local && belongs_to(slice, service)));
    let serves = |node: &str| own.iter().any(|slice| has_serving_endpoint(slice, node));
    let eligible = nodes.iter().filter(|node| can_announce(node) && has_family(node, address));
    let eligible = eligible.map(|node| node.name()).filter(|node| !local || serves(node));
    eligible
        .max_by_key(|node| digest::digest(&digest::SHA256, format!("{node}#{address}").as_bytes()).as_ref().to_vec())
}

pub fn can_announce(node: &Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let is = |kind: &str| conditions.into_iter().flatten().any(|c| c.type_ == kind && c.status == "True");
    is("Ready") && !is("NetworkUnavailable") && node.label(EXCLUDE_LABEL).is_none()
}

fn has_family(node: &Node, of: &IpAddr) -> bool {
    let mut own = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    own.any(|own| matches!(&*own.type_, "InternalIP" | "ExternalIP") && own.address.contains(':') == of.is_ipv6())
}

fn belongs_to(slice: &EndpointSlice, service: &Service) -> bool {
    slice.namespace() == service.namespace() && slice.label(SERVICE_NAME) == Some(service.name())
}

/// A terminating endpoint counts while it is serving, because it still has connections to finish.
fn has_serving_endpoint(slice: &EndpointSlice, node: &str) -> bool {
    slice.endpoints.iter().flatten().any(|endpoint| {
        let serves = endpoint.conditions.as_ref().is_none_or(|is| is.ready != Some(false) || is.serving == Some(true));
        serves && endpoint.node_name.as_deref() == Some(node)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{event_lines, object, status};

    fn service(name: &str, spec: Value, ingress: &[&str]) -> Arc<Service> {
        let mut spec = spec;
        if spec["type"].is_null() {
            spec["type"] = "LoadBalancer".into();
        }
        let ingress: Vec<Value> = ingress.iter().map(|ip| json!({"ip": ip})).collect();
        let metadata = json!({"name": name, "namespace": "ns", "uid": name});
        Arc::new(object(json!({"metadata": metadata, "spec": spec, "status": {"loadBalancer": {"ingress": ingress}}})))
    }

    fn pool() -> Vec<AddressRange> {
        ["10.0.0.1-10.0.0.2", "fd00::/126"].iter().map(|range| range.parse().expect("a range")).collect()
    }

    /// Checks the addresses that the plan writes to the first Service's status. `None` means no write.
    fn check(services: &[Arc<Service>], reserved: &mut ReservedIps, expected: Option<&[&str]>) -> Plan {
        let plan = plan(&ObservedState { service: &services[0], services, pool: &pool() }, reserved);
        let current = status(&plan).map(|status| {
            let ingress = status["loadBalancer"]["ingress"].as_array().cloned().unwrap_or_default();
            ingress.iter().map(|ingress| ingress["ip"].as_str().unwrap_or_default().to_owned()).collect::<Vec<_>>()
        });
        assert_eq!(current, expected.map(|ips| ips.iter().map(ToString::to_string).collect()));
        plan
    }

    #[test]
    fn each_service_gets_an_address_of_its_own() {
        let reserved = &mut ReservedIps::new();
        let [a, b, c] = ["a", "b", "c"].map(|name| service(name, json!({}), &[]));
        check(&[a.clone(), b.clone(), c.clone()], reserved, Some(&["10.0.0.1"]));
        // The first address is reserved, although the cache does not show it yet.
        check(&[b.clone(), a.clone(), c.clone()], reserved, Some(&["10.0.0.2"]));
        let failed = check(&[c.clone(), a.clone(), b], reserved, None);
        assert!(event_lines(&failed)[0].contains("no free IP in --load-balancer-addresses"), "{failed:?}");
        let current = service("a", json!({}), &["10.0.0.1"]);
        check(&[current, c.clone()], reserved, None);
        check(&[c], reserved, Some(&["10.0.0.1"]));
    }

    #[test]
    fn a_service_can_request_an_address() {
        let reserved = || ReservedIps::new();
        check(&[service("a", json!({"loadBalancerIP": "10.0.0.2"}), &[])], &mut reserved(), Some(&["10.0.0.2"]));
        for requested in ["10.0.0.9", "here"] {
            check(&[service("a", json!({"loadBalancerIP": requested}), &[])], &mut reserved(), None);
        }
        let taken = service("b", json!({}), &["10.0.0.2"]);
        check(&[service("a", json!({"loadBalancerIP": "10.0.0.2"}), &[]), taken], &mut reserved(), None);
        let both = json!({"ipFamilies": ["IPv6", "IPv4"]});
        check(&[service("a", both, &[])], &mut reserved(), Some(&["fd00::", "10.0.0.1"]));
        check(&[service("a", json!({"loadBalancerClass": "example.com/lb"}), &["10.0.0.1"])], &mut reserved(), None);
        // The Service is no longer of type LoadBalancer.
        check(&[service("a", json!({"type": "ClusterIP"}), &["10.0.0.1"])], &mut reserved(), Some(&[]));
        check(&[service("a", json!({"type": "ClusterIP"}), &["192.0.2.1"])], &mut reserved(), None);
    }

    #[test]
    fn an_address_of_another_class_blocks_only_new_assignments() {
        let foreign = service("f", json!({"loadBalancerClass": "example.com/lb"}), &["10.0.0.1"]);
        check(&[service("a", json!({}), &["10.0.0.1"]), foreign.clone()], &mut ReservedIps::new(), None);
        check(&[service("a", json!({}), &[]), foreign], &mut ReservedIps::new(), Some(&["10.0.0.2"]));
    }

    fn node(name: &str, ready: &str, labels: Value) -> Arc<Node> {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        let status = json!({"conditions": conditions, "addresses": [{"type": "InternalIP", "address": "10.0.1.1"}]});
        Arc::new(object(json!({"metadata": {"name": name, "labels": labels}, "status": status})))
    }

    #[test]
    fn one_node_announces_each_address() {
        let nodes = ["a", "b", "c"].map(|name| node(name, "True", json!({})));
        let of = service("s", json!({}), &[]);
        let address = |number: u8| IpAddr::from([10, 0, 0, number]);
        let answers = |nodes: &[Arc<Node>]| -> Vec<Option<String>> {
            (0..100).map(|n| announcing_node(&of, &address(n), nodes, &[]).map(str::to_owned)).collect()
        };
        let (all, fewer) = (answers(&nodes), answers(&nodes[..2]));
        for (before, after) in all.iter().zip(&fewer) {
            assert!(before == after || before.as_deref() == Some("c"), "only what c answered for moves");
        }
        assert!(["a", "b", "c"].iter().all(|name| all.iter().filter(|n| n.as_deref() == Some(name)).count() > 10));
        let unable = [node("a", "Unknown", json!({})), node("b", "True", json!({EXCLUDE_LABEL: ""}))];
        assert_eq!(announcing_node(&of, &address(1), &unable, &[]), None);
    }

    #[test]
    fn the_announcing_node_for_local_traffic_has_an_endpoint() {
        let nodes = ["a", "b", "c"].map(|name| node(name, "True", json!({})));
        let of = service("s", json!({"externalTrafficPolicy": "Local"}), &[]);
        let endpoint = |node: &str, ready: bool| json!({"addresses": ["10.1.1.1"], "nodeName": node, "conditions": {"ready": ready}});
        let slice: Arc<EndpointSlice> = Arc::new(object(json!({
            "metadata": {"name": "s-1", "namespace": "ns", "labels": {SERVICE_NAME: "s"}}, "addressType": "IPv4",
            "endpoints": [endpoint("a", false), endpoint("b", true)],
        })));
        for number in 0..20 {
            let address = IpAddr::from([10, 0, 0, number]);
            assert_eq!(announcing_node(&of, &address, &nodes, std::slice::from_ref(&slice)), Some("b"));
            assert_eq!(announcing_node(&of, &address, &nodes, &[]), None);
        }
    }

    #[test]
    fn ranges() {
        for text in ["10.0.0.5-10.0.0.1", "10.0.0.1-fd00::1", "x", ""] {
            assert!(text.parse::<AddressRange>().is_err(), "{text}");
        }
        let count = |text: &str| text.parse::<AddressRange>().expect("a range").addresses().count();
        assert_eq!((count("10.0.0.0/30"), count("10.0.0.7"), count("10.0.0.1 - 10.0.0.3")), (4, 1, 3));
    }

    #[test]
    fn an_address_that_is_asked_for_settles_its_own_family_only() {
        let both = service("a", json!({"ipFamilies": ["IPv6", "IPv4"], "loadBalancerIP": "10.0.0.2"}), &["10.0.0.2"]);
        assert!(is_waiting_for_ip(&both));
        check(&[both], &mut ReservedIps::new(), Some(&["fd00::", "10.0.0.2"]));
        check(&[service("a", json!({"loadBalancerIP": "fd00::1"}), &[])], &mut ReservedIps::new(), None);
    }

    #[test]
    fn the_announcing_node_can_carry_the_traffic() {
        let (of, nodes) = (service("s", json!({}), &[]), [node("a", "True", json!({}))]);
        assert_eq!(announcing_node(&of, &"fd00::1".parse().expect("an address"), &nodes, &[]), None);
        let conditions = ["Ready", "NetworkUnavailable"].map(|kind| json!({"type": kind, "status": "True"}));
        assert!(!can_announce(&object(json!({"status": {"conditions": conditions}}))));
        let draining = json!({"addresses": [], "nodeName": "a", "conditions": {"ready": false, "serving": true}});
        assert!(has_serving_endpoint(&object(json!({"addressType": "IPv4", "endpoints": [draining]})), "a"));
    }

    #[test]
    fn two_services_can_swap_their_addresses() {
        let asking =
            |name, requested: &str, current: &[&str]| service(name, json!({"loadBalancerIP": requested}), current);
        let (one, two, reserved) = ("10.0.0.1", "10.0.0.2", &mut ReservedIps::new());
        check(&[asking("a", two, &[one]), asking("b", two, &[two])], reserved, None);
        check(&[asking("a", two, &[one]), asking("b", one, &[two])], reserved, Some(&[]));
        check(&[asking("b", one, &[two]), asking("a", two, &[])], reserved, Some(&[one]));
    }
}
