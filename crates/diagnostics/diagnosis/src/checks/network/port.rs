//! Connects to the ports of running pods, through the API server.

use serde_json::Value;

use crate::cluster::object::{Object as _, containers, protocol, statuses};
use crate::cluster::source::ConnectResult;
use crate::evidence::investigation::Investigation;
use crate::evidence::program::{self, Program};
use crate::evidence::references;
use crate::findings::problem::{Certainty, Problem};
use crate::findings::report::{Cause, Reference};
use crate::syntax::{address, text};

const MAX_PORTS: usize = 5;
/// A program without a readiness probe has this long to open its ports.
const START_SECONDS: i64 = 10;
const PORT_CHECK: &str = "whether ports accept connections";

/// The number of a port that is given by number or name.
pub fn number(pod: &Value, port: &Value) -> Option<u16> {
    let named = containers(pod).flat_map(|it| it.items("/ports")).find(|it| port.is_string() && it["name"] == *port);
    named.map_or(port, |named| &named["containerPort"]).as_u64()?.try_into().ok()
}

fn probe_port(pod: &Value, probe: &Value) -> Option<u16> {
    ["httpGet", "tcpSocket", "grpc"].iter().find_map(|action| number(pod, &probe[action]["port"]))
}

/// `kubectl create service` names a port after its numbers.
fn is_unnamed(name: &str) -> bool {
    !name.contains(char::is_alphabetic)
}

fn connect(cx: &mut Investigation<'_>, pod: &Value, port: u16, name: &str) -> Option<ConnectResult> {
    // A DNS server would read the TLS handshake as a message length and wait, so the check would time out.
    if port == 53 {
        return None;
    }
    let is_http = matches!(name, "http" | "web")
        || name.starts_with("http-")
        || (is_unnamed(name) && matches!(port, 80 | 8000 | 8080));
    let result = cx.or_not_examined(PORT_CHECK, cx.source.connect(pod.namespace(), pod.name(), port, is_http))?;
    if result == ConnectResult::TimedOut {
        cx.not_examined(&format!("port {port} of pod {} in {}", pod.name(), pod.namespace()), "no response in time");
        return None;
    }
    Some(result)
}

/// Whether a port that the container declares or configures answers.
pub fn is_serving(cx: &mut Investigation<'_>, pod: &Value, spec: &Value) -> bool {
    let (ports, _) = configured_ports(cx, pod, std::slice::from_ref(spec), 0);
    let mut results = ports.into_iter().take(MAX_PORTS).filter_map(|port| connect(cx, pod, port, ""));
    results.any(|result| matches!(result, ConnectResult::Accepted | ConnectResult::Http(..500)))
}

/// Whether a pod accepts connections on the target of a Service's port, if that can be tested.
pub fn is_open(cx: &mut Investigation<'_>, pod: &Value, port: &Value) -> Option<bool> {
    let target = number(pod, &port["targetPort"]).filter(|_| protocol(port) == "TCP");
    target.and_then(|target| connect(cx, pod, target, port.text("/name"))).map(|it| it != ConnectResult::Refused)
}

/// The ports that a pod's declarations and settings mention, and evidence that it binds `port` to loopback.
fn configured_ports(cx: &mut Investigation<'_>, pod: &Value, specs: &[Value], port: u16) -> (Vec<u16>, Option<String>) {
    let (mut ports, mut loopback) = (Vec::new(), None);
    for spec in specs {
        ports.extend(spec.items("/ports").filter_map(|it| number(pod, &it["containerPort"])));
        for setting in program::settings(cx, pod, spec) {
            let mut before = setting.name.to_lowercase();
            for word in address::words(&setting.value) {
                let is_listener = matches!(&*before, "-p" | "host" | "--host")
                    || ["port", "listen", "bind"].iter().any(|it| before.contains(it));
                let (host, given) = word.split_once(':').unwrap_or((word, word));
                if matches!(host, "127.0.0.1" | "localhost") && given.parse().map_or(is_listener, |it: u16| it == port)
                {
                    loopback = Some(format!(
                        "{word} in {} is a loopback address, which other pods cannot reach",
                        setting.origin
                    ));
                }
                ports.extend(given.parse::<u16>().ok().filter(|_| is_listener));
                before = word.to_lowercase();
            }
        }
    }
    ports.retain(|other| *other != port);
    ports.sort_unstable();
    ports.dedup();
    (ports, loopback)
}

/// Says where a pod listens instead of on `port`.
fn describe_listeners(cx: &mut Investigation<'_>, pod: &Value, port: u16) -> Vec<String> {
    let (ports, loopback) = configured_ports(cx, pod, pod.items("/spec/containers").as_slice(), port);
    let is_open = |port: &u16| connect(cx, pod, *port, "").is_some_and(|it| it != ConnectResult::Refused);
    let open = Vec::from_iter(ports.into_iter().take(MAX_PORTS).filter(is_open));
    loopback
        .into_iter()
        .chain((!open.is_empty()).then(|| format!("The pod listens on port {}", text::list(&open))))
        .collect()
}

fn report_refused<'c>(cx: &'c mut Investigation<'_>, pod: &Value, port: u16, certainty: Certainty) -> &'c mut Problem {
    let is_new =
        statuses(pod).any(|it| it.has("/state/running") && cx.age(it, "/state/running/startedAt") < START_SECONDS);
    let (certainty, evidence) =
        (if is_new { certainty.min(Certainty::Symptom) } else { certainty }, describe_listeners(cx, pod, port));
    let problem = cx.suspect(
        certainty,
        Cause::PortClosed,
        &format!("Pod {} is ready, but refuses connections on port {port}", pod.name()),
    );
    problem.meta.inputs.extend(references::objects(pod).chain(Reference::workload(pod)));
    problem
        .group_by(&format!("{} {port}", pod.at("/metadata/ownerReferences/0/uid").as_str().unwrap_or(pod.uid())))
        .facts(evidence)
        .fix("Make the program listen on this port on all addresses (0.0.0.0), or use the port that it listens on.")
        .next(text::kubectl("logs", pod.name(), pod.namespace()))
}

/// Checks that a ready pod serves the Service's `ports`.
pub fn check_backend(cx: &mut Investigation<'_>, service: &Value, ports: &[Value], pod: &Value) {
    if service.is_headless() || ports.is_empty() || !cx.may_run_expensive_check(PORT_CHECK) {
        return;
    }
    let tcp = ports.iter().filter(|port| protocol(port) == "TCP").take(MAX_PORTS);
    let results = Vec::from_iter(tcp.filter_map(|port| {
        let target = number(pod, &port["targetPort"])?;
        let is_known = cx.is_scan() && containers(pod).any(|it| probe_port(pod, &it["readinessProbe"]) == Some(target));
        let is_http = port["appProtocol"] == "http" || (port["port"] == 80 && is_unnamed(port.text("/name")));
        let name = if is_http { "http" } else { port.text("/name") };
        Some((port, target, if is_known { None } else { connect(cx, pod, target, name) }))
    }));
    // Charts often list a port for a feature that is turned off.
    let all_refused = results.iter().all(|(.., result)| *result == Some(ConnectResult::Refused));
    for (port, target, result) in results {
        let route = format!("Service {} sends port {} to targetPort {target}", service.name(), port["port"]);
        match result {
            Some(ConnectResult::Refused) => {
                report_refused(cx, pod, target, if all_refused { Certainty::Certain } else { Certainty::Latent })
                    .fact(route);
            }
            Some(ConnectResult::Silent) => {
                let summary = format!("Port {target} accepts connections, but does not answer GET /");
                cx.suspect(Certainty::Symptom, Cause::HTTPError, &summary)
                    .fact(format!("{route} of pod {}", pod.name()))
                    .fix("The program may hang or be overloaded. Restart it, and add an HTTP liveness probe.")
                    .next(text::kubectl("logs", pod.name(), pod.namespace()));
            }
            Some(ConnectResult::Http(code @ (500 | 502..=504))) => {
                cx.suspect(
                    Certainty::Latent,
                    Cause::HTTPError,
                    &format!("GET / on port {target} returns status {code}"),
                )
                .fact(format!("{route} of pod {}", pod.name()))
                .next(text::kubectl("logs", pod.name(), pod.namespace()));
            }
            _ => {}
        }
    }
}

/// Explains a refused probe, or checks the declared ports of a container that has no probe.
pub fn check_program(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let (pod, spec) = (program.pod, program.spec);
    let probe = program.symptom.and_then(|index| match cx.findings[index].cause {
        Cause::ReadinessProbe => Some((index, &spec["readinessProbe"])),
        Cause::LivenessProbe => Some((index, &spec["livenessProbe"])),
        Cause::StartupProbe => Some((index, &spec["startupProbe"])),
        _ => None,
    });
    let tcp = spec.items("/ports").filter(|port| protocol(port) == "TCP");
    let declared = Vec::from_iter(tcp.filter_map(|it| Some((number(pod, &it["containerPort"])?, it.text("/name")))));
    if let Some((index, probe)) = probe.filter(|(_, probe)| !probe.has("/exec")) {
        let port = probe_port(pod, probe);
        let mut evidence = port.map(|port| describe_listeners(cx, pod, port)).unwrap_or_default();
        if !declared.is_empty() && !declared.iter().any(|(declared, _)| Some(*declared) == port) {
            let ports = declared.iter().map(|(port, name)| format!("{port} {name}").trim_end().to_owned());
            evidence.push(format!("The probe's port is not among the container's ports: {}", text::list(ports)));
        }
        cx.findings[index].facts(evidence);
    } else if pod.is_ready() && !cx.is_scan() && !spec.has("/readinessProbe") && !cx.path_has_kind("Service") {
        let is_closed = |(port, name): &(u16, &str)| connect(cx, pod, *port, name) == Some(ConnectResult::Refused);
        if !declared.is_empty() && declared.iter().take(MAX_PORTS).all(is_closed) {
            report_refused(cx, pod, declared[0].0, Certainty::Advice)
                .fact(format!("Container {} declares it", program.name));
        }
    }
}
