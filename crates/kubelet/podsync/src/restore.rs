//! Detects sandboxes that the API has no record of, as after a store restore.
//!
//! A CNI plugin that keeps its allocations in the API writes them before the kubelet reports the sandbox. So a store
//! that has the report also has the allocation, and one that has lost the report was restored from an older backup.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};

use crate::pod::{self, RestartPolicy};
use crate::reason::Reason;
use crate::runtime::{Container, PodRuntime, Sandbox};

/// The reason of the event, and of the failure of a pod that cannot restart.
pub const ADDRESS_LOST: &str = "PodIPLost";
/// Caps the grace period of a pod with a lost address, because no other sandbox is created meanwhile.
pub const MAX_GRACE_SECONDS: i64 = 30;

/// Calico writes the sandbox's ID here during CNI ADD, after it has allocated the address.
const CALICO_SANDBOX_ANNOTATION: &str = "cni.projectcalico.org/containerID";
/// A younger sandbox needs no Calico annotation. Otherwise a plugin that writes none would have all its sandboxes
/// replaced before they are reported.
const CALICO_ANNOTATION_GRACE: SignedDuration = SignedDuration::from_secs(60);

/// Returns the reason and message that users see when a sandbox is replaced for this cause.
pub fn address_lost() -> Reason {
    Reason::new(ADDRESS_LOST, "The API has no record of the pod's sandbox, as after a restore; its IP may be reused.")
}

/// Whether `status` describes `sandbox`. An earlier sandbox may have had the same address, so the times count too.
pub fn describes_sandbox(status: &PodStatus, sandbox: &Sandbox) -> bool {
    let is_ready =
        |it: &&k8s_openapi::api::core::v1::PodCondition| it.type_ == "PodReadyToStartContainers" && it.status == "True";
    let Some(ready) = status.conditions.iter().flatten().find(is_ready) else { return false };
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let starts = containers.flat_map(|it| it.state.iter().chain(&it.last_state)).filter_map(|state| {
        let running = state.running.as_ref().and_then(|it| it.started_at.as_ref());
        running.or_else(|| state.terminated.as_ref()?.started_at.as_ref())
    });
    // Times are compared in whole seconds, because the API server stores no fractions.
    status.pod_ip.as_ref().is_some_and(|ip| sandbox.ips.contains(ip))
        && starts.chain(&ready.last_transition_time).any(|time| time.0.as_second() >= sandbox.created_at.as_second())
}

/// Whether the API has lost a sandbox that it once confirmed. `stored` must have been read after the confirmation.
pub fn api_lost_sandbox(stored: &Pod, sandbox: &Sandbox) -> bool {
    calico_sandbox(stored) != Some(&sandbox.id)
        && !stored.status.as_ref().is_some_and(|it| describes_sandbox(it, sandbox))
}

/// Whether the API has lost a sandbox of Calico's, which needs no confirmation. `stored` must have been read after the
/// sandbox became ready.
pub fn has_lost_calico_record(stored: &Pod, sandbox: &Sandbox, now: Timestamp) -> bool {
    api_lost_sandbox(stored, sandbox)
        && (calico_sandbox(stored).is_some() || now.duration_since(sandbox.created_at) > CALICO_ANNOTATION_GRACE)
}

fn calico_sandbox(pod: &Pod) -> Option<&String> {
    pod.metadata.annotations.as_ref()?.get(CALICO_SANDBOX_ANNOTATION)
}

/// Whether replacing the sandbox ends the pod before its work is done. Such a pod must fail even if it exits with 0.
pub fn cannot_restart(pod: &Pod, runtime: &PodRuntime) -> bool {
    let is_interrupted = |spec: &k8s_openapi::api::core::v1::Container| {
        crate::restart::policy(pod, spec) == RestartPolicy::Never
            && runtime.latest(&spec.name).is_some_and(Container::may_run)
    };
    pod::containers(pod).iter().any(is_interrupted)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, exited, pod_of, running, sandbox};

    /// A pod whose sandbox was reported at second `ready`, and whose container started at second `started`.
    fn stored(ip: &str, ready: i64, started: i64, annotations: Value) -> Pod {
        let status = json!({
            "podIP": ip,
            "conditions": [{"type": "PodReadyToStartContainers", "status": "True", "lastTransitionTime": at(ready)}],
            "containerStatuses": [{"name": "a", "state": {"running": {"startedAt": at(started)}}}],
        });
        serde_json::from_value(json!({"metadata": {"annotations": annotations}, "status": status})).expect("a pod")
    }

    #[test]
    fn a_report_needs_the_address_and_a_later_time() {
        let created_at = at(0) + SignedDuration::from_millis(500);
        let is_lost = |pod: Pod| api_lost_sandbox(&pod, &Sandbox { created_at, ..sandbox("sb", true) });
        assert!(!is_lost(stored("10.0.0.2", 0, -9, json!({}))));
        assert!(!is_lost(stored("10.0.0.2", -9, 3, json!({}))), "a kubelet restart can keep the condition's time");
        assert!(is_lost(stored("10.0.0.2", -9, -8, json!({}))), "an earlier sandbox had the same address");
        assert!(is_lost(stored("10.0.0.3", 1, 2, json!({}))));
        assert!(is_lost(Pod::default()));
        assert!(
            !is_lost(stored("10.0.0.3", -9, -8, json!({CALICO_SANDBOX_ANNOTATION: "sb"}))),
            "backed up before the report"
        );
    }

    #[test]
    fn calico_needs_no_report() {
        let is_lost = |pod: Pod, now| has_lost_calico_record(&pod, &sandbox("sb", true), at(now));
        assert!(is_lost(stored("10.0.0.2", -9, -8, json!({CALICO_SANDBOX_ANNOTATION: "old"})), 1));
        assert!(!is_lost(stored("10.0.0.3", -9, -8, json!({CALICO_SANDBOX_ANNOTATION: "sb"})), 100));
        assert!(!is_lost(stored("10.0.0.2", 1, 2, json!({CALICO_SANDBOX_ANNOTATION: "applied from a manifest"})), 100));
        assert_eq!([1, 100].map(|now| is_lost(Pod::default(), now)), [false, true]);
    }

    #[test]
    fn only_unfinished_work_without_restarts_fails() {
        let check = |policy: &str, containers| {
            let pod = pod_of(json!({"restartPolicy": policy, "containers": [{"name": "a"}]}));
            cannot_restart(&pod, &PodRuntime { sandboxes: vec![sandbox("sb", true)], containers })
        };
        assert!(check("Never", vec![running("a", 0)]));
        assert!(!check("Never", vec![]) && !check("Never", vec![exited("a", 0, 0, 9)]));
        assert!(!check("OnFailure", vec![running("a", 0)]));
    }
}
