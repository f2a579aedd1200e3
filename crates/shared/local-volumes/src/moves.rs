//! The state of `volumes move`, and its requests to kubelets. See `docs/design/node.md`.
//!
//! The source PV holds a [`Move`] in its annotation [`MOVE`]. The target PV has [`MOVE_SOURCE_ANNOTATION`] until it has
//! replaced the source. The scheduler and the kubelet start no pod on a PV for which [`blocking_reason`] returns a
//! reason.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::volume::annotation;

/// Annotation of the source PV, with a [`Move`] in JSON.
pub const MOVE: &str = "local.coxswain.io/move";
/// Annotation of the target PV, with the name of the source PV.
pub const MOVE_SOURCE_ANNOTATION: &str = "local.coxswain.io/incoming";
/// Annotation of the target PV, with the comma-separated names of the PVs that had its data before, the latest first.
pub const REPLACES_ANNOTATION: &str = "local.coxswain.io/replaces";
/// Annotation of a source PV that blocks pods, with the time from which the PV controller finishes or undoes the move. The
/// controller sets it, and a running command keeps removing it, so their clocks need not agree.
pub const DEADLINE: &str = "local.coxswain.io/move-deadline";
/// How long a command may go without removing [`DEADLINE`] before the PV controller takes over.
pub const TAKEOVER_AFTER: Duration = Duration::from_secs(60);
/// Node annotation with the comma-separated UIDs of the PVs that the node has recorded as stale copies.
pub const SUPERSEDED: &str = "local.coxswain.io/superseded";
/// Annotation with which an administrator lets pods use a stale copy. Its value is the name of the PV that was lost.
pub const USE_STALE_ANNOTATION: &str = "local.coxswain.io/use-stale-copy";
/// The error for a command whose move has changed without it.
pub const TAKEN_OVER_MESSAGE: &str = "another command or the PV controller has taken over the move";
/// The first component of the kubelet's paths, `POST /localVolumes/PV_NAME/OPERATION`.
pub const ROUTE: &str = "localVolumes";
/// The protocol to which the operations `send`, `receive`, `backup` and `restore` upgrade.
///
/// The client writes the bytes for rsync or restic unchanged. The kubelet writes frames: a kind, a 32-bit big-endian length and a payload.
pub const PROTOCOL: &str = "coxswain-volume-copy/1";
/// A frame of the program's bytes.
pub const DATA_FRAME: u8 = 0;
/// A frame with a [`Progress`] in JSON, which is sent at least every few seconds.
pub const PROGRESS_FRAME: u8 = 1;
/// Runs its arguments with the standard input and output on descriptors 3 and 4, and all other output on standard error.
/// The program does not inherit a daemon's protection from the OOM killer.
pub const CLIENT_SCRIPT: &str = r#"echo 1000 >/proc/self/oom_score_adj; exec "$@" 3<&0 4>&1 >&2 </dev/null"#;
/// The limit of a frame's payload.
pub const MAX_FRAME_BYTES: usize = 256 << 10;
/// The limit of a list of changed files. With more, all files are verified.
pub const MAX_LIST_BYTES: usize = 8 << 20;

/// How far a move has come. Each transition is a compare-and-swap on the source PV.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
pub enum Phase {
    /// Pods run while the data is copied. Leads to `Paused` or `Aborting`.
    #[default]
    Copying,
    /// No pod may start while the last changes are copied. Leads to `Switching`, back to `Copying`, or to `Aborting`.
    Paused,
    /// The copy is verified, the source has the policy `Retain`, and the PVC is being replaced. Leads only to `Moved`.
    Switching,
    /// The source is a stale copy.
    Moved,
    /// The target is being discarded. Afterwards, the annotation is removed.
    Aborting,
}

/// A move, as its source PV records it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Move {
    pub phase: Phase,
    /// Identifies the command that drives the move. A later command takes over by replacing it.
    pub run: String,
    /// The name of the target PV.
    pub target: String,
    /// The target's node.
    pub node: String,
    /// The target's StorageClass.
    pub class: String,
    /// The new storage request, if it changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
    /// The source's original reclaim policy. Set from the phase `Switching` on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The PVC to create in the phase `Switching`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub claim: Option<Value>,
    /// When several PVCs move together, the source PV whose move leads the group. This move switches if that one does
    /// in the same run, so that a pod's volumes end up on one node. Set while `Paused` with a verified copy and a
    /// `claim`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follows: Option<String>,
}

impl Move {
    /// Reads the annotation of a PV, if it has one.
    pub fn of(volume: &PersistentVolume) -> Option<serde_json::Result<Self>> {
        annotation(volume, MOVE).map(serde_json::from_str)
    }

    /// Whether the target has become the current copy.
    pub fn is_committed(&self) -> bool {
        matches!(self.phase, Phase::Switching | Phase::Moved)
    }

    /// Returns the move in another phase, without what only `Paused` and `Switching` need.
    #[must_use]
    pub fn with_phase(&self, phase: Phase) -> Self {
        Self { phase, claim: None, follows: None, ..self.clone() }
    }
}

/// Whether the PV is the target of an unfinished move.
pub fn is_move_target(volume: &PersistentVolume) -> bool {
    annotation(volume, MOVE_SOURCE_ANNOTATION).is_some()
}

/// Returns the PVC UID that a target PV names while it is copied. No PVC has it, so the PV binds to none.
pub fn placeholder_uid(target: &str) -> &str {
    target.trim_start_matches("pvc-")
}

/// Returns the namespace and name of the PVC that is being replaced for this target PV. No other volume may be bound
/// to a PVC of that name, whoever creates it, or its pods would start without their data.
pub fn reserved_pvc_name(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let claim = api::volumes::claim_ref(volume).filter(|_| is_move_target(volume))?;
    (claim.uid.as_deref() != Some(placeholder_uid(volume.metadata.name.as_ref()?))).then_some(())?;
    Some((claim.namespace.as_ref()?, claim.name.as_ref()?))
}

/// Whether [`reserved_pvc_name`] is that of this PVC.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let own = claim.metadata.namespace.as_deref().zip(claim.metadata.name.as_deref());
    own.is_some() && reserved_pvc_name(volume) == own
}

/// Returns why no pod may start with this PV. The text follows the name of the PVC in a message.
pub fn blocking_reason(volume: &PersistentVolume) -> Option<String> {
    let moving =
        || "is being moved; if `volumes move` was interrupted, the cluster takes over after a minute".to_owned();
    if is_move_target(volume) {
        return Some(moving());
    }
    match Move::of(volume)? {
        Ok(Move { phase: Phase::Copying | Phase::Aborting, .. }) => None,
        Ok(Move { phase: Phase::Moved, target, .. }) => Some(format!(
            "has a PersistentVolume whose data was moved to {target}; to use the stale copy, replace its annotation \
             {MOVE} with {USE_STALE_ANNOTATION}={target}"
        )),
        _ => Some(moving()),
    }
}

/// The response of the operation `prepare`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeSpace {
    /// The disk usage of the volume's files.
    pub used_bytes: u64,
    /// The bytes that can still be written to the volume without filling it or causing evictions.
    pub free_bytes: u64,
    /// The number of files and directories in the volume.
    pub files: u64,
    /// The number of files that the volume can hold, or 0 if that is unknown.
    pub max_files: u64,
}

/// The state of one run of rsync or restic.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Progress {
    /// The size of the files that were transferred so far.
    pub bytes: u64,
    /// The number of files that differed or, for a backup, 1 if the volume changed while it was read.
    pub changes: u64,
    /// The first lines of the program's other output.
    pub messages: Vec<String>,
    /// Set in the last frame.
    pub exit_code: Option<i32>,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn pods_start_only_while_the_source_is_the_current_copy() {
        let phase = |name: &str| json!({MOVE: json!({"phase": name}).to_string()});
        for (annotations, is_held) in [
            (json!({}), false),
            (phase("Copying"), false),
            (phase("Aborting"), false),
            (phase("Paused"), true),
            (phase("Switching"), true),
            (phase("Moved"), true),
            (phase("AddedLater"), true),
            (json!({MOVE: "{"}), true),
            (json!({MOVE_SOURCE_ANNOTATION: "pvc-1"}), true),
        ] {
            let volume = from_value(json!({"metadata": {"annotations": annotations}})).expect("a PV");
            assert_eq!(blocking_reason(&volume).is_some(), is_held, "{annotations}");
        }
    }
}
