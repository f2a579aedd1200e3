//! Size-limited local volumes: rejects nodes without enough space for one, and starts expansions.

use std::sync::Arc;

use api::quantity::Quantity;
use api::volumes::{SELECTED_NODE, is_promised, selected_node, volume_name};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use local_volumes::limited::{self, Report};
use local_volumes::{format_bytes, parent_directory};
use serde_json::json;

use crate::meta::Meta;
use crate::plan::{Op, PatchType, Plan, Target, reference, warning};

const MAX_NODES_IN_EVENT: usize = 3;

/// Whether the PVC waits for a new size-limited local volume, so that [`reject_if_no_space`] applies.
pub fn awaits_provisioning(claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
    class.provisioner == limited::PROVISIONER && volume_name(claim).is_empty() && !claim.deleting()
}

/// Returns a plan if the PVC's selected node cannot take its volume or, while none is selected, if no node can.
///
/// `nodes` and `volumes` are all those of the cluster.
pub fn reject_if_no_space(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    nodes: &[Arc<Node>],
    volumes: &[Arc<PersistentVolume>],
) -> Option<Plan> {
    if volumes.iter().any(|volume| is_promised(volume, claim)) {
        return None;
    }
    let (parent, selected) = (parent_directory(class), selected_node(claim));
    let wanted = limited::image_bytes(local_volumes::request(claim)?);
    let promised = Vec::from_iter(volumes.iter().filter_map(|volume| limited::pending_image(volume, parent)));
    let reason = |node: &Arc<Node>| {
        let taken = promised.iter().filter(|(name, _)| *name == node.name()).map(|(_, bytes)| *bytes);
        let verdict = limited::check_capacity(
            Report::of(&node.metadata).as_ref(),
            parent,
            taken.fold(0, u64::saturating_add),
            wanted,
        );
        Some(format!("node {} {}", node.name(), verdict.err()?))
    };
    let candidates = nodes.iter().filter(|node| selected.is_none_or(|name| name == node.name()));
    let mut refusals: Vec<String> =
        candidates.map(reason).collect::<Option<_>>().filter(|all: &Vec<_>| !all.is_empty())?;
    refusals.sort();
    if refusals.len() > MAX_NODES_IN_EVENT {
        let more = refusals.drain(MAX_NODES_IN_EVENT..).count();
        refusals.push(format!("and {more} more"));
    }
    let mut plan = Plan::default();
    let message = format!("cannot provision a limited volume of {}: {}", format_bytes(wanted), refusals.join("; "));
    plan.events.push(warning(&reference(claim), "ProvisioningFailed", message));
    if selected.is_some() {
        // Removing the selected-node annotation makes the scheduler choose another node.
        let mut free = claim.clone();
        free.metadata.annotations.get_or_insert_default().remove(SELECTED_NODE);
        plan.push(Op::update(&free));
    }
    Some(plan)
}

/// Sets the PV's capacity to the request, and asks the node to grow the image. Until the node has done so, the request
/// can be lowered again.
pub(super) fn expand(claim: &PersistentVolumeClaim, volume: &PersistentVolume, wanted: Quantity) -> Plan {
    let (mut plan, size) = (Plan::default(), json!({"storage": wanted.to_string()}));
    if local_volumes::capacity(volume) != local_volumes::request(claim) {
        let patch = json!({"metadata": {"uid": volume.uid()}, "spec": {"capacity": size}});
        plan.push(Op::patch(Target::of(volume), PatchType::Strategic, patch));
    }
    let status = json!(claim.status);
    let state = status["allocatedResourceStatuses"]["storage"].as_str();
    if status["allocatedResources"] != size || !matches!(state, Some("NodeResizePending" | "NodeResizeInProgress")) {
        let pending = json!({"type": "FileSystemResizePending", "status": "True",
            "message": "Waiting for the node to grow the volume, which it does while a pod uses it."});
        let patch = json!({
            "metadata": {"resourceVersion": claim.metadata.resource_version},
            "status": {"allocatedResources": size, "allocatedResourceStatuses": {"storage": "NodeResizePending"},
                "conditions": [pending]},
        });
        plan.push(Op::patch_status(Target::of(claim), PatchType::Strategic, patch));
    }
    plan
}

#[cfg(test)]
mod tests {
    use local_volumes::{CREATED, moves};
    use serde_json::Value;

    use super::*;
    use crate::testing::{event_lines, line, object};
    use crate::volume::{claim, expand};

    fn class() -> StorageClass {
        object(json!({"metadata": {"name": "c"}, "provisioner": limited::PROVISIONER, "parameters": {"path": "/v/"}}))
    }

    fn claim(annotations: Value, status: Value) -> PersistentVolumeClaim {
        object(json!({"metadata": {"name": "x", "namespace": "ns", "uid": "u", "annotations": annotations},
            "spec": {"resources": {"requests": {"storage": "2Gi"}}}, "status": status}))
    }

    fn node(name: &str, room: Value) -> Arc<Node> {
        let report = json!({"directories": {"/v": room}}).to_string();
        Arc::new(object(json!({"metadata": {"name": name, "annotations": {limited::CAPACITY_ANNOTATION: report}}})))
    }

    fn volume(size: &str, owner: &str) -> PersistentVolume {
        let spec = json!({"capacity": {"storage": size}, "claimRef": {"namespace": "ns", "name": owner}});
        local_volumes::new_volume("v", &class(), &node("a", json!(0)), object(spec))
    }

    #[test]
    fn a_node_without_room_is_deselected() {
        let (selected, nodes) = (claim(json!({SELECTED_NODE: "a"}), json!({})), [node("a", json!(3u64 << 30))]);
        let refused = |volume: PersistentVolume| reject_if_no_space(&selected, &class(), &nodes, &[Arc::new(volume)]);
        let plan = refused(volume("2Gi", "other")).expect("refused");
        assert_eq!(line(&plan.ops[0]), "update persistentvolumeclaims/x");
        assert!(event_lines(&plan)[0].ends_with("volume of 2Gi: node a has room for only 1Gi"), "{plan:?}");
        assert!(refused(volume("1Gi", "other")).is_none());
        assert!(refused(volume("2Gi", "x")).is_none(), "its own PV does not count against it");
        let mut created = volume("2Gi", "other");
        created.metadata.annotations.get_or_insert_default().insert(CREATED.into(), "true".into());
        assert!(refused(created).is_none(), "the report includes it");
    }

    #[test]
    fn a_pvc_that_no_node_can_take_says_why() {
        let (waiting, mut nodes) =
            (claim(json!({}), json!({})), vec![node("a", json!("no loop")), node("b", json!(0))]);
        let plan = reject_if_no_space(&waiting, &class(), &nodes, &[]).expect("refused");
        assert!(
            plan.ops.is_empty()
                && event_lines(&plan)[0].contains("node a cannot enforce volume sizes: no loop; node b")
        );
        nodes.push(node("c", json!(2u64 << 30)));
        assert!(reject_if_no_space(&waiting, &class(), &nodes, &[]).is_none());
    }

    #[test]
    fn only_the_node_raises_the_capacity_of_the_pvc() {
        let asked = json!({"capacity": {"storage": "1Gi"}, "allocatedResources": {"storage": "2Gi"},
            "allocatedResourceStatuses": {"storage": "NodeResizeInProgress"}});
        let ops = |status: &Value, size| {
            Vec::from_iter(expand::plan(&claim(json!({}), status.clone()), &volume(size, "x")).ops.iter().map(line))
        };
        let both = ["patch persistentvolumes/v", "patch persistentvolumeclaims/x/status"];
        assert_eq!(ops(&json!({"capacity": {"storage": "1Gi"}}), "1Gi"), both);
        assert_eq!(ops(&asked, "2Gi"), [""; 0]);
        assert_eq!(ops(&asked, "9Ti"), both[..1], "the request was lowered after a failure");
    }

    #[test]
    fn a_pvc_that_is_recreated_during_a_move_gets_no_other_volume() {
        for (reserved_for, expected) in [
            (None, &["update persistentvolumes/v"][..]),
            (Some("deleted"), &[]),
            // The copy is not verified yet, so the PVC was deleted on purpose.
            (Some(moves::placeholder_uid("v")), &["create persistentvolumes/pvc-u"]),
        ] {
            let mut incoming = volume("1Gi", "x");
            incoming
                .metadata
                .annotations
                .get_or_insert_default()
                .insert(moves::MOVE_SOURCE_ANNOTATION.into(), "s".into());
            incoming.spec.get_or_insert_default().claim_ref.get_or_insert_default().uid = reserved_for.map(Into::into);
            let (class, node, volumes) = (class(), node("a", json!(1u64 << 40)), [Arc::new(incoming)]);
            let observed =
                claim::Observed { volumes: &volumes, class: Some(&class), classes: &[], node: Some(&node), users: &[] };
            let plan = claim::plan(&claim(json!({SELECTED_NODE: "a"}), json!({"phase": "Pending"})), &observed, false);
            assert_eq!(Vec::from_iter(plan.ops.iter().map(line)), expected, "{reserved_for:?}");
        }
    }
}
