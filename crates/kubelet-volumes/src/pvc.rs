//! PersistentVolumeClaims: the directory or device on this node that the claim's volume is, unless a driver has it.
//!
//! A link in the pod's directory remembers where that is, for as long as there is the pod. The directory of a `local` volume is also
//! bound there, so that the pod keeps it whatever becomes of the path. Directories that were made for a
//! volume are removed when the volume has gone: a note of each is kept in `provisioned/`, and another in `retained/` for as long as
//! its policy was last seen not to be `Delete`.

use std::path::{Path, PathBuf};

use api::volumes::{claim_of, is_bound, is_promised, volume_name};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use kube::api::Api;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::interrupt::interruptible;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_common::object_cache;
use kubelet_config::settings::Settings;
use nix::mount::MsFlags;
use podsync::pod as spec;
use serde::{Deserialize, Serialize};

use crate::csi::{self, CsiDeps};
use crate::directory::{apart, checked, give, seclude};
use crate::fs_group::{Group, hand_over};
use crate::local_device::{self, Device, is_device};
use crate::mounts::{describe, is_mount, mounts_below, remove_tree};
use crate::volume::{Result, VolumePath, place};
use crate::{nfs, selinux};

/// Part of every error about a volume mode.
pub(crate) const WRONG_MODE: &str = "has volumeMode";
pub(crate) const LOCAL: &str = "local-volume";
const RETAINED: &str = "retained";
const NOTES: &str = "provisioned";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const GROUP: &str = "pv.beta.kubernetes.io/gid";
const PROVISIONER: &str = "coxswain.io/local";

/// A group that the pod's containers are in, because its volume's files are that group's.
#[derive(Deserialize, Serialize)]
struct Membership(u32);

impl Checkpoint for Membership {
    const FOLDER: &str = "groups";
}

/// The name of a PersistentVolume that is one pod's alone.
#[derive(Deserialize, PartialEq, Serialize)]
struct Exclusive(String);

impl Checkpoint for Exclusive {
    const FOLDER: &str = "exclusive";
}

/// `ReadWriteOncePod` (KEP-2485). The scheduler sees to it as well, but not of pods that name their node, nor of one that was
/// deleted by force and is still ending.
fn take_alone(pods_dir: &Path, pod_dir: &Path, volume: &str, wanted: &Exclusive) -> Result<()> {
    static TAKING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _turn = TAKING.lock();
    if checkpoint::of_pod::<Exclusive>(pod_dir).iter().any(|(_, own)| own == wanted) {
        return Ok(());
    }
    if checkpoint::of_node::<Exclusive>(pods_dir).contains(wanted) {
        return Err("volume uses the ReadWriteOncePod access mode and is already in use by another pod".to_owned());
    }
    checkpoint::write(pod_dir, volume, wanted)
}

pub fn groups(pod_dir: &Path) -> Vec<i64> {
    checkpoint::of_pod(pod_dir).into_iter().map(|(_, Membership(id))| id.into()).collect()
}

pub fn is_one(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
}

/// Where on the host it is known to be.
pub fn linked(volume: &Volume, pod_dir: &Path) -> Option<PathBuf> {
    std::fs::read_link(place(pod_dir, "claim", volume)).ok()
}

/// Where the pod has it, once it has been checked. What is to be bound, and is not, is bound first.
async fn held(volume: &Volume, pod_dir: &Path, path: PathBuf) -> Result<VolumePath> {
    let read_only = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only) == Some(true);
    let target = place(pod_dir, LOCAL, volume);
    // Not abandoned after a while: a late mount could come into a directory that is being removed.
    let bind = move || {
        if !is_mount(&target)? {
            if !target.exists() {
                return Ok(path);
            }
            let bound = nix::mount::mount(Some(&path), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>);
            bound.map_err(|error| format!("failed to bind mount {}: {error}", path.display()))?;
        }
        Ok::<_, String>(target)
    };
    Ok((tokio::task::spawn_blocking(bind).await.map_err(|error| error.to_string())??, read_only))
}

pub async fn setup(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, pod_dir: &Path) -> Result<VolumePath> {
    if let Some(path) = linked(volume, pod_dir) {
        let (is_bound, named) = (is_mount(&place(pod_dir, LOCAL, volume))?, path.clone());
        // After a reboot, mounting a device takes the options of its PV again.
        let target = place(pod_dir, LOCAL, volume);
        let is_usable = move || Ok(named.exists() && !(is_device(&named) && target.exists()));
        if is_bound || apart(deps.locks(), &path, is_usable).await? {
            return held(volume, pod_dir, path).await;
        }
    }
    let (claim, found) = interruptible(bound(deps.api(), pod, volume)).await??;
    if claim.metadata.deletion_timestamp.is_some() && csi::standing(volume, pod_dir).is_none() {
        return Err("PVC is being deleted".to_owned());
    }
    if let Some(id) = found
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(GROUP)?.parse::<u32>().ok())
        .filter(|id| !groups(pod_dir).contains(&i64::from(*id)))
    {
        checkpoint::write(pod_dir, &volume.name, &Membership(id))?;
    }
    let said = found.spec.clone().unwrap_or_default();
    check_mode(pod, &volume.name, said.volume_mode.as_deref().unwrap_or("Filesystem"))?;
    if let Some(required) = said.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref())
        && csi::standing(volume, pod_dir).is_none()
        && !deps.node().get().is_some_and(|node| podsync::admit::reaches(&node, required))
    {
        return Err("NodeAffinity check failed: no matching NodeSelectorTerms".to_owned());
    }
    let is_exclusive = said.access_modes.iter().flatten().any(|mode| mode == "ReadWriteOncePod");
    let exclusive = is_exclusive.then(|| Exclusive(volume_name(&claim).to_owned()));
    let acquire = || exclusive.map_or(Ok(()), |it| take_alone(&deps.settings().pods_dir(), pod_dir, &volume.name, &it));
    if let Some(of_driver) = said.csi {
        let source = csi::Source::persistent(deps, pod, volume, (claim, found), of_driver).await?;
        if let Some((_, found)) = source.claim.as_deref().filter(|_| source.rules.se_linux_mount == Some(true))
            && csi::standing(volume, pod_dir).is_none()
        {
            selinux::reserve(deps.settings(), pod, &volume.name, found)?;
        }
        acquire()?;
        return csi::setup(deps, pod, volume, &source).await;
    }
    acquire()?;
    if let Some(source) = &said.nfs {
        return nfs::setup(volume, source, &said.mount_options.unwrap_or_default(), pod_dir).await;
    }
    let must_expand = csi::expand::due(&claim, &found).is_some();
    let path = Box::pin(on_host(deps.settings(), deps.locks(), pod, volume, pod_dir, found)).await?;
    if must_expand {
        Box::pin(expand_local(deps, pod, volume, pod_dir)).await;
    }
    Ok(path)
}

/// Completes a pending expansion of a `local` PV that the pod has set up. Does nothing for other volumes.
///
/// Only a file system that the kubelet mounted from a device needs to grow. Failures become events and PVC conditions.
pub async fn expand_local(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, pod_dir: &Path) {
    let is_written = volume.persistent_volume_claim.as_ref().is_none_or(|claim| claim.read_only != Some(true));
    let Some(path) = linked(volume, pod_dir).filter(|_| is_written) else { return };
    let (target, is_raw) = (place(pod_dir, LOCAL, volume), check_mode(pod, &volume.name, "Filesystem").is_err());
    let is_mounted = target.parent().is_some_and(Path::exists) && is_mount(&target) == Ok(true);
    if !is_raw && !is_mounted {
        return;
    }
    let pair = match bound(deps.api(), pod, volume).await {
        Ok(pair) => pair,
        Err(error) => return tracing::debug!(error, volume = volume.name, "failed to check the size of a local PV"),
    };
    let Some(size) = csi::expand::due(&pair.0, &pair.1) else { return };
    let grow = async {
        let source = path.clone();
        if is_raw || !apart(deps.locks(), &path, move || Ok(is_device(&source))).await? {
            return Ok(());
        }
        local_device::grow(deps.locks(), &path, &target).await
    };
    csi::expand::run(deps.api(), deps.events(), pod, &pair.0, size, Box::pin(grow)).await;
}

async fn on_host(
    settings: &Settings,
    locks: &KeyedMutex,
    pod: &Pod,
    volume: &Volume,
    pod_dir: &Path,
    found: PersistentVolume,
) -> Result<VolumePath> {
    let (said, group, root) = (found.spec.clone().unwrap_or_default(), Group::of(pod), settings.root_dir.clone());
    let named = said.local.as_ref().map(|local| &local.path).or(said.host_path.as_ref().map(|source| &source.path));
    let path = PathBuf::from(named.ok_or("volume type is not supported on this node")?);
    apart(locks, &path, move || prepare(&root, &found, group.map(|group| group.id.into()))).await?;
    let is_written = volume.persistent_volume_claim.as_ref().is_none_or(|claim| claim.read_only != Some(true));
    if let Some(local) = said.local.filter(|_| said.volume_mode.as_deref() != Some("Block")) {
        let target = place(pod_dir, LOCAL, volume);
        std::fs::create_dir_all(&target).map_err(describe(&target))?;
        let on_device = apart(locks, &path, move || Ok(is_device(local.path.as_ref()))).await?;
        if on_device {
            let (fs_type, options) =
                (local.fs_type.filter(|name| !name.is_empty()), said.mount_options.unwrap_or_default());
            let may_format = is_written && !options.iter().flat_map(|list| list.split(',')).any(|it| it == "ro");
            Device { path: path.clone(), fs_type, options, may_format }.mount(locks, target.clone()).await?;
        }
        let files = if on_device { &target } else { &path };
        hand_over(files, group.filter(|_| is_written && !is_in_use(settings, &path))).await?;
    }
    let link = place(pod_dir, "claim", volume);
    let remembered = link.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| {
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(&path, &link)
    });
    remembered.map_err(describe(&link))?;
    held(volume, pod_dir, path).await
}

fn check_mode(pod: &Pod, name: &str, mode: &str) -> Result<()> {
    let all = spec::init_containers(pod).iter().chain(spec::containers(pod));
    let (field, is_there) = match mode {
        "Block" => ("volumeMounts", all.flat_map(|c| c.volume_mounts.iter().flatten()).any(|it| it.name == name)),
        _ => ("volumeDevices", all.flat_map(|c| c.volume_devices.iter().flatten()).any(|it| it.name == name)),
    };
    if is_there { Err(format!("volume {name} {WRONG_MODE} {mode}, but is specified in {field}")) } else { Ok(()) }
}

/// By some pod, from under which its files are not to be given to another group.
fn is_in_use(settings: &Settings, path: &Path) -> bool {
    let within = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut links = within(settings.pods_dir()).flat_map(|pod| within(pod.join("volumes/kubernetes.io~claim")));
    links.any(|link| link.read_link().is_ok_and(|to| to == path))
}

async fn bound(
    api: Option<&kube::Client>,
    pod: &Pod,
    volume: &Volume,
) -> Result<(PersistentVolumeClaim, PersistentVolume)> {
    let client = api.cloned().ok_or("PVCs are not supported in standalone mode (no --kubeconfig)")?;
    let name = claim_of(pod, volume).unwrap_or_default();
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), spec::namespace(pod));
    let claim = if object_cache::is_name(&name) {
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
    check_owner(&found, &claim)?;
    Ok((claim, found))
}

/// Whoever makes a claim can name any volume in it and mark it as bound: only the volume's word counts.
fn check_owner(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<()> {
    if is_promised(volume, claim) { Ok(()) } else { Err(format!("PV {} is not bound to this PVC", volume_name(claim))) }
}

/// Checks the path of a `local` or `hostPath` volume, or makes it.
fn prepare(root: &Path, volume: &PersistentVolume, fs_group: Option<i64>) -> Result<()> {
    let said = volume.spec.clone().unwrap_or_default();
    if let Some(local) = &said.local {
        let found = std::fs::metadata(&local.path).map_err(|_| format!("path {:?} does not exist", local.path))?;
        if said.volume_mode.as_deref() == Some("Block") {
            let error = || format!("local volume {} {WRONG_MODE} Block, but is not a device", local.path);
            return if found.is_dir() || found.is_file() { Err(error()) } else { Ok(()) };
        }
        return (found.is_dir() || is_device(local.path.as_ref()))
            .then_some(())
            .ok_or_else(|| format!("local volume path {} is not a directory or a block device", local.path));
    }
    let Some(source) = &said.host_path else { return Ok(()) };
    let annotations = volume.metadata.annotations.as_ref();
    let provisioned = annotations.and_then(|all| all.get(PROVISIONED_BY)).is_some_and(|by| by == PROVISIONER);
    let fresh = provisioned && !Path::new(&source.path).exists();
    if fresh {
        // One that the administrator has made keeps its mode.
        if let Some(all) = Path::new(&source.path).parent().filter(|all| !all.exists()) {
            seclude(all).map_err(describe(all))?;
        }
        note(root, volume.metadata.name.as_deref().unwrap_or_default(), &source.path)?;
    }
    if provisioned {
        note_policy(root, volume)?;
    }
    let path = checked(source)?;
    // One without a type need not be there: the runtime would make it.
    if !path.exists() {
        std::fs::create_dir_all(&path).map_err(describe(&path))?;
    }
    if fresh {
        give(&path, fs_group)?;
    }
    Ok(())
}

fn note(root: &Path, name: &str, path: &str) -> Result<()> {
    let notes = root.join(NOTES);
    std::fs::create_dir_all(&notes).and_then(|()| std::fs::write(notes.join(name), path)).map_err(describe(&notes))
}

fn note_policy(root: &Path, volume: &PersistentVolume) -> Result<()> {
    let mark = root.join(RETAINED).join(volume.metadata.name.as_deref().unwrap_or_default());
    match volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) {
        Some("Delete") if mark.exists() => std::fs::remove_dir(&mark).map_err(describe(&mark)),
        Some("Delete") => Ok(()),
        _ => std::fs::create_dir_all(&mark).map_err(describe(&mark)),
    }
}

/// Removes what was made for volumes that are no more.
pub async fn sweep(settings: &Settings, api: Option<&kube::Client>) {
    let Some(client) = api else { return };
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    for note in std::fs::read_dir(settings.root_dir.join(NOTES)).into_iter().flatten().flatten() {
        let name = note.file_name().to_string_lossy().into_owned();
        let (root, note) = (settings.root_dir.clone(), note.path());
        let is_idle = |path: String| !is_in_use(settings, path.as_ref());
        let done = match volumes.get_opt(&name).await {
            Ok(Some(volume)) => note_policy(&root, &volume),
            Ok(None) if std::fs::read_to_string(&note).is_ok_and(is_idle) => {
                let name = name.clone();
                let removed = tokio::task::spawn_blocking(move || remove(&root, &name)).await;
                removed.map_err(std::io::Error::other).flatten().map_err(|error| error.to_string())
            }
            _ => Ok(()),
        };
        if let Err(error) = done {
            tracing::warn!(error, volume = name, "failed to reclaim local PersistentVolume");
        }
    }
}

/// Only a directory that is named after its volume, and nothing that is mounted in it.
fn remove(root: &Path, name: &str) -> std::io::Result<()> {
    let [note, mark] = &[NOTES, RETAINED].map(|folder| root.join(folder).join(name));
    if mark.exists() {
        tracing::warn!(
            volume = name,
            path = std::fs::read_to_string(note)?,
            "keeping data of deleted PersistentVolume because its reclaim policy was Retain"
        );
        return std::fs::remove_file(note).and_then(|()| std::fs::remove_dir(mark));
    }
    let path = PathBuf::from(std::fs::read_to_string(note)?);
    if path.file_name().is_none_or(|last| last != name) || !mounts_below(&path)?.is_empty() {
        return Err(std::io::Error::other(format!(
            "refusing to delete {}: it contains mounts or is not named after the PersistentVolume",
            path.display()
        )));
    }
    remove_tree(&path).and_then(|()| std::fs::remove_file(note))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn only_the_volumes_own_directory_goes() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let check = |name: &str, expected: bool| {
            let data = dir.path().join("data/pvc-1");
            std::fs::create_dir_all(&data).expect("writable");
            note(dir.path(), name, &data.display().to_string()).expect("noted");
            assert_eq!(remove(dir.path(), name).is_ok(), expected, "{name}");
            assert_eq!(data.exists(), !expected);
        };
        check("pvc-2", false);
        check("pvc-1", true);
    }

    #[test]
    fn what_is_retained_outlives_its_volume() {
        for (policies, stays) in [(["Delete", "Retain"], true), (["Retain", "Delete"], false)] {
            let root = tempfile::tempdir().expect("a temporary directory");
            let data = root.path().join("pvc-1");
            std::fs::create_dir(&data).expect("writable");
            note(root.path(), "pvc-1", &data.display().to_string()).expect("noted");
            for policy in policies {
                let volume = json!({"metadata": {"name": "pvc-1"}, "spec": {"persistentVolumeReclaimPolicy": policy}});
                note_policy(root.path(), &from_value(volume).expect("a volume")).expect("noted");
            }
            remove(root.path(), "pvc-1").expect("reclaimed");
            assert_eq!(data.exists(), stays);
        }
    }

    #[test]
    fn a_claim_does_not_get_anothers_volume() {
        let of = |namespace: &str, uid: &str| json!({"namespace": namespace, "name": "data", "uid": uid});
        let volume: PersistentVolume = from_value(json!({"spec": {"claimRef": of("a", "1")}})).expect("a volume");
        for (meta, expected) in [(of("a", "1"), true), (of("a", "2"), false), (of("b", "3"), false)] {
            let claim: PersistentVolumeClaim = from_value(json!({"metadata": meta})).expect("a claim");
            assert_eq!(check_owner(&volume, &claim).is_ok(), expected, "{meta}");
        }
    }

    #[test]
    fn a_directory_is_not_a_block_volume() {
        let check = |mode: &str| {
            let volume = from_value(json!({"spec": {"local": {"path": "/"}, "volumeMode": mode}})).expect("a volume");
            prepare(Path::new(""), &volume, None)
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
