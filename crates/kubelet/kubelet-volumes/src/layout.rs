//! Places PVCs in a pod's directory as upstream does, at `volumes/PLUGIN/PV_NAME`, where backup agents look for them.
//!
//! A volume that an earlier release set up keeps the name that it has in the pod until the pod ends.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use api::volumes::claim_of;
use k8s_openapi::api::core::v1::{Pod, Volume};
use kubelet_common::checkpoint::{self, Checkpoint};
use local_volumes::CLAIM_LINKS;
use serde::{Deserialize, Serialize};

/// How a pod mounts a PV that has no CSI driver.
#[derive(Deserialize, PartialEq, Serialize)]
pub struct PvPlacement {
    /// The name of its directory below the plugin's.
    pub name: String,
    /// The options for `mount`, if the PV is a directory that needs more than a plain bind mount.
    pub bind_options: Vec<String>,
}

impl Checkpoint for PvPlacement {
    const FOLDER: &str = "placements";
}

pub fn placement(pod_dir: &Path, volume: &Volume) -> Option<PvPlacement> {
    let is_claim = volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();
    is_claim.then(|| checkpoint::read(pod_dir, &volume.name)).flatten()
}

/// Returns the PV's name, unless another volume of the pod could have a directory of that name under the same plugin.
/// Two uses of one PVC share the directory only if `may_share`.
pub fn directory_name(pod: &Pod, volume: &Volume, pv_name: &str, may_share: bool) -> String {
    let all = || pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let is_same = |other: &Volume| claim_of(pod, other) == claim_of(pod, volume);
    let is_mounted = |other: &Volume| {
        other.csi.is_some()
            || csi_translation::Plugin::of_inline(other).is_some()
            || other.nfs.is_some()
            || claim_of(pod, other).is_some()
    };
    let is_taken = all().any(|other| other.name == pv_name && is_mounted(other) && !is_same(other));
    let is_repeated = !may_share && all().take_while(|other| other.name != volume.name).any(is_same);
    // No volume or PV has a tilde in its name.
    if is_taken || is_repeated { format!("{}~pv", volume.name) } else { pv_name.to_owned() }
}

/// Returns the host path of a `local` or `hostPath` PV that the pod has set up.
pub fn linked_host_path(pod_dir: &Path, volume: &Volume) -> Option<PathBuf> {
    CLAIM_LINKS.iter().find_map(|folder| pod_dir.join(folder).join(&volume.name).read_link().ok())
}

/// Creates or replaces a symlink, and the directories above it.
pub fn replace_symlink(at: &Path, target: &Path) -> Result<(), String> {
    let made = at.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| {
        let _ = std::fs::remove_file(at);
        std::os::unix::fs::symlink(target, at)
    });
    made.map_err(|error| format!("{}: {error}", at.display()))
}

/// Links a raw block volume at `volumeDevices/PLUGIN/PV_NAME`.
pub fn link_device(pod_dir: &Path, plugin: &str, pv_name: &str, device: &Path) -> Result<(), String> {
    replace_symlink(&pod_dir.join(format!("volumeDevices/kubernetes.io~{plugin}")).join(pv_name), device)
}

/// Returns the host paths of the PVs that one pod has set up.
pub fn paths_of_pod(pod_dir: &Path) -> Vec<PathBuf> {
    let links = CLAIM_LINKS.iter().flat_map(|folder| pod_dir.join(folder).read_dir()).flatten().flatten();
    links.filter_map(|link| link.path().read_link().ok()).collect()
}

/// Returns the host paths of the PVs that any pod has set up.
pub fn paths_in_use(pods_dir: &Path) -> BTreeSet<PathBuf> {
    pods_dir.read_dir().into_iter().flatten().flatten().flat_map(|pod| paths_of_pod(&pod.path())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_pv_never_shares_a_path_with_another_volume() {
        let claim = |name: &str, claim: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": claim}});
        for (other, may_share, expected) in [
            (json!({"name": "disk", "emptyDir": {}}), true, "disk"),
            (json!({"name": "disk", "csi": {"driver": "d"}}), true, "data~pv"),
            (json!({"name": "disk", "nfs": {"server": "s", "path": "/"}}), false, "data~pv"),
            (claim("disk", "other"), true, "data~pv"),
            (claim("twin", "c"), true, "disk"),
            (claim("twin", "c"), false, "data~pv"),
        ] {
            let pod = from_value(json!({"spec": {"containers": [], "volumes": [other, claim("data", "c")]}}));
            let volume = from_value(claim("data", "c")).expect("a volume");
            assert_eq!(directory_name(&pod.expect("a pod"), &volume, "disk", may_share), expected, "{other}");
        }
    }

    #[test]
    fn links_of_format_versions_1_and_2_are_still_read() {
        let pods = tempfile::tempdir().expect("a temporary directory");
        let (pod, path) = (pods.path().join("u"), PathBuf::from("/data/pvc-1"));
        replace_symlink(&pod.join("volumes/kubernetes.io~claim/data"), &path).expect("linked");
        assert_eq!(linked_host_path(&pod, &Volume { name: "data".into(), ..Volume::default() }).as_ref(), Some(&path));
        assert_eq!(paths_in_use(pods.path()), [path].into());
    }
}
