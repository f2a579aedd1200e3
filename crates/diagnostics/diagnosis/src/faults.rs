//! Finds faults of the cluster itself, as opposed to workloads, for `kubeadm doctor`. It reads no logs or history.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use crate::checks::custom::conditions;
use crate::checks::network::service;
use crate::checks::nodes::{node, node_setup, pod_network};
use crate::checks::storage::{volume, volume_node};
use crate::cluster::inventory::ScanInventory;
use crate::cluster::object::{Object as _, statuses};
use crate::cluster::source::{self, Kind, NOTABLE_EVENTS, POD, SERVICE, Source};
use crate::custom_resources::catalog::Catalog;
use crate::evidence::events::Events;
use crate::evidence::investigation::{Check, Investigation, Lookup};
use crate::evidence::silence;
use crate::findings::overview;
use crate::findings::problem::Problem;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text::{self, escape};

/// Setup failures are reported after this time, because a CNI plugin fails briefly while it starts.
const SETUP_GRACE_SECONDS: i64 = 20;

const CHECKS: [(Kind<'static>, Check); 5] = [
    (source::NODE, node::check_conditions),
    (source::VALIDATING_WEBHOOKS, check_webhooks),
    (source::MUTATING_WEBHOOKS, check_webhooks),
    (source::API_SERVICE, check_api_service),
    (source::PV, check_volume),
];

/// A current fault of the cluster. Each text is one line that is safe to print to a terminal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFault {
    /// The name of the [`Cause`], which also silences it in the annotation `coxswain.io/why-silence`.
    pub check: String,
    /// For example, `node/a` or `pod/b in default`.
    pub object: String,
    /// The summary of the finding, followed by its first evidence.
    pub summary: String,
    /// Advice, with the same cautions about harmful steps as in a scan.
    pub fix: Option<String>,
}

/// Finds the faults of nodes, the pod network, volumes, webhooks and APIServices. There is one for each cause, worst
/// first, and none that is silenced. Fails if pods cannot be listed, or if another read fails and no fault was found.
pub fn cluster_faults(source: &dyn Source, now: Timestamp) -> Result<Vec<ClusterFault>, String> {
    let mut lists = Vec::from_iter(CHECKS.iter().map(|(kind, _)| kind.within("")));
    lists.extend([POD, SERVICE, source::ENDPOINT_SLICE].map(|kind| kind.within("")));
    lists.push(source::EVENT.within("").fields(NOTABLE_EVENTS));
    source.prefetch(&lists);
    let inventory = ScanInventory::new(source, "", now).map_err(|reason| format!("failed to list pods: {reason}"))?;
    let mut cx = Investigation::new(&inventory, now, |_, _| {});
    cx.inventory = Some(&inventory);
    // Custom kinds are needed only to read the silence annotation on the owner of a faulty object.
    cx.catalog = Catalog::new(source, true, BTreeSet::new());
    for (kind, check) in CHECKS {
        let Some(table) = cx.or_unchecked(kind.plural, inventory.table(kind, "")) else { continue };
        for object in table.rows.iter().map(|row| row.parse(kind)) {
            examine(&mut cx, &object, |cx| check(cx, &object));
        }
    }
    let pods = inventory.table(POD, "")?;
    pod_network::visit_unhealthy(&mut cx, &pods, &mut |cx, pod, events| {
        examine(cx, pod, |cx| check_setup(cx, pod, events))
    });
    pod_network::check_duplicate_ips(&mut cx, &pods);
    pod_network::check_probes(&mut cx, &pods);
    silence::mark_silenced(&mut cx);
    let mut diagnosis = cx.finish(None, "the cluster");
    if let Some(failed) = diagnosis.unchecked.first().filter(|_| diagnosis.findings.is_empty()) {
        return Err(format!("failed to read {}: {}", failed.what, failed.reason));
    }
    diagnosis.findings.sort_by_key(|it| (it.object.kind != "Node", overview::sort_key(it)));
    Ok(diagnosis.findings.iter().map(describe).collect())
}

fn examine(cx: &mut Investigation<'_>, object: &Value, check: impl FnOnce(&mut Investigation<'_>)) {
    let first = cx.findings.len();
    cx.with_object(object, check);
    cx.findings[first..].iter_mut().for_each(|problem| problem.affects.push(Reference::to(object)));
}

fn describe(problem: &Problem) -> ClusterFault {
    let mut summary = problem.summary.clone();
    summary.extend(problem.evidence.first().map(|line| format!(". {}", line.trim_end_matches('.'))));
    if problem.affects.len() > 1 {
        summary += &format!(". Affects {}", text::list(problem.affects.iter().map(Reference::with_namespace)));
    }
    ClusterFault {
        check: format!("{:?}", problem.cause),
        object: escape(&problem.object.with_namespace()),
        summary: escape(&summary),
        fix: (!problem.fix.is_empty()).then(|| escape(&problem.fix)),
    }
}

fn check_setup(cx: &mut Investigation<'_>, pod: &Value, events: &Events) {
    let waited = match pod.condition("PodReadyToStartContainers", "False") {
        Some(condition) => cx.age(condition, "/lastTransitionTime"),
        None if pod.has("/status/podIPs/0") => return,
        None => cx.age(pod, "/status/startTime"),
    };
    let failure = events.latest(|it| it.is_warning && matches!(&*it.reason, "FailedCreatePodSandBox" | "FailedMount"));
    if let Some(event) =
        failure.filter(|_| waited >= SETUP_GRACE_SECONDS && !statuses(pod).any(|it| it.has("/state/running")))
    {
        node_setup::report(cx, pod, event);
    }
}

fn check_volume(cx: &mut Investigation<'_>, object: &Value) {
    let (claim, first) = (object.at("/spec/claimRef"), cx.findings.len());
    if object.phase() != "Bound" || !cx.finds_cause(|cx| volume_node::check(cx, object)) || !object.has("/spec/csi") {
        return;
    }
    // A CSI volume may be in a zone that has nodes only while pods need them.
    let pods = volume::pods_using_claim(cx, &serde_json::json!({"metadata": claim})).unwrap_or_default();
    if pods.iter().all(|pod| pod.is_finished()) {
        cx.findings.truncate(first);
    }
}

fn check_webhooks(cx: &mut Investigation<'_>, configuration: &Value) {
    let fails_closed =
        |it: &&Value| it["failurePolicy"] != "Ignore" && it.has("/rules/0") && it.has("/clientConfig/service");
    for webhook in configuration.items("/webhooks").filter(fails_closed) {
        let [namespace, name] = ["/namespace", "/name"].map(|at| webhook.at("/clientConfig/service").text(at));
        let mut endpoints = 0;
        let state = match cx.get(SERVICE, namespace, name) {
            Lookup::Missing => "does not exist",
            Lookup::Found(found) if !found.has("/spec/externalName") => {
                if service::ready_endpoints(cx, &found, &mut |_, _| endpoints += 1).is_none() || endpoints > 0 {
                    continue;
                }
                "has no ready endpoints"
            }
            _ => continue,
        };
        cx.report(Cause::Webhook, &format!("Webhook {} rejects the requests that it matches", webhook.text("/name")))
            .group_by(&format!("{namespace} {name}"))
            .fact(format!("Its Service {namespace}/{name} {state}"))
            .fix("Restore the webhook's server. If it was uninstalled, delete its configuration.");
    }
}

fn check_api_service(cx: &mut Investigation<'_>, api: &Value) {
    if let Some(condition) = api.condition("Available", "False") {
        cx.report(Cause::Condition, &format!("APIService {} is not available", api.name()))
            .group_by(&format!("{} {}", api.text("/spec/service/namespace"), api.text("/spec/service/name")))
            .fact(text::condition(condition))
            .fix(conditions::API_SERVICE_FIX);
    }
}
