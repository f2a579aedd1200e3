//! Types and paths shared by all volume plugins.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Volume};

/// The paths of a pod's volumes, and when the next one needs a refresh.
#[derive(Debug, Clone, Default)]
pub struct Volumes {
    pub(crate) paths: BTreeMap<String, VolumePath>,
    pub refresh_at: Option<Timestamp>,
    /// The `FailedMount` messages of the volumes whose refresh failed.
    pub failures: Vec<String>,
}

impl Volumes {
    pub fn path(&self, name: &str) -> Option<&Path> {
        self.paths.get(name).map(|(path, _)| path.as_path())
    }

    /// Returns whether the volume is always mounted read-only, as those with API objects are.
    pub fn is_read_only(&self, name: &str) -> bool {
        self.paths.get(name).is_some_and(|(_, read_only)| *read_only)
    }
}

/// A volume's host path, and whether it is always mounted read-only.
pub(crate) type VolumePath = (PathBuf, bool);

/// A result whose error is a `FailedMount` message.
pub type Result<T, E = String> = std::result::Result<T, E>;

/// A volume failure that blocks the pod's start.
pub struct SetupError {
    pub message: String,
    /// Set if the pull of an image volume failed. The containers report it like a failed pull of their own image.
    pub image_pull_failure: Option<podsync::Reason>,
}

impl From<String> for SetupError {
    fn from(message: String) -> Self {
        Self { message, image_pull_failure: None }
    }
}

pub fn list(pod: &Pod) -> &[Volume] {
    pod.spec.as_ref().and_then(|s| s.volumes.as_deref()).unwrap_or_default()
}

/// Returns whether the pod uses a PVC with `readOnly: true`.
pub(crate) fn is_read_only_pvc(volume: &Volume) -> bool {
    volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true))
}

/// Returns whether a CSI driver serves this volume without a PVC: it is a CSI or a migrated in-tree volume.
pub fn is_inline_csi(volume: &Volume) -> bool {
    volume.csi.is_some() || csi_translation::Plugin::of_inline(volume).is_some()
}

/// Returns a volume's directory. For a PVC it is named after the PV, once a [`crate::layout::PvPlacement`] is recorded.
pub(crate) fn volume_dir(pod_dir: &Path, plugin: &str, volume: &Volume) -> PathBuf {
    let name = crate::layout::placement(pod_dir, volume).map_or_else(|| volume.name.clone(), |placed| placed.name);
    pod_dir.join("volumes").join(format!("kubernetes.io~{plugin}")).join(name)
}
