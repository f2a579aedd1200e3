//! Resets stale `DisruptionTarget` conditions. A component sets the condition and then deletes the pod. If it fails in
//! between, a Job would treat any later failure of the pod as a disruption (KEP-3329).

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;

use crate::meta::{Meta, delay_end, time};
use crate::plan::{Op, PatchType, Plan, Target};
use crate::pods;

const STALE_AFTER_SECONDS: i64 = 120;

/// Returns when a condition that can become stale was set. The kubelet's cannot, because it terminates pods without
/// deleting them.
pub fn disrupted_since(pod: &Pod) -> Option<Timestamp> {
    let condition = pods::condition(pod, "DisruptionTarget").filter(|condition| condition.status == "True")?;
    let since = condition.last_transition_time.as_ref().map_or(Timestamp::UNIX_EPOCH, |since| since.0);
    let waits = pods::is_active(pod) && condition.reason.as_deref() != Some("TerminationByKubelet");
    waits.then_some(since)
}

pub fn plan(pod: &Pod, now: Timestamp) -> Plan {
    let Some(since) = disrupted_since(pod) else { return Plan::default() };
    Plan::when_due(delay_end(since, STALE_AFTER_SECONDS, now), now, || {
        let condition = json!({
            "type": "DisruptionTarget", "status": "False", "reason": null, "message": null,
            "lastTransitionTime": time(now), "observedGeneration": pod.metadata.generation,
        });
        let read = json!({"uid": pod.meta().uid, "resourceVersion": pod.meta().resource_version});
        let patch = json!({"metadata": read, "status": {"conditions": [condition]}});
        Op::patch_status(Target::of(pod), PatchType::Strategic, patch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn only_a_stale_disruption_condition_is_reset() {
        for (phase, reason, now, writes) in [
            ("Running", "PreemptionByScheduler", 119, 0),
            ("Running", "PreemptionByScheduler", 120, 1),
            ("Running", "TerminationByKubelet", 120, 0),
            ("Failed", "PreemptionByScheduler", 120, 0),
        ] {
            let condition =
                json!({"type": "DisruptionTarget", "status": "True", "reason": reason, "lastTransitionTime": at(0)});
            let pod: Pod =
                object(json!({"metadata": {"name": "p"}, "status": {"phase": phase, "conditions": [condition]}}));
            assert_eq!(plan(&pod, at(now)).ops.len(), writes, "{phase} {reason} {now}");
        }
    }
}
