//! A node's record of one volume directory.

use std::path::{Path, PathBuf};

use api::volumes::claim_ref;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};

use crate::deleted::Deletion;
use crate::moves::{Move, REPLACES_ANNOTATION, USE_STALE_ANNOTATION, placeholder_uid};
use crate::volume::{annotation, directory};

/// The directory in which the default StorageClass creates volumes on kubeadm hosts.
pub const DEFAULT_PARENT: &str = "/var/lib/coxswain-volumes";
/// Folder in the kubelet's root directory with one JSON record per volume, named after the PV.
pub const RECORDS: &str = "local-volumes";
/// Folder beside the volume directories with copies of their records, which survive a reset of the node.
pub const RECORD_COPIES_DIR: &str = ".records";
/// Folder in the kubelet's root directory in which format versions 1 and 2 store only each volume's path.
pub const LEGACY_RECORDS: &str = "provisioned";
/// Folders in a pod's directory with a symlink to the host path of each PVC: the current one, then that of versions 1 and 2.
pub const CLAIM_LINKS: [&str; 2] = ["plugins/claim-links", "volumes/kubernetes.io~claim"];

/// The PV and PVC through which a directory was last mounted. Unknown values are empty.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default, rename_all = "camelCase")]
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
    /// Whether the path is the image file of a size-limited volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_limited: bool,
    /// For a migrated record whose PV is not known yet: when the directory was created, in Unix seconds.
    pub legacy_created: Option<i64>,
    /// Set if this is a stale copy. It outlives the directory, because a restored cluster knows nothing of the move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<MoveDestination>,
    /// The PVs from which the data was moved here.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<String>,
    /// Set from the volume's deletion until it has been brought back and a pod has mounted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion: Option<Deletion>,
}

/// The volume to which the data of another was moved.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub struct MoveDestination {
    /// The name of its PV.
    pub volume: String,
    /// Its node.
    pub node: String,
}

impl Record {
    /// Describes a provisioned PV. Returns `None` for any other.
    pub fn of(volume: &PersistentVolume, node: &str) -> Option<Self> {
        let (spec, claim) = (volume.spec.as_ref()?, claim_ref(volume).cloned().unwrap_or_default());
        let capacity = spec.capacity.as_ref().and_then(|all| all.get("storage"));
        let committed = Move::of(volume).and_then(Result::ok).filter(Move::is_committed);
        let replaces = annotation(volume, REPLACES_ANNOTATION).into_iter().flat_map(|list| list.split(','));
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
            is_limited: crate::limited::is_size_limited(volume),
            legacy_created: None,
            moved_to: committed.map(|Move { target, node, .. }| MoveDestination { volume: target, node }),
            replaces: replaces.map(str::to_owned).collect(),
            deletion: None,
        })
    }

    /// Whether this is the target of a move that no PVC has been bound to.
    pub fn is_partial(&self) -> bool {
        !self.replaces.is_empty() && self.claim_uid == placeholder_uid(self.name())
    }

    /// Whether the record is kept only to say where the data went.
    pub fn is_tombstone(&self) -> bool {
        self.moved_to.is_some() && self.uid.is_empty()
    }

    /// Whether the data was moved or adopted here, and has not moved on. Other PVs are named after their PVC's UID.
    pub fn was_moved_or_adopted(&self) -> bool {
        let has_other_claim = !self.claim_uid.is_empty() && self.claim_uid != placeholder_uid(self.name());
        self.moved_to.is_none() && (has_other_claim || !self.replaces.is_empty())
    }

    /// Returns why `volume`, the PV of this directory, must not be used, if the node knows of a move that the PV does not.
    pub fn stale_reason(&self, volume: &PersistentVolume) -> Option<String> {
        let (live, name) = (Self::of(volume, &self.node)?, self.name());
        if live.is_partial() && !self.replaces.is_empty() && !self.is_partial() {
            return Some(format!(
                "the move to {name} has finished before, and the cluster was restored; pass --abort, and adopt {name}"
            ));
        }
        let MoveDestination { volume: target, node } = self.moved_to.as_ref().filter(|_| live.moved_to.is_none())?;
        (annotation(volume, USE_STALE_ANNOTATION) != Some(target)).then(|| {
            format!(
                "PersistentVolume {name} is stale: its data was moved to {target} on node {node}, and the cluster was \
                 restored from an earlier backup. To use the current data, scale the workload to 0, delete PVC {}, run \
                 `kubeadm volumes adopt {target} | kubectl apply -f -` on {node} (`coxswain volumes` in a local \
                 cluster), and scale the workload up. Only if that copy is lost, run `kubectl annotate pv {name} \
                 {USE_STALE_ANNOTATION}={target}`",
                live.claim
            )
        })
    }

    /// Returns the record to write if the PV shows that a move of this idle volume has been committed or finished.
    pub fn after_move(&self, volume: &PersistentVolume) -> Option<Self> {
        let live = Self::of(volume, &self.node).filter(|live| live.uid == self.uid && live.path == self.path)?;
        let is_bound = volume.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"));
        match &live.moved_to {
            Some(_) => self.moved_to.is_none().then(|| Self { moved_to: live.moved_to, ..self.clone() }),
            None => (self.is_partial() && self.moved_to.is_none() && is_bound).then_some(live),
        }
    }

    pub fn from_path(path: impl Into<PathBuf>) -> Self {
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
        directory.with_file_name(RECORD_COPIES_DIR).join(directory.file_name().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use api::volumes::{LOCAL, PROVISIONED_BY};
    use serde_json::{Value, json};

    use super::*;
    use crate::moves::MOVE;

    fn volume(claim_uid: &str, mut annotations: Value) -> PersistentVolume {
        annotations[PROVISIONED_BY] = json!(LOCAL);
        let spec =
            json!({"local": {"path": "/data/pvc-1"}, "claimRef": {"namespace": "ns", "name": "x", "uid": claim_uid}});
        let metadata = json!({"name": "pvc-1", "uid": "u", "annotations": annotations});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": {"phase": "Bound"}})).expect("a PV")
    }

    #[test]
    fn a_moved_volume_stays_stale_whatever_a_backup_says() {
        let phase = |name: &str| json!({MOVE: json!({"phase": name, "target": "pvc-2", "node": "b"}).to_string()});
        let current = Record::of(&volume("1", json!({})), "a").expect("provisioned");
        assert_eq!(current.after_move(&volume("1", phase("Paused"))), None);
        let stale = current.after_move(&volume("1", phase("Switching"))).expect("committed");
        for (annotations, is_refused) in [
            (json!({}), true),
            (phase("Copying"), true),
            (phase("Paused"), true),
            (phase("Moved"), false),
            (json!({USE_STALE_ANNOTATION: "pvc-earlier"}), true),
            (json!({USE_STALE_ANNOTATION: "pvc-2"}), false),
        ] {
            let restored = volume("1", annotations.clone());
            assert_eq!(stale.stale_reason(&restored).is_some(), is_refused, "{annotations}");
            assert_eq!((current.stale_reason(&restored), stale.after_move(&restored)), (None, None));
        }
    }

    #[test]
    fn a_finished_copy_never_becomes_a_partial_one_again() {
        let [incoming, bound] = ["1", "c"].map(|uid| volume(uid, json!({REPLACES_ANNOTATION: "pvc-0"})));
        let partial = Record::of(&incoming, "b").expect("provisioned");
        let finished = partial.after_move(&bound).expect("bound");
        assert_eq!((partial.stale_reason(&incoming), finished.stale_reason(&bound)), (None, None));
        assert!(finished.stale_reason(&incoming).is_some() && finished.was_moved_or_adopted());
    }

    #[test]
    fn only_a_whole_record_of_the_named_volume_is_parsed() {
        let text = br#"{"path":"/data/pvc-1","uid":"u","claimUid":"c","addedLater":1}"#;
        let expected = Record { uid: "u".into(), claim_uid: "c".into(), ..Record::from_path("/data/pvc-1") };
        assert_eq!(Record::parse("pvc-1", text), Some(expected));
        assert_eq!(Record::parse("pvc-2", text), None);
        assert_eq!(Record::parse("pvc-1", b"{}"), None);
        assert!((0..text.len()).all(|length| Record::parse("pvc-1", &text[..length]).is_none()));
    }
}
