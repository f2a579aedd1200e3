//! StatefulSets and DaemonSets whose settings keep pods from being updated, named or placed.

use serde_json::Value;

use crate::checks::nodes::fit;
use crate::cluster::object::{Object as _, decode};
use crate::cluster::source::{NODE, SERVICE};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

pub fn check_update(cx: &mut Investigation<'_>, workload: &Value) {
    let [wanted, updated] = if workload["kind"] == "DaemonSet" {
        ["/status/currentNumberScheduled", "/status/updatedNumberScheduled"]
    } else {
        ["/status/replicas", "/status/updatedReplicas"]
    }
    .map(|at| workload.int(at));
    let (setting, fix) = match workload.int("/spec/updateStrategy/rollingUpdate/partition") {
        // A partly updated workload is the purpose of both settings.
        _ if updated > 0 || wanted == 0 => return,
        _ if workload.text("/spec/updateStrategy/type") == "OnDelete" => {
            ("OnDelete".to_owned(), "Delete the old pods.")
        }
        0 => return,
        partition => (format!("partition {partition}"), "Lower the partition."),
    };
    let summary = format!("The updateStrategy, {setting}, holds back the new template");
    cx.suspect(Certainty::Latent, Cause::RolloutPaused, &summary)
        .fact(format!("{updated} of {wanted} pods are updated"))
        .fix(fix);
}

pub fn check_service(cx: &mut Investigation<'_>, set: &Value) {
    let (name, template) = (set.text("/spec/serviceName"), set.at("/spec/template"));
    if name.is_empty() {
        return;
    }
    let problem = match cx.get(SERVICE, set.namespace(), name) {
        Lookup::Missing => "does not exist, so the pods have no DNS names",
        Lookup::Found(service) if !service.is_headless() => "is not headless, so the pods may have no DNS names",
        _ => return,
    };
    let meant =
        cx.select(SERVICE.within(set.namespace()), &|it| it.is_headless() && template.is_selected_by(&it.selector()));
    let hint = meant.unwrap_or_default().first().map(|service| format!("Did you mean {}?", service.name()));
    if hint.is_some() || !cx.is_scan() {
        let certainty = if hint.is_some() { Certainty::Latent } else { Certainty::Advice };
        cx.suspect(certainty, Cause::Misconfigured, &format!("The serviceName is Service {name}, which {problem}"))
            .facts(hint)
            .fix("Create a headless Service (clusterIP: None) of that name.");
    }
}

pub fn check_nodes(cx: &mut Investigation<'_>, set: &Value) {
    let (runs_nowhere, template) = (set.at("/status/desiredNumberScheduled") == 0, set.at("/spec/template"));
    if !set.has("/status/observedGeneration") || (!runs_nowhere && cx.is_scan()) {
        return;
    }
    let Ok(pod) = decode(&serde_json::json!({"spec": template["spec"]})).map(|pod| scheduling::PodInfo::new(&pod))
    else {
        return;
    };
    let mut reasons = Vec::new();
    cx.list(NODE.within(""), &mut |node| {
        let Ok(mut node) = decode(&node).map(|node| scheduling::NodeInfo::new(&node)) else { return };
        // The controller adds tolerations for node conditions, and most DaemonSets avoid the control plane.
        let is_usual =
            |key: &str| key.starts_with("node.kubernetes.io/") || (!runs_nowhere && key.starts_with("node-role."));
        node.taints = node.taints.iter().filter(|taint| !is_usual(&taint.key)).cloned().collect();
        let (labels, taints) = fit::label_and_taint_reasons(&pod, &node);
        if runs_nowhere || (labels.is_empty() && !taints.is_empty()) {
            reasons.push(format!("{} ({})", node.name, [labels, taints].concat().join("; ")));
        }
    });
    let (certainty, effect) = match (runs_nowhere, reasons.is_empty()) {
        (true, _) => (Certainty::Latent, "runs no pods: no node matches its nodeSelector, affinity and tolerations"),
        (false, false) => (Certainty::Advice, "does not run on tainted nodes"),
        (false, true) => return,
    };
    cx.suspect(certainty, Cause::NeverRuns, &format!("{} {effect}", Reference::to(set)))
        .facts(
            ["nodeSelector", "affinity"]
                .iter()
                .filter_map(|field| Some(format!("{field}: {}", template["spec"].get(field)?))),
        )
        .facts((!reasons.is_empty()).then(|| format!("Nodes: {}", text::list(&reasons))))
        .fix("Correct the selector, label the nodes, or add a toleration.");
}
