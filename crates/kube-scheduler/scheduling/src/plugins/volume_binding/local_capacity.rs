//! Rejects nodes that lack the disk space for a pod's new size-limited local volumes.
//!
//! A node's free space is what it reports, minus the volumes whose backing file does not exist yet. The kubelet checks
//! again before it allocates one.

use std::collections::HashMap;

use api::volumes::{class_of, selected_node, volume_name};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use local_volumes::limited::{self, CapacityError, Report};
use local_volumes::parent_directory;

use crate::snapshot::Snapshot;

pub(super) struct LocalCapacity<'a> {
    reports: &'a HashMap<Box<str>, Report>,
    /// The pod's PVCs that may need a new volume, each with its directory and size.
    wanted: Vec<(&'a PersistentVolumeClaim, &'a str, u64)>,
    /// By node and directory: the volumes that are scheduled there, but not created yet.
    promised: HashMap<(&'a str, &'a str), u64>,
}

/// Returns the directory and size of a PVC's backing file, if its StorageClass provisions size-limited volumes.
fn backing_file<'a>(claim: &PersistentVolumeClaim, class: &'a StorageClass) -> Option<(&'a str, u64)> {
    (class.provisioner == limited::PROVISIONER).then_some(())?;
    Some((parent_directory(class), limited::image_bytes(local_volumes::request(claim)?)))
}

impl<'a> LocalCapacity<'a> {
    /// Returns `None` if none of the pod's unbound PVCs needs space. A PVC with a selected node is already counted
    /// there.
    pub fn new(
        snapshot: &'a Snapshot,
        claims: impl Iterator<Item = (&'a PersistentVolumeClaim, &'a StorageClass)>,
    ) -> Option<Self> {
        let claims = claims.filter(|(claim, _)| selected_node(claim).is_none());
        let wanted =
            claims.filter_map(|(claim, class)| backing_file(claim, class).map(|(dir, bytes)| (claim, dir, bytes)));
        let wanted = Some(Vec::from_iter(wanted)).filter(|all| !all.is_empty())?;
        let (storage, mut promised) = (&snapshot.storage, HashMap::new());
        let provisioned = storage.volumes.values().filter_map(|volume| {
            wanted
                .iter()
                .find_map(|(_, dir, _)| limited::pending_image(volume, dir).map(|(node, bytes)| (node, *dir, bytes)))
        });
        let selected = storage.claims.values().filter(|claim| volume_name(claim).is_empty()).filter_map(|claim| {
            let (node, (dir, bytes)) =
                (selected_node(claim)?, backing_file(claim, storage.classes.get(class_of(claim))?)?);
            let has_volume = storage.volumes.contains_key(&*format!("pvc-{}", claim.metadata.uid.as_ref()?));
            (!has_volume).then_some((node, dir, bytes))
        });
        for (node, dir, bytes) in provisioned.chain(selected) {
            let sum: &mut u64 = promised.entry((node, dir)).or_default();
            *sum = sum.saturating_add(bytes);
        }
        Some(Self { reports: &snapshot.csi.local_room, wanted, promised })
    }

    /// `is_new` is false for a PVC that gets an existing PV on this node.
    pub fn check(&self, node: &str, is_new: impl Fn(&PersistentVolumeClaim) -> bool) -> Result<(), &'static str> {
        let new = || self.wanted.iter().filter(|(claim, ..)| is_new(claim));
        for (_, dir, _) in new() {
            let bytes = new().filter(|(_, other, _)| other == dir).map(|it| it.2).fold(0, u64::saturating_add);
            let promised = self.promised.get(&(node, dir)).copied().unwrap_or_default();
            limited::check_capacity(self.reports.get(node), dir, promised, bytes).map_err(|refusal| match refusal {
                CapacityError::NoRoom(_) => "node(s) did not have enough free storage",
                _ => "node(s) cannot enforce volume sizes",
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api::volumes::{BOUND, SELECTED_NODE};
    use local_volumes::moves::MOVE;
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::plugins::testing::{cluster, verdicts};
    use crate::testing::{node, pod};

    const FULL: Option<&str> = Some("node(s) did not have enough free storage");
    const UNABLE: Option<&str> = Some("node(s) cannot enforce volume sizes");

    /// Nodes with room for 3Gi and 5Gi, and one with an older kubelet.
    fn snapshot() -> Snapshot {
        let mut snapshot = cluster(["a", "b", "c"].map(|name| node(name, json!({}))), []);
        for (node, gib) in [("a", 3u64), ("b", 5)] {
            let report = from_value(json!({"directories": {"/v": gib << 30}})).expect("a report");
            snapshot.csi.local_room.insert(node.into(), report);
        }
        let class = json!({"provisioner": limited::PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer",
            "parameters": {"path": "/v"}});
        snapshot.storage.classes.insert("c".into(), Arc::new(from_value(class).expect("a class")));
        ["x", "y"].into_iter().for_each(|name| add_claim(&mut snapshot, name, json!({}), ""));
        snapshot
    }

    fn add_claim(snapshot: &mut Snapshot, name: &str, annotations: Value, volume: &str) {
        let claim = json!({"metadata": {"name": name, "uid": name, "annotations": annotations},
            "spec": {"storageClassName": "c", "volumeName": volume, "resources": {"requests": {"storage": "2Gi"}}}});
        snapshot.storage.claims.insert(("default".into(), name.into()), Arc::new(from_value(claim).expect("a PVC")));
    }

    fn filter(snapshot: &Snapshot, claims: &[&str]) -> Vec<Option<String>> {
        let volumes = claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        let user = pod("p", json!({"spec": {"volumes": Value::from_iter(volumes)}}));
        verdicts("VolumeBinding", Value::Null, snapshot, &user)
    }

    #[test]
    fn the_volumes_of_a_pod_and_those_scheduled_before_it_add_up() {
        let mut snapshot = snapshot();
        let check = |snapshot: &Snapshot, claims: &[&str], expected: [Option<&str>; 3]| {
            assert_eq!(Vec::from_iter(filter(snapshot, claims).iter().map(Option::as_deref)), expected, "{claims:?}");
        };
        check(&snapshot, &["x"], [None, None, UNABLE]);
        check(&snapshot, &["x", "y"], [FULL, None, UNABLE]);
        add_claim(&mut snapshot, "y", json!({SELECTED_NODE: "a"}), "");
        check(&snapshot, &["x"], [FULL, None, UNABLE]);

        add_claim(&mut snapshot, "y", json!({SELECTED_NODE: "b"}), "");
        let spec = from_value(json!({"capacity": {"storage": "2Gi"}, "claimRef": {"name": "y"}})).expect("a spec");
        let on_b = from_value(json!({"metadata": {"name": "b"}})).expect("a node");
        let volume = Arc::new(local_volumes::new_volume("pvc-y", &snapshot.storage.classes["c"], &on_b, spec));
        snapshot.storage.volumes.insert("pvc-y".into(), volume.clone());
        check(&snapshot, &["x"], [None, None, UNABLE]);
        snapshot.storage.volumes.insert("pvc-z".into(), volume);
        check(&snapshot, &["x"], [None, FULL, UNABLE]);
    }

    #[test]
    fn no_pod_is_scheduled_while_its_volume_is_paused() {
        for (phase, is_held) in [("Copying", false), ("Paused", true)] {
            let mut snapshot = snapshot();
            add_claim(&mut snapshot, "x", json!({BOUND: "yes"}), "v");
            let volume = json!({"metadata": {"annotations": {MOVE: json!({"phase": phase}).to_string()}}});
            snapshot.storage.volumes.insert("v".into(), Arc::new(from_value(volume).expect("a PV")));
            let verdict = filter(&snapshot, &["x"]).remove(0);
            assert_eq!(verdict.is_some_and(|why| why.contains(r#""x" is being moved"#)), is_held, "{phase}");
        }
    }
}
