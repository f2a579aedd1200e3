//! Keeps a finalizer on a PV of the built-in provisioner until its node has deleted the data.
//!
//! The kubelet deletes the data. If the PV were removed first, the directory would be orphaned.

use api::volumes::claim_ref;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use local_volumes::{CREATED, FINALIZER, HELD, node_name};

use super::release::{self, phase, policy};
use crate::meta::Meta;
use crate::plan::{Guard, Op, Plan, normal, reference, warning};

/// Returns the comma-separated UIDs of the PVs that have data on the node. Older kubelets do not report them.
fn stored_volume_uids(node: &Node) -> Option<&str> {
    node.annotation(HELD)
}

/// Syncs a PV of any provisioner. `claim` is the PVC that its `claimRef` names, and `node` the Node that [`node_name`]
/// names.
pub fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>, node: Option<&Node>) -> Plan {
    let release_plan = release::plan(volume, claim);
    let mut plan = Plan::default();
    if !local_volumes::is_provisioned(volume) {
        return if volume.has_finalizer(FINALIZER) {
            Op::update(&with_finalizer(volume, false)).into()
        } else {
            release_plan
        };
    }
    let claim_uid = claim_ref(volume).and_then(|of| of.uid.as_deref()).filter(|uid| !uid.is_empty());
    let has_lost_claim = claim_uid.is_some() && claim.map(Meta::uid) != claim_uid;
    if has_lost_claim && is_restored(volume) {
        // Clear the UID in `claimRef`, because the restored PVC has a new UID and may not exist yet.
        let mut reserved = mark_created(volume.clone());
        reserved.spec.get_or_insert_default().claim_ref.get_or_insert_default().uid = None;
        return Op::update(&reserved).into();
    }
    if release_plan.ops.iter().any(|op| !op.is_delete()) || (phase(volume) == "Pending" && !volume.deleting()) {
        return release_plan;
    }
    let has_data = node.and_then(stored_volume_uids).map(|list| list.split(',').any(|uid| uid == volume.uid()));
    if phase(volume) != "Released" || policy(volume) != "Delete" {
        let is_bound = phase(volume) == "Bound";
        let needs_finalizer = match volume.has_finalizer(FINALIZER) {
            true => is_bound || !volume.deleting(),
            false => is_bound && !volume.deleting(),
        };
        let wanted = with_finalizer(volume, needs_finalizer && policy(volume) == "Delete");
        let wanted = if has_data == Some(true) { mark_created(wanted) } else { wanted };
        return if wanted == *volume { release_plan } else { Op::update(&wanted).into() };
    }
    let (about, name) = (reference(volume), node_name(volume).unwrap_or_default());
    if node.is_some() && has_data != Some(false) {
        if !volume.has_finalizer(FINALIZER) && !volume.deleting() {
            return Op::update(&with_finalizer(volume, true)).into();
        }
        let note = if has_data.is_none() { "; its kubelet must be upgraded first" } else { "" };
        plan.events.push(normal(&about, "VolumeDelete", format!("Waiting for node {name} to delete the data{note}")));
    } else if volume.has_finalizer(FINALIZER) {
        let op = Op::update(&with_finalizer(volume, false));
        let kept = format!("Node {name} no longer exists, so any data on it was not deleted");
        plan.push(match node {
            Some(node) => op.guarded(Guard::unchanged(node)),
            None if name.is_empty() => op,
            None => op.guarded(Guard::absent::<Node>(name)).on_success(warning(&about, "VolumeOrphaned", kept)),
        });
    } else {
        return release_plan;
    }
    plan
}

/// Whether the PV was just created from a saved manifest. A newly provisioned one has the finalizer and no data.
fn is_restored(volume: &PersistentVolume) -> bool {
    phase(volume) == "Pending" && (volume.annotation(CREATED).is_some() || !volume.has_finalizer(FINALIZER))
}

fn mark_created(mut volume: PersistentVolume) -> PersistentVolume {
    volume.metadata.annotations.get_or_insert_default().insert(CREATED.to_owned(), "true".to_owned());
    volume
}

fn with_finalizer(volume: &PersistentVolume, is_wanted: bool) -> PersistentVolume {
    let mut changed = volume.clone();
    if volume.has_finalizer(FINALIZER) != is_wanted {
        let all = changed.metadata.finalizers.get_or_insert_default();
        all.retain(|name| name != FINALIZER);
        all.extend(is_wanted.then(|| FINALIZER.to_owned()));
    }
    changed
}

#[cfg(test)]
mod tests {
    use api::volumes::{LOCAL, PROVISIONED_BY};
    use serde_json::json;

    use super::*;
    use crate::testing::{event_lines, line, object, written};

    fn volume(phase: &str, policy: &str, has_finalizer: bool) -> PersistentVolume {
        let spec = json!({"claimRef": {"namespace": "ns", "name": "x", "uid": "c"}, "persistentVolumeReclaimPolicy": policy,
            "nodeAffinity": local_volumes::affinity("n", None)});
        let metadata = json!({"name": "v", "uid": "u", "annotations": {PROVISIONED_BY: LOCAL}});
        with_finalizer(&object(json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})), has_finalizer)
    }

    fn node(held: &str) -> Node {
        object(json!({"metadata": {"name": "n", "annotations": {HELD: held}}}))
    }

    fn next(plan: &Plan) -> PersistentVolume {
        written(&plan.ops[0])
    }

    #[test]
    fn a_bound_pv_gets_the_finalizer_and_remembers_that_it_has_data() {
        let claim = object(json!({"metadata": {"uid": "c"}, "spec": {"volumeName": "v"}}));
        let marked = next(&plan(&volume("Bound", "Delete", false), Some(&claim), Some(&node("a,u"))));
        assert!(marked.has_finalizer(FINALIZER) && marked.annotation(CREATED).is_some());
        assert!(plan(&marked, Some(&claim), Some(&node(""))).ops.is_empty(), "a reinstalled node changes nothing");
    }

    #[test]
    fn a_released_pv_stays_until_its_node_has_deleted_the_data() {
        let released = volume("Released", "Delete", true);
        assert!(plan(&released, None, Some(&node("u"))).ops.is_empty());
        let older = plan(&released, None, Some(&Node::default()));
        assert!(older.ops.is_empty() && event_lines(&older)[0].contains("must be upgraded"));
        for node in [Some(node("other")), None] {
            let freed = plan(&released, None, node.as_ref());
            assert!(freed.ops[0].guard.is_some(), "the cached Node may be stale");
            assert_eq!(line(&plan(&next(&freed), None, node.as_ref()).ops[0]), "delete persistentvolumes/v");
        }
    }

    #[test]
    fn the_finalizer_follows_the_policy() {
        for (policy, expected) in [("Retain", false), ("Delete", true)] {
            let plan = plan(&volume("Released", policy, !expected), None, Some(&node("u")));
            assert_eq!(next(&plan).has_finalizer(FINALIZER), expected);
        }
    }

    #[test]
    fn a_pv_that_is_restored_before_its_claim_waits_for_it() {
        for saved in [mark_created(volume("Pending", "Delete", true)), volume("Pending", "Delete", false)] {
            let reserved = next(&plan(&saved, None, Some(&node(""))));
            assert_eq!(json!(claim_ref(&reserved)), json!({"namespace": "ns", "name": "x"}));
            assert_eq!(phase(&next(&plan(&reserved, None, None))), "Available");
        }
    }

    #[test]
    fn a_new_pv_is_not_taken_for_a_restored_one() {
        let claim = object(json!({"metadata": {"uid": "c"}}));
        for policy in ["Delete", "Retain"] {
            let new = volume("Pending", policy, true);
            assert!(plan(&new, Some(&claim), Some(&node(""))).ops.is_empty());
            assert_eq!(phase(&next(&plan(&new, None, Some(&node(""))))), "Released");
        }
    }
}
