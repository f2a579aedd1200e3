//! Faults of the pod network that show only when the pods of a scan are compared.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::cluster::object::{Object as _, statuses};
use crate::cluster::source::{NETWORK_POLICY, NODE, POD, SERVICE};
use crate::cluster::table::ObjectTable;
use crate::evidence::events::Events;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

const MAX_ADDRESSES: usize = 10;
const MAX_PODS_PER_ADDRESS: usize = 4;
const MAX_UNHEALTHY: usize = 2000;
/// A single unreachable workload can be at fault itself, so the network is suspected only from this many.
const MIN_WORKLOADS: usize = 2;
/// Errors of a connection whose packets were dropped or rejected on the way. A closed port is "refused" instead.
const BLOCKED_ERRORS: [&str; 4] = ["no route to host", "i/o timeout", "is unreachable", "operation not permitted"];
const FIX: &str = "Check the host firewall (such as ufw or firewalld), the routes and the CNI plugin on the node.";

/// Visits the pods that have a node and are not healthy, with their events. The status of a pod on a node that is not
/// Ready is stale, so those are left out.
pub fn visit_unhealthy(
    cx: &mut Investigation<'_>,
    pods: &ObjectTable,
    visit: &mut dyn FnMut(&mut Investigation<'_>, &Value, &Events),
) {
    let all = pods.rows.iter().filter(|row| row.is_unhealthy).map(|row| row.parse(POD));
    for pod in all.filter(|pod| pod.has("/spec/nodeName") && !pod.is_deleted()).take(MAX_UNHEALTHY) {
        if is_ready(cx, pod.text("/spec/nodeName")) {
            let events = Events::notable_of(cx, &pod);
            visit(cx, &pod, &events);
        }
    }
}

fn is_ready(cx: &mut Investigation<'_>, node: &str) -> bool {
    cx.get(NODE, "", node).found().is_some_and(|node| node.is_ready())
}

fn workload(pod: &Value) -> Reference {
    if pod.has("/metadata/ownerReferences/0/uid") { Reference::workload_or_pod(pod) } else { Reference::to(pod) }
}

pub fn check_duplicate_ips(cx: &mut Investigation<'_>, pods: &ObjectTable) {
    let mut examined = 0;
    for (address, candidates) in &pods.shared_addresses {
        let candidates =
            Vec::from_iter(candidates.iter().filter(|[.., node]| is_ready(cx, node)).take(MAX_PODS_PER_ADDRESS));
        if candidates.len() < 2 {
            continue;
        }
        examined += 1;
        if examined > MAX_ADDRESSES {
            return cx.not_examined("all pods that share an IP", &format!("the limit is {MAX_ADDRESSES} addresses"));
        }
        // After a reboot, a pod's status has its old address until it gets a new sandbox.
        let uses_address = |pod: &Value| {
            pod.items("/status/podIPs").any(|it| it["ip"] == *address)
                && statuses(pod).any(|it| it.has("/state/running"))
        };
        let found = candidates.iter().filter_map(|[namespace, name, _]| cx.get(POD, namespace, name).found());
        let mut users = Vec::from_iter(found.filter(uses_address));
        users.sort_by_key(|pod| pod.created());
        let [_, .., newest] = &users[..] else { continue };
        let names = text::list(users.iter().map(|pod| format!("{}/{}", pod.namespace(), pod.name())));
        let nodes = text::list(BTreeSet::from_iter(users.iter().map(|pod| pod.text("/spec/nodeName"))));
        cx.with_object(newest, |cx| {
            cx.report(Cause::DuplicatePodIP, &format!("Running pods {names} have the same IP address {address}"))
                .group_by("cluster")
                .fact(format!("They run on {nodes}"))
                .fix("Check whether the CNI plugin lost its address records, or node CIDRs overlap. Then delete the newer pod.")
                .next(text::kubectl("get -A -o wide", "pods", ""))
                .affects
                .extend(users.iter().map(workload));
        });
    }
}

/// Reports nodes whose kubelet cannot connect to the pods of several workloads, in place of those pods' probe failures.
pub fn check_probes(cx: &mut Investigation<'_>, pods: &ObjectTable) {
    let mut nodes = BTreeMap::<String, Vec<_>>::new();
    visit_unhealthy(cx, pods, &mut |cx, pod, events| {
        let Some(event) = events.latest(|it| it.reason == "Unhealthy") else { return };
        let is_failing = |status: &Value| {
            status["name"] == event.container
                && !status.flag("/ready")
                && event.age <= cx.age(status, "/state/running/startedAt")
        };
        let dials =
            |it: &Value| event.message.replace(['[', ']'], "").contains(&format!("dial tcp {}:", it.text("/ip")));
        let is_blocked =
            BLOCKED_ERRORS.iter().any(|part| event.message.contains(part)) && pod.items("/status/podIPs").any(dials);
        if is_blocked && statuses(pod).any(is_failing) && !pod.flag("/spec/hostNetwork") {
            let evidence = format!("Pod {}/{}: {}", pod.namespace(), pod.name(), event.describe());
            nodes.entry(pod.scalar("/spec/nodeName")).or_default().push((workload(pod), Reference::to(pod), evidence));
        }
    });
    for (name, blocked) in nodes {
        let workloads = BTreeMap::from_iter(blocked.iter().map(|(workload, _, evidence)| (workload, evidence)));
        let Some(node) = cx.get(NODE, "", &name).found().filter(|_| workloads.len() >= MIN_WORKLOADS) else { continue };
        cx.findings.retain(|problem| {
            !matches!(problem.cause, Cause::ReadinessProbe | Cause::LivenessProbe | Cause::StartupProbe)
                || blocked.iter().all(|(_, pod, _)| *pod != problem.object)
        });
        let summary = format!("Node {name} cannot connect to the pods of {}", text::count(workloads.len(), "workload"));
        cx.with_object(&node, |cx| {
            cx.report(Cause::PodNetwork, &summary)
                .facts(workloads.values().take(MIN_WORKLOADS).map(|line| line.to_string()))
                .fix(FIX)
                .affects
                .extend(workloads.keys().copied().cloned());
        });
    }
}

/// Suspects the network if several failing workloads log that they cannot reach the API or DNS Service. It is not
/// certain, because a crashed container's log may be from before a repair.
pub fn check_logs(cx: &mut Investigation<'_>) {
    let services = [("default", "kubernetes"), (netpolicy::dns::NAMESPACE, "kube-dns")];
    let services = services.map(|(namespace, name)| cx.read(SERVICE, namespace, name).ok().flatten());
    let addresses = Vec::from_iter(services.iter().flatten().filter_map(|it| it["spec"]["clusterIP"].as_str()));
    let is_blocked = |line: &&String| {
        let names = |ip: &&str| {
            [" ", ">", "/", "["]
                .iter()
                .any(|start| [":", "]:"].iter().any(|end| line.contains(&format!("{start}{ip}{end}"))))
        };
        BLOCKED_ERRORS.iter().any(|part| line.contains(part)) && addresses.iter().any(names)
    };
    let mut blocked = Vec::new();
    for index in 0..cx.findings.len() {
        let problem = &cx.findings[index];
        let line = problem.meta.errors.iter().find(is_blocked).filter(|_| problem.object.kind == "Pod");
        let Some((line, reference)) = line.map(|line| (line.clone(), problem.object.clone())) else { continue };
        let Some(pod) = cx.get(POD, &reference.namespace, &reference.name).found() else { continue };
        let mut is_isolated = false;
        cx.list(NETWORK_POLICY.within(pod.namespace()), &mut |it| {
            is_isolated |= it.items("/spec/policyTypes").any(|it| it == "Egress")
        });
        blocked.extend((!is_isolated && !pod.flag("/spec/hostNetwork")).then_some((index, pod, line)));
    }
    let workloads = BTreeSet::from_iter(blocked.iter().map(|(_, pod, _)| workload(pod)));
    let Some((_, pod, line)) = blocked.first().filter(|_| workloads.len() >= MIN_WORKLOADS) else { return };
    let Some(node) = cx.get(NODE, "", pod.text("/spec/nodeName")).found() else { return };
    for (index, ..) in &blocked {
        cx.findings[*index].fix = format!("{FIX} Otherwise: {}", cx.findings[*index].fix);
    }
    let summary = format!("The pods of {} workloads cannot reach the API or DNS Service", workloads.len());
    let nodes = text::list(BTreeSet::from_iter(blocked.iter().map(|(_, pod, _)| pod.text("/spec/nodeName"))));
    cx.with_object(&node, |cx| {
        cx.suspect(Certainty::Symptom, Cause::PodNetwork, &summary)
            .fact(format!("Pod {}/{} logged: {line}", pod.namespace(), pod.name()))
            .fact(format!("The pods that were examined run on {nodes}"))
            .fix(FIX)
            .affects
            .extend(workloads.iter().cloned());
    });
}
