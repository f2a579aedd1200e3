//! Pods that have no node.

use scheduling::pod::DEFAULT_SCHEDULER_NAME;
use serde_json::Value;

use crate::checks::nodes::{fit, node};
use crate::checks::pods::snapshot;
use crate::checks::storage::volume;
use crate::cluster::object::Object as _;
use crate::cluster::source::NODE;
use crate::evidence::investigation::Investigation;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text::{self, kubectl};

/// A running scheduler is expected to try a pod within this time.
const SCHEDULING_TIMEOUT_SECONDS: i64 = 30;

pub fn check(cx: &mut Investigation<'_>, pod: &Value) {
    if pod.has("/spec/schedulingGates/0") {
        let gates = text::list(pod.items("/spec/schedulingGates").map(|gate| gate.text("/name")));
        cx.report(Cause::SchedulingGated, &format!("The pod is held by scheduling gates: {gates}"))
            .fix("Check the controller that removes these gates, or remove them from spec.schedulingGates.");
        return;
    }
    if cx.finds_cause(|cx| volume::check_pod(cx, pod)) {
        return;
    }
    let scheduler = pod.at("/spec/schedulerName").as_str().unwrap_or(DEFAULT_SCHEDULER_NAME);
    let (age, nominated) = (cx.age(pod, "/metadata/creationTimestamp"), pod.text("/status/nominatedNodeName"));
    if !nominated.is_empty() {
        cx.note_unexplained(&format!("is nominated for node {nominated}, and waits for preempted pods or for volumes"));
    } else if let Some(condition) = pod.condition("PodScheduled", "False") {
        report_unschedulable(cx, pod, scheduler, condition);
    } else if age < SCHEDULING_TIMEOUT_SECONDS {
        cx.note_unexplained(&format!("is waiting for scheduler {scheduler}"));
    } else {
        cx.report(Cause::NoScheduler, &format!("Scheduler {scheduler} has not processed the pod"))
            .fact(format!("The pod is {} old and has no PodScheduled condition", text::duration(age)))
            .group_by(scheduler)
            .fix("Check spec.schedulerName, and that this scheduler is running and keeping up.")
            .next(kubectl("get", "leases", "kube-system"));
    }
}

fn report_unschedulable(cx: &mut Investigation<'_>, pod: &Value, scheduler: &str, condition: &Value) {
    let message = condition.text("/message");
    let message = format!("Scheduler: {}", message.split(" preemption:").next().unwrap_or(message));
    let analysis = if scheduler == DEFAULT_SCHEDULER_NAME {
        snapshot::build(cx, pod).and_then(|(snapshot, info)| fit::analyze(&snapshot, &info))
    } else {
        Err(format!("the rules of scheduler {scheduler} are unknown"))
    };
    let analysis = cx.or_unchecked(&format!("each node for {}", Reference::to(pod)), analysis);
    let volumes = volume::describe_volume_nodes(cx, pod);
    let finding = cx.report(Cause::Unschedulable, "No node can run the pod").fact(message).facts(volumes);
    let required = ["nodeAffinity", "podAffinity", "podAntiAffinity"].into_iter().filter_map(|field| {
        let terms = pod.at("/spec/affinity")[field].get("requiredDuringSchedulingIgnoredDuringExecution")?;
        condition.text("/message").contains("affinity").then(|| format!("Required {field}: {terms}"))
    });
    let spread = pod["spec"].get("topologySpreadConstraints").filter(|_| condition.text("/message").contains("spread"));
    finding.facts(required).facts(spread.map(|constraints| format!("topologySpreadConstraints: {constraints}")));
    finding.fix("Change the pod or the nodes to resolve what the scheduler reports.");
    let Some(analysis) = analysis else {
        // The scheduler's filters did not run, but a pod that can use only one node still leads to it.
        let terms = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
        let pinned = pod.at(terms).at("/0/matchFields/0/values/0").as_str();
        if let Some(name) = pinned.or(pod.at("/spec/nodeSelector/kubernetes.io~1hostname").as_str())
            && matches!(cx.read(NODE, "", name), Ok(Some(_)))
        {
            cx.explain_last_finding(|cx| node::report_if_not_ready(cx, name));
        }
        return;
    };
    finding.facts(analysis.reasons);
    if let Some(closest) = analysis.closest {
        finding.fix(&closest.advice).next(kubectl("describe node", &closest.node, ""));
        finding.meta.inputs.push(Reference::named(NODE, "", &closest.node));
        let index = cx.findings.len() - 1;
        let is_impaired = (closest.is_down && node::report_if_not_ready(cx, &closest.node))
            || (closest.has_pressure && node::report_if_under_pressure(cx, &closest.node));
        cx.findings[index].meta.is_effect = is_impaired && closest.obstacles == 1;
    }
}
