//! Chooses the SELinux mount context of CSI volumes and detects conflicts between pods (KEP-1710).
//!
//! Without the `SELinuxMount` gate, only `ReadWriteOncePod` volumes are mounted with a context, and other conflicts are
//! only counted. A mount cannot change its context, so a volume keeps it until its last pod ends, whatever the gate.

mod label;

use std::path::Path;

use features::Gate;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::metrics;
use kubelet_config::settings::Settings;
use serde::{Deserialize, Serialize};

use crate::volume::Result;
use label::Error;

/// The current and the legacy mount point of selinuxfs.
const SELINUXFS: [&str; 2] = ["/sys/fs/selinux", "/selinux"];
const ACCESS_MODES: [(&str, &str); 4] =
    [("ReadWriteMany", "RWX"), ("ReadOnlyMany", "ROX"), ("ReadWriteOnce", "RWO"), ("ReadWriteOncePod", "RWOP")];

#[derive(Deserialize, Serialize)]
struct LabelReservation {
    /// The driver and the volume handle.
    volume: String,
    label: Option<String>,
    is_mount_option: bool,
}

impl LabelReservation {
    /// Returns the context that the volume is mounted with.
    fn context(&self) -> Option<&str> {
        self.label.as_deref().filter(|_| self.is_mount_option)
    }
}

impl Checkpoint for LabelReservation {
    const FOLDER: &str = "selinux";
}

/// Whether the node has SELinux with a policy. Until one is loaded, every process has the label `kernel`.
pub fn is_enabled() -> bool {
    SELINUXFS.iter().any(|dir| Path::new(dir).join("enforce").exists())
        && !daemon::text::read_lossy("/proc/self/attr/current")
            .is_ok_and(|own| own.trim_end_matches(['\0', '\n']) == "kernel")
}

/// Reads the label of container files from the same files as container runtimes do.
fn default_label() -> Option<String> {
    let contexts = daemon::text::read_lossy("/usr/share/containers/selinux/contexts").ok().or_else(|| {
        let config = daemon::text::read_lossy("/etc/selinux/config").ok()?;
        let policy = label::config_value(&config, "SELINUXTYPE")?;
        daemon::text::read_lossy(format!("/etc/selinux/{policy}/contexts/lxc_contexts")).ok()
    })?;
    label::config_value(&contexts, "file").map(str::to_owned)
}

/// Returns the context that [`reserve_label`] chose for a volume of a pod.
pub fn mount_context(pod_dir: &Path, name: &str) -> Option<String> {
    checkpoint::read::<LabelReservation>(pod_dir, name)?.context().map(str::to_owned)
}

/// How a pod can use a volume, given the pods that use it already.
#[derive(Debug, PartialEq, Eq)]
enum VolumeSharing<'a> {
    /// The volume is, or will be, mounted with this context.
    Context(&'a str),
    /// The runtime relabels the files.
    Relabel,
    /// The volume is mounted with this other context, which may be empty.
    Conflict(&'a str),
}

/// Decides for a pod that needs `label`. `wants_context` is whether it would mount an unused volume with that label.
fn decide_sharing<'a>(
    label: Option<&'a str>,
    wants_context: bool,
    others: &'a [LabelReservation],
) -> VolumeSharing<'a> {
    if let Some(mounted) = others.iter().find_map(LabelReservation::context) {
        return if label == Some(mounted) { VolumeSharing::Context(mounted) } else { VolumeSharing::Conflict(mounted) };
    }
    match label.filter(|_| wants_context) {
        Some(label) if others.is_empty() => VolumeSharing::Context(label),
        // Only a pod from before the gate was on has a label without a context.
        Some(_) if others.iter().all(|other| other.label.as_deref() != label) => {
            VolumeSharing::Conflict(others.iter().find_map(|other| other.label.as_deref()).unwrap_or_default())
        }
        _ => VolumeSharing::Relabel,
    }
}

/// Records the label of the pod's volume `name`, whose CSI driver supports mount contexts. `is_mounted_without_context`
/// covers pods that have no record, because they started before the driver had that support.
///
/// Fails for a volume that gets a context if the label is invalid, or differs between containers or from another pod's.
pub fn reserve_label(
    settings: &Settings,
    pod: &Pod,
    name: &str,
    volume: &PersistentVolume,
    is_mounted_without_context: impl FnOnce() -> bool,
) -> Result<()> {
    static LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let pod_dir = settings.pod_dir(podsync::pod::uid(pod));
    if !is_enabled() || checkpoint::read::<LabelReservation>(&pod_dir, name).is_some() {
        return Ok(());
    }
    let Some((spec, default)) = volume.spec.as_ref().zip(default_label()) else { return Ok(()) };
    let Some((csi, modes)) = spec.csi.as_ref().zip(spec.access_modes.as_ref()) else { return Ok(()) };
    let mode = ACCESS_MODES.iter().find(|(long, _)| modes.iter().any(|mode| mode == long)).map_or("", |it| it.1);
    let wants_context = mode == "RWOP" || settings.is_gate_enabled(Gate::SELinuxMount);
    let (id, plugin) = (format!("{}^{}", csi.driver, csi.volume_handle), format!("kubernetes.io/csi/{}", csi.driver));
    let report = |error: Error, is_fatal: bool| {
        let (kind, plugin) = match error {
            Error::Invalid(..) => ("container", None),
            Error::Multiple(_) => ("pod_context_mismatch", None),
            Error::Conflict(..) => ("volume_context_mismatch", Some(&*plugin)),
        };
        metrics::selinux(&format!("{kind}_{}", if is_fatal { "errors" } else { "warnings" }), mode, plugin);
        if is_fatal { Err(error.to_string()) } else { Ok(()) }
    };
    let mut label = label::volume_label(pod, name, &default).or_else(|it| report(it, wants_context).map(|()| None))?;

    let _guard = LOCK.lock();
    let mut others = checkpoint::read_all_pods::<LabelReservation>(&settings.pods_dir());
    others.retain(|other| other.volume == id);
    if !wants_context && others.iter().any(|other| other.context().is_some()) {
        // With the gate off, `Recursive` changes nothing, so it must not keep a pod from a volume that has its label.
        label = label::common_container_label(pod, name, &default).unwrap_or_default();
    }
    let conflict = |other: &str| {
        let name = volume.metadata.name.clone().unwrap_or_default();
        Error::Conflict(name, other.to_owned(), label.clone().unwrap_or_default())
    };
    let sharing = if others.is_empty() && wants_context && is_mounted_without_context() {
        VolumeSharing::Relabel
    } else {
        decide_sharing(label.as_deref(), wants_context, &others)
    };
    let differing = others.iter().find(|other| other.label != label);
    match (&sharing, differing) {
        (VolumeSharing::Conflict(other), _) => report(conflict(other), true)?,
        (_, Some(other)) => report(conflict(other.label.as_deref().unwrap_or_default()), false)?,
        _ if others.is_empty() && label.is_some() => metrics::selinux("volumes_admitted", mode, Some(&plugin)),
        _ => {}
    }
    let is_mount_option = matches!(sharing, VolumeSharing::Context(_));
    checkpoint::write(&pod_dir, name, &LabelReservation { volume: id, label, is_mount_option })
}

#[cfg(test)]
mod tests {
    use super::VolumeSharing::{Conflict, Context, Relabel};
    use super::*;

    fn user(label: Option<&str>, is_mount_option: bool) -> [LabelReservation; 1] {
        [LabelReservation { volume: String::new(), label: label.map(str::to_owned), is_mount_option }]
    }

    /// Decides for pods with the labels `a`, `b` and none.
    fn outcomes(wants_context: bool, others: &[LabelReservation]) -> [VolumeSharing<'_>; 3] {
        [Some("a"), Some("b"), None].map(|label| decide_sharing(label, wants_context, others))
    }

    #[test]
    fn the_gate_decides_for_an_unused_volume() {
        assert_eq!(outcomes(true, &[]), [Context("a"), Context("b"), Relabel]);
        assert_eq!(outcomes(false, &[]), [Relabel, Relabel, Relabel]);
    }

    #[test]
    fn a_context_is_shared_only_with_its_label_whatever_the_gate() {
        for is_on in [true, false] {
            assert_eq!(outcomes(is_on, &user(Some("a"), true)), [Context("a"), Conflict("a"), Conflict("a")]);
        }
    }

    #[test]
    fn a_volume_from_before_the_gate_stays_without_a_context() {
        assert_eq!(outcomes(true, &user(Some("a"), false)), [Relabel, Conflict("a"), Relabel]);
        assert_eq!(outcomes(false, &user(Some("a"), false)), [Relabel, Relabel, Relabel]);
    }

    #[test]
    fn a_pod_that_opted_out_conflicts_with_pods_that_need_a_context() {
        assert_eq!(outcomes(true, &user(None, false)), [Conflict(""), Conflict(""), Relabel]);
    }
}
