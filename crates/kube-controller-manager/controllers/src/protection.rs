//! Protection finalizers, which delay the deletion of a PVC, PV, VolumeAttributesClass or PodGroup while it is in use.

use std::sync::Arc;

use api::volumes::claim_of;
use api::workloads::PodGroup;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use serde::Serialize;

use crate::meta::{Meta, Object, delay_end};
use crate::plan::{Op, Plan};
use crate::pods;

/// How long the finalizer stays after the deletion. A pod created at the same moment may not be cached yet, and
/// `deletionTimestamp` has whole seconds.
const FINALIZER_REMOVAL_DELAY: SignedDuration = SignedDuration::from_secs(2);

pub fn plan_pvc(claim: &PersistentVolumeClaim, pods: &[Arc<Pod>], now: Timestamp) -> Plan {
    let used = || pods.iter().any(|pod| uses_pvc(pod, claim));
    sync_finalizer(claim, "kubernetes.io/pvc-protection", used, now)
}

pub fn plan_pv(volume: &PersistentVolume, now: Timestamp) -> Plan {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    sync_finalizer(volume, "kubernetes.io/pv-protection", || phase == Some("Bound"), now)
}

pub fn plan_attributes_class(
    class: &VolumeAttributesClass,
    volumes: &[Arc<PersistentVolume>],
    claims: &[Arc<PersistentVolumeClaim>],
    now: Timestamp,
) -> Plan {
    let used = || {
        let name = Some(class.name());
        volumes.iter().any(|volume| class_of_volume(volume) == name)
            || claims.iter().any(|claim| classes_of_claim(claim).contains(&name))
    };
    sync_finalizer(class, "kubernetes.io/vac-protection", used, now)
}

/// Pods that have succeeded or failed no longer use their PodGroup.
pub fn plan_pod_group(group: &PodGroup, pods: &[Arc<Pod>], now: Timestamp) -> Plan {
    let used = || pods.iter().any(|pod| group_of(pod) == Some(group.name()) && !pods::is_terminal(pod));
    sync_finalizer(group, "scheduling.k8s.io/podgroup-protection", used, now)
}

pub fn group_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.scheduling_group.as_ref()?.pod_group_name.as_deref()
}

fn sync_finalizer<K: Object + Clone + Serialize>(
    object: &K,
    finalizer: &str,
    used: impl FnOnce() -> bool,
    now: Timestamp,
) -> Plan {
    let has_finalizer = object.has_finalizer(finalizer);
    let mut changed = object.clone();
    let finalizers = changed.metadata_mut().finalizers.get_or_insert_default();
    match &object.meta().deletion_timestamp {
        None if !has_finalizer => {
            finalizers.push(finalizer.to_owned());
            Op::update(&changed).into()
        }
        Some(deleted) if has_finalizer && !used() => {
            finalizers.retain(|name| name != finalizer);
            Plan::when_due(delay_end(deleted.0, FINALIZER_REMOVAL_DELAY.as_secs(), now), now, || Op::update(&changed))
        }
        _ => Plan::default(),
    }
}

pub fn pvc_names(pod: &Pod) -> impl Iterator<Item = String> {
    pods::volumes(pod).filter_map(|volume| claim_of(pod, volume))
}

pub fn uses_pvc(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    // An unscheduled pod does not count, because the kubelet starts no pod with a terminating PVC.
    if pods::node_name(pod).is_empty() {
        return false;
    }
    // A pod's ephemeral PVCs may have to be deleted before the pod can be, so they are released once it has shut down.
    let ended = pod.deleting() && pod.meta().deletion_grace_period_seconds == Some(0);
    // An ephemeral PVC left by an earlier pod of the same name must be deleted before this pod can get its own.
    let is_own = claim.controlled_by(pod.uid());
    let mut volumes = pods::volumes(pod).filter(|volume| volume.ephemeral.is_none() || (is_own && !ended));
    volumes.any(|volume| claim_of(pod, volume).as_deref() == Some(claim.name()))
}

fn class_of_volume(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.volume_attributes_class_name.as_deref()
}

/// Returns the requested, current and target VolumeAttributesClass.
fn classes_of_claim(claim: &PersistentVolumeClaim) -> [Option<&str>; 3] {
    let (spec, status) = (claim.spec.as_ref(), claim.status.as_ref());
    [
        spec.and_then(|spec| spec.volume_attributes_class_name.as_deref()),
        status.and_then(|status| status.current_volume_attributes_class_name.as_deref()),
        status
            .and_then(|status| status.modify_volume_status.as_ref())
            .and_then(|modify| modify.target_volume_attributes_class_name.as_deref()),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, line, object};

    fn going(finalizer: &str) -> Value {
        json!({"name": "x", "finalizers": [finalizer], "deletionTimestamp": "1970-01-01T00:00:00Z"})
    }

    fn check(plan: &Plan, expected: &[&str]) {
        assert_eq!(plan.ops.iter().map(line).collect::<Vec<_>>(), expected);
    }

    fn pod(node: &str, volume: Value, metadata: Value) -> Arc<Pod> {
        let mut metadata = metadata;
        metadata["name"] = "p".into();
        let spec = json!({"containers": [], "nodeName": node, "volumes": [volume]});
        Arc::new(object(json!({"metadata": metadata, "spec": spec})))
    }

    #[test]
    fn a_pvc_is_protected_until_its_pod_is_gone() {
        let new: PersistentVolumeClaim = object(json!({"metadata": {"name": "x"}}));
        check(&plan_pvc(&new, &[], at(0)), &["update persistentvolumeclaims/x"]);
        let claim = |pods: &[Arc<Pod>], now: i64| {
            let old = object(json!({"metadata": going("kubernetes.io/pvc-protection")}));
            super::plan_pvc(&old, pods, at(now))
        };
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "x"}});
        check(&claim(&[pod("node", volume.clone(), json!({}))], 9), &[]);
        check(&claim(&[pod("", volume, json!({}))], 9), &["update persistentvolumeclaims/x"]);
        check(&claim(&[], 9), &["update persistentvolumeclaims/x"]);
        let soon = claim(&[], 1);
        check(&soon, &[]);
        assert_eq!(soon.requeue_after, Some(std::time::Duration::from_secs(1)));
    }

    #[test]
    fn an_ephemeral_pvc_is_released_when_its_pod_has_shut_down() {
        let volume = json!({"name": "v", "ephemeral": {}});
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
        let own: PersistentVolumeClaim = object(json!({"metadata": {"name": "p-v", "ownerReferences": [owner]}}));
        let check = |metadata: Value, expected: bool| {
            let pod = pod("node", volume.clone(), metadata);
            assert_eq!((uses_pvc(&pod, &own), pvc_names(&pod).collect::<Vec<_>>()), (expected, vec!["p-v".to_owned()]));
        };
        check(json!({"uid": "u"}), true);
        check(json!({"uid": "namesake"}), false);
        let ending = |grace: i64| json!({"uid": "u", "deletionTimestamp": at(0).to_string(), "deletionGracePeriodSeconds": grace});
        check(ending(30), true);
        check(ending(0), false);
    }

    #[test]
    fn a_bound_pv_is_protected() {
        let volume = |phase: &str| {
            let metadata = going("kubernetes.io/pv-protection");
            super::plan_pv(&object(json!({"metadata": metadata, "status": {"phase": phase}})), at(9))
        };
        check(&volume("Bound"), &[]);
        check(&volume("Released"), &["update persistentvolumes/x"]);
    }

    #[test]
    fn a_referenced_attributes_class_is_protected() {
        let class: VolumeAttributesClass =
            object(json!({"metadata": going("kubernetes.io/vac-protection"), "driverName": "d"}));
        let freed = ["update volumeattributesclasses/x"];
        let by_claim = |claim: Value, expected: &[&str]| {
            check(&plan_attributes_class(&class, &[], &[Arc::new(object(claim))], at(9)), expected);
        };
        by_claim(json!({"spec": {"volumeAttributesClassName": "x"}}), &[]);
        by_claim(json!({"status": {"currentVolumeAttributesClassName": "x"}}), &[]);
        let modify = json!({"status": "InProgress", "targetVolumeAttributesClassName": "x"});
        by_claim(json!({"status": {"modifyVolumeStatus": modify}}), &[]);
        by_claim(json!({"spec": {"volumeAttributesClassName": "y"}}), &freed);
        let volume = Arc::new(object(json!({"spec": {"volumeAttributesClassName": "x"}})));
        check(&plan_attributes_class(&class, &[volume], &[], at(9)), &[]);
    }
}
