//! Volumes whose size is enforced. Each is an ext4 file system in a preallocated file, at the path of its PV.
//!
//! A kubelet publishes a [`Report`] of its free space. The scheduler and the provisioner subtract the volumes
//! that it has not created yet.

use std::collections::BTreeMap;
use std::path::Path;

use api::volumes::PROVISIONED_BY;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

pub use crate::volume::LIMITED as PROVISIONER;
use crate::volume::{CREATED, annotation, capacity, directory, format_bytes, node_name};

/// Node annotation with a [`Report`] in JSON.
pub const CAPACITY_ANNOTATION: &str = "local.coxswain.io/room";
const MIB: u64 = 1 << 20;
/// A smaller file system would be mostly journal.
const MIN_IMAGE_BYTES: u64 = 16 * MIB;

pub fn is_size_limited(volume: &PersistentVolume) -> bool {
    annotation(volume, PROVISIONED_BY) == Some(PROVISIONER)
}

/// Returns the size of the image file for a volume of this capacity.
pub fn image_bytes(capacity: u64) -> u64 {
    capacity.div_ceil(MIB).saturating_mul(MIB).max(MIN_IMAGE_BYTES)
}

/// Returns the node and the size of a size-limited PV in `parent` whose image has not been created yet.
pub fn pending_image<'a>(volume: &'a PersistentVolume, parent: &str) -> Option<(&'a str, u64)> {
    let is_pending = is_size_limited(volume) && annotation(volume, CREATED).is_none();
    (is_pending && directory(volume)?.parent() == Some(Path::new(parent))).then_some(())?;
    Some((node_name(volume)?, image_bytes(capacity(volume)?)))
}

/// A node's free space for size-limited volumes in one directory.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum FreeCapacity {
    /// The bytes that can be taken without crossing an eviction threshold.
    Bytes(u64),
    /// Why sizes cannot be enforced there.
    Problem(String),
}

/// A node's free space for size-limited volumes.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct Report {
    /// Why the node cannot enforce sizes in any directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The free space in the default directory and in each that has a volume. Nodes cannot read StorageClasses, so they
    /// know no other directories.
    pub directories: BTreeMap<String, FreeCapacity>,
}

/// Why a node cannot take a size-limited volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CapacityError {
    /// The node cannot enforce sizes, for this reason.
    Unsupported(String),
    /// Only this many bytes are left.
    NoRoom(u64),
}

impl std::fmt::Display for CapacityError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unsupported(why) => write!(f, "cannot enforce volume sizes: {why}"),
            Self::NoRoom(left) => write!(f, "has room for only {}", format_bytes(*left)),
        }
    }
}

impl Report {
    /// Reads the report of a Node. Kubelets of earlier releases have none.
    pub fn of(node: &ObjectMeta) -> Option<Self> {
        serde_json::from_str(node.annotations.as_ref()?.get(CAPACITY_ANNOTATION)?).ok()
    }

    /// Whether `measured` differs enough to be published in place of this report. Every Node update reaches all its
    /// watchers, so a change of up to 5% does not count.
    pub fn is_outdated_by(&self, measured: &Self) -> bool {
        let differs = |(old, new): (&FreeCapacity, &FreeCapacity)| match (old, new) {
            (FreeCapacity::Bytes(old), FreeCapacity::Bytes(new)) => {
                old.abs_diff(*new) > (old / 20).max(MIN_IMAGE_BYTES)
            }
            _ => old != new,
        };
        self.problem != measured.problem
            || self.directories.keys().ne(measured.directories.keys())
            || self.directories.values().zip(measured.directories.values()).any(differs)
    }
}

/// Checks that images of `wanted` bytes fit into a node's directory, beside pending images of `promised` bytes.
pub fn check_capacity(report: Option<&Report>, parent: &str, promised: u64, wanted: u64) -> Result<(), CapacityError> {
    let report = report.ok_or_else(|| CapacityError::Unsupported("its kubelet must be upgraded".to_owned()))?;
    match (&report.problem, report.directories.get(parent)) {
        (Some(why), _) | (None, Some(FreeCapacity::Problem(why))) => Err(CapacityError::Unsupported(why.clone())),
        (None, Some(FreeCapacity::Bytes(free))) if free.saturating_sub(promised) < wanted => {
            Err(CapacityError::NoRoom(free.saturating_sub(promised)))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn report(room: Value) -> Report {
        from_value(json!({"directories": {"/v": room}, "addedLater": 1})).expect("a report")
    }

    #[test]
    fn a_volume_needs_room_beside_those_that_are_promised() {
        let unsupported = |why: &str| Err(CapacityError::Unsupported(why.to_owned()));
        assert_eq!(check_capacity(Some(&report(json!(100))), "/v", 40, 60), Ok(()));
        assert_eq!(check_capacity(Some(&report(json!(100))), "/v", 41, 60), Err(CapacityError::NoRoom(59)));
        assert_eq!(check_capacity(Some(&report(json!(100))), "/v", u64::MAX, 1), Err(CapacityError::NoRoom(0)));
        assert_eq!(check_capacity(Some(&report(json!(0))), "/unknown", 0, 60), Ok(()));
        assert_eq!(check_capacity(Some(&report(json!("btrfs"))), "/v", 0, 1), unsupported("btrfs"));
        let without_loop = Report { problem: Some("no loop".into()), ..Report::default() };
        assert_eq!(check_capacity(Some(&without_loop), "/unknown", 0, 1), unsupported("no loop"));
        assert_eq!(check_capacity(None, "/v", 0, 1), unsupported("its kubelet must be upgraded"));
    }

    #[test]
    fn small_changes_are_not_published() {
        let old = report(json!(1000 * MIB));
        for (new, expected) in [(json!(951 * MIB), false), (json!(949 * MIB), true), (json!("gone"), true)] {
            assert_eq!(old.is_outdated_by(&report(new.clone())), expected, "{new}");
        }
        assert!(old.is_outdated_by(&Report::default()));
        assert!(!report(json!(0)).is_outdated_by(&report(json!(MIB))));
    }

    #[test]
    fn sizes_are_rounded_and_formatted() {
        assert_eq!([1, 100 * MIB, 1_000_000_000].map(image_bytes), [16 * MIB, 100 * MIB, 954 * MIB]);
        assert_eq!([5, 100 * MIB, 1536 * MIB].map(format_bytes), ["5 bytes", "100Mi", "1.5Gi"]);
    }
}
