//! PodDisruptionBudgets, and the drains that they block.

use serde_json::{Value, json};

use crate::cluster::object::Object as _;
use crate::cluster::source::{PDB, POD};
use crate::evidence::intentional;
use crate::evidence::investigation::Investigation;
use crate::evidence::pod_set::PodSet;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

pub fn check_budget(cx: &mut Investigation<'_>, budget: &Value) {
    let has_failed = budget.condition("DisruptionAllowed", "False").is_some_and(|it| it["reason"] == "SyncFailed");
    if budget.int("/status/expectedPods") == 0 && budget.int("/status/currentHealthy") == 0 && !has_failed {
        cx.note("covers no pods");
    } else if !has_failed && intentional::is_operator_managed_pdb(cx, budget) {
        cx.note("protects a primary, which its operator moves during a drain");
    } else if budget.int("/status/disruptionsAllowed") == 0 {
        // Such a budget breaks nothing until a node is drained, so a scan reports it only as a suspicion.
        let effect = "allows no evictions, so it blocks drains";
        if cx.is_scan() {
            cx.cap_certainty(Certainty::Latent, |cx| report(cx, budget, effect))
        } else {
            report(cx, budget, effect)
        }
    }
}

/// The eviction API refuses a pod that has several budgets.
pub fn check_overlap(cx: &mut Investigation<'_>, budget: &Value) {
    let (namespace, selector) = (budget.namespace(), budget.selector());
    let (mut budgets, mut overlap) = (Vec::new(), None);
    cx.list(PDB.within(namespace), &mut |it| budgets.push((it.name().to_owned(), it.selector())));
    if budgets.len() < 2 || selector.is_nothing() {
        return;
    }
    cx.list(POD.within(namespace).labels(&selector.to_string()), &mut |pod| {
        let names = Vec::from_iter(budgets.iter().filter(|it| pod.is_selected_by(&it.1)).map(|it| &it.0));
        if names.len() > 1 && pod.is_active() {
            overlap.get_or_insert((pod, text::list(names)));
        }
    });
    if let Some((pod, names)) = overlap {
        let certainty = if cx.is_scan() { Certainty::Latent } else { Certainty::Certain };
        report_overlap(cx, certainty, &pod, &names);
    }
}

fn report_overlap(cx: &mut Investigation<'_>, certainty: Certainty, pod: &Value, budgets: &str) {
    let summary = format!("Pod {} cannot be evicted, because it has several PDBs", pod.name());
    cx.suspect(certainty, Cause::DisruptionBudget, &summary)
        .group_by(&format!("{} {}", pod.namespace(), pod.name()))
        .fact(format!("PodDisruptionBudgets: {budgets}"))
        .fix("Change their selectors so that they do not overlap.")
        .next(text::kubectl("get", "pdb", pod.namespace()));
}

/// A pod that a drain has to evict.
struct PodToEvict {
    /// Only the name, namespace and labels.
    pod: Value,
    is_ready: bool,
    budgets: Vec<String>,
}

pub fn check_drain(cx: &mut Investigation<'_>, node: &Value) {
    let (mut to_evict, mut terminating, now) = (Vec::new(), PodSet::default(), cx.now);
    cx.list(POD.within("").fields(&format!("spec.nodeName={}", node.name())), &mut |pod| {
        let is_ignored = pod.has("/metadata/annotations/kubernetes.io~1config.mirror")
            || pod.items("/metadata/ownerReferences").any(|owner| owner["kind"] == "DaemonSet");
        if pod.is_deleted() {
            terminating.add(pod, now);
        } else if !is_ignored && !pod.is_finished() && pod.phase() != "Pending" {
            let metadata =
                json!({"name": pod.name(), "namespace": pod.namespace(), "labels": pod.at("/metadata/labels")});
            to_evict.push(PodToEvict {
                pod: json!({"metadata": metadata}),
                is_ready: pod.is_ready(),
                budgets: Vec::new(),
            });
        }
    });
    let mut blocking = Vec::new();
    cx.list(PDB.within(""), &mut |budget| {
        let (selector, mut blocked) = (budget.selector(), Vec::new());
        for PodToEvict { pod, is_ready, budgets } in &mut to_evict {
            if pod.namespace() == budget.namespace() && pod.is_selected_by(&selector) {
                blocked.extend((budgets.is_empty() && blocks(&budget, *is_ready)).then(|| pod.name().to_owned()));
                budgets.push(budget.name().to_owned());
            }
        }
        if !blocked.is_empty() {
            blocking.push((budget, text::list(blocked)));
        }
    });
    for (budget, pods) in blocking {
        if intentional::is_operator_managed_pdb(cx, &budget) {
            cx.note_unexplained(&format!("waits for an operator to move the primary role away from {pods}"));
            continue;
        }
        cx.with_object(&budget, |cx| report(cx, &budget, &format!("blocks the drain: {pods} cannot be evicted")));
    }
    for PodToEvict { pod, budgets, .. } in to_evict.iter().filter(|it| it.budgets.len() > 1) {
        report_overlap(cx, Certainty::Certain, pod, &text::list(budgets));
    }
    terminating.diagnose_examples(cx);
}

/// Whether the eviction API refuses a running pod.
fn blocks(budget: &Value, is_ready: bool) -> bool {
    let allows_unready = budget.text("/spec/unhealthyPodEvictionPolicy") == "AlwaysAllow"
        || (1..=budget.int("/status/currentHealthy")).contains(&budget.int("/status/desiredHealthy"));
    budget.int("/status/disruptionsAllowed") == 0 && (is_ready || !allows_unready)
}

fn report(cx: &mut Investigation<'_>, budget: &Value, effect: &str) {
    let [healthy, desired, expected] =
        ["/status/currentHealthy", "/status/desiredHealthy", "/status/expectedPods"].map(|at| budget.int(at));
    let field = if budget.has("/spec/maxUnavailable") { "maxUnavailable" } else { "minAvailable" };
    let value = budget["spec"][field].scalar("");
    let error = budget.condition("DisruptionAllowed", "False").filter(|condition| condition["reason"] == "SyncFailed");
    cx.report(Cause::DisruptionBudget, &format!("PodDisruptionBudget {} {effect}", budget.name()))
        .fact(format!("{healthy} of {expected} pods are healthy, and {field}: {value} requires {desired}"))
        .group_by(budget.uid())
        .facts(error.map(text::condition))
        .fix(match field {
            _ if desired < expected => "Fix the unhealthy pods, or relax the budget.",
            "minAvailable" => "Add a replica on another node, or lower minAvailable.",
            _ => "Raise maxUnavailable.",
        });
    if healthy < expected
        && let Some(pods) = PodSet::of(cx, budget, &mut |pod| !pod.is_finished())
    {
        cx.explain_last_finding(|cx| pods.diagnose_examples(cx));
    }
}
