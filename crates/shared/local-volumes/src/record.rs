//! A node's record of one volume directory.

use std::path::{Path, PathBuf};

use api::volumes::claim_ref;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};

use crate::volume::directory;

/// The directory in which the default StorageClass creates volumes on kubeadm hosts.
pub const DEFAULT_PARENT: &str = "/var/lib/coxswain-volumes";
/// Folder in the kubelet's root directory with one JSON record per volume, named after the PV.
pub const RECORDS: &str = "local-volumes";
/// Folder beside the volume directories with copies of their records, which survive a reset of the node.
pub const RECORD_COPIES: &str = ".records";
/// Folder in the kubelet's root directory in which format versions 1 and 2 store only each volume's path.
pub const LEGACY_RECORDS: &str = "provisioned";
/// Folders in a pod's directory with a symlink to the host path of each PVC: the current one, then that of versions 1 and 2.
pub const CLAIM_LINKS: [&str; 2] = ["plugins/claim-links", "volumes/kubernetes.io~claim"];

/// The PV and PVC through which a directory was last mounted. Unknown values are empty.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Record {
    /// The directory, as the node sees it. Its last component is the PV's name.
    pub path: PathBuf,
    /// The node that wrote the record.
    pub node: String,
    /// UID of the only PV that may order the deletion.
    pub uid: String,
    /// UID of the PVC whose release may cause the deletion.
    pub claim_uid: String,
    /// The PVC, as `NAMESPACE/NAME`.
    pub claim: String,
    /// The PV's StorageClass.
    pub storage_class: String,
    /// The PV's capacity.
    pub capacity: String,
    /// The PV's access modes.
    pub access_modes: Vec<String>,
    /// Whether the PV has the type `local` instead of `hostPath`.
    pub is_local: bool,
    /// Whether the path is the image file of a limited volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_limited: bool,
    /// For a migrated record whose PV is not known yet: when the directory was created, in Unix seconds.
    pub legacy_created: Option<i64>,
}

impl Record {
    /// Describes a provisioned PV. Returns `None` for any other.
    pub fn of(volume: &PersistentVolume, node: &str) -> Option<Self> {
        let (spec, claim) = (volume.spec.as_ref()?, claim_ref(volume).cloned().unwrap_or_default());
        let capacity = spec.capacity.as_ref().and_then(|all| all.get("storage"));
        Some(Self {
            path: directory(volume)?.to_owned(),
            node: node.to_owned(),
            uid: volume.metadata.uid.clone()?,
            claim_uid: claim.uid.unwrap_or_default(),
            claim: claim.namespace.zip(claim.name).map(|(space, name)| format!("{space}/{name}")).unwrap_or_default(),
            storage_class: spec.storage_class_name.clone().unwrap_or_default(),
            capacity: capacity.map(|size| size.0.clone()).unwrap_or_default(),
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            is_local: spec.local.is_some(),
            is_limited: crate::limited::is_limited(volume),
            legacy_created: None,
        })
    }

    /// Describes a directory of which only the path is known.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), ..Self::default() }
    }

    /// Parses the record file of the PV `name`. Returns `None` if it is damaged or describes another volume.
    pub fn parse(name: &str, bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(|record: &Self| record.name() == name)
    }

    /// Returns the name of the PV.
    pub fn name(&self) -> &str {
        self.path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Returns the path of the record's copy for a volume directory.
    pub fn copy_path(directory: &Path) -> PathBuf {
        directory.with_file_name(RECORD_COPIES).join(directory.file_name().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_record_of_the_named_volume_is_parsed() {
        let text = br#"{"path":"/data/pvc-1","uid":"u","claimUid":"c","addedLater":1}"#;
        let expected = Record { uid: "u".into(), claim_uid: "c".into(), ..Record::at("/data/pvc-1") };
        assert_eq!(Record::parse("pvc-1", text), Some(expected));
        assert_eq!(Record::parse("pvc-2", text), None);
        assert_eq!(Record::parse("pvc-1", b"{}"), None);
        assert!((0..text.len()).all(|length| Record::parse("pvc-1", &text[..length]).is_none()));
    }
}
