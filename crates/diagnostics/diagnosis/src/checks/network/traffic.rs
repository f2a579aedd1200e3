//! Services that have endpoints, but drop traffic or send it to the wrong pods.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::checks::network::port;
use crate::cluster::object::{Object as _, containers};
use crate::cluster::source::NODE;
use crate::evidence::events::{Event, Events};
use crate::evidence::investigation::Investigation;
use crate::evidence::pod_set::PodSet;
use crate::evidence::related;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

/// Cloud load balancers take minutes to create.
const LOAD_BALANCER_SECONDS: i64 = 300;
/// A running load balancer controller adds a finalizer or an event within this time.
const CONTROLLER_RESPONSE_SECONDS: i64 = 20;

pub fn check_load_balancer(cx: &mut Investigation<'_>, service: &Value) {
    if service.text("/spec/type") != "LoadBalancer" || service.has("/status/loadBalancer/ingress/0") {
        return;
    }
    let (events, age) = (Events::of(cx, service), cx.age(service, "/metadata/creationTimestamp"));
    let warning = events.latest(|event| event.is_warning).map(Event::describe);
    let has_controller = events.latest(|_| true).is_some() || service.has("/metadata/finalizers/0");
    if warning.is_none() && age < if has_controller { LOAD_BALANCER_SECONDS } else { CONTROLLER_RESPONSE_SECONDS } {
        return cx.note_unexplained("has no load balancer address yet");
    }
    let requests = ["loadBalancerClass", "loadBalancerIP"]
        .map(|it| Some(format!("Its {it} is {}", service["spec"][it].as_str()?)));
    let problem = cx
        .report(Cause::NoLoadBalancer, &format!("Service {} has no load balancer address", service.name()))
        .facts(warning)
        .facts(requests.into_iter().flatten())
        .fix("Check that a load balancer controller is running and has a free address.");
    if !has_controller {
        problem
            .group_by(service.text("/spec/loadBalancerClass"))
            .fact("No load balancer controller has responded to it".to_owned());
    }
}

/// kube-proxy matches the ports of a Service with those of its endpoints by name.
pub fn check_endpoint_port_names(cx: &mut Investigation<'_>, service: &Value, ports: &[Value]) -> Option<()> {
    let mut names = BTreeSet::new();
    related::endpoint_slices(cx, service, &mut |slice| {
        names.extend(slice.items("/ports").map(|port| port.scalar("/name")))
    })?;
    names.first()?;
    let port = ports.iter().find(|port| !names.contains(port.text("/name")) && !service.is_headless())?;
    cx.report(
        Cause::WrongPort,
        &format!("No EndpointSlice of Service {} has a port named {:?}", service.name(), port.text("/name")),
    )
    .fact(format!("Their port names: {}", text::list(names.iter().map(|name| format!("{name:?}")))))
    .fix("Give the port the same name in both.");
    Some(())
}

/// Corrects the finding at `index`, if `pod` refuses a port that it does not declare and that another workload serves.
pub fn attribute_to_selector(
    cx: &mut Investigation<'_>,
    service: &Value,
    pod: &Value,
    pods: &PodSet,
    index: usize,
) -> Option<()> {
    cx.findings.get(index).filter(|it| it.cause == Cause::PortClosed && it.certainty > Certainty::Advice)?;
    let first = service.items("/spec/ports").next()?;
    let target = port::number(pod, &first["targetPort"])?;
    let is_declared = containers(pod).flat_map(|it| it.items("/ports")).any(|it| it["containerPort"] == target);
    if is_declared || port::is_open(cx, pod, first)? {
        return None;
    }
    let mut others =
        pods.healthy.iter().filter(|other| Reference::workload_or_pod(other) != Reference::workload_or_pod(pod));
    let server = others.find(|other| port::is_open(cx, other, first) == Some(true))?;
    let label = text::stable_labels(server).into_iter().find(|(key, value)| pod["metadata"]["labels"][key] != *value);
    let step =
        label.map_or("Narrow the selector".to_owned(), |(key, value)| format!("Add {key}={value} to the selector"));
    let (problem, wrong) = (&mut cx.findings[index], Reference::workload_or_pod(pod));
    problem.summary =
        format!("Service {} also selects {wrong}, which refuses connections on port {target}", service.name());
    problem
        .fact(format!("The selector {} matches pod {}", service.selector(), pod.name()))
        .fix(&format!(
            "{step}, to match only {}. If {wrong} should get requests, make it listen.",
            Reference::workload_or_pod(server)
        ))
        .next(Reference::to(service).kubectl("describe"));
    Some(())
}

/// Reports a Service whose selector also matches pods of unrelated workloads.
pub fn check_unrelated_pods(cx: &mut Investigation<'_>, service: &Value, pods: &PodSet) {
    let workloads = BTreeSet::from_iter(pods.healthy.iter().map(Reference::workload));
    if workloads.len() > 1 {
        let owners = pods.healthy.iter().map(Reference::workload_or_pod);
        let summary = format!("The selector {} matches the pods of several workloads", service.selector());
        cx.suspect(Certainty::Advice, Cause::Misconfigured, &summary)
            .fact(format!("Traffic is split between {}", text::list(BTreeSet::from_iter(owners))))
            .fix("Narrow the selector, unless all of them should get requests.");
    }
}

/// Finds traffic that is dropped on nodes without a pod.
pub fn check_traffic_policy(cx: &mut Investigation<'_>, service: &Value) {
    let field = match service.text("/spec/type") {
        _ if service.text("/spec/internalTrafficPolicy") == "Local" => "internalTrafficPolicy",
        "NodePort" if service.text("/spec/externalTrafficPolicy") == "Local" => "externalTrafficPolicy",
        _ => return,
    };
    let nodes = cx.or_not_examined("nodes", cx.source.names(NODE.within(""))).unwrap_or_default();
    let mut without = BTreeSet::from_iter(nodes.iter().map(|(_, name)| name.as_str()));
    let listed = related::endpoint_slices(cx, service, &mut |slice| {
        slice.items("/endpoints").for_each(|it| _ = without.remove(it.text("/nodeName")))
    });
    if listed.is_some() && !without.is_empty() {
        cx.suspect(
            Certainty::Advice,
            Cause::Misconfigured,
            &format!("With {field}: Local, nodes without a pod drop the traffic"),
        )
        .fact(format!("Nodes without an endpoint: {}", text::list(without)))
        .fix("Set the policy to Cluster, or run a pod on every node.");
    }
}
