//! A connection from a pod: resolves the destination to endpoints, and checks NetworkPolicy for each.

use std::net::IpAddr;

use netpolicy::plan::Direction;
use serde_json::{Value, json};

use crate::checks::network::policy::{self, Decision, Endpoint, PolicyEvaluator, addresses};
use crate::checks::network::service;
use crate::cluster::health;
use crate::cluster::object::{Object as _, containers, protocol};
use crate::cluster::source::{POD, SERVICE};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::findings::report::{Cause, Reference};
use crate::syntax::destination::{Destination, Host};
use crate::syntax::text::{self, kubectl};

const MAX_ENDPOINTS: usize = 30;

pub fn check(cx: &mut Investigation<'_>, client: &Value, to: &Destination) {
    if !has_address(cx, client) {
        return;
    }
    let namespace = to.namespace.as_deref().unwrap_or(client.namespace());
    let endpoints = match &to.host {
        Host::Service(name) => service::require(cx, namespace, name).and_then(|service| of_service(cx, &service, to)),
        Host::Address(address) => address_endpoints(cx, *address, to),
        Host::Pod(name) => {
            let lookup = cx.get(POD, namespace, name);
            if let Lookup::Missing = lookup {
                cx.report(Cause::NoEndpoints, &format!("Pod {name} does not exist in namespace {namespace}"))
                    .next(kubectl("get", "pods", namespace));
            }
            lookup.found().and_then(|pod| pod_endpoints(cx, &pod, to))
        }
    };
    let mut policies = PolicyEvaluator::default();
    for direction in [Direction::Egress, Direction::Ingress] {
        check_direction(cx, &mut policies, client, endpoints.as_deref().unwrap_or_default(), direction);
    }
    if matches!(to.host, Host::Service(_)) {
        check_dns(cx, &mut policies, client);
    }
}

/// Checks a connection that a pod's settings or log name, apart from the DNS lookup.
pub fn check_service(cx: &mut Investigation<'_>, client: &Value, service: &Value, port: Option<u16>) {
    if service.has("/spec/externalName") || (port.is_none() && service.items("/spec/ports").len() != 1) {
        cx.follow(service);
        return;
    }
    let host = Host::Service(service.name().to_owned());
    let to = Destination { host, namespace: None, port: port.map(|port| port.to_string()), protocol: None };
    let (mut endpoints, client, mut policies) =
        (of_service(cx, service, &to).unwrap_or_default(), as_running(client), PolicyEvaluator::default());
    endpoints.retain(|endpoint| addresses(&client).any(|own| own.is_ipv4() == endpoint.address.is_ipv4()));
    for direction in [Direction::Egress, Direction::Ingress] {
        check_direction(cx, &mut policies, &client, &endpoints, direction);
    }
}

/// Makes a finished pod look as if it were running. Policies apply only to running pods, but may be why it failed.
pub fn as_running(pod: &Value) -> Value {
    let mut pod = pod.clone();
    if pod.is_finished() {
        pod["status"]["phase"] = "Running".into();
        // Its address may belong to another pod by now. These are reserved for documentation.
        pod["status"]["podIPs"] = json!([{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}]);
        pod["status"]["podIP"] = "192.0.2.1".into();
    }
    pod
}

fn has_address(cx: &mut Investigation<'_>, pod: &Value) -> bool {
    let has_address = !pod.is_finished() && addresses(pod).next().is_some();
    if !has_address && !cx.follow(pod) {
        cx.with_object(pod, |cx| cx.note_unexplained("is not running, so the connection cannot be evaluated"));
    }
    has_address
}

fn pod_endpoints(cx: &mut Investigation<'_>, pod: &Value, to: &Destination) -> Option<Vec<Endpoint>> {
    if !has_address(cx, pod) {
        return None;
    }
    if !health::is_healthy(pod, cx.now) {
        cx.follow(pod);
    }
    let wanted = to.port.as_deref()?;
    let named = containers(pod).flat_map(|container| container.items("/ports")).find(|port| port["name"] == wanted);
    let Ok(port) = named.map_or(wanted.to_owned(), |port| port.scalar("/containerPort")).parse() else {
        cx.report(Cause::WrongPort, &format!("Pod {} has no port named {wanted}", pod.name()))
            .next(Reference::to(pod).kubectl("describe"));
        return None;
    };
    let proto = to.protocol.or(named.map(protocol)).unwrap_or("TCP");
    Some(
        addresses(pod)
            .map(|address| Endpoint { pod: Some(pod.clone()), ..Endpoint::new(address, port, proto) })
            .collect(),
    )
}

fn address_endpoints(cx: &mut Investigation<'_>, address: IpAddr, to: &Destination) -> Option<Vec<Endpoint>> {
    let is_service = |service: &Value| service.items("/spec/clusterIPs").any(|ip| ip.text("").parse() == Ok(address));
    if let Some(service) = cx.select(SERVICE.within(""), &is_service)?.pop() {
        return of_service(cx, &service, to);
    }
    let is_pod =
        |pod: &Value| !pod.is_finished() && !pod.flag("/spec/hostNetwork") && addresses(pod).any(|ip| ip == address);
    let pod = cx.select(POD.within(""), &is_pod)?.pop();
    Some(vec![Endpoint {
        pod,
        ..Endpoint::new(address, to.port.as_ref()?.parse().ok()?, to.protocol.unwrap_or("TCP"))
    }])
}

fn of_service(cx: &mut Investigation<'_>, service: &Value, to: &Destination) -> Option<Vec<Endpoint>> {
    if let Some(name) = service.at("/spec/externalName").as_str() {
        cx.unchecked("NetworkPolicy", &format!("the Service is a DNS alias for {name}; name its IP address instead"));
        return None;
    }
    // A headless Service does not translate or restrict ports.
    let number = to.port.as_ref().and_then(|port| port.parse().ok());
    if number.is_some() && service.is_headless() {
        cx.with_object(service, |cx| service::check_backends(cx, service, &[]));
        return endpoints(cx, service, to.protocol.unwrap_or("TCP"), &|_| number);
    }
    let port = match (&to.port, service.items("/spec/ports").as_slice()) {
        (Some(port), _) => service::find_port_or_report(cx, service, port, to.protocol)?,
        (None, [only]) => only,
        (None, all) => {
            cx.unchecked(
                "NetworkPolicy",
                &format!("the Service has {} ports; add :PORT to the destination", all.len()),
            );
            return None;
        }
    };
    let found = cx.with_object(service, |cx| service::check_backends(cx, service, std::slice::from_ref(port)));
    let mut endpoints = endpoints(cx, service, protocol(port), &|slice| target_port(slice, port))?;
    endpoints.iter_mut().for_each(|endpoint| endpoint.service_port = port.scalar("/port").parse().ok());
    if endpoints.is_empty() && !found {
        cx.unchecked("NetworkPolicy", "the Service has no ready endpoint for this port");
    }
    Some(endpoints)
}

fn target_port(slice: &Value, port: &Value) -> Option<u16> {
    slice.items("/ports").find(|target| target.text("/name") == port.text("/name"))?.scalar("/port").parse().ok()
}

/// The ready endpoints of a Service. `port` finds the port number in an EndpointSlice.
fn endpoints(
    cx: &mut Investigation<'_>,
    service: &Value,
    proto: &str,
    port: &dyn Fn(&Value) -> Option<u16>,
) -> Option<Vec<Endpoint>> {
    let built_in_dns = api::selector::Selector::parse(netpolicy::dns::DNS_SLICE_SELECTOR).ok()?;
    let mut listed = Vec::new();
    service::ready_endpoints(cx, service, &mut |slice, endpoint| {
        if let (Ok(address), Some(port)) = (endpoint.text("/addresses/0").parse(), port(slice))
            && listed.len() <= MAX_ENDPOINTS
        {
            let is_dns = slice.namespace() == netpolicy::dns::NAMESPACE && slice.is_selected_by(&built_in_dns);
            let dns_slice = is_dns.then(|| slice.clone());
            listed.push((Endpoint { dns_slice, ..Endpoint::new(address, port, proto) }, endpoint["targetRef"].clone()));
        }
    })?;
    if listed.len() > MAX_ENDPOINTS {
        listed.pop();
        cx.unchecked(&format!("all endpoints of Service {}", service.name()), &format!("the limit is {MAX_ENDPOINTS}"));
    }
    if cx.is_scan() {
        listed.truncate(1);
    }
    let with_pod = |(mut endpoint, target): (Endpoint, Value)| {
        if target["kind"] == "Pod" {
            let namespace = target["namespace"].as_str().unwrap_or(service.namespace());
            endpoint.pod = Some(cx.get(POD, namespace, target.text("/name")).found()?);
        }
        Some(endpoint)
    };
    Some(listed.into_iter().filter_map(with_pod).collect())
}

fn check_direction(
    cx: &mut Investigation<'_>,
    policies: &mut PolicyEvaluator,
    client: &Value,
    endpoints: &[Endpoint],
    direction: Direction,
) {
    let side = format!("{direction:?}").to_lowercase();
    let mut denied = Vec::new();
    for endpoint in endpoints {
        match policies.decide(cx, client, endpoint, direction) {
            Some(Decision::Allowed(reason)) => cx.note(&format!("passes the {side} check: {reason}")),
            Some(Decision::Denied(denial)) => denied.push((endpoint, denial)),
            None => {}
        }
    }
    let Some((endpoint, denial)) = denied.first() else { return };
    let (route, peer) = match (direction, &endpoint.pod) {
        (Direction::Ingress, _) => ("from", describe_peer(client)),
        (Direction::Egress, Some(pod)) => ("to", describe_peer(pod)),
        (Direction::Egress, None) => ("to", format!("an ipBlock that contains {}", endpoint.address)),
    };
    let port = format!("{}/{}", endpoint.port, endpoint.protocol);
    // If the pod also declares the Service's port number, the policy may mean that port, so no change is suggested.
    let mut declared = endpoint.pod.iter().flat_map(containers).flat_map(|it| it.items("/ports"));
    let unused = endpoint.service_port.filter(|port| !declared.any(|it| it["containerPort"] == *port));
    let fix = match denial.policy_with_service_port.as_ref().zip(unused) {
        Some((policy, wrong)) => format!(
            "In NetworkPolicy {policy}, change port {wrong} to {}. Policies apply to the pod's port, not the Service's.",
            endpoint.port
        ),
        None => format!("In namespace {}, allow {side} on port {port} {route} {peer}.", denial.namespace),
    };
    let blocked = text::list(denied.iter().map(|(endpoint, _)| endpoint));
    cx.report(
        Cause::NetworkPolicy,
        &format!("NetworkPolicy {} blocks {side} on port {port}", text::list(&denial.policies)),
    )
    .fact(format!("Blocked endpoints ({} of {}): {blocked}", denied.len(), endpoints.len()))
    .facts(denial.evidence.clone())
    .group_by(&format!("{} {} {side} {port}", denial.namespace, text::list(&denial.policies)))
    .blame(denial.blamed_policies())
    .fix(&fix)
    .next(denial.command());
}

fn describe_peer(pod: &Value) -> String {
    if pod.flag("/spec/hostNetwork") {
        return format!(
            "an ipBlock for node {}, because selectors do not match hostNetwork pods",
            pod.text("/spec/nodeName")
        );
    }
    let labels = text::list(text::stable_labels(pod).iter().map(|(key, value)| format!("{key}={value}")));
    format!("pod {}/{} (labels: {labels})", pod.namespace(), pod.name())
}

/// Egress policies often allow a Service but not the lookup of its name.
pub fn check_dns(cx: &mut Investigation<'_>, policies: &mut PolicyEvaluator, client: &Value) -> Option<()> {
    if matches!(client.text("/spec/dnsPolicy"), "Default" | "None") {
        return None;
    }
    let isolating =
        policy::isolating_policies(cx, client, Direction::Egress).filter(|policies| !policies.is_empty())?;
    let (port, evidence) = match cx.get(SERVICE, netpolicy::dns::NAMESPACE, "kube-dns").found() {
        Some(service) => {
            let port = service.items("/spec/ports").find(|port| port["port"] == 53 && protocol(port) == "UDP")?;
            let servers = endpoints(cx, &service, "UDP", &|slice| target_port(slice, port))?;
            servers.iter().find_map(|server| match policies.decide(cx, client, server, Direction::Egress)? {
                Decision::Denied(denial) => Some((server.port, denial.evidence)),
                Decision::Allowed(_) => None,
            })?
        }
        // The DNS pods are unknown, so check only whether a rule allows DNS traffic that can reach kube-system.
        None => {
            let leaves =
                |rule: &Value| client.namespace() == netpolicy::dns::NAMESPACE || !policy::is_local(rule, "/to");
            let has_udp =
                |rule: &Value| !rule.has("/ports/0") || rule.items("/ports").any(|port| protocol(port) == "UDP");
            if isolating
                .iter()
                .flat_map(|policy| policy.items("/spec/egress"))
                .any(|rule| leaves(rule) && has_udp(rule))
            {
                return None;
            }
            (53, vec!["No egress rule allows UDP to another namespace".to_owned()])
        }
    };
    let names = text::list(isolating.iter().map(|policy| policy.name()));
    cx.report(Cause::DNSBlocked, &format!("NetworkPolicy {names} blocks DNS, so the pod cannot resolve names"))
        .group_by(&format!("{} {names}", client.namespace()))
        .blame(policy::blamed_policies(&isolating))
        .fix(&format!("Allow UDP and TCP egress on port {port} to k8s-app=kube-dns in kube-system."))
        .next(kubectl("describe networkpolicy", isolating[0].name(), client.namespace()))
        .facts(evidence);
    Some(())
}
