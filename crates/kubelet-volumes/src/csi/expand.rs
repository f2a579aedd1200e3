//! The node's part in growing a volume: its file system, once the driver's controller has grown what is below.
//! https://kubernetes-csi.github.io/docs/volume-expansion.html

use client::recorder::Type;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, Patch, PatchParams};
use kubelet_common::events::Events;
use kubelet_devices::plugins::wire::csi::{CapacityRange, NodeExpandVolumeRequest};
use kubelet_devices::plugins::{CsiDriver, NodeCapability, call};
use podsync::{pod as spec, quantity};
use serde_json::{Value, json};

use super::{ASK, Result, Source, VolumeState, is_final_error, source, text};

/// What the controller says of a claim that waits for its node.
const PENDING: &str = "FileSystemResizePending";
const FAILED: &str = "NodeResizeError";

fn state(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.allocated_resource_statuses.as_ref()?.get("storage").map(String::as_str)
}

/// Whether the user has lowered the request below the size that is being tried, to recover from a failure.
fn is_lowered(claim: &PersistentVolumeClaim) -> bool {
    let request = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let tried = claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref()?.get("storage"));
    request.zip(tried).is_some_and(|(request, tried)| quantity::value(request) < quantity::value(tried))
}

/// The size that the volume has, and its file system is to get.
pub(crate) fn due<'v>(claim: &PersistentVolumeClaim, volume: &'v PersistentVolume) -> Option<&'v Quantity> {
    let (status, size) = (claim.status.as_ref()?, volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?);
    let is_ours = match state(claim) {
        Some(state) => matches!(state, "NodeResizePending" | "NodeResizeInProgress"),
        None => status.conditions.iter().flatten().any(|condition| condition.type_ == PENDING),
    };
    (is_ours && quantity::value(size) > quantity::value(status.capacity.as_ref()?.get("storage")?)).then_some(size)
}

pub(super) fn is_due(source: &Source) -> bool {
    source.claim.as_deref().is_some_and(|(claim, volume)| due(claim, volume).is_some())
}

/// A pod can use a volume that has not grown yet: a failure is told, and holds nothing up.
pub(super) async fn if_due(
    api: Option<&kube::Client>,
    events: &Events,
    pod: &Pod,
    source: &Source,
    driver: &CsiDriver,
    held: &VolumeState,
) {
    let can = !source.read_only && driver.abilities.contains(&NodeCapability::ExpandVolume);
    let Some((claim, volume)) = source.claim.as_deref().filter(|_| can) else { return };
    let Some(size) = due(claim, volume) else { return };
    let grow = async {
        let asked = NodeExpandVolumeRequest {
            volume_id: held.handle.clone(),
            volume_path: text(Some(&held.target)),
            capacity_range: Some(CapacityRange { required_bytes: quantity::value(size) }),
            staging_target_path: text(held.staging.as_ref()),
            volume_capability: Some(source.capability(pod, driver, held)),
            secrets: source::secret(api, source.expand_secret.as_ref()).await?,
        };
        call(ASK, driver.client.clone().node_expand_volume(asked)).await.map(drop)
    };
    run(api, events, pod, claim, size, Box::pin(grow)).await;
}

/// Runs `grow`, and reports its progress in the PVC's status and its outcome in an event.
pub(crate) async fn run(
    api: Option<&kube::Client>,
    events: &Events,
    pod: &Pod,
    claim: &PersistentVolumeClaim,
    size: &Quantity,
    grow: BoxFuture<'_, Result<()>>,
) {
    let name = api::volumes::volume_name(claim);
    let grown = async {
        let in_progress = json!({"allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}});
        let claim = &match state(claim) {
            Some("NodeResizePending") => note(api, spec::namespace(pod), claim, in_progress).await?,
            _ => Box::new(claim.clone()),
        };
        let answer = grow.await;
        let status = answer.as_ref().map_or_else(|why| failure(claim, why, Timestamp::now()), |_| success(claim, size));
        let noted = note(api, spec::namespace(pod), claim, status).await;
        answer.and(noted.map(drop))
    };
    let (kind, reason, how) = match grown.await {
        Ok(()) => (Type::Normal, "FileSystemResizeSuccessful", format!("succeeded for volume {name:?}")),
        Err(why) => (Type::Warning, "FileSystemResizeFailed", format!("failed for volume {name:?} : {why}")),
    };
    events.pod(pod, kind, reason, &format!("MountVolume.NodeExpandVolume {how}"));
}

fn success(claim: &PersistentVolumeClaim, size: &Quantity) -> Value {
    let conditions = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let left: Vec<_> = conditions.filter(|condition| !condition.type_.contains("Resiz")).collect();
    json!({"capacity": {"storage": size}, "conditions": left, "allocatedResourceStatuses": {"storage": null}})
}

/// A size that the driver will never take goes back to its controller, which only then heeds a smaller request.
fn failure(claim: &PersistentVolumeClaim, why: &str, now: Timestamp) -> Value {
    let all = || claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let since = all().find(|it| it.type_ == FAILED).and_then(|it| it.last_transition_time.clone()).unwrap_or(Time(now));
    let mut conditions = Vec::from_iter(all().filter(|it| it.type_ != FAILED).map(|it| json!(it)));
    let message = format!("failed to expand pvc with {why}");
    conditions.push(json!({"type": FAILED, "status": "True", "lastTransitionTime": since, "message": message}));
    let mut status = json!({"conditions": conditions});
    let code = why.strip_prefix("rpc error: code = ").and_then(|rest| rest.split(' ').next());
    // An older controller knows no such states, and would never take this one away.
    let has_states = claim.status.as_ref().is_some_and(|status| status.allocated_resource_statuses.is_some());
    let is_given_up = is_lowered(claim) && is_final_error(why);
    if has_states && (is_given_up || matches!(code, Some("InvalidArgument" | "OutOfRange" | "NotFound"))) {
        status["allocatedResourceStatuses"] = json!({"storage": "NodeResizeInfeasible"});
    }
    status
}

async fn note(
    api: Option<&kube::Client>,
    namespace: &str,
    claim: &PersistentVolumeClaim,
    status: Value,
) -> Result<Box<PersistentVolumeClaim>> {
    let Some(client) = api.cloned() else { return Ok(Box::new(claim.clone())) };
    let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status});
    let claims = Api::<PersistentVolumeClaim>::namespaced(client, namespace);
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    claims
        .patch_status(name, &PatchParams::default(), &Patch::Merge(patch))
        .await
        .map(Box::new)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_grows_after_its_volume() {
        let volume = serde_json::from_value(json!({"spec": {"capacity": {"storage": "2Gi"}}})).expect("a volume");
        let is_due = |has: &str, mut status: Value| {
            status["capacity"] = json!({"storage": has});
            due(&serde_json::from_value(json!({"status": status})).expect("a claim"), &volume).is_some()
        };
        let state = |state: &str| json!({"allocatedResourceStatuses": {"storage": state}});
        assert!(is_due("1Gi", state("NodeResizePending")));
        assert!(is_due("1Gi", json!({"conditions": [{"type": PENDING, "status": "True"}]})));
        assert!(!is_due("1Gi", state("ControllerResizeInProgress")) && !is_due("1Gi", json!({})));
        assert!(!is_due("2048Mi", state("NodeResizePending")));
    }

    #[test]
    fn a_claim_tells_why_it_does_not_grow() {
        let claim = json!({"status": {"allocatedResourceStatuses": {"storage": "NodeResizePending"}}});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        for (code, state) in [("Internal", None), ("OutOfRange", Some("NodeResizeInfeasible"))] {
            let status = failure(&claim, &format!("rpc error: code = {code} desc = no"), Timestamp::UNIX_EPOCH);
            assert_eq!(status["conditions"][0]["type"], FAILED);
            assert_eq!(status["allocatedResourceStatuses"]["storage"].as_str(), state);
        }
    }

    #[test]
    fn a_lowered_request_ends_the_retries_of_a_final_error() {
        let status = json!({"allocatedResources": {"storage": "9Gi"}, "allocatedResourceStatuses": {}});
        let claim = json!({"spec": {"resources": {"requests": {"storage": "5Gi"}}}, "status": status});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        for (code, state) in [("Aborted", None), ("PermissionDenied", Some("NodeResizeInfeasible"))] {
            let status = failure(&claim, &format!("rpc error: code = {code} desc = no"), Timestamp::UNIX_EPOCH);
            assert_eq!(status["allocatedResourceStatuses"]["storage"].as_str(), state);
        }
    }
}
