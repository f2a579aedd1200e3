//! Pod garbage collection: deletes pods on deleted nodes, terminating pods that are unscheduled or on out-of-service
//! nodes, and finished pods above the threshold (evicted ones first, then the oldest).

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;

use crate::meta::{Meta, time};
use crate::metrics::{FORCED_DELETION_ERRORS, FORCED_DELETIONS};
use crate::node_lifecycle::is_ready;
use crate::plan::{Guard, Op, PatchType, Plan, Target};
use crate::pods;

/// How long a node must be missing before its pods are deleted, because the node cache may lag behind the pod cache.
pub const QUARANTINE: Duration = Duration::from_secs(40);
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

pub struct ObservedState<'a> {
    pub pods: &'a [Arc<Pod>],
    pub node: &'a dyn Fn(&str) -> Option<Arc<Node>>,
    /// Whether a node has been missing for [`QUARANTINE`].
    pub is_quarantine_over: &'a dyn Fn(&str) -> bool,
    /// How many finished pods to keep. If it is not positive, all are kept.
    pub terminated_threshold: i32,
}

pub fn plan(observed: &ObservedState, now: jiff::Timestamp) -> Plan {
    let mut plan = Plan::default();
    plan_terminated(observed, now, &mut plan);
    for pod in observed.pods {
        let node = pods::node_name(pod);
        if node.is_empty() {
            if pod.deleting() {
                plan.ops.extend(collect_pod(pod, "unscheduled", None, now));
            }
            continue;
        }
        match (observed.node)(node) {
            None if (observed.is_quarantine_over)(node) => {
                let message = "PodGC: node no longer exists";
                plan.ops.extend(
                    collect_pod(pod, "orphaned", Some(message), now).map(|op| op.guarded(Guard::absent::<Node>(node))),
                );
            }
            Some(node) if pod.deleting() && is_out_of_service(&node) => {
                plan.ops.extend(
                    collect_pod(pod, "out-of-service", None, now).map(|op| op.guarded(Guard::unchanged(&*node))),
                );
            }
            _ => {}
        }
    }
    plan.all_independent()
}

fn plan_terminated(observed: &ObservedState, now: jiff::Timestamp, plan: &mut Plan) {
    let Ok(threshold @ 1..) = usize::try_from(observed.terminated_threshold) else { return };
    let mut finished: Vec<&Arc<Pod>> =
        observed.pods.iter().filter(|pod| pods::is_terminal(pod) && !pod.deleting()).collect();
    let surplus = finished.len().saturating_sub(threshold);
    let is_evicted = |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.reason.as_deref() == Some("Evicted"));
    finished.sort_by_key(|pod| (!is_evicted(pod), pod.created(), pod.name().to_owned()));
    for pod in finished.into_iter().take(surplus) {
        plan.ops.extend(collect_pod(pod, "terminated", None, now));
    }
}

pub fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    !is_ready(node) && taints.any(|taint| taint.key == OUT_OF_SERVICE)
}

fn collect_pod(pod: &Pod, reason: &str, message: Option<&str>, now: jiff::Timestamp) -> impl Iterator<Item = Op> {
    (!pods::is_terminal(pod)).then(|| mark_failed(pod, message, now)).into_iter().chain([force_delete(pod, reason)])
}

fn force_delete(pod: &Pod, reason: &str) -> Op {
    let [attempt, failure] = [&FORCED_DELETIONS, &FORCED_DELETION_ERRORS]
        .map(|metric| metric.of(1).with("namespace", pod.namespace()).with("reason", reason));
    // After a restore, a pod that is cached as finished can be running, so its deletion has a resourceVersion
    // precondition. For other pods, `mark_failed` has it.
    let delete = if pods::is_terminal(pod) { Op::delete_unchanged(pod) } else { Op::delete(pod) };
    delete.grace_period(0).record_attempt(attempt, failure)
}

/// Marks an unfinished pod as failed before its deletion, so that its controller counts a failure.
fn mark_failed(pod: &Pod, message: Option<&str>, now: jiff::Timestamp) -> Op {
    // The resourceVersion precondition protects a pod that has succeeded since it was cached.
    let metadata = json!({"uid": pod.meta().uid, "resourceVersion": pod.meta().resource_version});
    let status = json!({"phase": "Failed", "observedGeneration": pod.metadata.generation});
    let mut patch = json!({"metadata": metadata, "status": status});
    if let Some(message) = message {
        patch["status"]["conditions"] = json!([{
            "type": "DisruptionTarget", "status": "True", "reason": "DeletionByPodGC", "message": message,
            "lastTransitionTime": time(now), "observedGeneration": pod.metadata.generation,
        }]);
    }
    Op::patch_status(Target::of(pod), PatchType::Strategic, patch)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::{at, line, object};

    #[test]
    fn which_pods_are_collected() {
        // A node that is `late` has not been missing for long.
        let node = |name: &str| match name {
            "well" => Some(Arc::default()),
            "out" => {
                Some(Arc::new(object(json!({"spec": {"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]}}))))
            }
            _ => None,
        };
        let check = |on: &str, phase: &str, is_deleted: bool, count: usize, expected: &[&str]| {
            let deleted: Value = is_deleted.then_some("1970-01-01T00:00:00Z").into();
            let pod = |n| {
                json!({"metadata": {"name": format!("p{n}"), "deletionTimestamp": deleted},
                "spec": {"containers": [], "nodeName": on}, "status": {"phase": phase}})
            };
            let pods = Vec::from_iter((0..count).map(|n| Arc::new(object(pod(n)))));
            let observed = ObservedState {
                pods: &pods,
                node: &node,
                is_quarantine_over: &|name| name == "gone",
                terminated_threshold: 1,
            };
            assert_eq!(Vec::from_iter(plan(&observed, at(0)).ops.iter().map(line)), expected, "on {on}");
        };
        let evicted = ["patch pods/p0/status", "delete pods/p0"];
        check("well", "Running", true, 1, &[]);
        check("late", "Running", false, 1, &[]);
        check("gone", "Running", false, 1, &evicted);
        check("out", "Running", false, 1, &[]);
        check("out", "Running", true, 1, &evicted);
        check("", "Pending", false, 1, &[]);
        check("", "Pending", true, 1, &evicted);
        check("well", "Succeeded", false, 1, &[]);
        check("well", "Succeeded", false, 2, &evicted[1..]);
    }

    #[test]
    fn evicted_pods_go_before_others_that_have_finished() {
        let pod = |name: &str, reason: &str| json!({"metadata": {"name": name}, "status": {"phase": "Failed", "reason": reason}});
        let pods: [Arc<Pod>; 2] = [pod("a", ""), pod("b", "Evicted")].map(|pod| Arc::new(object(pod)));
        let observed =
            ObservedState { pods: &pods, node: &|_| None, is_quarantine_over: &|_| false, terminated_threshold: 1 };
        assert_eq!(crate::testing::writes(&plan(&observed, at(0))), ["delete pods/b"]);
    }

    #[test]
    fn a_failure_names_the_generation() {
        let op = mark_failed(&object(json!({"metadata": {"name": "p", "generation": 2}})), None, at(0));
        let crate::plan::Verb::Patch { patch, .. } = &op.verb else { panic!("no patch: {op:?}") };
        assert_eq!(patch["status"]["observedGeneration"], 2);
    }

    #[test]
    fn a_finished_pod_is_deleted_only_as_it_was_seen() {
        let pod = object(json!({"metadata": {"uid": "u", "resourceVersion": "7"}, "status": {"phase": "Failed"}}));
        let verb = force_delete(&pod, "terminated").verb;
        assert!(matches!(verb, crate::plan::Verb::Delete { uid: Some(_), resource_version: Some(_), .. }), "{verb:?}");
    }
}
