//! Image volumes (KEP-4639), which are read-only. The runtime mounts them into containers. If containerd is too old for
//! that, the kubelet mounts the image's layers.

use std::path::{Path, PathBuf};

use cri::v1::{ImageSpec, VersionRequest};
use k8s_openapi::api::core::v1::{ImageVolumeSource, Pod, Volume};
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::dependencies;
use kubelet_common::deps::HasCri;
use kubelet_common::interrupt::interruptible;
use kubelet_runtime::containerd;
use kubelet_runtime::images::{HasImages, ImageRequest};
use kubelet_runtime::sandbox::{self, SandboxDeps};
use nix::mount::MsFlags;
use nix::sched::CloneFlags;
use podsync::pod as spec;
use serde::{Deserialize, Serialize};

use crate::mounts;
use crate::volume::{self, Result, SetupError};

dependencies! {
    /// Dependencies of image volumes.
    pub trait ImageVolumeDeps: SandboxDeps + HasCri + HasImages {}
}

const PLUGIN: &str = "image";
/// The kernel truncates mount options to one page.
const MAX_OPTIONS_BYTES: usize = 4095;

/// The ID of an image that the runtime will mount.
#[derive(Deserialize, Serialize)]
struct PulledImage(String);

impl Checkpoint for PulledImage {
    const FOLDER: &str = "images";
}

/// Returns the image for the CRI mount, if the runtime mounts this volume itself.
pub fn runtime_image(pod_dir: &Path, volume: &str) -> Option<ImageSpec> {
    checkpoint::read(pod_dir, volume).map(|PulledImage(image)| ImageSpec { image, ..ImageSpec::default() })
}

/// Returns the key of the volume's snapshot in containerd.
fn snapshot_key(uid: &str, name: &str) -> String {
    format!("volume-{uid}-{name}")
}

/// Pulls the image once per pod, and mounts it in the pod's directory unless the runtime can.
pub(crate) async fn setup(
    deps: &dyn ImageVolumeDeps,
    pod: &Pod,
    volume: &Volume,
    source: &ImageVolumeSource,
    dir: &Path,
) -> Result<PathBuf, SetupError> {
    let path = volume::volume_dir(dir, PLUGIN, volume);
    if mounts::is_mount(&path)? {
        return Ok(path);
    }
    if let Some(before) = runtime_image(dir, &volume.name)
        && deps.images().status(&before.image).await.map_err(|error| error.to_string())?.is_some()
    {
        return Ok(path);
    }
    let image = source.reference.clone().unwrap_or_default();
    let wanted = ImageRequest { pod, container: None, image: &image, policy: source.pull_policy.as_deref() };
    let pulled = interruptible(deps.images().ensure_with_backoff(&wanted, &sandbox::config(deps, pod, 0))).await?;
    let pulled = pulled.map_err(|why| SetupError {
        message: format!("{}: {}", why.reason, why.message),
        image_pull_failure: Some(why),
    })?;
    let runtime =
        deps.cri().version(VersionRequest { version: "v1".into() }).await.map_err(|error| error.to_string())?;
    if containerd::supports_image_volumes(&runtime.runtime_name, &runtime.runtime_version) {
        checkpoint::write(dir, &volume.name, &PulledImage(pulled.image_ref))?;
    } else {
        mount_layers(deps.cri(), &image, &snapshot_key(spec::uid(pod), &volume.name), &path).await?;
    }
    Ok(path)
}

async fn mount_layers(cri: &cri::Client, image: &str, key: &str, path: &Path) -> Result<()> {
    let layers = containerd::chain_id(cri, image).await?;
    let snapshotter = containerd::runtime_info(cri).await.map_err(|error| error.to_string())?.snapshotter;
    let mounts = cri::snapshots::create_view(cri, &snapshotter, key, &layers).await;
    std::fs::create_dir_all(path).map_err(mounts::path_error(path))?;
    let path = std::path::absolute(path).map_err(mounts::path_error(path))?;
    for mount in mounts.map_err(|error| error.to_string())? {
        let (base, shortened) = shorten_layer_paths(&mount.options);
        let (flags, data) = split_mount_options(&shortened);
        if data.len() > MAX_OPTIONS_BYTES {
            return Err(format!("image {image:?} has too many layers to be mounted"));
        }
        with_working_directory(&base, || mount_read_only(&mount.source, &mount.r#type, flags, &data, &path))
            .map_err(|e| format!("failed to mount image {image:?} at {}: {e}", path.display()))?;
    }
    Ok(())
}

/// Returns the common parent directory of all layers, and the options with layer paths relative to it.
fn shorten_layer_paths(all: &[String]) -> (PathBuf, Vec<String>) {
    let layers = || {
        all.iter().filter_map(|option| option.strip_prefix("lowerdir=")).flat_map(|list| list.split(':')).map(Path::new)
    };
    let mut above = layers().take(1).flat_map(|first| first.ancestors().skip(1));
    let base = above.find(|dir| layers().all(|layer| layer.starts_with(dir))).unwrap_or(Path::new("/"));
    let short = Vec::from_iter(layers().map(|layer| layer.strip_prefix(base).unwrap_or(layer).to_string_lossy()));
    let one = |option: &String| {
        if option.starts_with("lowerdir=") { format!("lowerdir={}", short.join(":")) } else { option.clone() }
    };
    (base.to_owned(), all.iter().map(one).collect())
}

/// Runs `work` in a thread whose own working directory is `dir`.
fn with_working_directory(dir: &Path, work: impl FnOnce() -> nix::Result<()> + Send) -> nix::Result<()> {
    let in_thread =
        || nix::sched::unshare(CloneFlags::CLONE_FS).and_then(|()| nix::unistd::chdir(dir)).and_then(|()| work());
    std::thread::scope(|scope| scope.spawn(in_thread).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn mount_read_only(source: &str, kind: &str, flags: MsFlags, data: &str, path: &Path) -> nix::Result<()> {
    let read_only = MsFlags::MS_RDONLY;
    let data = Some(data).filter(|data| !data.is_empty());
    nix::mount::mount(Some(source), path, Some(kind), flags | read_only, data)?;
    if !flags.contains(MsFlags::MS_BIND) {
        return Ok(());
    }
    // A bind mount inherits the flags of its source, and gets its own only through a remount.
    let remount = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | read_only;
    nix::mount::mount(None::<&str>, path, None::<&str>, remount, None::<&str>)
}

/// Splits mount options into flags and file system specific data.
fn split_mount_options(all: &[String]) -> (MsFlags, String) {
    let mut flags = MsFlags::empty();
    let mut data = Vec::new();
    for option in all {
        match option.as_str() {
            "ro" => flags |= MsFlags::MS_RDONLY,
            "rw" => {}
            "bind" => flags |= MsFlags::MS_BIND,
            "rbind" => flags |= MsFlags::MS_BIND | MsFlags::MS_REC,
            other => data.push(other),
        }
    }
    (flags, data.join(","))
}

/// Lists the image volumes in a pod's directory.
pub(crate) fn volume_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir.join("volumes").join(format!("kubernetes.io~{PLUGIN}")));
    entries.into_iter().flatten().flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Releases the volumes' snapshots, so that the runtime can remove layers that nothing else uses.
pub(crate) async fn release_snapshots(cri: &cri::Client, uid: &str, names: &[String]) {
    for name in names {
        let removed = async {
            let snapshotter = containerd::runtime_info(cri).await?.snapshotter;
            cri::snapshots::remove(cri, &snapshotter, &snapshot_key(uid, name)).await
        };
        if let Err(error) = removed.await {
            tracing::warn!(%error, pod = uid, volume = name, "failed to remove containerd snapshot of image volume");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_split_into_flags_and_data() {
        let check = |all: &[&str], flags: MsFlags, data: &str| {
            let all: Vec<String> = all.iter().map(|option| (*option).to_owned()).collect();
            assert_eq!(split_mount_options(&all), (flags, data.to_owned()));
        };
        check(&["ro", "rbind"], MsFlags::MS_RDONLY | MsFlags::MS_BIND | MsFlags::MS_REC, "");
        check(&["index=off", "lowerdir=/a:/b"], MsFlags::empty(), "index=off,lowerdir=/a:/b");
    }

    #[test]
    fn layer_paths_are_relative_to_their_common_parent() {
        let all = ["index=off", "lowerdir=/var/snapshots/12/fs:/var/snapshots/1/fs"].map(String::from);
        assert_eq!(
            shorten_layer_paths(&all),
            ("/var/snapshots".into(), vec!["index=off".into(), "lowerdir=12/fs:1/fs".into()])
        );
        assert_eq!(shorten_layer_paths(&["rbind".into()]), ("/".into(), vec!["rbind".into()]));
    }
}
