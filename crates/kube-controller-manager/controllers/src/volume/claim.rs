//! Binds PVCs to PVs, or has volumes provisioned for them.

use std::cmp::Reverse;
use std::sync::Arc;

use api::volumes::{
    BOUND, BY_CONTROLLER, DEFAULT_MARKS, NO_PROVISIONER, OLD_CLASS, SELECTED_NODE, candidates, claim_ref, class_of,
    is_promised, mismatch_reason, selected_node, volume_name,
};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use local_volumes::moves;

use super::{host_path, migration, provision, release};
use crate::meta::Meta;
use crate::metrics::{RETROACTIVE_CLASS_ERRORS, RETROACTIVE_CLASSES};
use crate::node_match::fits_volume_affinity;
use crate::plan::{Event, Guard, Op, Plan, normal, reference, warning};
use crate::pods;

/// The size of a file system that has not grown with its volume yet.
const PRE_RESIZE: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

pub struct Observed<'a> {
    pub volumes: &'a [Arc<PersistentVolume>],
    /// The PVC's StorageClass.
    pub class: Option<&'a StorageClass>,
    /// All StorageClasses, to find the default for a PVC without one.
    pub classes: &'a [Arc<StorageClass>],
    /// The node that the scheduler selected for the PVC's first pod, if it exists.
    pub node: Option<&'a Node>,
    /// The pods that refer to the PVC.
    pub users: &'a [Arc<Pod>],
}

/// Binds a PVC, or provisions a volume for it. `provisions_host_paths` is `--enable-hostpath-provisioner`.
pub fn plan(claim: &PersistentVolumeClaim, observed: &Observed, provisions_host_paths: bool) -> Plan {
    let mut plan = Plan::default();
    if let Some(op) = migration::annotate_claim(claim) {
        return op.into();
    }
    let named = volume_name(claim);
    let volume = observed.volumes.iter().find(|volume| !named.is_empty() && volume.name() == named);
    if claim.annotation(BOUND).is_some() {
        sync_bound(claim, volume, &mut plan);
    } else if claim.deleting() {
        return plan;
    } else if named.is_empty() {
        find_or_provision(claim, observed, provisions_host_paths, &mut plan);
    } else {
        bind_to_named_pv(claim, volume, &mut plan);
    }
    plan
}

/// Syncs a bound PVC. It becomes Lost if its PV is gone or bound to another PVC.
fn sync_bound(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>, plan: &mut Plan) {
    let lost = match volume {
        None if volume_name(claim).is_empty() => {
            ("ClaimLost", "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!")
        }
        None => ("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!"),
        Some(volume) if claim_ref(volume).is_none() || is_promised(volume, claim) => return bind(claim, volume, plan),
        Some(_) => ("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly"),
    };
    if phase(claim) != "Lost" {
        // The PV may not be in the cache yet.
        let absent = Some(volume_name(claim)).filter(|name| !name.is_empty()).map(Guard::absent::<PersistentVolume>);
        let guard = volume.map(|volume| Guard::unchanged(&**volume)).or(absent);
        plan.push(Op { guard, ..unbound_status(claim, "Lost") }.on_success(warning(&reference(claim), lost.0, lost.1)));
    }
}

/// Syncs an unbound PVC with a `volumeName`, which can bind only to that PV.
fn bind_to_named_pv(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>, plan: &mut Plan) {
    let Some(volume) = volume else { return set_phase(claim, "Pending", plan) };
    let about = reference(claim);
    if is_promised(volume, claim) {
        return bind(claim, volume, plan);
    }
    set_phase(claim, "Pending", plan);
    let deletion_error = volume.deleting().then(|| format!("the volume is marked for deletion {:?}", volume.name()));
    match (claim_ref(volume), deletion_error.as_deref().or_else(|| mismatch_reason(volume, claim))) {
        (None, None) => bind(claim, volume, plan),
        (None, Some(why)) => {
            let message = format!("Cannot bind to requested volume {:?}: {why}", volume.name());
            plan.events.push(warning(&about, "VolumeMismatch", message));
        }
        (Some(_), _) => {
            let message = format!("volume {:?} already bound to a different claim.", volume.name());
            plan.events.push(warning(&about, "FailedBinding", message));
        }
    }
}

/// Binds a PVC that names no PV to one that its first pod can reach, or provisions a new one.
fn find_or_provision(claim: &PersistentVolumeClaim, observed: &Observed, provisions_host_paths: bool, plan: &mut Plan) {
    // A PVC that is recreated during `volumes move` must get the moved PV, not an empty one, even if it asks for more.
    match observed.volumes.iter().find(|volume| moves::is_reserved_for(volume, claim)) {
        Some(volume) if is_promised(volume, claim) => return bind(claim, volume, plan),
        Some(_) => return set_phase(claim, "Pending", plan),
        None => {}
    }
    let (about, class) = (reference(claim), class_of(claim));
    let selected = selected_node(claim);
    // With WaitForFirstConsumer, the scheduler chooses the PV, unless one is pre-bound or a node is already selected.
    let waits = observed.class.is_some_and(provision::waits_for_pod) && selected.is_none();
    let is_static = observed.class.is_some_and(|class| class.provisioner == NO_PROVISIONER);
    let is_eligible = |volume: &&Arc<PersistentVolume>| match selected {
        _ if is_promised(volume, claim) => true,
        None => !waits,
        // The scheduler has asked for provisioning, and may have assumed the free PVs for other PVCs.
        Some(_) if !is_static => false,
        Some(_) => observed.node.is_some_and(|node| fits_volume_affinity(volume, node)),
    };
    if let Some(volume) = candidates(claim, observed.volumes.iter())
        .into_iter()
        .filter(is_eligible)
        .min_by_key(|volume| access_mode_rank(volume))
    {
        return bind(claim, volume, plan);
    }
    if let Some(updated) = with_default_class(claim, observed.classes) {
        return plan
            .push(Op::update(&updated).record_attempt(RETROACTIVE_CLASSES.of(1), RETROACTIVE_CLASS_ERRORS.of(1)));
    }
    set_phase(claim, "Pending", plan);
    match (observed.class, selected) {
        (None, _) if class.is_empty() => {
            let message = "no persistent volumes available for this claim and no storage class is set";
            plan.events.push(normal(&about, "FailedBinding", message));
        }
        (None, _) => {
            let message = format!("storageclass.storage.k8s.io {class:?} not found");
            plan.events.push(warning(&about, "ProvisioningFailed", message));
        }
        (Some(_), None) if waits => plan.events.push(waiting_for_pod_event(claim, observed.users)),
        // The scheduler has to choose again.
        (Some(_), Some(_)) if is_static || observed.node.is_none() => {
            let mut free = claim.clone();
            free.metadata.annotations.get_or_insert_default().remove(SELECTED_NODE);
            plan.push(Op::update(&free));
        }
        (Some(class), _) if class.provisioner == host_path::PROVISIONER => {
            host_path::provision(claim, class, provisions_host_paths, plan);
        }
        (Some(class), selected) => provision::plan(claim, class, selected.and(observed.node), plan),
    }
}

/// Ranks PVs, lowest first. One with more access modes is saved for PVCs that need them, even if it is smaller.
fn access_mode_rank(volume: &PersistentVolume) -> usize {
    let free = volume.spec.as_ref().filter(|spec| spec.claim_ref.is_none());
    free.and_then(|spec| spec.access_modes.as_ref()).map_or(0, Vec::len)
}

fn waiting_for_pod_event(claim: &PersistentVolumeClaim, users: &[Arc<Pod>]) -> Event {
    let waiting = users.iter().filter(|pod| pods::node_name(pod).is_empty() && !pods::is_terminal(pod));
    let mut names = Vec::from_iter(waiting.map(|pod| pod.name()));
    names.sort_unstable();
    let (reason, message) = match names[..] {
        [] => ("WaitForFirstConsumer", "waiting for first consumer to be created before binding".to_owned()),
        [one] => ("WaitForPodScheduled", format!("waiting for pod {one} to be scheduled")),
        _ => ("WaitForPodScheduled", format!("waiting for pods {} to be scheduled", names.join(","))),
    };
    normal(&reference(claim), reason, message)
}

/// Assigns the default StorageClass retroactively (KEP-3333). Of several defaults the newest wins, as in admission.
fn with_default_class(claim: &PersistentVolumeClaim, classes: &[Arc<StorageClass>]) -> Option<PersistentVolumeClaim> {
    let is_default =
        |class: &&Arc<StorageClass>| DEFAULT_MARKS.iter().any(|mark| class.annotation(mark) == Some("true"));
    let default = classes.iter().filter(is_default).max_by_key(|class| (class.created(), Reverse(class.name())))?;
    let mut claim = Some(claim).filter(|claim| claim.annotation(OLD_CLASS).is_none())?.clone();
    let named = claim.spec.as_mut()?.storage_class_name.replace(default.name().to_owned());
    named.is_none().then_some(claim)
}

/// Plans the next write of the binding.
fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume, plan: &mut Plan) {
    if claim_ref(volume).is_none_or(|of| of.uid.as_deref() != Some(claim.uid())) {
        let mut taken = volume.clone();
        if claim_ref(volume).is_none() {
            taken.metadata.annotations.get_or_insert_default().insert(BY_CONTROLLER.to_owned(), "yes".to_owned());
        }
        taken.spec.get_or_insert_default().claim_ref = Some(reference(claim));
        plan.push(Op::update(&taken));
        return;
    }
    // Only the Bound phase protects the PV from deletion, so it is set before any pod can start.
    if release::phase(volume) != "Bound" {
        return release::set_phase(volume, "Bound", None, plan);
    }
    if volume_name(claim) != volume.name() || claim.annotation(BOUND).is_none() {
        let mut bound = claim.clone();
        let annotations = bound.metadata.annotations.get_or_insert_default();
        annotations.insert(BOUND.to_owned(), "yes".to_owned());
        if volume_name(claim).is_empty() {
            annotations.insert(BY_CONTROLLER.to_owned(), "yes".to_owned());
        }
        bound.spec.get_or_insert_default().volume_name = Some(volume.name().to_owned());
        plan.push(Op::update(&bound));
        return;
    }
    set_bound_status(claim, volume, plan);
}

fn set_bound_status(claim: &PersistentVolumeClaim, volume: &PersistentVolume, plan: &mut Plan) {
    let mut updated = claim.clone();
    let (status, spec) = (updated.status.get_or_insert_default(), volume.spec.as_ref());
    status.phase = Some("Bound".to_owned());
    status.access_modes = spec.and_then(|spec| spec.access_modes.clone());
    // Set these only when binding. Afterwards, the resizer and the kubelet update them.
    if phase(claim) != "Bound" {
        status.capacity = spec.and_then(|spec| spec.capacity.clone());
        if let Some(size) = volume.annotation(PRE_RESIZE).filter(|size| size.parse::<api::quantity::Quantity>().is_ok())
        {
            status.capacity.get_or_insert_default().insert("storage".to_owned(), Quantity(size.to_owned()));
        }
        status.current_volume_attributes_class_name = spec.and_then(|spec| spec.volume_attributes_class_name.clone());
    }
    if updated.status != claim.status {
        plan.push(Op::update_status(&updated));
    }
}

fn phase(claim: &PersistentVolumeClaim) -> &str {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

fn set_phase(claim: &PersistentVolumeClaim, wanted: &str, plan: &mut Plan) {
    if phase(claim) != wanted {
        plan.push(unbound_status(claim, wanted));
    }
}

fn unbound_status(claim: &PersistentVolumeClaim, phase: &str) -> Op {
    let mut updated = claim.clone();
    let status = updated.status.get_or_insert_default();
    (status.phase, status.access_modes, status.capacity) = (Some(phase.to_owned()), None, None);
    status.current_volume_attributes_class_name = None;
    Op::update_status(&updated)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{event_lines, line, object, written};

    fn volume(name: &str, size: &str, claim_ref: Value) -> Arc<PersistentVolume> {
        let status = json!({"phase": if claim_ref["uid"].is_null() { "Available" } else { "Bound" }});
        Arc::new(object(json!({"metadata": {"name": name}, "status": status, "spec": {"capacity": {"storage": size},
            "accessModes": ["ReadWriteOnce"], "storageClassName": "c", "claimRef": claim_ref}})))
    }

    fn claim(metadata: Value, volume: Value, phase: &str) -> PersistentVolumeClaim {
        let mut metadata = metadata;
        metadata["name"] = "x".into();
        metadata["namespace"] = "ns".into();
        metadata["uid"] = "u".into();
        object(json!({"metadata": metadata, "status": {"phase": phase}, "spec": {"storageClassName": "c",
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}, "volumeName": volume}}))
    }

    fn check(claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>], ops: &[&str], events: &[&str]) {
        let plan = plan(claim, &Observed { volumes, class: None, classes: &[], node: None, users: &[] }, false);
        assert_eq!(plan.ops.iter().map(line).collect::<Vec<_>>(), ops);
        let reasons: Vec<String> =
            event_lines(&plan).iter().map(|e| e.split(':').next().unwrap_or_default().to_owned()).collect();
        assert_eq!(reasons, events);
    }

    #[test]
    fn bound_in_four_writes() {
        let own = json!({"namespace": "ns", "name": "x", "uid": "u"});
        let free = [
            volume("small", "1Gi", Value::Null),
            volume("large", "9Gi", Value::Null),
            volume("fit", "3Gi", Value::Null),
        ];
        check(&claim(json!({}), Value::Null, "Pending"), &free, &["update persistentvolumes/fit"], &[]);
        let promised = [volume("fit", "3Gi", own)];
        let unprotected = [Arc::new(PersistentVolume { status: None, ..(*promised[0]).clone() })];
        check(&claim(json!({}), Value::Null, "Pending"), &unprotected, &["update persistentvolumes/fit/status"], &[]);
        check(&claim(json!({}), Value::Null, "Pending"), &promised, &["update persistentvolumeclaims/x"], &[]);
        let done = json!({"annotations": {BOUND: "yes"}});
        let status = ["update persistentvolumeclaims/x/status"];
        check(&claim(done, json!("fit"), "Pending"), &promised, &status, &[]);
    }

    #[test]
    fn a_claim_may_wait_for_its_pod() {
        let volumes = [volume("far", "3Gi", Value::Null)];
        let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["elsewhere"]}]}]);
        let mut far = (*volumes[0]).clone();
        far.spec.get_or_insert_default().node_affinity =
            Some(object(json!({"required": {"nodeSelectorTerms": terms}})));
        let check = |selected: Value, provisioner: &str, expected: &[&str]| {
            let class: StorageClass = object(json!({"metadata": {"name": "c"}, "provisioner": provisioner,
                "volumeBindingMode": "WaitForFirstConsumer"}));
            let node: Node = object(json!({"metadata": {"name": "here"}}));
            let claim = claim(json!({"annotations": selected}), Value::Null, "Pending");
            let volumes = [Arc::new(far.clone())];
            let observed =
                Observed { volumes: &volumes, class: Some(&class), classes: &[], node: Some(&node), users: &[] };
            assert_eq!(plan(&claim, &observed, false).ops.iter().map(line).collect::<Vec<_>>(), expected, "{claim:?}");
        };
        let here = || json!({SELECTED_NODE: "here"});
        check(json!({}), NO_PROVISIONER, &[]);
        check(here(), api::volumes::LOCAL, &["create persistentvolumes/pvc-u"]);
        check(here(), NO_PROVISIONER, &["update persistentvolumeclaims/x"]);
    }

    #[test]
    fn an_unbindable_pvc_gets_an_event() {
        let other = json!({"namespace": "ns", "name": "y", "uid": "v"});
        let status = ["update persistentvolumeclaims/x/status"];
        check(&claim(json!({}), json!("a"), "Pending"), &[volume("a", "3Gi", other.clone())], &[], &["FailedBinding"]);
        check(&claim(json!({}), json!("a"), "Pending"), &[volume("a", "1Gi", Value::Null)], &[], &["VolumeMismatch"]);
        check(&claim(json!({}), Value::Null, ""), &[], &status, &["ProvisioningFailed"]);
        let done = || json!({"annotations": {BOUND: "yes"}});
        check(&claim(done(), json!("a"), "Bound"), &[], &status, &["ClaimLost"]);
        check(&claim(done(), json!("a"), "Bound"), &[volume("a", "3Gi", other)], &status, &["ClaimMisbound"]);
        check(&claim(done(), json!("a"), "Lost"), &[], &[], &[]);
    }

    #[test]
    fn a_default_class_may_come_later() {
        let classes = [Arc::new(object(
            json!({"metadata": {"name": "d", "annotations": {DEFAULT_MARKS[0]: "true"}}, "provisioner": "p"}),
        ))];
        for (named, writes) in [(Value::Null, 1), (json!(""), 0)] {
            let claim = object(json!({"spec": {"storageClassName": named}, "status": {"phase": "Pending"}}));
            assert_eq!(
                plan(&claim, &Observed { volumes: &[], class: None, classes: &classes, node: None, users: &[] }, false)
                    .ops
                    .len(),
                writes
            );
        }
    }

    #[test]
    fn a_volume_that_is_being_deleted_is_not_taken_even_by_name() {
        let mut deletion_error = volume("v", "3Gi", Value::Null);
        Arc::make_mut(&mut deletion_error).metadata.deletion_timestamp = object(json!("2026-01-01T00:00:00Z"));
        check(&claim(json!({}), json!("v"), "Pending"), &[deletion_error], &[], &["VolumeMismatch"]);
    }

    #[test]
    fn pvs_rank_by_prebinding_then_access_modes_then_size() {
        for (promise, taken) in [(Value::Null, "single"), (json!({"namespace": "ns", "name": "x"}), "shared")] {
            let mut shared = volume("shared", "2Gi", promise);
            Arc::make_mut(&mut shared).spec.get_or_insert_default().access_modes =
                object(json!(["ReadWriteOnce", "ReadWriteMany"]));
            let volumes = [shared, volume("single", "9Gi", Value::Null)];
            check(
                &claim(json!({}), Value::Null, "Pending"),
                &volumes,
                &[&format!("update persistentvolumes/{taken}")],
                &[],
            );
        }
    }

    #[test]
    fn size_and_attributes_are_shown_as_they_are_at_the_binding() {
        let grown = |class: &str| -> Arc<PersistentVolume> {
            Arc::new(object(json!({"metadata": {"name": "v", "annotations": {PRE_RESIZE: "2Gi"}},
                "spec": {"capacity": {"storage": "3Gi"}, "volumeAttributesClassName": class,
                "claimRef": {"namespace": "ns", "name": "x", "uid": "u"}}, "status": {"phase": "Bound"}})))
        };
        let mut plan = Plan::default();
        bind(&claim(json!({"annotations": {BOUND: "yes"}}), json!("v"), "Pending"), &grown("a"), &mut plan);
        let updated =
            json!({"phase": "Bound", "capacity": {"storage": "2Gi"}, "currentVolumeAttributesClassName": "a"});
        let bound: PersistentVolumeClaim = written(&plan.ops[0]);
        assert_eq!(json!(bound.status), updated);
        check(&bound, &[grown("b")], &[], &[]);
        assert_eq!(written::<Value>(&unbound_status(&bound, "Lost"))["status"], json!({"phase": "Lost"}));
    }

    #[test]
    fn a_claim_that_is_being_deleted_keeps_its_volume_and_gets_none() {
        let deletion_error = |marks: Value| json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "annotations": marks});
        let free = [volume("v", "3Gi", Value::Null)];
        check(
            &claim(deletion_error(json!({BOUND: "yes"})), json!("v"), "Bound"),
            &free,
            &["update persistentvolumes/v"],
            &[],
        );
        check(&claim(deletion_error(json!({})), Value::Null, "Pending"), &free, &[], &[]);
    }

    #[test]
    fn a_prebound_pv_is_bound_regardless_of_the_node() {
        let made = [volume("v", "3Gi", json!({"namespace": "ns", "name": "x", "uid": "u"}))];
        let placed = claim(json!({"annotations": {SELECTED_NODE: "n"}}), Value::Null, "Pending");
        check(&placed, &made, &["update persistentvolumeclaims/x"], &[]);
    }
}
