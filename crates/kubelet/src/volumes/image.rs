//! Images as volumes (KEP-4639): their files, to be read.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{ImageVolumeSource, Pod, Volume};
use nix::mount::MsFlags;
use podsync::pod as spec;

use super::{Result, plain};
use crate::container::sandbox;
use crate::containerd;
use crate::context::Context;
use crate::images::Wanted;

const PLUGIN: &str = "image";

/// What the runtime knows a volume's files by.
fn key(uid: &str, name: &str) -> String {
    format!("volume-{uid}-{name}")
}

/// Pulls the image and mounts it below the pod's directory; already mounted is done.
pub async fn setup(
    ctx: &Context,
    pod: &Pod,
    volume: &Volume,
    source: &ImageVolumeSource,
    dir: &Path,
) -> Result<PathBuf> {
    let path = super::place(dir, PLUGIN, volume);
    if plain::is_mount(&path)? {
        return Ok(path);
    }
    let image = source.reference.clone().unwrap_or_default();
    let wanted = Wanted { pod, container: None, image: &image, policy: source.pull_policy.as_deref() };
    let pulled = ctx.images.ensure(&wanted, &sandbox::config(ctx, pod, 0)).await;
    pulled.map_err(|reason| format!("{}: {}", reason.reason, reason.message))?;
    let layers = containerd::layers(ctx, &image).await?;
    let key = key(spec::uid(pod), &volume.name);
    let snapshotter = containerd::facts(ctx).await.map_err(|error| error.to_string())?.snapshotter;
    let mounts = cri::snapshots::view(&ctx.cri, &snapshotter, &key, &layers).await;
    std::fs::create_dir_all(&path).map_err(plain::describe(&path))?;
    for mount in mounts.map_err(|error| error.to_string())? {
        let (flags, data) = options(&mount.options);
        attach(&mount.source, &mount.r#type, flags, &data, &path)
            .map_err(|e| format!("cannot mount {image:?} at {}: {e}", path.display()))?;
    }
    Ok(path)
}

fn attach(source: &str, kind: &str, flags: MsFlags, data: &str, path: &Path) -> nix::Result<()> {
    let bounds = MsFlags::MS_RDONLY;
    let data = Some(data).filter(|data| !data.is_empty());
    nix::mount::mount(Some(source), path, Some(kind), flags | bounds, data)?;
    if !flags.contains(MsFlags::MS_BIND) {
        return Ok(());
    }
    // A directory that is mounted a second time has the bounds of the first until it is told.
    let again = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | bounds;
    nix::mount::mount(None::<&str>, path, None::<&str>, again, None::<&str>)
}

/// Mount options are flags or what the file system itself understands.
fn options(all: &[String]) -> (MsFlags, String) {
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

/// The volumes of images in a pod's directory.
pub fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir.join("volumes").join(format!("kubernetes.io~{PLUGIN}")));
    entries.into_iter().flatten().flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// Lets the runtime remove the layers that nobody else has.
pub async fn forget(ctx: &Context, uid: &str, names: &[String]) {
    if names.is_empty() {
        return;
    }
    for name in names {
        let removed = async {
            let snapshotter = containerd::facts(ctx).await?.snapshotter;
            cri::snapshots::remove(&ctx.cri, &snapshotter, &key(uid, name)).await
        };
        if let Err(error) = removed.await {
            tracing::warn!(%error, pod = uid, volume = name, "the runtime keeps the files of a volume that is gone");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_what_file_systems_understand() {
        let check = |all: &[&str], flags: MsFlags, data: &str| {
            let all: Vec<String> = all.iter().map(|option| (*option).to_owned()).collect();
            assert_eq!(options(&all), (flags, data.to_owned()));
        };
        check(&["ro", "rbind"], MsFlags::MS_RDONLY | MsFlags::MS_BIND | MsFlags::MS_REC, "");
        check(&["index=off", "lowerdir=/a:/b"], MsFlags::empty(), "index=off,lowerdir=/a:/b");
    }
}
