//! The `Unused` condition of a PVC (KEP-5541). Its `lastTransitionTime` is when the last pod stopped referencing the PVC.

use std::sync::Arc;

use api::volumes::claim_of;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition, Pod};

use crate::meta::{Meta, time};
use crate::plan::{Op, Plan};
use crate::pods;

const UNUSED: &str = "Unused";
const IN_USE: &str = "PodUsingPVC";
const NOT_IN_USE: &str = "NoPodsUsingPVC";

/// Sets the condition from the pods that name the PVC. A PVC gets it once it is bound, to avoid conflicts with the binder.
pub fn plan(claim: &PersistentVolumeClaim, pods: &[Arc<Pod>], now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(old) = claim.status.as_ref().filter(|_| !claim.deleting()) else { return plan };
    let known = old.conditions.iter().flatten().find(|condition| condition.type_ == UNUSED);
    let (status, reason, message) = match pods.iter().any(|pod| references_pvc(pod, claim)) {
        true => ("False", IN_USE, "A pod is currently referencing this PVC"),
        false => ("True", NOT_IN_USE, "No pods are currently referencing this PVC"),
    };
    if known.map_or(old.phase.as_deref() != Some("Bound"), |known| known.status == status) {
        return plan;
    }
    let mut updated = claim.clone();
    let conditions = updated.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(time(now)),
        last_probe_time: None,
    });
    plan.push(Op::update_status(&updated));
    plan
}

/// Removes the condition while its gate is off. Otherwise a PVC that is used again would stay marked as unused.
pub fn remove_condition(claim: &PersistentVolumeClaim) -> Plan {
    let is_ours = |condition: &PersistentVolumeClaimCondition| {
        condition.type_ == UNUSED && matches!(condition.reason.as_deref(), Some(IN_USE | NOT_IN_USE))
    };
    let mut plan = Plan::default();
    if claim.status.iter().flat_map(|status| status.conditions.iter().flatten()).any(is_ours) {
        let mut updated = claim.clone();
        updated.status.get_or_insert_default().conditions.get_or_insert_default().retain(|it| !is_ours(it));
        plan.push(Op::update_status(&updated));
    }
    plan
}

/// Unscheduled and terminating pods count. Pods that have succeeded or failed do not.
fn references_pvc(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let mut own = pods::volumes(pod).filter(|volume| volume.ephemeral.is_none() || claim.controlled_by(pod.uid()));
    !pods::is_terminal(pod) && own.any(|volume| claim_of(pod, volume).as_deref() == Some(claim.name()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, object, status};

    /// Returns the conditions that are written, as `type=status`.
    fn written(phase: &str, conditions: Value, pod_phases: &[&str]) -> Option<String> {
        let claim = object(json!({"metadata": {"name": "x"}, "status": {"phase": phase, "conditions": conditions}}));
        let spec = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "x"}}]});
        let pod = |phase| Arc::new(object(json!({"spec": spec, "status": {"phase": phase}})));
        let status = status(&plan(&claim, &Vec::from_iter(pod_phases.iter().map(pod)), at(0)))?;
        let updated = |it: &Value| format!("{}={}", it["type"], it["status"]).replace('"', "");
        Some(Vec::from_iter(status["conditions"].as_array()?.iter().map(updated)).join(" "))
    }

    #[test]
    fn without_the_gate_the_condition_is_removed() {
        let written = |conditions| status(&remove_condition(&object(json!({"status": {"conditions": conditions}}))));
        let resizing = json!({"type": "Resizing", "status": "True"});
        let unused = json!({"type": "Unused", "status": "True", "reason": NOT_IN_USE});
        assert_eq!(written(json!([unused, resizing])), Some(json!({"conditions": [resizing]})));
        assert_eq!(written(json!([resizing, {"type": "Unused", "status": "True", "reason": "Other"}])), None);
    }

    #[test]
    fn a_bound_pvc_is_unused_without_an_unfinished_pod() {
        let unused = || json!([{"type": "Unused", "status": "True"}]);
        assert_eq!(written("Pending", json!([]), &[]), None);
        assert_eq!(written("Bound", json!([]), &["Succeeded"]).as_deref(), Some("Unused=True"));
        assert_eq!(written("Bound", unused(), &[]), None);
        assert_eq!(written("Bound", unused(), &["Failed", "Pending"]).as_deref(), Some("Unused=False"));
        assert_eq!(written("Lost", unused(), &["Running"]).as_deref(), Some("Unused=False"));
        let resizing = json!([{"type": "Resizing", "status": "True"}]);
        assert_eq!(written("Bound", resizing, &[]).as_deref(), Some("Resizing=True Unused=True"));
    }
}
