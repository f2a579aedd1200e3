//! Resolves a PersistentVolumeClaim to its PV, and sets up those that are a directory or device of this node.
//!
//! A link in the pod's directory records the host path. `local` and default-class directories are also bind-mounted
//! there, so that the pod keeps them if the path is moved.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use api::volumes::{claim_of, is_bound, is_promised, volume_name};
use client::recorder::{Type, reference};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kube::api::Api;
use kubelet_common::blocking;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::interrupt::{self, interruptible};
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_common::object_cache;
use kubelet_config::settings::Settings;
use local_volumes::limited::is_size_limited;
use local_volumes::{CLAIM_LINKS, moves};
use nix::mount::MsFlags;
use podsync::pod as spec;
use serde::{Deserialize, Serialize};

use crate::csi::{self, CsiDeps};
use crate::directory::{check_host_path, run_with_timeout};
use crate::fs_group::{FsGroup, apply_fs_group};
use crate::layout::{self, PvPlacement};
use crate::local_device::{self, Device, is_block_device};
use crate::mounts::{is_mount, path_error, unmount_below};
use crate::provisioned::capacity::Limits;
use crate::provisioned::image_file::{self, MountedImage};
use crate::provisioned::receivers::ReceiverGuard;
use crate::provisioned::reclaim::Reclaimer;
use crate::provisioned::records::{self, LOCKS, Records};
use crate::provisioned::{disk_guard, usage};
use crate::volume::is_read_only_pvc;
use crate::volume::{Result, VolumePath, volume_dir};
use crate::{nfs, selinux};

/// Every error message about a wrong volume mode contains this text.
pub(crate) const WRONG_MODE: &str = "has volumeMode";
pub(crate) const LOCAL: &str = "local-volume";
const GID_ANNOTATION: &str = "pv.beta.kubernetes.io/gid";

/// A supplemental group that the pod's containers get, because the volume's files belong to it.
#[derive(Deserialize, Serialize)]
struct SupplementalGroup(u32);

impl Checkpoint for SupplementalGroup {
    const FOLDER: &str = "groups";
}

/// The name of a `ReadWriteOncePod` PV that the pod holds.
#[derive(Deserialize, PartialEq, Serialize)]
struct ExclusiveClaim(String);

impl Checkpoint for ExclusiveClaim {
    const FOLDER: &str = "exclusive";
}

/// Enforces `ReadWriteOncePod` (KEP-2485). The scheduler does too, but it misses pods that set `nodeName`, and
/// force-deleted pods that are still stopping.
fn reserve_exclusive(pods_dir: &Path, pod_dir: &Path, volume: &str, wanted: &ExclusiveClaim) -> Result<()> {
    static LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _guard = LOCK.lock();
    if checkpoint::read_all::<ExclusiveClaim>(pod_dir).iter().any(|(_, own)| own == wanted) {
        return Ok(());
    }
    if checkpoint::read_all_pods::<ExclusiveClaim>(pods_dir).contains(wanted) {
        return Err("volume uses the ReadWriteOncePod access mode and is already in use by another pod".to_owned());
    }
    checkpoint::write(pod_dir, volume, wanted)
}

pub fn supplemental_groups(pod_dir: &Path) -> Vec<i64> {
    checkpoint::read_all(pod_dir).into_iter().map(|(_, SupplementalGroup(id))| id.into()).collect()
}

pub fn is_pvc(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
}

/// Returns the path for the pod's containers. If the pod has a mount point for the volume, it is bind-mounted first.
async fn ensure_bind_mount(volume: &Volume, pod_dir: &Path, path: PathBuf) -> Result<VolumePath> {
    let target = volume_dir(pod_dir, LOCAL, volume);
    let options = layout::placement(pod_dir, volume).map(|placed| placed.bind_options).unwrap_or_default();
    let read_only = is_read_only_pvc(volume) || has_read_only_option(&options);
    // This has no timeout, because a late mount could land in a directory that is being removed.
    let bind = move || {
        if !is_mount(&target)? {
            if !target.exists() {
                return Ok(path);
            }
            let bound = bind_mount(&path, &target, &options);
            bound.map_err(|error| format!("failed to bind mount {}: {error}", path.display()))?;
        }
        Ok::<_, String>(target)
    };
    Ok((blocking::spawn(bind).await.map_err(|error| error.to_string())??, read_only))
}

fn has_read_only_option(mount_options: &[String]) -> bool {
    mount_options.iter().flat_map(|list| list.split(',')).any(|option| option == "ro")
}

fn bind_mount(path: &Path, target: &Path, options: &[String]) -> std::io::Result<()> {
    if options.is_empty() {
        return Ok(nix::mount::mount(Some(path), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?);
    }
    let options = format!("bind,{}", options.join(","));
    let output = std::process::Command::new("mount").args(["-o", &options, "--"]).args([path, target]).output()?;
    if output.status.success() {
        return Ok(());
    }
    // The options are applied after the bind mount itself.
    unmount_below(target)?;
    Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim()))
}

/// Unmounts a default-class directory that was deleted while the pod had it, so that it is reported as missing.
async fn unmount_if_deleted(settings: &Settings, path: &Path, target: PathBuf) -> Result<()> {
    if !Records(settings.root_dir.clone()).has_record(path) {
        return Ok(());
    }
    let unmount = move || match target.metadata().is_ok_and(|found| found.nlink() == 0) {
        true => unmount_below(&target).map_err(path_error(&target)),
        false => Ok(()),
    };
    run_with_timeout(&LOCKS, path, unmount).await
}

/// Records the name of the volume's directory and its bind options, unless the pod has set it up already.
fn record_placement(pod: &Pod, volume: &Volume, pod_dir: &Path, found: &PersistentVolume) -> Result<()> {
    let is_set_up = layout::linked_host_path(pod_dir, volume).is_some() || nfs::mounted_path(volume, pod_dir).is_some();
    let Some(spec) = found.spec.as_ref().filter(|_| !is_set_up) else { return Ok(()) };
    let pv_name = found.metadata.name.as_deref().unwrap_or_default();
    // A hostPath PV shows the mounts below it, and has no mount options.
    let options = if spec.host_path.is_some() { Some(vec!["rbind".to_owned()]) } else { spec.mount_options.clone() };
    let read_only = (is_read_only_pvc(volume) && spec.local.is_some()).then(|| "ro".to_owned());
    let placed = PvPlacement {
        name: layout::directory_name(pod, volume, pv_name, false),
        bind_options: options.into_iter().flatten().chain(read_only).collect(),
    };
    if layout::placement(pod_dir, volume).as_ref() == Some(&placed) {
        return Ok(());
    }
    checkpoint::write(pod_dir, &volume.name, &placed)
}

/// Sets up or refreshes a PVC of the pod. A directory that is set up already needs no API server.
pub(crate) async fn setup(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, pod_dir: &Path) -> Result<VolumePath> {
    if let Some(path) = layout::linked_host_path(pod_dir, volume) {
        unmount_if_deleted(deps.settings(), &path, volume_dir(pod_dir, LOCAL, volume)).await?;
        let (is_bound, named) = (is_mount(&volume_dir(pod_dir, LOCAL, volume))?, path.clone());
        // After a reboot, a device or an image is mounted from its PV again.
        let target = volume_dir(pod_dir, LOCAL, volume);
        let is_usable =
            move || Ok(named.exists() && !((is_block_device(&named) || named.is_file()) && target.exists()));
        if is_bound || run_with_timeout(deps.locks(), &path, is_usable).await? {
            return ensure_bind_mount(volume, pod_dir, path).await;
        }
    }
    let (claim, found) = interruptible(fetch_bound_pv(deps.api(), pod, volume)).await??;
    let found = csi_translation::translate_pv(&found).map_err(|error| error.to_string())?.into_owned();
    if claim.metadata.deletion_timestamp.is_some() && csi::published_path(volume, pod_dir).is_none() {
        return Err("PVC is being deleted".to_owned());
    }
    if let Some(why) = moves::blocking_reason(&found).filter(|_| local_volumes::is_provisioned(&found)) {
        return Err(format!("PVC {why}"));
    }
    let gid = found.metadata.annotations.as_ref().and_then(|all| all.get(GID_ANNOTATION)?.parse::<u32>().ok());
    if let Some(id) = gid.filter(|id| !supplemental_groups(pod_dir).contains(&i64::from(*id))) {
        checkpoint::write(pod_dir, &volume.name, &SupplementalGroup(id))?;
    }
    let pv_spec = found.spec.clone().unwrap_or_default();
    check_mode(pod, &volume.name, pv_spec.volume_mode.as_deref().unwrap_or("Filesystem"))?;
    if let Some(required) = pv_spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref())
        && csi::published_path(volume, pod_dir).is_none()
        && !deps.node().get().is_some_and(|node| podsync::admit::matches_node_affinity(&node, required))
    {
        return Err("NodeAffinity check failed: no matching NodeSelectorTerms".to_owned());
    }
    let is_exclusive = pv_spec.access_modes.iter().flatten().any(|mode| mode == "ReadWriteOncePod");
    let exclusive = is_exclusive.then(|| ExclusiveClaim(volume_name(&claim).to_owned()));
    let acquire =
        || exclusive.map_or(Ok(()), |it| reserve_exclusive(&deps.settings().pods_dir(), pod_dir, &volume.name, &it));
    if let Some(csi_source) = pv_spec.csi {
        let source = Box::pin(csi::CsiSource::persistent(deps, pod, volume, (claim, found), csi_source)).await?;
        if let Some((_, found)) = source.claim.as_deref().filter(|_| source.driver_spec.se_linux_mount == Some(true))
            && csi::published_path(volume, pod_dir).is_none()
        {
            let is_mounted = || csi::is_mounted_without_context(deps.settings(), &source);
            selinux::reserve_label(deps.settings(), pod, &volume.name, found, is_mounted)?;
        }
        acquire()?;
        return csi::setup(deps, pod, volume, &source).await;
    }
    Box::pin(disk_guard::check_mount(deps.settings(), deps.locks(), pod, &volume.name, &found)).await?;
    acquire()?;
    record_placement(pod, volume, pod_dir, &found)?;
    if let Some(source) = &pv_spec.nfs {
        return nfs::setup(volume, source, &pv_spec.mount_options.unwrap_or_default(), pod_dir).await;
    }
    let must_expand = csi::expand::pending_size(&claim, &found).is_some();
    let is_limited = is_size_limited(&found);
    let path = Box::pin(setup_host_pv(deps.settings(), deps.locks(), pod, volume, pod_dir, found)).await;
    let path = path.inspect_err(|error| {
        if is_limited && interrupt::check_cancelled().is_ok() {
            let message = format!("On node {}: {error}", deps.settings().node_name);
            deps.events().record_for_object(&reference(&claim), Type::Warning, "FailedMount", &message);
        }
    })?;
    usage::VOLUME_MOUNTED.notify_one();
    if must_expand {
        Box::pin(expand_local(deps, pod, volume, pod_dir)).await;
    }
    Ok(path)
}

/// Completes a pending expansion of a `local` PV that the pod has set up. Does nothing for other volumes.
///
/// Only a file system that the kubelet mounted from a device or an image needs to grow. Failures become events and PVC conditions.
pub async fn expand_local(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, pod_dir: &Path) {
    let is_writable = !is_read_only_pvc(volume);
    let Some(path) = layout::linked_host_path(pod_dir, volume).filter(|_| is_writable) else { return };
    let (target, is_raw) = (volume_dir(pod_dir, LOCAL, volume), check_mode(pod, &volume.name, "Filesystem").is_err());
    let is_mounted = target.parent().is_some_and(Path::exists) && is_mount(&target) == Ok(true);
    if !is_raw && !is_mounted {
        return;
    }
    let pair = match fetch_bound_pv(deps.api(), pod, volume).await {
        Ok(pair) => pair,
        Err(error) => return tracing::debug!(error, volume = volume.name, "failed to check the size of a local PV"),
    };
    let Some(size) = csi::expand::pending_size(&pair.0, &pair.1) else { return };
    let grow = async {
        let source = path.clone();
        if let Some(capacity) = local_volumes::capacity(&pair.1).filter(|_| is_size_limited(&pair.1)) {
            let limits = Limits::of(deps.settings());
            return local_device::run_blocking(move || image_file::grow(&limits, &source, capacity)).await;
        }
        if is_raw || !run_with_timeout(deps.locks(), &path, move || Ok(is_block_device(&source))).await? {
            return Ok(());
        }
        local_device::grow_filesystem(deps.locks(), &path, &target).await
    };
    csi::expand::run(deps.api(), deps.events(), pod, &pair.0, size, Box::pin(grow)).await;
}

/// Sets up a `local` or `hostPath` PV.
async fn setup_host_pv(
    settings: &Settings,
    locks: &KeyedMutex,
    pod: &Pod,
    volume: &Volume,
    pod_dir: &Path,
    found: PersistentVolume,
) -> Result<VolumePath> {
    let (pv_spec, group) = (found.spec.clone().unwrap_or_default(), FsGroup::of(pod));
    let named =
        pv_spec.local.as_ref().map(|local| &local.path).or(pv_spec.host_path.as_ref().map(|source| &source.path));
    let path = PathBuf::from(named.ok_or("volume type is not supported on this node")?);
    let pv_name = found.metadata.name.clone().unwrap_or_default();
    let is_limited = is_size_limited(&found) && local_volumes::directory(&found).is_some();
    if local_volumes::directory(&found).is_some() {
        // An interrupted `volumes move` may have left a copy running.
        drop(interruptible(ReceiverGuard::preempt(&pv_name)).await?);
        let (was_linked, fs_group) =
            (layout::linked_host_path(pod_dir, volume).is_some(), group.map(|group| group.id.into()));
        records::prepare_volume(settings, &found, was_linked, fs_group).await?;
        let target = volume_dir(pod_dir, LOCAL, volume);
        std::fs::create_dir_all(&target).map_err(path_error(&target))?;
    } else {
        run_with_timeout(locks, &path, move || prepare_host_path(&found)).await?;
    }
    if pv_spec.volume_mode.as_deref() == Some("Block") {
        layout::link_device(pod_dir, LOCAL, &pv_name, &path)?;
    }
    let is_writable = !is_read_only_pvc(volume);
    if let Some(local) = pv_spec.local.filter(|_| pv_spec.volume_mode.as_deref() != Some("Block")) {
        let target = volume_dir(pod_dir, LOCAL, volume);
        std::fs::create_dir_all(&target).map_err(path_error(&target))?;
        let on_device = run_with_timeout(locks, &path, move || Ok(is_block_device(local.path.as_ref()))).await?;
        if on_device {
            let (fs_type, options) =
                (local.fs_type.filter(|name| !name.is_empty()), pv_spec.mount_options.unwrap_or_default());
            let may_format = is_writable && !has_read_only_option(&options);
            Device { path: path.clone(), fs_type, options, may_format }.mount(locks, target.clone()).await?;
        }
        if is_limited {
            let (root, image, target) = (settings.root_dir.clone(), path.clone(), target.clone());
            let options = layout::placement(pod_dir, volume).map(|placed| placed.bind_options).unwrap_or_default();
            local_device::run_blocking(move || mount_image(&root, &image, &target, &options)).await?;
        }
        let files = if on_device || is_limited { &target } else { &path };
        // Files that another pod uses keep their group.
        let group = group.filter(|_| is_writable && !layout::paths_in_use(&settings.pods_dir()).contains(&path));
        apply_fs_group(files, group).await?;
    }
    layout::replace_symlink(&pod_dir.join(CLAIM_LINKS[0]).join(&volume.name), &path)?;
    ensure_bind_mount(volume, pod_dir, path).await
}

/// Mounts the top directory of a size-limited volume at `target`, unless it is mounted there.
fn mount_image(root: &Path, image: &Path, target: &Path, options: &[String]) -> Result<()> {
    if is_mount(target)? {
        return Ok(());
    }
    bind_mount(&MountedImage::new(root, image)?.data_dir(), target, options).map_err(path_error(image))
}

fn check_mode(pod: &Pod, name: &str, mode: &str) -> Result<()> {
    let all = spec::init_and_regular_containers(pod);
    let (field, is_there) = match mode {
        "Block" => ("volumeMounts", all.flat_map(|c| c.volume_mounts.iter().flatten()).any(|it| it.name == name)),
        _ => ("volumeDevices", all.flat_map(|c| c.volume_devices.iter().flatten()).any(|it| it.name == name)),
    };
    if is_there { Err(format!("volume {name} {WRONG_MODE} {mode}, but is specified in {field}")) } else { Ok(()) }
}

async fn fetch_bound_pv(
    api: Option<&kube::Client>,
    pod: &Pod,
    volume: &Volume,
) -> Result<(PersistentVolumeClaim, PersistentVolume)> {
    let client = api.cloned().ok_or("PVCs are not supported in standalone mode (no --kubeconfig)")?;
    let name = claim_of(pod, volume).unwrap_or_default();
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), spec::namespace(pod));
    let claim = if object_cache::is_valid_name(&name) {
        claims.get_opt(&name).await.map_err(|error| error.to_string())?
    } else {
        None
    };
    let claim = claim.ok_or_else(|| format!("persistentvolumeclaim {name:?} not found"))?;
    let owned = || claim.metadata.owner_references.iter().flatten().any(|owner| owner.uid == spec::uid(pod));
    if volume.ephemeral.is_some() && !owned() {
        return Err(format!("PVC {}/{name} was not created for pod", spec::namespace(pod)));
    }
    if !is_bound(&claim) {
        return Err("PVC is not bound".to_owned());
    }
    let volumes: Api<PersistentVolume> = Api::all(client);
    let found = volumes.get(volume_name(&claim)).await.map_err(|error| error.to_string())?;
    check_claim_ref(&found, &claim)?;
    Ok((claim, found))
}

/// Checks the PV's `claimRef`. The PVC alone proves nothing, because its author can name any PV and mark it as bound.
fn check_claim_ref(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<()> {
    if is_promised(volume, claim) { Ok(()) } else { Err(format!("PV {} is not bound to this PVC", volume_name(claim))) }
}

/// Checks the path of a `local` or `hostPath` PV that was not provisioned, and creates it if its type allows that.
fn prepare_host_path(volume: &PersistentVolume) -> Result<()> {
    let pv_spec = volume.spec.clone().unwrap_or_default();
    if let Some(local) = &pv_spec.local {
        let found = std::fs::metadata(&local.path).map_err(|_| format!("path {:?} does not exist", local.path))?;
        if pv_spec.volume_mode.as_deref() == Some("Block") {
            let error = || format!("local volume {} {WRONG_MODE} Block, but is not a device", local.path);
            return if found.is_dir() || found.is_file() { Err(error()) } else { Ok(()) };
        }
        return (found.is_dir() || is_block_device(local.path.as_ref()))
            .then_some(())
            .ok_or_else(|| format!("local volume path {} is not a directory or a block device", local.path));
    }
    let Some(source) = &pv_spec.host_path else { return Ok(()) };
    let path = check_host_path(source)?;
    // A hostPath without a type need not exist, and the runtime would create it too.
    if !path.exists() {
        std::fs::create_dir_all(&path).map_err(path_error(&path))?;
    }
    Ok(())
}

/// Deletes the built-in volumes of released PVs, and reports orphans and free capacity. Runs until it is dropped.
pub async fn reclaim(deps: &dyn CsiDeps) {
    let Some(client) = deps.api() else { return std::future::pending().await };
    let (settings, events) = (deps.settings(), deps.events());
    Box::pin(Reclaimer { settings, client, events, node: deps.node() }.run()).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn a_pvc_cannot_use_a_pv_bound_to_another() {
        let of = |namespace: &str, uid: &str| json!({"namespace": namespace, "name": "data", "uid": uid});
        let volume: PersistentVolume = from_value(json!({"spec": {"claimRef": of("a", "1")}})).expect("a volume");
        for (meta, expected) in [(of("a", "1"), true), (of("a", "2"), false), (of("b", "3"), false)] {
            let claim: PersistentVolumeClaim = from_value(json!({"metadata": meta})).expect("a claim");
            assert_eq!(check_claim_ref(&volume, &claim).is_ok(), expected, "{meta}");
        }
    }

    #[test]
    fn a_directory_is_not_a_block_volume() {
        let check = |mode: &str| {
            let volume = from_value(json!({"spec": {"local": {"path": "/"}, "volumeMode": mode}})).expect("a volume");
            prepare_host_path(&volume)
        };
        assert_eq!(check("Filesystem"), Ok(()));
        assert_eq!(check("Block"), Err("local volume / has volumeMode Block, but is not a device".into()));
    }

    #[test]
    fn a_volume_is_used_in_its_own_mode() {
        let container = json!({"name": "c", "volumeMounts": [{"name": "files", "mountPath": "/f"}],
            "volumeDevices": [{"name": "raw", "devicePath": "/r"}]});
        let pod: Pod = from_value(json!({"spec": {"containers": [container]}})).expect("a pod");
        let fits = |mode: &str| ["files", "raw"].map(|name| check_mode(&pod, name, mode).is_ok());
        assert_eq!(["Filesystem", "Block"].map(fits), [[true, false], [false, true]]);
    }
}
