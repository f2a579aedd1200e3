//! Services and their endpoints.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::events::{Event, Events};
use crate::investigation::{Investigation, Lookup};
use crate::object::{Object as _, containers, protocol};
use crate::pod_set::PodSet;
use crate::report::{Cause, Reference};
use crate::source::{DAEMON_SET, DEPLOYMENT, ENDPOINT_SLICE, POD, SERVICE, STATEFUL_SET};
use crate::text::{self, kubectl};

/// Cloud load balancers take minutes to create.
const LOAD_BALANCER_SECONDS: i64 = 300;

/// Reads and diagnoses a Service that the current object refers to.
pub fn follow(cx: &mut Investigation<'_>, namespace: &str, name: &str) -> Option<Value> {
    require(cx, namespace, name).inspect(|service| _ = cx.follow(service))
}

/// Reads a Service, and reports it if it is missing.
pub fn require(cx: &mut Investigation<'_>, namespace: &str, name: &str) -> Option<Value> {
    let lookup = cx.get(SERVICE, namespace, name);
    if let Lookup::Missing = lookup {
        cx.report(Cause::MissingService, &format!("Service {name} does not exist in namespace {namespace}"))
            .fix("Create the Service, or correct the reference to it.")
            .next(kubectl("get", "services", namespace));
    }
    lookup.found()
}

/// Finds a Service's port by name or number, and reports it if there is none.
pub fn require_port<'s>(
    cx: &mut Investigation<'_>,
    service: &'s Value,
    port: &str,
    over: Option<&str>,
) -> Option<&'s Value> {
    let ports = || service.items("/spec/ports");
    let named = ports().filter(|it| it["name"] == port || it.scalar("/port") == port);
    let found = named.filter(|it| over.is_none_or(|over| over == protocol(it))).min_by_key(|it| protocol(it) != "TCP");
    if found.is_none() {
        let all =
            ports().map(|it| format!("{}/{} (targetPort {})", it["port"], protocol(it), it.scalar("/targetPort")));
        let suffix = over.map(|over| format!("/{over}")).unwrap_or_default();
        cx.report(Cause::WrongPort, &format!("Service {} has no port {port}{suffix}", service.name()))
            .fact(format!("Its ports: {}", text::list(all)))
            .fix("Use one of the Service's ports, or add this one.")
            .next(Reference::to(service).kubectl("describe"));
    }
    found
}

/// Visits each ready endpoint with its EndpointSlice.
pub fn ready_endpoints(
    cx: &mut Investigation<'_>,
    service: &Value,
    visit: &mut dyn FnMut(&Value, &Value),
) -> Option<()> {
    let labels = format!("kubernetes.io/service-name={}", service.name());
    cx.list(ENDPOINT_SLICE.within(service.namespace()).labels(&labels), &mut |slice| {
        let ready = slice.items("/endpoints").filter(|endpoint| endpoint.at("/conditions/ready") != false);
        ready.for_each(|endpoint| visit(&slice, endpoint));
    })
}

pub fn check(cx: &mut Investigation<'_>, service: &Value) {
    if service.text("/spec/type") == "ExternalName" {
        return cx.note(&format!("is a DNS alias for {} and needs no endpoints", service.text("/spec/externalName")));
    }
    check_backends(cx, service, service.items("/spec/ports").as_slice());
    if service.text("/spec/type") == "LoadBalancer" && !service.has("/status/loadBalancer/ingress/0") {
        let warning = Events::of(cx, service).latest(|event| event.is_warning).map(Event::describe);
        if warning.is_none() && cx.age(service, "/metadata/creationTimestamp") < LOAD_BALANCER_SECONDS {
            return cx.unexplained("has no load balancer address yet");
        }
        cx.report(Cause::NoLoadBalancer, &format!("Service {} has no load balancer address", service.name()))
            .facts(warning)
            .fix("Check that a load balancer controller is running and has a free address.");
    }
}

/// Checks that ready pods serve `ports`.
pub fn check_backends(cx: &mut Investigation<'_>, service: &Value, ports: &[Value]) {
    let mut endpoints = 0;
    let lacks_endpoints = ready_endpoints(cx, service, &mut |_, _| endpoints += 1).is_some() && endpoints == 0;
    if service.selector().is_nothing() {
        if lacks_endpoints {
            cx.report(
                Cause::NoEndpoints,
                &format!("Service {} has no selector and no ready endpoints", service.name()),
            )
            .fix("Add a selector, or create an EndpointSlice for the Service.");
        }
        return;
    }
    let mut declared = PodPorts::default();
    let mut keep = |pod: &Value| {
        if !pod.is_finished() {
            declared.add(pod);
        }
        !pod.is_finished()
    };
    let Some(pods) = PodSet::of(cx, service, &mut keep) else { return };
    if pods.active == 0 {
        if lacks_endpoints {
            report_no_pods(cx, service);
        } else if endpoints == 0 {
            cx.unexplained(&format!("has selector {}, which matches no pod", service.selector()));
        }
        return;
    }
    let has_wrong_port = cx.finds(|cx| ports.iter().for_each(|port| declared.check(cx, service, port)));
    if pods.ready < pods.active {
        cx.note(&format!("has {} of {} selected pods ready", pods.ready, pods.active));
    }
    if !pods.follow(cx) && !has_wrong_port && lacks_endpoints {
        cx.unexplained("has no ready endpoints");
    }
}

fn report_no_pods(cx: &mut Investigation<'_>, service: &Value) {
    let (selector, namespace) = (service.selector(), service.namespace());
    let is_backend = |workload: &Value| workload.at("/spec/template").is_selected_by(&selector);
    let lists = [DEPLOYMENT, STATEFUL_SET, DAEMON_SET].map(|kind| cx.select(kind.within(namespace), &is_backend));
    let workloads = Vec::from_iter(lists.into_iter().flatten().flatten());
    if cx.follow_all(&workloads) {
        return cx.note("has no endpoints, because its pods do not exist");
    }
    let summary = format!("Service {} has no endpoints: no pod matches its selector {selector}", service.name());
    if let Some(workload) = workloads.first().map(Reference::to) {
        cx.report(Cause::NoEndpoints, &summary)
            .fact(format!("The template of {workload} matches, but it has no pods"))
            .fix("Scale the workload up.")
            .next(workload.kubectl("get"));
        return;
    }
    let mut closest = (0, String::new());
    cx.list(POD.within(namespace), &mut |pod| {
        let score = similarity(service, &pod);
        if score > closest.0 && !pod.is_finished() && !pod.is_deleted() {
            closest = (score, format!("The closest pod, {}, has labels {}", pod.name(), text::labels(&pod)));
        }
    });
    cx.report(Cause::NoEndpoints, &summary)
        .fact(closest.1)
        .fix("Correct the selector or the pods' labels.")
        .next(kubectl("get", "pods", namespace) + " --show-labels");
}

/// Sums how far each value of the selector agrees with one of the pod's label values, where at least half does.
fn similarity(service: &Value, pod: &Value) -> usize {
    let labels = pod.pairs("/metadata/labels");
    let best = |(_, wanted): (&str, &str)| {
        let prefixes =
            labels.iter().map(|(_, value)| value.bytes().zip(wanted.bytes()).take_while(|(a, b)| a == b).count());
        prefixes.max().filter(|length| 2 * length >= wanted.len())
    };
    service.pairs("/spec/selector").into_iter().filter_map(best).sum()
}

/// The ports that a Service's pods declare or probe.
#[derive(Default)]
struct PodPorts {
    /// Number, protocol and name.
    declared: BTreeSet<(i64, String, String)>,
    probed: BTreeSet<i64>,
    /// A container that declares no ports may listen on any.
    is_incomplete: bool,
}

impl PodPorts {
    fn add(&mut self, pod: &Value) {
        self.is_incomplete |= pod.items("/spec/containers").any(|container| !container.has("/ports/0"));
        for container in containers(pod) {
            for port in container.items("/ports") {
                self.declared.insert((port.int("/containerPort"), protocol(port).into(), port.text("/name").into()));
            }
            for probe in ["readinessProbe", "livenessProbe", "startupProbe"] {
                let ports = ["httpGet", "tcpSocket", "grpc"].map(|action| container[probe][action]["port"].as_i64());
                self.probed.extend(ports.into_iter().flatten());
            }
        }
    }

    fn check(&self, cx: &mut Investigation<'_>, service: &Value, port: &Value) {
        let targets = |port: &Value, (number, over, name): &(i64, String, String)| {
            protocol(port) == over && (port["targetPort"] == *number || port["targetPort"] == *name)
        };
        if self.declared.iter().any(|declared| targets(port, declared)) {
            return;
        }
        let target = format!("{}/{}", port.scalar("/targetPort"), protocol(port));
        let is_unused = |declared| !service.items("/spec/ports").any(|port| targets(port, declared));
        let is_target =
            |(number, _, name): &(i64, String, String)| port["targetPort"] == *number || port["targetPort"] == *name;
        let fix = match port["targetPort"].as_i64() {
            // Clients of a headless Service connect to the pods directly.
            Some(_) if service.text("/spec/clusterIP") == "None" => return,
            Some(number) if protocol(port) == "TCP" && self.probed.contains(&number) => return,
            _ if self.declared.iter().any(|declared| is_target(declared) && is_unused(declared)) => {
                "Set the protocol of the Service's port to the one that the pods declare."
            }
            None => "Set targetPort to a port that the pods declare.",
            Some(_) if self.is_incomplete || !self.declared.iter().any(is_unused) => {
                return cx.note(&format!(
                    "targets port {target}, which its pods do not declare. Check that they listen on it"
                ));
            }
            Some(_) => {
                "Correct targetPort. If the pods do listen on it, traffic works and only the declaration is missing."
            }
        };
        let declared = self.declared.iter().map(|(number, over, name)| match name.as_str() {
            "" => format!("{number}/{over}"),
            _ => format!("{number}/{over} ({name})"),
        });
        let summary = format!(
            "Service {} sends port {} to {target}, which its pods do not declare",
            service.name(),
            port["port"]
        );
        cx.report(Cause::WrongPort, &summary)
            .fact(format!("Container ports: {}", text::list(declared)))
            .fix(fix)
            .next(Reference::to(service).kubectl("edit"));
    }
}

/// Follows Endpoints or an EndpointSlice to its Service.
pub fn check_endpoints(cx: &mut Investigation<'_>, endpoints: &Value) {
    let label = endpoints.text("/metadata/labels/kubernetes.io~1service-name");
    match if endpoints["kind"] == "Endpoints" { endpoints.name() } else { label } {
        "" => cx.unexplained("belongs to no Service, because it lacks the label kubernetes.io/service-name"),
        name => _ = follow(cx, endpoints.namespace(), name),
    }
}
