//! Sets up and removes a pod's volumes. A refresh is a repeated setup.

use std::collections::BTreeSet;
use std::path::Path;

use client::Key;
use client::recorder::Type;
use features::Gate;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume, VolumeMount};
use kubelet_common::blocking;
use kubelet_common::deps::{HasCri, HasMachine, HasObjects};
use kubelet_common::interrupt::{self, interruptible};
use kubelet_common::object_cache::{Kind, Reference};
use kubelet_common::{dependencies, metrics};
use kubelet_devices::allocation;
use kubelet_devices::dra::{self, DraDeps};
use kubelet_runtime::downward_api::DownwardValues;
use podsync::pod as spec;
use podsync::resources::memory_volume_bytes;

use crate::csi::{self, CsiDeps};
use crate::image::{self, ImageVolumeDeps};
use crate::mounts::{self, remove_pod_dir, unmount_below};
use crate::provisioned::reclaim::POD_REMOVED;
use crate::provisioned::records::Records;
use crate::volume::{Result, SetupError, VolumePath, Volumes, is_inline_csi, list, volume_dir};
use crate::{atomic_writer, certificates, directory, layout, nfs, projection, pvc, sub_path};

dependencies! {
    /// Dependencies of [`remove`].
    pub trait CleanupDeps: CsiDeps + DraDeps + HasCri {}
}

dependencies! {
    /// Dependencies of [`setup`].
    pub trait VolumeDeps: CsiDeps + ImageVolumeDeps + HasMachine + HasObjects {}
}

/// Returns the volumes that containers use. The others are not set up, so they cannot block the pod.
fn used_volumes(pod: &Pod) -> BTreeSet<String> {
    let (ephemeral, mut names) = (spec::ephemeral_containers(pod), BTreeSet::new());
    for container in spec::init_and_regular_containers(pod).chain(&ephemeral) {
        let files = container.env.iter().flatten().filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref());
        names.extend(files.map(|file| file.volume_name.clone()));
        names.extend(container.volume_mounts.iter().flatten().map(|mount| mount.name.clone()));
        names.extend(container.volume_devices.iter().flatten().map(|device| device.name.clone()));
    }
    names
}

/// Sets up new volumes and refreshes the others. If the refresh of a projected volume fails, it keeps its files and
/// does not block the pod. `earlier` is the result of the previous call.
pub async fn setup(
    deps: &dyn VolumeDeps,
    pod: &Pod,
    downward: &DownwardValues,
    earlier: Option<&Volumes>,
) -> Result<Volumes, SetupError> {
    let dir = deps.settings().pod_dir(spec::uid(pod));
    std::fs::create_dir_all(&dir).map_err(|e| format!("failed to create pod directory {}: {e}", dir.display()))?;
    let mut volumes = Volumes::default();
    let (used_volumes, mut failure, mut has_slow_failure) = (used_volumes(pod), None, false);
    for volume in list(pod).iter().filter(|volume| used_volumes.contains(&volume.name)) {
        // A pod can have thousands of volumes, and most setups never yield.
        tokio::task::yield_now().await;
        // A host path is checked only once, as upstream, because its file system may hang by now.
        let host_path = earlier.and_then(|known| known.paths.get(&volume.name).cloned());
        // The runtime would replace a vanished default-class directory with an empty one, so those are checked again.
        let is_plain_pv = |path: &Path| {
            layout::linked_host_path(&dir, volume).as_deref() == Some(path)
                && !Records(deps.settings().root_dir.clone()).has_record(path)
        };
        let host_path = host_path.filter(|(path, _)| volume.host_path.is_some() || is_plain_pv(path));
        let published = || csi::published_path(volume, &dir);
        if let Some(place) = host_path.or_else(|| nfs::mounted_path(volume, &dir)).or_else(published) {
            volumes.paths.insert(volume.name.clone(), place);
            continue;
        }
        // Each driver or file server can take minutes to fail, so after one failure the others are skipped. Projected
        // volumes are not, because a running pod needs its tokens renewed.
        // Of a pod's failing PVCs, only the first therefore gets an event.
        let is_slow = projection::projection_of(volume).is_none();
        if is_slow && has_slow_failure {
            continue;
        }
        let began = std::time::Instant::now();
        let result = setup_volume(deps, pod, volume, &dir, downward).await;
        interrupt::check_cancelled()?;
        if earlier.is_none_or(|known| known.path(&volume.name).is_none()) {
            metrics::record_volume_mount(plugin_name(volume, &dir), result.is_ok(), began.elapsed());
        }
        let result = result.map_err(|error| SetupError { message: failure_message(volume, &error.message), ..error });
        let (place, refresh_at) = match (result, previous_projection(volume, &dir)) {
            (Ok(result), _) => result,
            (Err(error), Some(place)) => {
                volumes.failures.push(error.message);
                (place, None)
            }
            (Err(error), None) => {
                // The caller reports the last failure, so earlier ones are reported here.
                failure
                    .replace(error)
                    .inspect(|other| deps.events().pod(pod, Type::Warning, "FailedMount", &other.message));
                has_slow_failure |= is_slow;
                continue;
            }
        };
        volumes.refresh_at = [volumes.refresh_at, refresh_at].into_iter().flatten().min();
        volumes.paths.insert(volume.name.clone(), place);
    }
    failure.map_or(Ok(volumes), Err)
}

/// Returns the name of a volume's plugin for metrics. That of a PVC is known once it is mounted.
fn plugin_name(volume: &Volume, pod_dir: &Path) -> &'static str {
    match volume {
        Volume { empty_dir: Some(_), .. } => "kubernetes.io/empty-dir",
        Volume { host_path: Some(_), .. } => "kubernetes.io/host-path",
        Volume { config_map: Some(_), .. } => "kubernetes.io/configmap",
        Volume { secret: Some(_), .. } => "kubernetes.io/secret",
        Volume { downward_api: Some(_), .. } => "kubernetes.io/downward-api",
        Volume { projected: Some(_), .. } => "kubernetes.io/projected",
        Volume { image: Some(_), .. } => "kubernetes.io/image",
        _ if is_inline_csi(volume) || csi::has_begun_setup(volume, pod_dir) => "kubernetes.io/csi",
        _ if volume.nfs.is_some() || nfs::mounted_path(volume, pod_dir).is_some() => "kubernetes.io/nfs",
        _ if layout::linked_host_path(pod_dir, volume).is_some() => "kubernetes.io/local-volume",
        _ => "N/A",
    }
}

/// Returns the name and the plugin of each volume that the pod's containers use.
pub fn volume_plugins<'a>(pod: &'a Pod, pod_dir: &Path) -> Vec<(&'a str, &'static str)> {
    let used = used_volumes(pod);
    list(pod).iter().filter(|it| used.contains(&it.name)).map(|it| (&*it.name, plugin_name(it, pod_dir))).collect()
}

/// Whether the container runtime should apply the container's SELinux label to the files of a volume.
///
/// Host paths outside the default StorageClass, NFS, images and read-only PVs keep their labels.
pub fn needs_relabel(pod: &Pod, pod_dir: &Path, volumes: &Volumes, name: &str) -> bool {
    let Some(volume) = list(pod).iter().find(|volume| volume.name == name) else { return false };
    if pvc::is_pvc(volume) || is_inline_csi(volume) {
        let is_local = volumes.path(name) == Some(&volume_dir(pod_dir, pvc::LOCAL, volume));
        return !volumes.is_read_only(name) && (is_local || csi::needs_relabel(volume, pod_dir));
    }
    let Volume { empty_dir, config_map, secret, downward_api, projected, .. } = volume;
    empty_dir.is_some() || config_map.is_some() || secret.is_some() || downward_api.is_some() || projected.is_some()
}

/// Formats the message of a `FailedMount` event.
pub fn failure_message(volume: &Volume, why: &str) -> String {
    if why.contains(pvc::WRONG_MODE) {
        return format!("Unable to attach or mount volumes: unmounted volumes=[{}]: {why}", volume.name);
    }
    format!("MountVolume.SetUp failed for volume {:?} : {why}", volume.name)
}

/// Sets up or refreshes a PVC, an inline CSI volume or a migrated in-tree volume.
pub async fn setup_storage(deps: &dyn CsiDeps, pod: &Pod, volume: &Volume, dir: &Path) -> Result<VolumePath> {
    let source = match &volume.csi {
        Some(inline) => Some(csi::CsiSource::inline(deps, pod, volume, inline).await?),
        None => Box::pin(csi::CsiSource::from_in_tree(deps, pod, volume)).await?,
    };
    match source {
        Some(source) => csi::setup(deps, pod, volume, &source).await,
        None => Box::pin(pvc::setup(deps, pod, volume, dir)).await,
    }
}

/// Returns the path of a projected volume that was written before. Other volumes that fail may have lost their mount,
/// and a container would then see an empty directory.
fn previous_projection(volume: &Volume, pod_dir: &Path) -> Option<VolumePath> {
    let path = volume_dir(pod_dir, projection::projection_of(volume)?.plugin, volume);
    atomic_writer::is_published(&path).then_some((path, true))
}

async fn setup_volume(
    deps: &dyn VolumeDeps,
    pod: &Pod,
    volume: &Volume,
    dir: &Path,
    downward: &DownwardValues,
) -> Result<(VolumePath, Option<Timestamp>), SetupError> {
    let fs_group = pod.spec.as_ref().and_then(|s| s.security_context.as_ref()).and_then(|c| c.fs_group);
    if let Some(source) = &volume.empty_dir {
        let path = volume_dir(dir, "empty-dir", volume);
        let meta = dir.join("plugins/kubernetes.io~empty-dir").join(&volume.name);
        let memory_bytes = match &source.medium {
            Some(huge) if huge.starts_with("HugePages") => Some(podsync::resources::page_size(pod, huge)?),
            _ => memory_volume_bytes(pod, source.size_limit.as_ref(), &deps.machine().allocatable),
        };
        let is_on = deps.settings().is_gate_enabled(Gate::EmptyDirVolumeMode);
        let mode = if is_on { podsync::gated_fields::empty_dir_mode(source)? } else { None };
        let options = directory::EmptyDirOptions { fs_group, memory_bytes, mode };
        directory::empty_dir(source, &path, &meta, &options)?;
        return Ok(((path, false), None));
    }
    if let Some(source) = &volume.host_path {
        return Ok(((directory::host_path(deps.locks(), source).await?, false), None));
    }
    if pvc::is_pvc(volume) || is_inline_csi(volume) {
        return Ok((Box::pin(setup_storage(deps, pod, volume, dir)).await?, None));
    }
    if let Some(source) = &volume.nfs {
        return Ok((Box::pin(nfs::setup(volume, source, &[], dir)).await?, None));
    }
    if let Some(source) = &volume.image {
        return Ok(((image::setup(deps, pod, volume, source, dir).await?, true), None));
    }
    let Some(projection) = projection::projection_of(volume) else {
        return Err("volume type is not supported on this node".to_owned().into());
    };
    let path = volume_dir(dir, projection.plugin, volume);
    let setup = certificates::VolumeSetup {
        certificates: &deps.tokens().certificates,
        settings: deps.settings(),
        events: deps.events(),
        pod,
        volume: &volume.name,
        published: &atomic_writer::current_data_dir(&path),
    };
    let payload = projection::payload(deps.objects(), deps.tokens(), &projection, downward, &setup);
    let payload = interruptible(payload).await??;
    if projection.in_memory {
        directory::ensure_tmpfs(&path, memory_volume_bytes(pod, None, &deps.machine().allocatable))?;
    }
    atomic_writer::write(&path, &payload.files, fs_group, &nested_mount_points(pod, &volume.name, false))
        .map_err(|e| format!("failed to write {}: {e}", path.display()))?;
    // A subPath is mounted from a single set of files, so its mount points can be inside that set.
    for point in nested_mount_points(pod, &volume.name, true) {
        atomic_writer::make_mount_point(&path, &point).map_err(mounts::path_error(&path))?;
    }
    Ok(((path, true), payload.refresh_at))
}

/// Returns the paths in the volume at which containers mount other volumes: within its subPath mounts if `in_sub_path`
/// is set, and otherwise within its whole mounts.
fn nested_mount_points(pod: &Pod, volume: &str, in_sub_path: bool) -> Vec<String> {
    let (mut points, place) = (Vec::new(), |mount: &VolumeMount| Path::new("/").join(&mount.mount_path));
    for mounts in spec::init_and_regular_containers(pod).flat_map(|c| &c.volume_mounts) {
        for outer in mounts.iter().filter(|mount| mount.name == volume && mount.sub_path.is_some() == in_sub_path) {
            let within =
                mounts.iter().filter_map(|inner| Some(place(inner).strip_prefix(place(outer)).ok()?.to_owned()));
            let part = Path::new(outer.sub_path.as_deref().unwrap_or_default());
            points.extend(
                within
                    .filter(|path| path != Path::new("") && path.iter().all(|part| part != ".."))
                    .map(|path| part.join(path).display().to_string()),
            );
        }
    }
    points
}

/// The API objects whose change makes this pod's volumes stale.
pub fn referenced_objects(pod: &Pod) -> Vec<Reference> {
    let namespace = spec::namespace(pod);
    let mut all = Vec::new();
    for volume in list(pod) {
        let Some(projection) = projection::projection_of(volume) else { continue };
        for source in &projection.sources {
            let config_map = source.config_map.as_ref().map(|s| (Kind::ConfigMap, Key::new(namespace, &s.name)));
            let secret = source.secret.as_ref().map(|s| (Kind::Secret, Key::new(namespace, &s.name)));
            all.extend(config_map.into_iter().chain(secret));
        }
    }
    all
}

/// Returns whether a pod update requires a volume refresh. Downward API files follow labels and annotations, and users
/// change an annotation to have a PVC checked immediately.
pub fn needs_refresh(old: &Pod, new: &Pod) -> bool {
    let (was, is) = (&old.metadata, &new.metadata);
    let changed = was.labels != is.labels || was.annotations != is.annotations;
    let has_downward_api = |of: projection::Projection| of.sources.iter().any(|source| source.downward_api.is_some());
    changed
        && list(new)
            .iter()
            .any(|volume| pvc::is_pvc(volume) || projection::projection_of(volume).is_some_and(has_downward_api))
}

/// Releases a pod's devices and CSI volumes, then removes its directory and its image volumes in the runtime.
pub async fn remove(deps: &dyn CleanupDeps, uid: &str) -> std::io::Result<()> {
    let dir = deps.settings().pod_dir(uid);
    // Device allocations need no driver, so they are released even if a driver fails.
    allocation::release(&dir).map_err(std::io::Error::other)?;
    // A subPath that is still mounted keeps its volume busy.
    let sub_paths = dir.join(sub_path::FOLDER);
    blocking::spawn(move || unmount_below(&sub_paths)).await??;
    // The emptyDir volumes do not wait for drivers either, because the pod may have been evicted to free the disk.
    let empty_dirs = dir.join("volumes/kubernetes.io~empty-dir");
    let freed = blocking::spawn(move || empty_dirs.exists().then(|| remove_pod_dir(&empty_dirs))).await?;
    if let Some(Err(error)) = freed {
        tracing::warn!(%error, pod = uid, "failed to remove the pod's emptyDir volumes");
    }
    let released = (Box::pin(csi::release(deps, uid)).await, Box::pin(dra::release(deps, uid)).await);
    released.0.and(released.1).map_err(std::io::Error::other)?;
    let (images, had_local_pv) = (image::volume_names(&dir), !layout::paths_of_pod(&dir).is_empty());
    // This can be slow, with many files or a slow file server.
    blocking::spawn(move || remove_pod_dir(&dir)).await??;
    if had_local_pv {
        POD_REMOVED.notify_one();
    }
    image::release_snapshots(deps.cri(), uid, &images).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::{HasTokens, Tokens};
    use kubelet_common::deps::{HasApi, HasEvents, HasLocks, HasNode, HasSettings};
    use kubelet_common::events::Events;
    use kubelet_common::keyed_mutex::KeyedMutex;
    use kubelet_common::machine::Machine;
    use kubelet_common::node_cache::NodeCache;
    use kubelet_common::object_cache::ObjectCache;
    use kubelet_config::settings::Settings;
    use kubelet_devices::plugins::{HasPlugins, Plugins};
    use kubelet_runtime::cgroups::{Cgroups, HasCgroups};
    use kubelet_runtime::images::{HasImages, Images};
    use serde_json::json;

    #[test]
    fn an_earlier_projection_is_kept() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let volume = |source: serde_json::Value| -> Volume { serde_json::from_value(source).expect("a volume") };
        let files = volume(json!({"name": "files", "configMap": {"name": "c"}}));
        assert_eq!(previous_projection(&files, dir.path()), None, "never set up");
        let path = volume_dir(dir.path(), "configmap", &files);
        std::fs::create_dir_all(&path).expect("writable");
        assert_eq!(previous_projection(&files, dir.path()), None, "a directory, but nothing in it");
        atomic_writer::write(&path, &atomic_writer::Files::new(), None, &[]).expect("written");
        assert_eq!(previous_projection(&files, dir.path()), Some((path, true)), "without a memory of it");
    }

    /// Provides what local volumes need. There is no API server or container runtime.
    struct Fixture {
        root: tempfile::TempDir,
        settings: Settings,
        events: Events,
        objects: ObjectCache,
        machine: Machine,
        locks: KeyedMutex,
        tokens: Tokens,
        cri: cri::Client,
    }

    kubelet_common::provide! {
        Fixture, self;
        HasSettings::settings -> &Settings = &self.settings;
        HasEvents::events -> &Events = &self.events;
        HasObjects::objects -> &ObjectCache = &self.objects;
        HasMachine::machine -> &Machine = &self.machine;
        HasLocks::locks -> &KeyedMutex = &self.locks;
        HasApi::api -> Option<&kube::Client> = None;
        HasCri::cri -> &cri::Client = &self.cri;
        HasCgroups::cgroups -> &Cgroups = unreachable!("only for image volumes");
        HasImages::images -> &Images = unreachable!("only for image volumes");
        HasNode::node -> &NodeCache = unreachable!("only for PVCs");
        HasPlugins::plugins -> &Plugins = unreachable!("only for CSI volumes");
        HasTokens::tokens -> &Tokens = &self.tokens;
    }

    impl Fixture {
        fn new() -> Self {
            let root = tempfile::tempdir().expect("a temporary directory");
            let dir = root.path().to_str().expect("UTF-8");
            let flags = clap::Parser::parse_from(["kubelet", "--fail-swap-on=false", "--root-dir", dir]);
            Self {
                settings: Settings::load(&flags).expect("valid flags"),
                cri: cri::Client::new(&format!("{dir}/absent.sock")).expect("a socket path"),
                events: Events::new(None),
                objects: ObjectCache::new(None),
                tokens: Tokens::new(None),
                machine: Machine {
                    ips: Vec::new(),
                    capacity: [].into(),
                    enforced: [].into(),
                    allocatable: [].into(),
                    memory_bytes: 0,
                },
                locks: KeyedMutex::default(),
                root,
            }
        }

        /// Sets up a pod that mounts all of `volumes` except the one named `unused`.
        async fn setup(&self, volumes: &[serde_json::Value]) -> Result<Volumes> {
            let names = volumes.iter().filter_map(|volume| volume["name"].as_str()).filter(|name| *name != "unused");
            let mounts = Vec::from_iter(names.map(|name| json!({"name": name, "mountPath": name})));
            let spec = json!({"containers": [{"name": "c", "volumeMounts": mounts}], "volumes": volumes});
            let pod: Pod = serde_json::from_value(json!({"metadata": {"uid": "u"}, "spec": spec})).expect("a pod");
            Box::pin(setup(self, &pod, &DownwardValues::default(), None)).await.map_err(|error| error.message)
        }
    }

    #[tokio::test]
    async fn volumes_survive_a_second_setup_and_removal_spares_host_paths() {
        let fixture = Fixture::new();
        let host = fixture.root.path().join("host");
        let specs = [
            json!({"name": "scratch", "emptyDir": {}}),
            json!({"name": "host", "hostPath": {"path": host, "type": "DirectoryOrCreate"}}),
            json!({"name": "unused", "configMap": {"name": "absent"}}),
        ];
        let volumes = fixture.setup(&specs).await.expect("set up");
        assert_eq!((volumes.path("host"), volumes.path("unused")), (Some(&*host), None));
        let files = ["scratch", "host"].map(|name| volumes.path(name).expect("a path").join("data"));
        files.iter().for_each(|file| std::fs::write(file, "").expect("writable"));
        fixture.setup(&specs).await.expect("set up again");
        assert!(files.iter().all(|file| file.exists()));
        remove(&fixture, "u").await.expect("removed");
        assert_eq!(files.map(|file| file.exists()), [false, true]);
        assert!(!fixture.settings.pod_dir("u").exists());
    }

    #[tokio::test]
    async fn a_missing_config_map_blocks_only_the_first_setup() {
        let fixture = Fixture::new();
        let specs = |optional: bool| [json!({"name": "files", "configMap": {"name": "c", "optional": optional}})];
        let message = r#"MountVolume.SetUp failed for volume "files" : configmap "c" not found"#;
        assert_eq!(fixture.setup(&specs(false)).await.expect_err("blocked"), message);
        assert!(fixture.setup(&specs(true)).await.expect("set up").is_read_only("files"));
        assert_eq!(fixture.setup(&specs(false)).await.expect("kept").failures, [message]);
    }
}
