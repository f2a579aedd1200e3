//! NFS, named in a pod or by a PersistentVolume: mounted for each pod by the host's `mount.nfs`, and unmounted with the pod's
//! directory. What is mounted is never looked at here: a server that is away would hold the thread.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use k8s_openapi::api::core::v1::{NFSVolumeSource, Volume};
use kubelet_common::interrupt::interruptible;
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use crate::mounts::{describe, is_mount, mounts_below};
use crate::volume::{Result, VolumePath, place};

/// The pod tries again after that.
const PATIENCE: Duration = Duration::from_secs(60);

/// Where it is, if it has been mounted for the pod.
pub fn standing(volume: &Volume, pod_dir: &Path) -> Option<VolumePath> {
    let mounted = |read_only| {
        let path = target(pod_dir, volume, read_only);
        let is_mounted = path.parent()?.exists() && mounts_below(&path).is_ok_and(|all| !all.is_empty());
        is_mounted.then_some((path, read_only))
    };
    [false, true].into_iter().find_map(mounted)
}

/// The path remembers whether it may be written to, which a claim's volume is not asked again.
fn target(pod_dir: &Path, volume: &Volume, read_only: bool) -> std::path::PathBuf {
    place(pod_dir, if read_only { "nfs-ro" } else { "nfs" }, volume)
}

/// `options` are a PersistentVolume's `mountOptions`.
pub async fn setup(
    volume: &Volume,
    source: &NFSVolumeSource,
    options: &[String],
    pod_dir: &Path,
) -> Result<VolumePath> {
    let claimed = volume.persistent_volume_claim.as_ref().and_then(|claim| claim.read_only);
    let read_only = source.read_only == Some(true) || claimed == Some(true);
    let path = target(pod_dir, volume, read_only);
    if is_mount(&path)? {
        return Ok((path, read_only));
    }
    std::fs::create_dir_all(&path).map_err(describe(&path))?;
    // Not through `mount`, which would leave this one behind when it is killed.
    let mut command = Command::new("mount.nfs");
    command
        .arg(export(source)?)
        .arg(&path)
        .args(["-o", &joined(options, read_only)])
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
    let exit = interruptible(tokio::time::timeout(PATIENCE, exit)).await;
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

/// Whoever makes a pod chooses the server's name: it must not be taken for a flag.
fn export(NFSVolumeSource { server, path, .. }: &NFSVolumeSource) -> Result<String> {
    match server.parse::<std::net::Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]:{path}")),
        Err(_) if server.starts_with('-') => Err(format!("invalid NFS server name {server:?}")),
        Err(_) => Ok(format!("{server}:{path}")),
    }
}

fn joined(options: &[String], read_only: bool) -> String {
    let all = ["retry=0"].into_iter().chain(options.iter().map(String::as_str)).chain(read_only.then_some("ro"));
    Vec::from_iter(all).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_mounted() {
        let of =
            |server: &str| export(&NFSVolumeSource { server: server.into(), path: "/a".into(), read_only: None }).ok();
        assert_eq!(["nas", "fd00::1", "-osuid"].map(of), [Some("nas:/a".into()), Some("[fd00::1]:/a".into()), None]);
        assert_eq!(joined(&["rw".into(), "vers=4".into()], true), "retry=0,rw,vers=4,ro");
    }
}
