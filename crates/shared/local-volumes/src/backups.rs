//! The requests that kubeadm sends to kubelets in order to back up volumes. See `docs/design/node.md`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// PVC or Namespace annotation. The value `false` excludes volumes from backups.
pub const ENABLED_ANNOTATION: &str = "local.coxswain.io/backup";
/// PV annotation with a [`Status`] in JSON.
pub const STATUS_ANNOTATION: &str = "local.coxswain.io/last-backup";
/// The directory in which a node stores the encrypted backups of other nodes.
pub const STORE_DIR: &str = "/var/lib/coxswain-backups";
/// The first component of the kubelet's paths for that directory, `POST /storedBackups/OPERATION?path=PATH`.
pub const STORE_ROUTE: &str = "storedBackups";
/// Folder beside the volumes with their temporary copies.
pub const STAGING_DIR: &str = ".staging";
/// Part of every error that means that a disk is too full for a backup.
pub const NO_ROOM: &str = "no room for the backup";
/// Part of the error of a host that lacks a program.
pub const NOT_INSTALLED: &str = "is not installed";
/// Annotation of a PV that was filled from a backup or an old copy, with the name of that copy.
pub const RESTORED_FROM_ANNOTATION: &str = "local.coxswain.io/restored-from";

/// restic's options for a repository that is served on descriptors 3 and 4. Its `rclone` backend talks to a program's
/// standard streams, so restic needs no address or credentials, and nobody opens a port.
pub const RESTIC_OPTIONS: [&str; 5] = [
    "--quiet",
    "--cache-dir=.",
    "--repo=rclone:volume",
    "--option=rclone.program=sh",
    "--option=rclone.args=-c 'cat <&3 4>&- 2>/dev/null & exec cat >&4'",
];

/// The response of the operation `inspect`, which is `null` if the volume's data is missing.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Contents {
    /// The disk usage of the volume's files.
    pub bytes: u64,
    /// The size of the holes in its sparse files.
    pub hole_bytes: u64,
    /// The number of files and directories.
    pub files: u64,
    /// Changes with the inode, size or change time of any file.
    pub fingerprint: u64,
    /// The time since the latest change of a file.
    pub idle_seconds: u64,
}

/// The response of the operation `capture`, which fixes the point in time of the next `backup` of each volume.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Capture {
    /// By PV name, the fingerprints of the volumes that cannot change without getting another one.
    pub fingerprints: BTreeMap<String, u64>,
    /// For how long the pods were paused, in their longest pause.
    pub pause_milliseconds: u64,
    /// Why the volumes are not at one point in time, if they are not.
    pub inconsistency: Option<String>,
    /// Why a volume that was to be copied first is read in place.
    pub not_copied: Option<String>,
}

/// The line of JSON that starts restic, after the operation `backup` or `restore` has upgraded its connection. The rest of
/// the connection is restic's REST protocol over HTTP/2, in the frames of [`crate::moves::PROTOCOL`].
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ResticRequest {
    /// The password of the volume's repository.
    pub password: String,
    /// The snapshot to restore or, for a backup, the previous consistent one.
    pub snapshot: Option<String>,
}

/// The response of the store's operation `list`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Listing {
    /// The size of each file, by its path below the listed directory.
    pub files: BTreeMap<String, u64>,
    /// How much more the node accepts.
    pub free_bytes: u64,
}

/// The outcome of a volume's backups. It is only shown to users: restores read the backups themselves.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// When the last consistent backup was taken.
    pub time: Option<Timestamp>,
    /// Where that backup is: `node NAME` or `S3`.
    pub location: String,
    /// The control-plane node that took it.
    pub taken_by: String,
    /// Why the last run took no consistent backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

impl Status {
    /// Parses the value of [`STATUS_ANNOTATION`].
    pub fn parse(annotation: Option<&str>) -> Self {
        annotation.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }
}

/// Whether a path stays below the store's directory, and needs no escaping in a URL.
pub fn is_store_path(path: &str) -> bool {
    path.split('/').all(crate::volume::is_volume_name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_path_cannot_leave_the_store() {
        assert!(is_store_path("ab12/volumes/pvc-1/data/00/00ff") && is_store_path("ab12/cluster/a.b-1Z.tar.age"));
        for path in ["", "/etc", "a/../b", "..", "a/", "a//b", "a/.tmp", "a?b", "a%2f", "a\0"] {
            assert!(!is_store_path(path), "{path:?}");
        }
    }
}
