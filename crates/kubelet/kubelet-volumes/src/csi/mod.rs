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
use crate::mounts::{describe, file_system, is_mount};
use crate::token::HasTokens;
use crate::volume::is_read_only_pvc;
use crate::volume::{Result, VolumePath};
use crate::{fs_group, layout, selinux};

dependencies! {
    /// Dependencies of CSI volumes and PVCs.
    pub trait CsiDeps: HasApi + HasEvents + HasLocks + HasNode + HasPlugins + HasSettings + HasTokens {}
}

pub use source::Source;
pub use unstage::retry_unstaging;

/// The end of the error for a volume that the node has no room to attach. Its pod should fail rather than wait.
pub const ATTACHMENT_LIMIT: &str = "Node has reached its volume attachment limit";
/// The gRPC code with which a driver reports that limit.
const RESOURCE_EXHAUSTED: i32 = 8;

const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long one attempt waits for a volume to be attached. The pod is woken when it is.
const ATTACH: Duration = Duration::from_secs(10);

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
    is_asked: bool,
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

fn text(path: Option<&PathBuf>) -> String {
    path.map(|path| path.to_string_lossy().into_owned()).unwrap_or_default()
}

/// Returns the volumes to list in the node's `volumesInUse`.
pub fn in_use(settings: &Settings) -> BTreeSet<String> {
    let mut all = checkpoint::of_node::<VolumeState>(&settings.pods_dir());
    all.extend(unstage::pending(settings));
    all.iter().filter(|held| held.is_attached).map(VolumeState::unique_name).collect()
}

/// Whether the setup of this volume through a CSI driver has begun.
pub(crate) fn is_known(volume: &Volume, pod_dir: &Path) -> bool {
    checkpoint::read::<VolumeState>(pod_dir, &volume.name).is_some()
}

/// Returns the volume's path if it is published.
pub fn published_path(volume: &Volume, pod_dir: &Path) -> Option<VolumePath> {
    let held = checkpoint::read::<VolumeState>(pod_dir, &volume.name).filter(VolumeState::is_published)?;
    Some((held.target, held.read_only))
}

/// Whether a published volume supports SELinux labels and was mounted without a context.
pub(crate) fn needs_relabel(volume: &Volume, pod_dir: &Path) -> bool {
    let held = checkpoint::read::<VolumeState>(pod_dir, &volume.name);
    let Some(held) = held.filter(|held| held.selinux_context.is_none() && selinux::is_enabled()) else { return false };
    // A driver need not mount anything at the target.
    let mount = held.target.ancestors().find_map(file_system);
    mount.is_some_and(|(_, options)| options.split(',').any(|option| option == "seclabel"))
}

/// Whether any pod has had this volume mounted without an SELinux context.
pub(crate) fn is_mounted_without_context(settings: &Settings, source: &Source) -> bool {
    let is_same = |held: &VolumeState| held.driver == source.driver && held.handle == source.handle;
    let all = checkpoint::of_node::<VolumeState>(&settings.pods_dir());
    all.iter().any(|held| is_same(held) && held.is_asked && held.selinux_context.is_none())
}

/// Returns the usage of a published volume, if its driver reports that.
pub async fn usage(settings: &Settings, plugins: &Plugins, uid: &str, volume: &str) -> Option<Vec<VolumeUsage>> {
    let held = checkpoint::read::<VolumeState>(&settings.pod_dir(uid), volume).filter(VolumeState::is_published)?;
    let driver =
        plugins.csi.get(&held.driver).filter(|it| it.capabilities.contains(&NodeCapability::GetVolumeStats))?;
    let asked = NodeGetVolumeStatsRequest {
        volume_id: held.handle,
        volume_path: text(Some(&held.target)),
        staging_target_path: text(held.staging.as_ref()),
    };
    let answer = call(CALL_TIMEOUT, driver.client.clone().node_get_volume_stats(asked)).await;
    answer
        .inspect_err(|why| tracing::debug!(why, volume, "failed to get volume stats from CSI driver"))
        .ok()
        .map(|said| said.usage)
}

pub fn are_held(settings: &Settings, uid: &str) -> bool {
    !checkpoint::of_pod::<VolumeState>(&settings.pod_dir(uid)).is_empty()
}

fn driver(plugins: &Plugins, name: &str) -> Result<std::sync::Arc<CsiDriver>> {
    let found = plugins.csi.get(name);
    found.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
}

/// Stages and publishes a volume, or republishes and expands it.
pub async fn setup(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, source: &Source) -> Result<VolumePath> {
    let dir = deps.settings().pod_dir(spec::uid(pod));
    // The checkpoint counts only once the driver has been called, because the CSIDriver object may be created after the
    // pod.
    let known = checkpoint::read::<VolumeState>(&dir, &volume.name).filter(|held| held.is_asked);
    // A published volume that needs no driver call keeps working while its driver is being replaced.
    let is_content = source.rules.requires_republish != Some(true) && !expand::is_due(source, &dir);
    if let Some(held) = known.as_ref().filter(|held| is_content && held.is_published()) {
        // An earlier release may have published it.
        if let Err(error) = vol_data::write(deps.settings(), source, held) {
            tracing::warn!(error, volume = source.name, "failed to write vol_data.json");
        }
        return Ok((held.target.clone(), held.read_only));
    }
    let driver = driver(deps.plugins(), &source.driver)?;
    let mut held = known.unwrap_or_else(|| new(deps.settings(), pod, volume, source, &driver));
    let is_new = !held.is_published();
    if is_new && held.is_attached {
        checkpoint::write(&dir, &volume.name, &held)?;
        if let Err(why) = interruptible(await_attachment(deps.node(), &held.unique_name())).await? {
            let is_full =
                source.rules.node_allocatable_update_period_seconds.is_some() && is_over_limit(deps, &held).await;
            if is_full {
                deps.plugins().refresh_csi_info(&held.driver).await;
            }
            return Err(if is_full { ATTACHMENT_LIMIT.to_owned() } else { why });
        }
    }
    let _guard = interruptible(deps.locks().take(&held.unique_name())).await?;
    if is_new || source.rules.requires_republish == Some(true) {
        let publish_context = attachment(deps.settings(), deps.api(), &held).await?;
        let request = interruptible(source.publication(deps, pod, &driver, &held, publish_context)).await??;
        if is_new {
            if !held.is_asked {
                unstage::if_context_differs(deps.settings(), deps.plugins(), &held).await?;
            }
            vol_data::write(deps.settings(), source, &held)?;
            if source.is_block {
                layout::link_device(&dir, "csi", &source.name, &held.target)?;
            }
            let was_asked = std::mem::replace(&mut held.is_asked, true);
            checkpoint::write(&dir, &volume.name, &held)?;
            deps.node().report();
            let staged = stage(deps.api(), source, &driver, &held, &request).await;
            if !was_asked && staged.as_ref().is_err_and(|why| is_final_error(why)) {
                // The driver has nothing to undo, so deleting the pod will not depend on it.
                held.is_asked = false;
                checkpoint::write(&dir, &volume.name, &held)?;
            }
            staged?;
        }
        publish(&driver, &held, request).await?;
    }
    if is_new {
        fs_group::apply_fs_group(&held.target, source.group(pod, &driver)).await?;
        (held.published, held.is_mount) = (Some(BOOT_ID.clone()), is_mount(&held.target)?);
        checkpoint::write(&dir, &volume.name, &held)?;
    }
    expand::if_due(deps, pod, source, &driver, &held).await;
    Ok((held.target, held.read_only))
}

fn new(settings: &Settings, pod: &Pod, volume: &Volume, source: &Source, driver: &CsiDriver) -> VolumeState {
    let (all, uid) = (settings.root_dir.join("plugins/kubernetes.io/csi"), spec::uid(pod));
    let (staging, target) = if source.is_block {
        let devices = all.join("volumeDevices");
        (devices.join("staging").join(&source.name), devices.join("publish").join(&source.name).join(uid))
    } else {
        let name = layout::directory_name(pod, volume, &source.name, true);
        let own = settings.pod_dir(uid).join("volumes/kubernetes.io~csi").join(name);
        (all.join(&source.driver).join(source::hash(&source.handle)).join("globalmount"), own.join("mount"))
    };
    let can = |ability| source.is_persistent() && driver.capabilities.contains(&ability);
    VolumeState {
        driver: source.driver.clone(),
        handle: source.handle.clone(),
        is_attached: source.is_persistent() && source.rules.attach_required != Some(false),
        staging: can(NodeCapability::StageUnstageVolume).then_some(staging),
        target,
        read_only: source.read_only || is_read_only_pvc(volume),
        is_asked: false,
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
    node.report();
    let attached = tokio::time::timeout(ATTACH, node.until(|node| has(node) == Some(true))).await;
    attached.map_err(|_| "Volume not attached according to node status".to_owned())
}

/// Whether a failed call has certainly ended in the driver. After a timeout or a broken connection it may still succeed.
fn is_final_error(error: &str) -> bool {
    let status = error.split_once("rpc error: code = ").and_then(|(_, status)| status.split_once(" desc = "));
    status.is_some_and(|(code, message)| {
        !matches!(code, "Canceled" | "DeadlineExceeded" | "Unavailable" | "ResourceExhausted" | "Aborted")
            && !["transport error", "h2 protocol error"].iter().any(|broken| message.starts_with(broken))
    })
}

fn attachment_name(settings: &Settings, held: &VolumeState) -> String {
    format!("csi-{}", source::hash(&format!("{}{}{}", held.handle, held.driver, settings.node_name)))
}

/// Whether the driver refused to attach the volume because the node has too many (KEP-4876).
async fn is_over_limit(deps: &dyn CsiDeps, held: &VolumeState) -> bool {
    let Some(client) = deps.api().cloned() else { return false };
    let found = Api::<VolumeAttachment>::all(client).get(&attachment_name(deps.settings(), held)).await;
    found.ok().and_then(|it| it.status?.attach_error?.error_code) == Some(RESOURCE_EXHAUSTED)
}

/// Returns the publish context from the volume's VolumeAttachment.
async fn attachment(
    settings: &Settings,
    api: Option<&kube::Client>,
    held: &VolumeState,
) -> Result<HashMap<String, String>> {
    let Some(client) = api.cloned().filter(|_| held.is_attached) else { return Ok(HashMap::new()) };
    let name = attachment_name(settings, held);
    let found = Api::<VolumeAttachment>::all(client).get(&name).await.map_err(|error| error.to_string())?;
    let status = found.status.filter(|status| status.attached && found.metadata.deletion_timestamp.is_none());
    let status = status.ok_or_else(|| format!("VolumeAttachment {name} is not attached"))?;
    Ok(status.attachment_metadata.into_iter().flatten().collect())
}

/// Calls `NodeStageVolume`. The call is idempotent, so it is repeated for every new pod.
async fn stage(
    api: Option<&kube::Client>,
    source: &Source,
    driver: &CsiDriver,
    held: &VolumeState,
    of: &NodePublishVolumeRequest,
) -> Result<()> {
    let Some(staging) = &held.staging else { return Ok(()) };
    ensure_dir(staging)?;
    let asked = NodeStageVolumeRequest {
        volume_id: held.handle.clone(),
        publish_context: of.publish_context.clone(),
        staging_target_path: of.staging_target_path.clone(),
        volume_capability: of.volume_capability.clone(),
        secrets: source::secret(api, source.stage_secret.as_ref()).await?,
        volume_context: source.attributes.clone(),
    };
    call(CALL_TIMEOUT, driver.client.clone().node_stage_volume(asked))
        .await
        .map(drop)
        .map_err(|why| format!("NodeStageVolume: {why}"))
}

/// Calls `NodePublishVolume`. Creates only the target's parent, since the driver creates the target.
async fn publish(driver: &CsiDriver, held: &VolumeState, request: NodePublishVolumeRequest) -> Result<()> {
    held.target.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(describe(&held.target))?;
    call(CALL_TIMEOUT, driver.client.clone().node_publish_volume(request)).await.map(drop)
}

/// Unpublishes and unstages the volumes of a stopped pod. A failure of one does not hold back the others.
pub async fn release(deps: &dyn CsiDeps, uid: &str) -> Result<()> {
    let (dir, mut outcome) = (deps.settings().pod_dir(uid), Ok(()));
    for (name, held) in checkpoint::of_pod::<VolumeState>(&dir) {
        let _guard = deps.locks().take(&held.unique_name()).await;
        let undone = if held.is_asked { undo(deps.settings(), deps.plugins(), &held).await } else { Ok(()) };
        let undone = undone.and_then(|()| checkpoint::remove::<VolumeState>(&dir, &name));
        outcome = outcome.and(undone.map_err(|why| format!("UnmountVolume failed for volume {name:?} : {why}")));
        deps.node().report();
    }
    outcome
}

async fn undo(settings: &Settings, plugins: &Plugins, held: &VolumeState) -> Result<()> {
    let mut client = driver(plugins, &held.driver)?.client.clone();
    let all = checkpoint::of_node::<VolumeState>(&settings.pods_dir());
    let users =
        |is_same: &dyn Fn(&VolumeState) -> bool| all.iter().filter(|other| other.is_asked && is_same(other)).count();
    // A pod can use one PVC in two volumes.
    if users(&|other| other.target == held.target) <= 1 {
        let asked =
            NodeUnpublishVolumeRequest { volume_id: held.handle.clone(), target_path: text(Some(&held.target)) };
        ignore_not_found(call(CALL_TIMEOUT, client.node_unpublish_volume(asked)).await)?;
        clear(&held.target)?;
        vol_data::remove_for_block(&held.target);
    }
    if users(&|other| other.staging == held.staging) <= 1 {
        unstage::unstage_or_defer(settings, plugins, held).await?;
    }
    Ok(())
}

/// Treats `NotFound` as success, because the driver has nothing to undo for an unknown volume.
fn ignore_not_found<T>(answer: Result<T>) -> Result<()> {
    answer.map(drop).or_else(|why| if why.starts_with("rpc error: code = NotFound ") { Ok(()) } else { Err(why) })
}

/// Removes an unpublished or unstaged path if it is empty, then its `vol_data.json` and its parent.
fn clear(path: &Path) -> Result<()> {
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
