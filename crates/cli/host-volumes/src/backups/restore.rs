//! Restores a backup into a new PV, for a PVC that does not exist yet.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use host_setup::rest::Api;
use k8s_openapi::api::core::v1::{
    Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
};
use k8s_openapi::api::storage::v1::StorageClass;
use local_volumes::backups::RESTORED_FROM_ANNOTATION;
use local_volumes::moves::{self, MOVE_SOURCE_ANNOTATION, REPLACES_ANNOTATION, VolumeSpace};
use local_volumes::{VOLUME_TYPE, format_bytes};
use serde_json::json;

use super::catalog::{Backup, Catalog};
use crate::inventory::PV_API_PATH;
use crate::objects::{self, print_progress, volume_path};

const BIND_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the name for a new PV.
pub fn new_volume_name() -> String {
    format!("pvc-{}", uuid::Uuid::new_v4())
}

/// Whether the PV is the unfinished target of a restore or a recovery. Its data is all in a backup or an old copy.
pub fn is_unfinished_restore(volume: &PersistentVolume) -> bool {
    let is_restored =
        volume.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(RESTORED_FROM_ANNOTATION));
    is_restored && moves::is_move_target(volume) && moves::reserved_pvc_name(volume).is_none()
}

/// Has a node record the PVC that a restored volume is bound to, so that deleting it at once leaves no orphan. Otherwise
/// the node does so at its next check.
pub fn record_binding(api: &Api, node: &str, volume: &str) {
    let is_bound = || Ok((api.get(&volume_path(volume))?["status"]["phase"] == "Bound").then_some(()));
    let _ = objects::wait(BIND_TIMEOUT, "the binding", is_bound)
        .and_then(|()| objects::refresh_node_record(api, node, volume));
}

impl Catalog {
    /// Creates the new volume `target` on its node, and fails unless it has room for these bytes and files.
    pub(crate) fn prepare_target(&self, node: &str, target: &str, bytes: u64, files: u64) -> anyhow::Result<()> {
        let space: VolumeSpace = self.kubelets.call(node, target, &format!("prepare?bytes={bytes}&files={files}"))?;
        let room = space.used_bytes.saturating_add(space.free_bytes);
        ensure!(
            bytes <= room,
            "the data has {}, but node {node} has room for only {}",
            format_bytes(bytes),
            format_bytes(room)
        );
        Ok(())
    }

    /// Returns the node for a restored volume: the one that had it if that takes pods, or else the one with the most room.
    pub fn node_for(&self, backup: &Backup) -> Option<String> {
        let rank = |node: &Node| {
            let (spec, name) = (node.spec.clone().unwrap_or_default(), node.metadata.name.as_deref());
            let is_tainted = spec.taints.iter().flatten().any(|taint| taint.effect != "PreferNoSchedule");
            let room = self.locations.iter().find(|it| it.store.node() == name).map(|it| it.free_bytes());
            (spec.unschedulable == Some(true), name != Some(&backup.record.node), is_tainted, Reverse(room))
        };
        self.reachable_nodes().into_iter().min_by_key(rank)?.metadata.name
    }

    /// Restores a backup on `node`, as the PV that `claim` names, and reserves that for the PVC. Until then, no PVC can
    /// bind to the PV. After a failure, it is deleted.
    pub fn restore_for_claim(
        &self,
        api: &Api,
        backup: &Backup,
        node: &str,
        claim: &PersistentVolumeClaim,
    ) -> anyhow::Result<()> {
        let (name, record, class) = (api::volumes::volume_name(claim), &backup.record, api::volumes::class_of(claim));
        let class = objects::find::<StorageClass>(api, &format!("/apis/storage.k8s.io/v1/storageclasses/{class}"))?
            .filter(|class| local_volumes::is_built_in(&class.provisioner))
            .with_context(|| format!("there is no built-in StorageClass {class:?}"))?;
        let volume =
            target_volume(backup, claim, &class, &objects::decode(&api.get(&format!("/api/v1/nodes/{node}"))?)?);
        let discard =
            |name: &str| api.merge(&volume_path(name), &json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}));
        for earlier in objects::list::<PersistentVolume>(api, PV_API_PATH)? {
            if is_unfinished_restore(&earlier) && objects::claim_key(&earlier) == objects::claim_key(&volume) {
                discard(earlier.metadata.name.as_deref().unwrap_or_default())?;
            }
        }
        api.post(PV_API_PATH, &json!(volume))?;
        print_progress(&format!("{}: restoring {} on node {node}", record.claim, format_bytes(record.bytes)));
        let prepared = self.prepare_target(node, name, record.bytes, record.files);
        prepared.and_then(|()| backup.repository.restore(record, node, name)).inspect_err(|_| drop(discard(name)))?;
        let policy = class.reclaim_policy.as_deref().unwrap_or("Delete");
        let patch = json!({"metadata": {"annotations": {MOVE_SOURCE_ANNOTATION: null}},
            "spec": {"claimRef": {"uid": null}, "persistentVolumeReclaimPolicy": policy}});
        api.merge(&volume_path(name), &patch).map(drop)
    }
}

/// Returns a PV that is marked like the target of a move, so that its node lets it be written and no pod can use it.
fn target_volume(
    backup: &Backup,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
) -> PersistentVolume {
    let (name, wanted) = (api::volumes::volume_name(claim), claim.spec.clone().unwrap_or_default());
    let reference = ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("PersistentVolumeClaim".to_owned()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: Some(moves::placeholder_uid(name).to_owned()),
        ..ObjectReference::default()
    };
    let spec = PersistentVolumeSpec {
        access_modes: wanted.access_modes,
        capacity: wanted.resources.and_then(|resources| resources.requests),
        claim_ref: Some(reference),
        persistent_volume_reclaim_policy: Some("Retain".to_owned()),
        ..PersistentVolumeSpec::default()
    };
    // The type decides whether fsGroup changes the files' permissions, so a directory keeps it.
    let (mut class, kind) = (class.clone(), if backup.record.is_local { "local" } else { "hostPath" });
    class.metadata.annotations.get_or_insert_default().insert(VOLUME_TYPE.to_owned(), kind.to_owned());
    let mut volume = local_volumes::new_volume(name, &class, node, spec);
    let marks = [
        (MOVE_SOURCE_ANNOTATION, backup.record.volume.clone()),
        (RESTORED_FROM_ANNOTATION, backup.record.name()),
        // This names no PV, because the one that was backed up may still be in use.
        (REPLACES_ANNOTATION, backup.record.name()),
    ];
    volume.metadata.annotations.get_or_insert_default().extend(marks.map(|(key, value)| (key.to_owned(), value)));
    volume
}
