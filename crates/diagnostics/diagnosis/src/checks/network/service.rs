//! Services and their endpoints.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::checks::network::{isolation, port, selectors, traffic};
use crate::checks::operators::producer;
use crate::cluster::object::{Object as _, containers, protocol};
use crate::cluster::source::{DAEMON_SET, DEPLOYMENT, HPA, POD, SERVICE, STATEFUL_SET};
use crate::cluster::table::Key;
use crate::custom_resources::{operators, status};
use crate::evidence::investigation::Investigation;
use crate::evidence::pod_set::PodSet;
use crate::evidence::{intentional, missing, related};
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::address::Address;
use crate::syntax::text::{self, kubectl};
use crate::syntax::typos;

/// Reads and diagnoses a Service that the current object refers to.
pub fn follow(cx: &mut Investigation<'_>, namespace: &str, name: &str) -> Option<Value> {
    require(cx, namespace, name).inspect(|service| _ = cx.follow(service))
}

/// Reads a Service, and reports it if it is missing.
pub fn require(cx: &mut Investigation<'_>, namespace: &str, name: &str) -> Option<Value> {
    missing::require(cx, Cause::MissingService, SERVICE, namespace, name)
}

/// Finds a Service's port by name or number, and reports it if there is none.
pub fn find_port_or_report<'s>(
    cx: &mut Investigation<'_>,
    service: &'s Value,
    port: &str,
    proto: Option<&str>,
) -> Option<&'s Value> {
    let ports = || service.items("/spec/ports");
    let named = ports().filter(|it| it["name"] == port || it.scalar("/port") == port);
    let found =
        named.filter(|it| proto.is_none_or(|proto| proto == protocol(it))).min_by_key(|it| protocol(it) != "TCP");
    if found.is_none() {
        let all =
            ports().map(|it| format!("{}/{} (targetPort {})", it["port"], protocol(it), it.scalar("/targetPort")));
        let suffix = proto.map(|proto| format!("/{proto}")).unwrap_or_default();
        cx.report(Cause::WrongPort, &format!("Service {} has no port {port}{suffix}", service.name()))
            .fact(format!("Its ports: {}", text::list(all)))
            .facts(typos::suggest(port, ports().map(|it| it.text("/name"))))
            .blame([Reference::to(service)])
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
    related::endpoint_slices(cx, service, &mut |slice| {
        let ready = slice.items("/endpoints").filter(|endpoint| endpoint.at("/conditions/ready") != false);
        ready.for_each(|endpoint| visit(&slice, endpoint));
    })
}

pub fn check(cx: &mut Investigation<'_>, service: &Value) {
    if service.text("/spec/type") == "ExternalName" {
        cx.optional(|cx| check_external_name(cx, service.text("/spec/externalName")));
        return cx.note(&format!("is a DNS alias for {} and needs no endpoints", service.text("/spec/externalName")));
    }
    check_backends(cx, service, service.items("/spec/ports").as_slice());
    traffic::check_load_balancer(cx, service);
}

fn check_external_name(cx: &mut Investigation<'_>, target: &str) {
    if target.parse::<std::net::IpAddr>().is_ok() {
        cx.report(
            Cause::Misconfigured,
            &format!("externalName {target} is an IP address, but is looked up as a DNS name"),
        )
        .fix("Use a Service without a selector, and an EndpointSlice with that address.");
    } else if let Some((namespace, name)) =
        Address::parse(target).filter(|it| it.is_certain).as_ref().and_then(|it| it.service(""))
    {
        follow(cx, namespace, name);
    } else if !target.contains('.') || cx.path_has_kind("Pod") && !cx.is_certainty_capped() {
        cx.suspect(
            Certainty::Latent,
            Cause::DNSFailure,
            &format!("The Service's externalName, {target}, may not resolve"),
        )
        .fix("Use a fully qualified name that exists. Search domains do not apply to it.");
    } else if !cx.is_scan() {
        cx.not_examined(&format!("whether {target} resolves"), "it is outside the cluster");
    }
}

/// Checks that ready pods serve `ports`.
pub fn check_backends(cx: &mut Investigation<'_>, service: &Value, ports: &[Value]) {
    let mut endpoints = 0;
    let lacks_endpoints = ready_endpoints(cx, service, &mut |_, _| endpoints += 1).is_some() && endpoints == 0;
    if service.selector().is_nothing() {
        // A control plane on loopback publishes no endpoints, and needs none.
        if lacks_endpoints && cx.is_scan() && (service.namespace(), service.name()) == ("default", "kubernetes") {
            cx.suspect(Certainty::Latent, Cause::NoEndpoints, "Pods cannot reach the API through Service kubernetes")
                .fix(
                    "If pods need the API, check the API server's --advertise-address and --endpoint-reconciler-type.",
                );
        } else if lacks_endpoints {
            cx.report(
                Cause::NoEndpoints,
                &format!("Service {} has no selector and no ready endpoints", service.name()),
            )
            .fix("Add a selector, or create an EndpointSlice for the Service.");
        } else {
            traffic::check_endpoint_port_names(cx, service, ports);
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
            cx.note_unexplained(&format!("has selector {}, which matches no pod", service.selector()));
        }
        return;
    }
    let has_wrong_port =
        cx.finds_cause(|cx| ports.iter().for_each(|port| declared.check(cx, service, port, pods.healthy.first())));
    if pods.ready < pods.active {
        cx.note(&format!("has {} of {} selected pods ready", pods.ready, pods.active));
    }
    if pods.diagnose_examples(cx) || has_wrong_port {
        return;
    }
    if lacks_endpoints {
        cx.note_unexplained("has no ready endpoints");
    }
    cx.optional(|cx| {
        let mut is_too_wide = false;
        for pod in &pods.healthy {
            // A policy may drop the connection, and a scan cannot wait for each timeout.
            if !isolation::check_backend(cx, service, ports, pod) || !cx.is_scan() {
                let first = cx.findings.len();
                port::check_backend(cx, service, ports, pod);
                is_too_wide |= traffic::attribute_to_selector(cx, service, pod, &pods, first).is_some();
            }
        }
        // A scan examines the pods through their workloads.
        if !cx.is_scan() && !cx.is_certainty_capped() {
            if !is_too_wide {
                traffic::check_unrelated_pods(cx, service, &pods);
            }
            traffic::check_traffic_policy(cx, service);
            pods.diagnose_healthy_pods(cx);
        }
    });
}

fn report_no_pods(cx: &mut Investigation<'_>, service: &Value) {
    if !cx.is_in_use() && intentional::is_expected_empty(cx, service) {
        return;
    }
    let (selector, namespace) = (service.selector(), service.namespace());
    let is_backend = |workload: &Value| workload.at("/spec/template").is_selected_by(&selector);
    let keys =
        Vec::from_iter(service.pairs("/spec/selector").into_iter().map(|(key, value)| Key::Template(key, value)));
    let lists =
        [DEPLOYMENT, STATEFUL_SET, DAEMON_SET].map(|kind| cx.select_by(kind.within(namespace), &keys, &is_backend));
    let workloads = Vec::from_iter(lists.into_iter().flatten().flatten());
    if cx.follow_all(&workloads) {
        return cx.note("has no endpoints, because its pods do not exist");
    }
    let summary = format!("Service {} has no endpoints: no pod matches its selector {selector}", service.name());
    if let Some(workload) = workloads.first().map(Reference::to) {
        let is_off = workloads[0].at("/spec/replicas") == 0;
        let is_needed = cx.is_in_use();
        let scales = |it: &Value| it.text("/spec/scaleTargetRef/name") == workload.name;
        // Zero replicas count as intended if an operator or autoscaler may have set them. They also do outside a scan,
        // where the workload's own check adds a note.
        let mut is_intended = !cx.is_scan() || workloads[0].has("/metadata/ownerReferences/0");
        cx.optional(|cx| is_intended |= !cx.select(HPA.within(namespace), &scales).unwrap_or_default().is_empty());
        if is_off && !is_needed && is_intended {
            return;
        }
        cx.suspect(if is_needed { Certainty::Certain } else { Certainty::Latent }, Cause::NoEndpoints, &summary)
            .blame([workload.clone()])
            .fact(format!(
                "The template of {workload} matches, but it {}",
                if is_off { "is scaled to zero (0 replicas)" } else { "has no pods" }
            ))
            .fix("Scale the workload up.")
            .next(workload.kubectl("get"));
        return;
    }
    if follow_operator(cx, service, &summary) {
        return;
    }
    if intentional::is_host_daemon_service(service) && !cx.path_has_kind("Pod") {
        cx.suspect(
            Certainty::Latent,
            Cause::NoEndpoints,
            "Prometheus cannot find the Kubernetes daemons that run outside pods",
        )
        .group_by("host daemons")
        .fact(summary)
        .fix(
            "On Coxswain, set monitoring: true in the ClusterConfiguration, as kubeadm init --monitoring does. \
                Elsewhere, give the monitoring chart the daemons' addresses.",
        );
        return;
    }
    let (mut best_score, mut closest) = (0, None);
    cx.list(POD.within(namespace), &mut |pod| {
        let score = selector_similarity(service, &pod) + usize::from(selectors::nearly_matches(&selector, &pod));
        if score > best_score && pod.is_active() {
            (best_score, closest) = (score, Some(pod));
        }
    });
    let mut hint = closest.as_ref().map(selectors::describe_closest);
    if closest.is_none()
        && !cx.is_scan()
        && let Ok(elsewhere) = cx.source.names(POD.within("").labels(&selector.to_string()))
        && let Some((other, name)) = elsewhere.iter().find(|(other, _)| other != namespace)
    {
        hint =
            Some(format!("Pod {name} in namespace {other} matches, but a Service selects only in its own namespace"));
    }
    let same_name =
        [SERVICE, DEPLOYMENT, STATEFUL_SET, DAEMON_SET].map(|kind| Reference::named(kind, namespace, service.name()));
    cx.report(Cause::NoEndpoints, &summary)
        .blame(same_name)
        .blame(closest.as_ref().map(Reference::workload_or_pod))
        .facts(hint)
        .fix("Correct the selector or the pods' labels.")
        .next(kubectl("get", "pods", namespace) + " --show-labels");
}

/// Follows a Service without pods to the custom resource that should create them. Returns whether that explains it.
fn follow_operator(cx: &mut Investigation<'_>, service: &Value, summary: &str) -> bool {
    let Some(operator) = producer::pod_producer(cx, service) else {
        let is_owned = operators::has_custom_owner(service);
        return is_owned.then(|| cx.note_unexplained("has no endpoints, and its owner could not be read")).is_some();
    };
    let (reference, is_owned) = (Reference::to(&operator), service.is_owned_by(&operator));
    if cx.follow(&operator) || !status::failures(&operator).is_empty() {
        cx.note(&format!("has no endpoints, because {reference} has no pods for it"));
    } else if is_owned {
        cx.report(Cause::NoEndpoints, summary)
            .fact(format!("{reference} manages this Service and its pods"))
            .fix(&format!("Check the number of instances of {reference}, or use another of its Services."))
            .next(reference.kubectl("describe"));
    } else {
        return false;
    }
    true
}

/// Scores how similar the selector's values are to the pod's label values. A value counts only if at least half of it
/// matches.
fn selector_similarity(service: &Value, pod: &Value) -> usize {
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

    fn check(&self, cx: &mut Investigation<'_>, service: &Value, port: &Value, pod: Option<&Value>) {
        let targets = |port: &Value, (number, proto, name): &(i64, String, String)| {
            protocol(port) == proto && (port["targetPort"] == *number || port["targetPort"] == *name)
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
            Some(_) if service.is_headless() => return,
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
            Some(_) => match pod.and_then(|pod| port::is_open(cx, pod, port)) {
                Some(true) => return,
                Some(false) => "Correct targetPort. The pods refuse connections on it.",
                None => "Correct targetPort. If the pods do listen on it, only the declaration is missing.",
            },
        };
        let declared = self.declared.iter().map(|(number, proto, name)| match name.as_str() {
            "" => format!("{number}/{proto}"),
            _ => format!("{number}/{proto} ({name})"),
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
        "" => cx.note_unexplained("belongs to no Service, because it lacks the label kubernetes.io/service-name"),
        name => _ = follow(cx, endpoints.namespace(), name),
    }
}
