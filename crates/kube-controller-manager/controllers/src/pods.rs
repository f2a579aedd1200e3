//! Pod helpers shared by controllers: phase, readiness, availability, creation from a template, and deletion order.

use std::cmp::Ordering;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, PodTemplateSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use crate::meta::{Meta, Object, controller_reference, delay_end, is_from_wrong_clock};
use crate::plan::{Op, PatchType, Plan, Target, normal, reference, warning};

/// The finalizer that keeps a pod until its Job has counted it.
pub const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Removes the large parts of a pod that no controller reads, before it is cached. A plan may therefore patch a pod,
/// but must never update it. To read another field, keep it both here and in the controller manager's `POD_FIELDS`.
pub fn trim(pod: &mut Pod) {
    let Some(spec) = &mut pod.spec else { return };
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|volume| {
            volume.persistent_volume_claim.is_some()
                || volume.ephemeral.is_some()
                || csi_translation::Plugin::of_inline(volume).is_some()
        });
        // Free the spare capacity: decoding allocates room for at least four volumes, each of which takes kilobytes.
        volumes.shrink_to_fit();
    }
    spec.containers.shrink_to_fit();
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        let Container { name, ports, resources, restart_policy, .. } = std::mem::take(container);
        *container = Container { name, ports, resources, restart_policy, ..Container::default() };
    }
    let statuses = pod.status.iter_mut().flat_map(|of| [&mut of.init_container_statuses, &mut of.container_statuses]);
    for statuses in statuses.flatten() {
        statuses.shrink_to_fit();
        for status in statuses {
            (status.image, status.image_id) = Default::default();
            (status.container_id, status.user, status.volume_mounts) = (None, None, None);
        }
    }
}

pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

pub(crate) fn is_failed(pod: &Pod) -> bool {
    phase(pod) == "Failed"
}

pub(crate) fn is_succeeded(pod: &Pod) -> bool {
    phase(pod) == "Succeeded"
}

pub fn is_terminal(pod: &Pod) -> bool {
    is_failed(pod) || is_succeeded(pod)
}

pub fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !pod.deleting()
}

pub fn is_terminating(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.deleting()
}

pub fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

pub fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|condition| condition.status == "True")
}

pub(crate) fn ready_since(pod: &Pod) -> Option<jiff::Timestamp> {
    condition(pod, "Ready").filter(|ready| ready.status == "True")?.last_transition_time.as_ref().map(|time| time.0)
}

/// When a ready pod becomes (or became) available; `None` while it is not ready.
fn available_at(pod: &Pod, min_ready_seconds: i32, now: jiff::Timestamp) -> Option<jiff::Timestamp> {
    if !is_ready(pod) {
        return None;
    }
    if min_ready_seconds == 0 {
        return Some(jiff::Timestamp::MIN);
    }
    // If the node's clock is ahead, the creation time is the best estimate, because it is from the API server's.
    let since = Some(ready_since(pod)?).filter(|since| !is_from_wrong_clock(*since, now)).unwrap_or(pod.created());
    Some(delay_end(since, i64::from(min_ready_seconds), now))
}

pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: jiff::Timestamp) -> bool {
    available_at(pod, min_ready_seconds, now).is_some_and(|at| at <= now)
}

/// Requeues for when the next ready pod becomes available.
pub(crate) fn await_availability(pods: &[Arc<Pod>], min_ready_seconds: i32, now: jiff::Timestamp, plan: &mut Plan) {
    let times = pods.iter().filter_map(|pod| available_at(pod, min_ready_seconds, now));
    times.filter(|at| *at > now).for_each(|at| plan.requeue_at(at, now));
}

pub fn set_disruption_target(pod: &Pod, reason: &str, message: &str, now: jiff::Timestamp) -> Op {
    let condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message,
        "lastTransitionTime": crate::meta::time(now), "observedGeneration": pod.metadata.generation,
    });
    let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"conditions": [condition]}});
    Op::patch_status(Target::of(pod), PatchType::Strategic, patch)
}

/// Returns the highest restart count of the regular containers, and of the sidecars.
pub fn max_restart_counts(pod: &Pod) -> (i32, i32) {
    let Some(status) = &pod.status else { return (0, 0) };
    let is_sidecar = |name: &str| {
        let mut all = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
        all.any(|container| container.name == name && container.restart_policy.as_deref() == Some("Always"))
    };
    let sidecars = status.init_container_statuses.iter().flatten().filter(|container| is_sidecar(&container.name));
    (
        status.container_statuses.iter().flatten().map(|container| container.restart_count).max().unwrap_or_default(),
        sidecars.map(|container| container.restart_count).max().unwrap_or_default(),
    )
}

/// Builds a pod from a template, with `owner` as its controller.
pub(crate) fn from_template<O: Object>(template: &PodTemplateSpec, owner: &O) -> Pod {
    let meta = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            labels: meta.labels,
            annotations: meta.annotations,
            finalizers: meta.finalizers,
            generate_name: Some(format!("{}-", owner.name())),
            namespace: owner.meta().namespace.clone(),
            owner_references: Some(vec![controller_reference(owner)]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// Returns the write that creates a pod, with upstream's Events for its `owner`.
pub fn create(pod: &Pod, owner: &impl Object) -> Op {
    Op::create(pod)
        .on_success(normal(&reference(owner), "SuccessfulCreate", "Created pod: {name}"))
        .on_failure(warning(&reference(owner), "FailedCreate", "Error creating: {error}"))
}

/// Returns the write that deletes a pod, with upstream's Events for its `owner`.
pub fn delete(pod: &Pod, owner: &impl Object) -> Op {
    Op::delete(pod)
        .on_success(normal(&reference(owner), "SuccessfulDelete", "Deleted pod: {name}"))
        .on_failure(warning(&reference(owner), "FailedDelete", "Error deleting: {error}"))
}

/// Sorts the pods to delete first: unscheduled before scheduled, Pending before Unknown before Running, unready before
/// ready, lower deletion cost, more related pods on the same node, ready for a shorter time (by powers of two), more
/// restarts, and newer before older.
pub(crate) fn deletion_order(a: (&Pod, usize), b: (&Pod, usize), now: jiff::Timestamp) -> Ordering {
    let ((a, rank_a), (b, rank_b)) = (a, b);
    node_name(a)
        .is_empty()
        .cmp(&node_name(b).is_empty())
        .reverse()
        .then_with(|| phase_rank(a).cmp(&phase_rank(b)))
        .then_with(|| is_ready(a).cmp(&is_ready(b)))
        .then_with(|| deletion_cost(a).cmp(&deletion_cost(b)))
        .then_with(|| rank_b.cmp(&rank_a))
        .then_with(|| age_bucket(ready_since(a), now).cmp(&age_bucket(ready_since(b), now)))
        .then_with(|| max_restart_counts(b).cmp(&max_restart_counts(a)))
        .then_with(|| age_bucket(Some(a.created()), now).cmp(&age_bucket(Some(b.created()), now)))
        .then_with(|| a.uid().cmp(b.uid()))
}

pub(crate) fn phase_rank(pod: &Pod) -> u8 {
    match phase(pod) {
        "Unknown" => 1,
        "Running" => 2,
        _ => 0,
    }
}

fn deletion_cost(pod: &Pod) -> i32 {
    pod.annotation(DELETION_COST).and_then(|cost| cost.parse().ok()).unwrap_or_default()
}

/// Returns an age on a logarithmic scale, so that a scale-down does not always delete the newest pod.
fn age_bucket(since: Option<jiff::Timestamp>, now: jiff::Timestamp) -> i64 {
    let Some(since) = since else { return -1 };
    let seconds = now.duration_since(since).as_secs_f64().max(0.0);
    if seconds < 1.0 { 0 } else { seconds.log2() as i64 + 1 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn trimming_keeps_in_tree_volumes_that_need_attaching() {
        let volumes = json!([{"name": "v", "cinder": {"volumeID": "c"}}]);
        let mut pod: Pod = crate::testing::object(json!({"spec": {"containers": [], "volumes": volumes}}));
        trim(&mut pod);
        assert_eq!(json!(pod)["spec"]["volumes"], volumes);
    }

    #[test]
    fn a_trimmed_pod_has_what_plans_read() {
        let read = json!({"name": "a", "ports": [{"containerPort": 1}], "resources": {"limits": {"cpu": "1"}}, "restartPolicy": "Always"});
        let claims =
            [json!({"name": "c", "persistentVolumeClaim": {"claimName": "c"}}), json!({"name": "e", "ephemeral": {}})];
        let expected = json!({"spec": {"containers": [read], "initContainers": [read], "volumes": claims}});
        let mut whole = expected.clone();
        whole["spec"]["initContainers"][0]["env"] = json!([{"name": "A"}]);
        whole["spec"]["volumes"] = json!([{"name": "p", "projected": {}}, claims[0], claims[1]]);
        let [mut whole, expected] = [whole, expected].map(|pod| serde_json::from_value::<Pod>(pod).expect("a pod"));
        trim(&mut whole);
        assert_eq!(whole, expected);
    }

    #[test]
    fn restarts_of_sidecars_break_a_tie() {
        for (policy, expected) in [(Some("Always"), Ordering::Less), (None, Ordering::Equal)] {
            let restarted: Pod = object(json!({
                "metadata": {},
                "spec": {"containers": [], "initContainers": [{"name": "s", "restartPolicy": policy}]},
                "status": {"initContainerStatuses": [
                    {"name": "s", "image": "", "imageID": "", "ready": true, "restartCount": 1},
                ]},
            }));
            assert_eq!(deletion_order((&restarted, 0), (&Pod::default(), 0), at(0)), expected);
        }
    }
}
