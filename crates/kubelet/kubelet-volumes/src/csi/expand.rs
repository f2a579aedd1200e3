//! Node expansion of volumes: grows the file system after the driver's controller has grown the underlying storage.
//! <https://kubernetes-csi.github.io/docs/volume-expansion.html>

use std::path::Path;

use client::recorder::Type;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, Patch, PatchParams};
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::events::Events;
use kubelet_devices::plugins::wire::csi::{CapacityRange, NodeExpandVolumeRequest};
use kubelet_devices::plugins::{CsiDriver, NodeCapability, call};
use podsync::{pod as spec, quantity};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{CALL_TIMEOUT, CsiDeps, CsiSource, Result, VolumeState, is_final_error, path_text, source};

/// The condition of a PVC that waits for node expansion.
const RESIZE_PENDING: &str = "FileSystemResizePending";
const RESIZE_ERROR: &str = "NodeResizeError";
/// The resizer sets this PVC annotation if the driver has no work to do on nodes.
const EXPANSION_NOT_REQUIRED: &str = "volume.kubernetes.io/node-expansion-not-required";

/// The size of a `ReadWriteMany` volume on this node. The PVC's status only shows that one node has expanded it.
#[derive(Deserialize, Serialize)]
struct SizeOnNode(i64);

impl Checkpoint for SizeOnNode {
    const FOLDER: &str = "volume-sizes";
}

impl SizeOnNode {
    fn checkpoint_name(source: &CsiSource) -> String {
        source::sha256_hex(&format!("{}^{}", source.driver, source.handle))
    }

    fn of_pod(source: &CsiSource, pod_dir: &Path) -> Option<i64> {
        checkpoint::read(pod_dir, &Self::checkpoint_name(source)).map(|Self(bytes)| bytes)
    }

    /// Returns the largest size that this pod or another on the node has recorded.
    fn of_node(source: &CsiSource, pod_dir: &Path) -> Option<i64> {
        pod_dir.parent()?.read_dir().ok()?.flatten().filter_map(|pod| Self::of_pod(source, &pod.path())).max()
    }

    fn record(self, source: &CsiSource, pod_dir: &Path) {
        if let Err(error) = checkpoint::write(pod_dir, &Self::checkpoint_name(source), &self) {
            tracing::warn!(error, volume = source.name, "failed to checkpoint volume size");
        }
    }
}

/// Returns the PVC's capacity in bytes, if every node has to expand the volume.
fn shared_capacity(source: &CsiSource) -> Option<i64> {
    let (claim, _) = source.claim.as_deref().filter(|_| !source.read_only)?;
    let is_shared = claim.spec.as_ref()?.access_modes.iter().flatten().any(|mode| mode == "ReadWriteMany");
    let is_exempt = claim.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(EXPANSION_NOT_REQUIRED));
    claim.status.as_ref()?.capacity.as_ref()?.get("storage").filter(|_| is_shared && !is_exempt).map(quantity::value)
}

fn resize_status(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.allocated_resource_statuses.as_ref()?.get("storage").map(String::as_str)
}

/// Whether the user has lowered the request below the size that is being tried, to recover from a failure.
fn is_request_lowered(claim: &PersistentVolumeClaim) -> bool {
    let request = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let tried = claim.status.as_ref().and_then(|status| status.allocated_resources.as_ref()?.get("storage"));
    request.zip(tried).is_some_and(|(request, tried)| quantity::value(request) < quantity::value(tried))
}

/// Returns the PV's size if the PVC waits for this node to grow its file system to it.
pub(crate) fn pending_size<'v>(claim: &PersistentVolumeClaim, volume: &'v PersistentVolume) -> Option<&'v Quantity> {
    let (status, size) = (claim.status.as_ref()?, volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?);
    let is_waiting_for_node = match resize_status(claim) {
        Some(state) => matches!(state, "NodeResizePending" | "NodeResizeInProgress"),
        None => status.conditions.iter().flatten().any(|condition| condition.type_ == RESIZE_PENDING),
    };
    (is_waiting_for_node && quantity::value(size) > quantity::value(status.capacity.as_ref()?.get("storage")?))
        .then_some(size)
}

/// Whether [`expand_if_needed`] has to expand the volume or record its size.
pub(super) fn is_needed(source: &CsiSource, pod_dir: &Path) -> bool {
    source.claim.as_deref().is_some_and(|(claim, volume)| pending_size(claim, volume).is_some())
        || shared_capacity(source).is_some_and(|bytes| SizeOnNode::of_pod(source, pod_dir) < Some(bytes))
}

/// Expands a published volume if necessary. A failure becomes an event, and does not block the pod.
pub(super) async fn expand_if_needed(
    deps: &dyn CsiDeps,
    pod: &Pod,
    source: &CsiSource,
    driver: &CsiDriver,
    state: &VolumeState,
) {
    let (api, pod_dir) = (deps.api(), deps.settings().pod_dir(spec::uid(pod)));
    if source.read_only || !is_needed(source, &pod_dir) {
        return;
    }
    if !driver.capabilities.contains(&NodeCapability::ExpandVolume) {
        return shared_capacity(source).into_iter().for_each(|bytes| SizeOnNode(bytes).record(source, &pod_dir));
    }
    let grow = |required_bytes| -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let request = NodeExpandVolumeRequest {
                volume_id: state.handle.clone(),
                volume_path: path_text(Some(&state.target)),
                capacity_range: Some(CapacityRange { required_bytes }),
                staging_target_path: path_text(state.staging.as_ref()),
                volume_capability: Some(source.capability(pod, driver, state)),
                secrets: source::fetch_secret(api, source.expand_secret.as_ref()).await?,
            };
            call(CALL_TIMEOUT, driver.client.clone().node_expand_volume(request)).await.map(drop)
        })
    };
    expand(api, deps.events(), pod, source, &pod_dir, grow).await;
}

/// Calls `grow` with the new size, if the PVC waits for a node or another node has expanded a shared volume.
async fn expand<'a>(
    api: Option<&kube::Client>,
    events: &Events,
    pod: &Pod,
    source: &CsiSource,
    pod_dir: &Path,
    grow: impl FnOnce(i64) -> BoxFuture<'a, Result<()>>,
) {
    let Some((claim, volume)) = source.claim.as_deref() else { return };
    let capacity = shared_capacity(source);
    // The node's first pod mounts the volume at its current size.
    let mut on_node = capacity.map(|bytes| SizeOnNode::of_node(source, pod_dir).unwrap_or(bytes));
    if let Some(size) = pending_size(claim, volume) {
        let bytes = quantity::value(size);
        let growing = grow(bytes);
        let recorded = async { growing.await.inspect(|()| on_node = on_node.and(Some(bytes))) };
        run(api, events, pod, claim, size, Box::pin(recorded)).await;
    } else if let Some(bytes) = capacity.filter(|_| on_node < capacity) {
        record_resize_event(events, pod, claim, grow(bytes).await.inspect(|()| on_node = capacity));
    }
    if let Some(bytes) = on_node {
        SizeOnNode(bytes).record(source, pod_dir);
    }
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
    let grown = async {
        let in_progress = json!({"allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}});
        let claim = &match resize_status(claim) {
            Some("NodeResizePending") => patch_status(api, spec::namespace(pod), claim, in_progress).await?,
            _ => Box::new(claim.clone()),
        };
        let result = grow.await;
        let status = result
            .as_ref()
            .map_or_else(|why| failure_status(claim, why, Timestamp::now()), |_| success_status(claim, size));
        let patched = patch_status(api, spec::namespace(pod), claim, status).await;
        result.and(patched.map(drop))
    };
    record_resize_event(events, pod, claim, grown.await);
}

fn record_resize_event(events: &Events, pod: &Pod, claim: &PersistentVolumeClaim, outcome: Result<()>) {
    let name = api::volumes::volume_name(claim);
    let (kind, reason, text) = match outcome {
        Ok(()) => (Type::Normal, "FileSystemResizeSuccessful", format!("succeeded for volume {name:?}")),
        Err(why) => (Type::Warning, "FileSystemResizeFailed", format!("failed for volume {name:?} : {why}")),
    };
    events.pod(pod, kind, reason, &format!("MountVolume.NodeExpandVolume {text}"));
}

fn success_status(claim: &PersistentVolumeClaim, size: &Quantity) -> Value {
    let conditions = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let left: Vec<_> = conditions.filter(|condition| !condition.type_.contains("Resiz")).collect();
    json!({"capacity": {"storage": size}, "conditions": left, "allocatedResourceStatuses": {"storage": null}})
}

/// Returns the PVC status after a failure. A size that the driver will never accept is marked infeasible, because only
/// then does the resize controller honor a smaller request.
fn failure_status(claim: &PersistentVolumeClaim, why: &str, now: Timestamp) -> Value {
    let all = || claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let since =
        all().find(|it| it.type_ == RESIZE_ERROR).and_then(|it| it.last_transition_time.clone()).unwrap_or(Time(now));
    let mut conditions = Vec::from_iter(all().filter(|it| it.type_ != RESIZE_ERROR).map(|it| json!(it)));
    let message = format!("failed to expand pvc with {why}");
    conditions.push(json!({"type": RESIZE_ERROR, "status": "True", "lastTransitionTime": since, "message": message}));
    let mut status = json!({"conditions": conditions});
    let code = why.strip_prefix("rpc error: code = ").and_then(|rest| rest.split(' ').next());
    // An older resize controller does not know these states, and would never clear this one.
    let has_states = claim.status.as_ref().is_some_and(|status| status.allocated_resource_statuses.is_some());
    let is_abandoned = is_request_lowered(claim) && is_final_error(why);
    if has_states && (is_abandoned || matches!(code, Some("InvalidArgument" | "OutOfRange" | "NotFound"))) {
        status["allocatedResourceStatuses"] = json!({"storage": "NodeResizeInfeasible"});
    }
    status
}

async fn patch_status(
    api: Option<&kube::Client>,
    namespace: &str,
    claim: &PersistentVolumeClaim,
    status: Value,
) -> Result<Box<PersistentVolumeClaim>> {
    let Some(client) = api.cloned() else { return Ok(Box::new(claim.clone())) };
    let patch = json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status});
    let claims = Api::<PersistentVolumeClaim>::namespaced(client, namespace);
    let name = claim.metadata.name.as_deref().unwrap_or_default();
    let patched = claims.patch_status(name, &PatchParams::default(), &Patch::Merge(patch)).await;
    patched.map(Box::new).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_grows_after_its_volume() {
        let volume = serde_json::from_value(json!({"spec": {"capacity": {"storage": "2Gi"}}})).expect("a volume");
        let is_needed = |has: &str, mut status: Value| {
            status["capacity"] = json!({"storage": has});
            pending_size(&serde_json::from_value(json!({"status": status})).expect("a claim"), &volume).is_some()
        };
        let state = |state: &str| json!({"allocatedResourceStatuses": {"storage": state}});
        assert!(is_needed("1Gi", state("NodeResizePending")));
        assert!(is_needed("1Gi", json!({"conditions": [{"type": RESIZE_PENDING, "status": "True"}]})));
        assert!(!is_needed("1Gi", state("ControllerResizeInProgress")) && !is_needed("1Gi", json!({})));
        assert!(!is_needed("2048Mi", state("NodeResizePending")));
    }

    #[test]
    fn a_failed_expansion_is_reported_in_the_pvc() {
        let claim = json!({"status": {"allocatedResourceStatuses": {"storage": "NodeResizePending"}}});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        for (code, state) in [("Internal", None), ("OutOfRange", Some("NodeResizeInfeasible"))] {
            let status = failure_status(&claim, &format!("rpc error: code = {code} desc = no"), Timestamp::UNIX_EPOCH);
            assert_eq!(status["conditions"][0]["type"], RESIZE_ERROR);
            assert_eq!(status["allocatedResourceStatuses"]["storage"].as_str(), state);
        }
    }

    #[test]
    fn a_lowered_request_ends_the_retries_of_a_final_error() {
        let status = json!({"allocatedResources": {"storage": "9Gi"}, "allocatedResourceStatuses": {}});
        let claim = json!({"spec": {"resources": {"requests": {"storage": "5Gi"}}}, "status": status});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        for (code, state) in [("Aborted", None), ("PermissionDenied", Some("NodeResizeInfeasible"))] {
            let status = failure_status(&claim, &format!("rpc error: code = {code} desc = no"), Timestamp::UNIX_EPOCH);
            assert_eq!(status["allocatedResourceStatuses"]["storage"].as_str(), state);
        }
    }

    fn shared(capacity: &str, volume_size: &str) -> CsiSource {
        let states = (capacity != volume_size).then(|| json!({"storage": "NodeResizePending"}));
        let status = json!({"capacity": {"storage": capacity}, "allocatedResourceStatuses": states});
        let claim = json!({"spec": {"accessModes": ["ReadWriteMany"]}, "status": status});
        let mut source = CsiSource::default();
        source.claim =
            serde_json::from_value(json!([claim, {"spec": {"capacity": {"storage": volume_size}}}])).expect("valid");
        source
    }

    #[tokio::test]
    async fn each_node_expands_a_shared_volume_once() {
        let (nodes, events, pod) =
            (tempfile::tempdir().expect("a temporary directory"), Events::new(None), Pod::default());
        // The node and pod, the sizes of the PVC and PV, whether the driver succeeds, and the size that it is asked for.
        for (dir, capacity, size, succeeds, expected) in [
            ("a/1", "1", "1", true, None),
            ("b/1", "1", "1", true, None),
            ("a/1", "1", "2", true, Some(2)),
            ("a/1", "2", "2", true, None),
            ("b/1", "2", "2", false, Some(2)),
            ("b/2", "2", "2", true, Some(2)),
            ("b/1", "2", "2", true, None),
            ("c/1", "2", "2", true, None),
        ] {
            let (dir, mut request) = (nodes.path().join(dir), None);
            expand(None, &events, &pod, &shared(capacity, size), &dir, |bytes| {
                request = Some(bytes);
                Box::pin(std::future::ready(succeeds.then_some(()).ok_or_else(String::new)))
            })
            .await;
            assert_eq!(
                (request, is_needed(&shared(size, size), &dir)),
                (expected, !succeeds),
                "{dir:?} {capacity} {size}"
            );
        }
    }

    #[test]
    fn the_resizer_can_exempt_nodes() {
        let mut source = shared("2", "2");
        assert_eq!(shared_capacity(&source), Some(2));
        source.claim.as_mut().expect("a PVC").0.metadata.annotations =
            Some([(EXPANSION_NOT_REQUIRED.into(), "true".into())].into());
        assert_eq!(shared_capacity(&source), None);
    }
}
