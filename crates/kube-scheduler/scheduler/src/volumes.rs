//! Assumed PV and PVC bindings, like the assume caches of upstream's VolumeBinding plugin.
//!
//! A PV's `claimRef` and a PVC's selected node are set in the snapshot before they are written. Other pods then do not
//! take the same PV, and pods that share the PVC follow it to its node.

use std::collections::HashMap;
use std::sync::Arc;

use api::volumes::{SELECTED_NODE, claim_ref, is_bound, selected_node, volume_name};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::Resource as _;
use scheduling::key::Key;
use scheduling::plugins::volume_binding::{PvcPvPair, matching_pvs};
use scheduling::storage::{PvcBindingState, Storage};
use scheduling::{PodInfo, Snapshot};

use crate::profiles::Profiles;

/// Existing PVs, each as the informer reported it and with its assumed `claimRef`.
pub(crate) type AssumedPvs = Vec<(Arc<PersistentVolume>, Arc<PersistentVolume>)>;

/// The PV and PVC writes for a pod that has reserved a node. The pod is bound once its PVCs are.
#[derive(Clone, Debug)]
pub struct VolumeSelection {
    pub pod: Arc<PodInfo>,
    pub node: Arc<str>,
    /// Static bindings: each PV as the informer reported it, and with the `claimRef` to write.
    pub volumes: AssumedPvs,
    /// The PVCs that need dynamic provisioning. They get the selected-node annotation.
    pub claims: Vec<Box<str>>,
    /// The resourceVersion of each of `claims`.
    pub versions: Vec<Option<String>>,
}

impl VolumeSelection {
    /// Writes only the pod's `status.nominatedNodeName`.
    pub(crate) fn nomination_only(pod: Arc<PodInfo>, node: Arc<str>) -> Self {
        VolumeSelection { pod, node, volumes: Vec::new(), claims: Vec::new(), versions: Vec::new() }
    }
}

/// The PVCs whose selected node is assumed, each in the version that the informer last reported.
#[derive(Default)]
pub(crate) struct AssumedPvcs {
    originals: HashMap<Key, Arc<PersistentVolumeClaim>>,
}

impl AssumedPvcs {
    /// Assumes a binding for each PVC in `unbound`: to its PV in `found`, or else by provisioning on `node`.
    pub fn assume(
        &mut self,
        storage: &mut Storage,
        pod: Arc<PodInfo>,
        node: Arc<str>,
        mut unbound: Vec<Box<str>>,
        found: Vec<PvcPvPair>,
    ) -> VolumeSelection {
        unbound.retain(|name| !has_match(&found, name));
        let mut select = |name: &str| {
            let key = (pod.namespace.clone(), name.into());
            let original = select_node(storage, &key, &node)?;
            let version = original.metadata.resource_version.clone();
            self.originals.insert(key, original);
            version
        };
        let versions = unbound.iter().map(|name| select(name)).collect();
        VolumeSelection { volumes: assume_pvs(storage, found), pod, node, claims: unbound, versions }
    }

    /// Returns the version to restore if the write of the selected node fails.
    pub fn original_pvc(&self, key: &Key) -> Option<Arc<PersistentVolumeClaim>> {
        self.originals.get(key).cloned()
    }

    /// Stores or deletes a PVC, which ends its assumption.
    ///
    /// Returns true if the provisioner has removed the selected node, which is how it asks for a different one.
    pub fn update(&mut self, storage: &mut Storage, key: &Key, pvc: Option<Arc<PersistentVolumeClaim>>) -> bool {
        let had_node = self.originals.remove(key).is_none()
            && storage.claims.get(key).is_some_and(|old| selected_node(old).is_some());
        let is_rejected = had_node && pvc.as_ref().is_some_and(|new| selected_node(new).is_none() && !is_bound(new));
        match pvc {
            Some(pvc) => drop(storage.claims.insert(key.clone(), pvc)),
            None => drop(storage.claims.remove(key)),
        }
        is_rejected
    }
}

/// The volume bindings of one pod in a pod group simulation. They are never written.
pub(crate) struct SimulatedBindings {
    pvs: AssumedPvs,
    original_pvcs: Vec<(Key, Arc<PersistentVolumeClaim>)>,
}

impl SimulatedBindings {
    pub fn apply(profiles: &Profiles, snapshot: &mut Snapshot, pod: &PodInfo, node: &str) -> Self {
        let mut original_pvcs = Vec::new();
        if let PvcBindingState::Unbound(unbound) = pvc_status(profiles, &snapshot.storage, pod) {
            let found = find_matching_pvs(snapshot, pod, node);
            for name in unbound.into_iter().filter(|name| !has_match(&found, name)) {
                let key = (pod.namespace.clone(), name);
                original_pvcs.extend(select_node(&mut snapshot.storage, &key, node).map(|original| (key, original)));
            }
        }
        let found = find_matching_pvs(snapshot, pod, node);
        Self { pvs: assume_pvs(&mut snapshot.storage, found), original_pvcs }
    }

    pub fn revert(self, storage: &mut Storage) {
        revert_pvs(storage, &self.pvs);
        storage.claims.extend(self.original_pvcs.into_iter().rev());
    }
}

/// Returns whether the pod must wait for PVCs. It never does in a profile without VolumeBinding.
pub(crate) fn pvc_status(profiles: &Profiles, storage: &Storage, pod: &PodInfo) -> PvcBindingState {
    if profiles.binds_volumes(pod) { storage.claims_of(pod) } else { PvcBindingState::Bound }
}

/// Returns the name of each PVC of the pod with the name of its PV, for `preBind` to verify.
pub(crate) fn bound_pvs(profiles: &Profiles, storage: &Storage, pod: &PodInfo) -> Vec<(Box<str>, String)> {
    let with_pv = |name: Box<str>| {
        let pvc = storage.claims.get(&(pod.namespace.clone(), name.clone()));
        (name, pvc.map(|pvc| volume_name(pvc).to_owned()).unwrap_or_default())
    };
    pod.claims.iter().filter(|_| profiles.binds_volumes(pod)).cloned().map(with_pv).collect()
}

/// Finds existing PVs on `node` for the pod's unbound PVCs.
pub(crate) fn find_matching_pvs(snapshot: &Snapshot, pod: &PodInfo, node: &str) -> Vec<PvcPvPair> {
    snapshot.node(node).map(|node| matching_pvs(&snapshot.storage, pod, node)).unwrap_or_default()
}

/// Restores assumed PVs, except those that the informer has updated since.
pub(crate) fn revert_pvs(storage: &mut Storage, pvs: &AssumedPvs) {
    for (original, assumed) in pvs {
        if let Some(current) = storage.volumes.get_mut(&name(original)).filter(|pv| Arc::ptr_eq(pv, assumed)) {
            *current = original.clone();
        }
    }
}

fn assume_pvs(storage: &mut Storage, found: Vec<PvcPvPair>) -> AssumedPvs {
    let assume = |(pvc, original): PvcPvPair| {
        let mut assumed = PersistentVolume::clone(&original);
        assumed.spec.get_or_insert_default().claim_ref = Some(pvc.object_ref(&()));
        let assumed = Arc::new(assumed);
        storage.volumes.insert(name(&original), assumed.clone());
        (original, assumed)
    };
    found.into_iter().filter(|(_, pv)| claim_ref(pv).is_none()).map(assume).collect()
}

/// Sets the selected node of a PVC in `storage`, and returns the PVC as it was before.
fn select_node(storage: &mut Storage, key: &Key, node: &str) -> Option<Arc<PersistentVolumeClaim>> {
    let pvc = storage.claims.get_mut(key)?;
    let original = pvc.clone();
    Arc::make_mut(pvc).metadata.annotations.get_or_insert_default().insert(SELECTED_NODE.into(), node.into());
    Some(original)
}

fn has_match(found: &[PvcPvPair], pvc_name: &str) -> bool {
    found.iter().any(|(pvc, _)| pvc.metadata.name.as_deref() == Some(pvc_name))
}

fn name(pv: &PersistentVolume) -> Box<str> {
    pv.metadata.name.as_deref().unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::testing::pod;

    fn pvc() -> Arc<PersistentVolumeClaim> {
        Arc::new(from_value(json!({"metadata": {"name": "data", "resourceVersion": "7"}})).expect("a PVC"))
    }

    #[test]
    fn only_the_removal_of_a_written_selected_node_is_a_rejection() {
        for was_written in [false, true] {
            let (mut assumed, mut storage) = (AssumedPvcs::default(), Storage::default());
            let key = ("default".into(), "data".into());
            assumed.update(&mut storage, &key, Some(pvc()));
            let selection = assumed.assume(&mut storage, pod("p", 0, 0), "a".into(), vec!["data".into()], Vec::new());
            assert_eq!((selection.versions, assumed.original_pvc(&key)), (vec![Some("7".to_owned())], Some(pvc())));
            let selected = storage.claims[&key].clone();
            assert!(selected_node(&selected).is_some());
            if was_written {
                assert!(!assumed.update(&mut storage, &key, Some(selected)));
            }
            assert_eq!(assumed.update(&mut storage, &key, Some(pvc())), was_written);
        }
    }

    #[test]
    fn reverting_a_pv_keeps_a_newer_version_from_the_informer() {
        let pv: Arc<PersistentVolume> = Arc::new(from_value(json!({"metadata": {"name": "v"}})).expect("a PV"));
        let mut storage = Storage::default();
        let pvs = assume_pvs(&mut storage, vec![(pvc(), pv.clone())]);
        assert!(claim_ref(&storage.volumes["v"]).is_some());
        revert_pvs(&mut storage, &pvs);
        assert_eq!(storage.volumes["v"], pv);
        storage.volumes.insert("v".into(), Arc::new(PersistentVolume::clone(&pvs[0].1)));
        revert_pvs(&mut storage, &pvs);
        assert!(claim_ref(&storage.volumes["v"]).is_some());
    }
}
