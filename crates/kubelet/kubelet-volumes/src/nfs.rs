//! NFS volumes, inline or from a PV. They are mounted for each pod with the host's `mount.nfs`, and unmounted with the
//! pod's directory. The mount is never accessed here, because an unreachable server would block the thread.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use k8s_openapi::api::core::v1::{NFSVolumeSource, Volume};
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::interrupt::interruptible;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use crate::mounts::{is_mount, path_error};
use crate::volume::is_read_only_pvc;
use crate::volume::{Result, VolumePath, volume_dir};

/// The timeout of `mount.nfs`. The pod retries afterwards.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether a volume is mounted read-only. It is written before the mount.
#[derive(Deserialize, Serialize)]
struct ReadOnly(bool);

impl Checkpoint for ReadOnly {
    const FOLDER: &str = "nfs";
}

/// Returns the volume's path if it is mounted for the pod.
pub fn mounted_path(volume: &Volume, pod_dir: &Path) -> Option<VolumePath> {
    let mounted = |plugin| {
        Some(volume_dir(pod_dir, plugin, volume))
            .filter(|path| path.parent().is_some_and(Path::exists) && is_mount(path) == Ok(true))
    };
    match mounted("nfs") {
        Some(path) => Some((path, checkpoint::read(pod_dir, &volume.name).is_some_and(|ReadOnly(is)| is))),
        // Earlier releases wrote no checkpoint, and mounted read-only volumes here.
        None => mounted("nfs-ro").map(|path| (path, true)),
    }
}

/// Records the mode and returns the mount point.
fn record_mount(pod_dir: &Path, volume: &Volume, read_only: bool) -> Result<PathBuf> {
    checkpoint::write(pod_dir, &volume.name, &ReadOnly(read_only)).map(|()| volume_dir(pod_dir, "nfs", volume))
}

/// `options` are a PersistentVolume's `mountOptions`.
pub async fn setup(
    volume: &Volume,
    source: &NFSVolumeSource,
    options: &[String],
    pod_dir: &Path,
) -> Result<VolumePath> {
    let read_only = source.read_only == Some(true) || is_read_only_pvc(volume);
    let path = record_mount(pod_dir, volume, read_only)?;
    if is_mount(&path)? {
        return Ok((path, read_only));
    }
    std::fs::create_dir_all(&path).map_err(path_error(&path))?;
    // The helper is run directly, because killing `mount` would leave it running.
    let mut command = Command::new("mount.nfs");
    command
        .arg(export_name(source)?)
        .arg(&path)
        .args(["-o", &mount_options(options, read_only)])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let failed = |error| format!("failed to run mount.nfs (provided by the nfs-common package): {error}");
    let (mut child, mut stderr) = (command.spawn().map_err(failed)?, Vec::new());
    let exit = async {
        if let Some(pipe) = &mut child.stderr {
            pipe.read_to_end(&mut stderr).await?;
        }
        child.wait().await
    };
    let exit = interruptible(tokio::time::timeout(MOUNT_TIMEOUT, exit)).await;
    if !matches!(exit, Ok(Ok(_))) {
        // Waits for the process, so that no mount can appear while the pod's directory is being removed.
        child.kill().await.map_err(failed)?;
    }
    let status = exit?.map_err(|_| format!("mount failed: timed out waiting for NFS server {}", source.server))?;
    match status.map_err(failed)?.success() {
        true => Ok((path, read_only)),
        false => Err(format!("mount failed: {}", String::from_utf8_lossy(&stderr).trim())),
    }
}

/// Formats `server:path`. The pod's author controls the server's name, so one that looks like a flag is rejected.
fn export_name(NFSVolumeSource { server, path, .. }: &NFSVolumeSource) -> Result<String> {
    match server.parse::<std::net::Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]:{path}")),
        Err(_) if server.starts_with('-') => Err(format!("invalid NFS server name {server:?}")),
        Err(_) => Ok(format!("{server}:{path}")),
    }
}

fn mount_options(options: &[String], read_only: bool) -> String {
    let all = ["retry=0"].into_iter().chain(options.iter().map(String::as_str)).chain(read_only.then_some("ro"));
    Vec::from_iter(all).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_mounted() {
        let of = |server: &str| {
            export_name(&NFSVolumeSource { server: server.into(), path: "/a".into(), read_only: None }).ok()
        };
        assert_eq!(["nas", "fd00::1", "-osuid"].map(of), [Some("nas:/a".into()), Some("[fd00::1]:/a".into()), None]);
        assert_eq!(mount_options(&["rw".into(), "vers=4".into()], true), "retry=0,rw,vers=4,ro");
    }

    #[tokio::test]
    async fn as_root_a_read_only_mount_is_recognized_in_both_layouts_and_removal_spares_its_files() {
        let scratch = crate::scratch::Scratch::new();
        let [share, new, old] = ["share", "new", "old"].map(|name| scratch.dir(name));
        let volume = Volume { name: "v".into(), ..Volume::default() };
        std::fs::write(share.join("data"), "").expect("writable");
        record_mount(&new, &volume, true).expect("recorded");
        for (pod_dir, path) in [(new, "volumes/kubernetes.io~nfs/v"), (old, "volumes/kubernetes.io~nfs-ro/v")] {
            assert_eq!(mounted_path(&volume, &pod_dir), None);
            let path = crate::sub_path::bind(&share, ".", pod_dir.join(path)).await.expect("the test runs as root");
            crate::sub_path::bind(&path, ".", pod_dir.join("volume-subpaths/v/c/0")).await.expect("mounted");
            assert_eq!(mounted_path(&volume, &pod_dir), Some((path, true)));
            crate::mounts::remove_pod_dir(&pod_dir).expect("removed");
            assert!(share.join("data").exists());
        }
    }
}
