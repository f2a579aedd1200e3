//! CSI volumes, which are staged once per node and published for each pod.
//! <https://github.com/container-storage-interface/spec/blob/master/spec.md>
//!
//! The paths match upstream's, because drivers mount them into their own pods. An attached volume is listed in the
//! node's `volumesInUse` from before it is staged until it is unstaged.

pub(crate) mod expand;
mod source;
mod unstage;
mod vol_data;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Volume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use kube::Api;
use kubelet_common::checkpoint::{self, BOOT_ID, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasApi, HasEvents, HasLocks, HasNode, HasSettings};
use kubelet_common::interrupt::interruptible;
use kubelet_common::node_cache::NodeCache;
use kubelet_config::settings::Settings;
use kubelet_devices::plugins::wire::csi::{
    NodeGetVolumeStatsRequest, NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest,
    VolumeUsage,
};
use kubelet_devices::plugins::{CsiDriver, HasPlugins, NodeCapability, Plugins, call};
use podsync::pod as spec;
use serde::{Deserialize, Serialize};

use crate::directory::ensure_dir;
use crate::mounts::{file_system, is_mount, path_error};
use crate::token::HasTokens;
use crate::volume::is_read_only_pvc;
use crate::volume::{Result, VolumePath};
use crate::{fs_group, layout, selinux};

dependencies! {
    /// Dependencies of CSI volumes and PVCs.
    pub trait CsiDeps: HasApi + HasEvents + HasLocks + HasNode + HasPlugins + HasSettings + HasTokens {}
}

pub use source::CsiSource;
pub use unstage::retry_unstaging;

/// The suffix of the error message when the node's attachment limit is reached. The pod should then fail, not wait.
pub const ATTACHMENT_LIMIT: &str = "Node has reached its volume attachment limit";
/// The gRPC code with which a driver reports that limit.
const RESOURCE_EXHAUSTED: i32 = 8;

const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long one attempt waits for a volume to be attached. The pod is woken when it is.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// The checkpoint of a pod's CSI volume, stored under the volume's name in the pod.
#[derive(Serialize, Deserialize)]
struct VolumeState {
    driver: String,
    handle: String,
    is_attached: bool,
    staging: Option<PathBuf>,
    target: PathBuf,
    read_only: bool,
    /// Whether the driver has been called for this volume, and so may have something to undo.
    #[serde(rename = "is_asked")]
    has_called_driver: bool,
    /// The ID of the boot in which the volume was published.
    published: Option<String>,
    /// Whether the driver mounted something at the target, which CSI does not require.
    #[serde(default)]
    is_mount: bool,
    /// The value of the `context` mount option.
    selinux_context: Option<String>,
}

impl Checkpoint for VolumeState {
    const FOLDER: &str = "csi";
}

impl VolumeState {
    /// Returns the volume's name in the node's `volumesInUse` and `volumesAttached`.
    fn unique_name(&self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.driver, self.handle)
    }

    /// The mount is checked too, because mounts can vanish without a new boot ID: in a soft reboot, or if the node is a
    /// container.
    fn is_published(&self) -> bool {
        self.published.as_ref() == Some(&BOOT_ID) && (!self.is_mount || is_mount(&self.target) == Ok(true))
    }
}

fn path_text(path: Option<&PathBuf>) -> String {
    path.map(|path| path.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Returns the volumes to list in the node's `volumesInUse`.
pub fn names_in_use(settings: &Settings) -> BTreeSet<String> {
    let mut all = checkpoint::read_all_pods::<VolumeState>(&settings.pods_dir());
    all.extend(unstage::pending_unstages(settings));
    all.iter().filter(|state| state.is_attached).map(VolumeState::unique_name).collect()
}

/// Whether the setup of this volume through a CSI driver has begun.
pub(crate) fn has_begun_setup(volume: &Volume, pod_dir: &Path) -> bool {
    checkpoint::read::<VolumeState>(pod_dir, &volume.name).is_some()
}

/// Returns the volume's path if it is published.
pub fn published_path(volume: &Volume, pod_dir: &Path) -> Option<VolumePath> {
    let state = checkpoint::read::<VolumeState>(pod_dir, &volume.name).filter(VolumeState::is_published)?;
    Some((state.target, state.read_only))
}

/// Whether a published volume supports SELinux labels and was mounted without a context.
pub(crate) fn needs_relabel(volume: &Volume, pod_dir: &Path) -> bool {
    let state = checkpoint::read::<VolumeState>(pod_dir, &volume.name);
    let Some(state) = state.filter(|state| state.selinux_context.is_none() && selinux::is_enabled()) else {
        return false;
    };
    // A driver need not mount anything at the target.
    let mount = state.target.ancestors().find_map(file_system);
    mount.is_some_and(|(_, options)| options.split(',').any(|option| option == "seclabel"))
}

/// Whether any pod has had this volume mounted without an SELinux context.
pub(crate) fn is_mounted_without_context(settings: &Settings, source: &CsiSource) -> bool {
    let is_same = |state: &VolumeState| state.driver == source.driver && state.handle == source.handle;
    let all = checkpoint::read_all_pods::<VolumeState>(&settings.pods_dir());
    all.iter().any(|state| is_same(state) && state.has_called_driver && state.selinux_context.is_none())
}

/// Returns the usage of a published volume, if its driver reports that.
pub async fn usage(settings: &Settings, plugins: &Plugins, uid: &str, volume: &str) -> Option<Vec<VolumeUsage>> {
    let state = checkpoint::read::<VolumeState>(&settings.pod_dir(uid), volume).filter(VolumeState::is_published)?;
    let driver =
        plugins.csi.get(&state.driver).filter(|it| it.capabilities.contains(&NodeCapability::GetVolumeStats))?;
    let request = NodeGetVolumeStatsRequest {
        volume_id: state.handle,
        volume_path: path_text(Some(&state.target)),
        staging_target_path: path_text(state.staging.as_ref()),
    };
    let response = call(CALL_TIMEOUT, driver.client.clone().node_get_volume_stats(request)).await;
    response
        .inspect_err(|why| tracing::debug!(why, volume, "failed to get volume stats from CSI driver"))
        .ok()
        .map(|stats| stats.usage)
}

pub fn has_checkpoints(settings: &Settings, uid: &str) -> bool {
    !checkpoint::read_all::<VolumeState>(&settings.pod_dir(uid)).is_empty()
}

fn driver(plugins: &Plugins, name: &str) -> Result<std::sync::Arc<CsiDriver>> {
    let found = plugins.csi.get(name);
    found.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
}

/// Stages and publishes a volume, or republishes and expands it.
pub(crate) async fn setup(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, source: &CsiSource) -> Result<VolumePath> {
    let dir = deps.settings().pod_dir(spec::uid(pod));
    // The checkpoint is ignored until the driver has been called, because the CSIDriver object, on which it depends,
    // may be created after the pod.
    let known = checkpoint::read::<VolumeState>(&dir, &volume.name).filter(|state| state.has_called_driver);
    // A published volume that needs no driver call keeps working while its driver is being replaced.
    let needs_no_call = source.driver_spec.requires_republish != Some(true) && !expand::is_needed(source, &dir);
    if let Some(state) = known.as_ref().filter(|state| needs_no_call && state.is_published()) {
        // An earlier release may have published the volume without writing `vol_data.json`.
        if let Err(error) = vol_data::write(deps.settings(), source, state) {
            tracing::warn!(error, volume = source.name, "failed to write vol_data.json");
        }
        return Ok((state.target.clone(), state.read_only));
    }
    let driver = driver(deps.plugins(), &source.driver)?;
    let mut state = known.unwrap_or_else(|| new_state(deps.settings(), pod, volume, source, &driver));
    let is_new = !state.is_published();
    if is_new && state.is_attached {
        checkpoint::write(&dir, &volume.name, &state)?;
        if let Err(why) = interruptible(await_attachment(deps.node(), &state.unique_name())).await? {
            let is_at_limit = source.driver_spec.node_allocatable_update_period_seconds.is_some()
                && exceeds_attach_limit(deps, &state).await;
            if is_at_limit {
                deps.plugins().refresh_csi_info(&state.driver).await;
            }
            return Err(if is_at_limit { ATTACHMENT_LIMIT.to_owned() } else { why });
        }
    }
    let _guard = interruptible(deps.locks().lock(&state.unique_name())).await?;
    if is_new || source.driver_spec.requires_republish == Some(true) {
        let publish_context = publish_context_of(deps.settings(), deps.api(), &state).await?;
        let request = interruptible(source.publish_request(deps, pod, &driver, &state, publish_context)).await??;
        if is_new {
            if !state.has_called_driver {
                unstage::unstage_if_context_differs(deps.settings(), deps.plugins(), &state).await?;
            }
            vol_data::write(deps.settings(), source, &state)?;
            if source.is_block {
                layout::link_device(&dir, "csi", &source.name, &state.target)?;
            }
            let had_called_driver = std::mem::replace(&mut state.has_called_driver, true);
            checkpoint::write(&dir, &volume.name, &state)?;
            deps.node().request_status_sync();
            let staged = stage(deps.api(), source, &driver, &state, &request).await;
            if !had_called_driver && staged.as_ref().is_err_and(|why| is_final_error(why)) {
                // The driver has nothing to undo, so deleting the pod will not depend on it.
                state.has_called_driver = false;
                checkpoint::write(&dir, &volume.name, &state)?;
            }
            staged?;
        }
        publish(&driver, &state, request).await?;
    }
    if is_new {
        fs_group::apply_fs_group(&state.target, source.fs_group_to_apply(pod, &driver)).await?;
        (state.published, state.is_mount) = (Some(BOOT_ID.clone()), is_mount(&state.target)?);
        checkpoint::write(&dir, &volume.name, &state)?;
    }
    expand::expand_if_needed(deps, pod, source, &driver, &state).await;
    Ok((state.target, state.read_only))
}

fn new_state(settings: &Settings, pod: &Pod, volume: &Volume, source: &CsiSource, driver: &CsiDriver) -> VolumeState {
    let (all, uid) = (settings.root_dir.join("plugins/kubernetes.io/csi"), spec::uid(pod));
    let (staging, target) = if source.is_block {
        let devices = all.join("volumeDevices");
        (devices.join("staging").join(&source.name), devices.join("publish").join(&source.name).join(uid))
    } else {
        let name = layout::directory_name(pod, volume, &source.name, true);
        let own = settings.pod_dir(uid).join("volumes/kubernetes.io~csi").join(name);
        (all.join(&source.driver).join(source::sha256_hex(&source.handle)).join("globalmount"), own.join("mount"))
    };
    let can = |capability| source.is_persistent() && driver.capabilities.contains(&capability);
    VolumeState {
        driver: source.driver.clone(),
        handle: source.handle.clone(),
        is_attached: source.is_persistent() && source.driver_spec.attach_required != Some(false),
        staging: can(NodeCapability::StageUnstageVolume).then_some(staging),
        target,
        read_only: source.read_only || is_read_only_pvc(volume),
        has_called_driver: false,
        published: None,
        is_mount: false,
        selinux_context: selinux::mount_context(&settings.pod_dir(uid), &volume.name),
    }
}

/// Waits until one version of the Node lists the volume as both in use and attached. The attach/detach controller has
/// then seen that it is in use, and will not detach it.
async fn await_attachment(node: &NodeCache, name: &str) -> Result<()> {
    let has = |node: &Node| {
        let status = node.status.as_ref()?;
        let is_used = status.volumes_in_use.iter().flatten().any(|used| used == name);
        Some(is_used && status.volumes_attached.iter().flatten().any(|attached| attached.name == name))
    };
    node.request_status_sync();
    let attached = tokio::time::timeout(ATTACH_TIMEOUT, node.wait_for(|node| has(node) == Some(true))).await;
    attached.map_err(|_| "Volume not attached according to node status".to_owned())
}

/// Whether a failed call is certain to have ended in the driver. After a timeout or a broken connection, it may still
/// succeed.
fn is_final_error(error: &str) -> bool {
    let status = error.split_once("rpc error: code = ").and_then(|(_, status)| status.split_once(" desc = "));
    status.is_some_and(|(code, message)| {
        !matches!(code, "Canceled" | "DeadlineExceeded" | "Unavailable" | "ResourceExhausted" | "Aborted")
            && !["transport error", "h2 protocol error"].iter().any(|broken| message.starts_with(broken))
    })
}

fn attachment_name(settings: &Settings, state: &VolumeState) -> String {
    format!("csi-{}", source::sha256_hex(&format!("{}{}{}", state.handle, state.driver, settings.node_name)))
}

/// Whether the driver refused to attach the volume because the node has too many (KEP-4876).
async fn exceeds_attach_limit(deps: &dyn CsiDeps, state: &VolumeState) -> bool {
    let Some(client) = deps.api().cloned() else { return false };
    let found = Api::<VolumeAttachment>::all(client).get(&attachment_name(deps.settings(), state)).await;
    found.ok().and_then(|it| it.status?.attach_error?.error_code) == Some(RESOURCE_EXHAUSTED)
}

/// Returns the publish context from the volume's VolumeAttachment.
async fn publish_context_of(
    settings: &Settings,
    api: Option<&kube::Client>,
    state: &VolumeState,
) -> Result<HashMap<String, String>> {
    let Some(client) = api.cloned().filter(|_| state.is_attached) else { return Ok(HashMap::new()) };
    let name = attachment_name(settings, state);
    let found = Api::<VolumeAttachment>::all(client).get(&name).await.map_err(|error| error.to_string())?;
    let status = found.status.filter(|status| status.attached && found.metadata.deletion_timestamp.is_none());
    let status = status.ok_or_else(|| format!("VolumeAttachment {name} is not attached"))?;
    Ok(status.attachment_metadata.into_iter().flatten().collect())
}

/// Calls `NodeStageVolume`. The call is idempotent, so it is repeated for every new pod.
async fn stage(
    api: Option<&kube::Client>,
    source: &CsiSource,
    driver: &CsiDriver,
    state: &VolumeState,
    of: &NodePublishVolumeRequest,
) -> Result<()> {
    let Some(staging) = &state.staging else { return Ok(()) };
    ensure_dir(staging)?;
    let request = NodeStageVolumeRequest {
        volume_id: state.handle.clone(),
        publish_context: of.publish_context.clone(),
        staging_target_path: of.staging_target_path.clone(),
        volume_capability: of.volume_capability.clone(),
        secrets: source::fetch_secret(api, source.stage_secret.as_ref()).await?,
        volume_context: source.attributes.clone(),
    };
    call(CALL_TIMEOUT, driver.client.clone().node_stage_volume(request))
        .await
        .map(drop)
        .map_err(|why| format!("NodeStageVolume: {why}"))
}

/// Calls `NodePublishVolume`. Creates only the target's parent, since the driver creates the target.
async fn publish(driver: &CsiDriver, state: &VolumeState, request: NodePublishVolumeRequest) -> Result<()> {
    state.target.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(path_error(&state.target))?;
    call(CALL_TIMEOUT, driver.client.clone().node_publish_volume(request)).await.map(drop)
}

/// Unpublishes and unstages the volumes of a stopped pod. A failure of one does not hold back the others.
pub(crate) async fn release(deps: &dyn CsiDeps, uid: &str) -> Result<()> {
    let (dir, mut outcome) = (deps.settings().pod_dir(uid), Ok(()));
    for (name, state) in checkpoint::read_all::<VolumeState>(&dir) {
        let _guard = deps.locks().lock(&state.unique_name()).await;
        let released = if state.has_called_driver {
            unpublish_and_unstage(deps.settings(), deps.plugins(), &state).await
        } else {
            Ok(())
        };
        let released = released.and_then(|()| checkpoint::remove::<VolumeState>(&dir, &name));
        outcome = outcome.and(released.map_err(|why| format!("UnmountVolume failed for volume {name:?} : {why}")));
        deps.node().request_status_sync();
    }
    outcome
}

async fn unpublish_and_unstage(settings: &Settings, plugins: &Plugins, state: &VolumeState) -> Result<()> {
    let mut client = driver(plugins, &state.driver)?.client.clone();
    let all = checkpoint::read_all_pods::<VolumeState>(&settings.pods_dir());
    let users = |is_same: &dyn Fn(&VolumeState) -> bool| {
        all.iter().filter(|other| other.has_called_driver && is_same(other)).count()
    };
    // A pod can use one PVC in two volumes.
    if users(&|other| other.target == state.target) <= 1 {
        let request =
            NodeUnpublishVolumeRequest { volume_id: state.handle.clone(), target_path: path_text(Some(&state.target)) };
        ignore_not_found(call(CALL_TIMEOUT, client.node_unpublish_volume(request)).await)?;
        remove_unmounted(&state.target)?;
        vol_data::remove_for_block(&state.target);
    }
    if users(&|other| other.staging == state.staging) <= 1 {
        unstage::unstage_or_defer(settings, plugins, state).await?;
    }
    Ok(())
}

/// Treats `NotFound` as success, because the driver has nothing to undo for an unknown volume.
fn ignore_not_found<T>(response: Result<T>) -> Result<()> {
    response.map(drop).or_else(|why| if why.starts_with("rpc error: code = NotFound ") { Ok(()) } else { Err(why) })
}

/// Removes an unpublished or unstaged path if it is empty, then its `vol_data.json` and its parent.
fn remove_unmounted(path: &Path) -> Result<()> {
    if is_mount(path)? {
        return Err(format!("the CSI driver did not unmount {}", path.display()));
    }
    let _ = std::fs::remove_dir(path).or_else(|_| std::fs::remove_file(path));
    let _ = std::fs::remove_file(path.with_file_name(vol_data::FILE));
    let _ = path.parent().map(std::fs::remove_dir);
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_call_that_may_still_run_has_no_final_error() {
        let errors = ["Internal desc = bad disk", "DeadlineExceeded desc = ", "Unknown desc = transport error"];
        assert_eq!(errors.map(|it| super::is_final_error(&format!("rpc error: code = {it}"))), [true, false, false]);
    }
}
