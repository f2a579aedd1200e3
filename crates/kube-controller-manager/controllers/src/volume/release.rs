//! Updates a PV's phase, and reclaims the PV when its PVC is gone.

use api::volumes::{BY_CONTROLLER, LOCAL, PROVISIONED_BY, claim_ref, volume_name};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use local_volumes::limited::PROVISIONER as LIMITED;

use super::{metrics, migration};
use crate::meta::Meta;
use crate::metrics::VOLUME_ERRORS;
use crate::plan::{Event, Guard, Op, Plan, Target, reference, warning};

/// `claim` is the PVC with the name in the PV's `claimRef`, if it exists.
pub fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    let mut plan = Plan::default();
    if let Some(op) = migration::annotate_volume(volume) {
        return op.into();
    }
    let Some(of) = claim_ref(volume).filter(|of| of.uid.as_deref().is_some_and(|uid| !uid.is_empty())) else {
        set_phase(volume, "Available", None, &mut plan);
        return plan;
    };
    match claim.filter(|claim| of.uid.as_deref() == Some(claim.uid())) {
        None => release(volume, &mut plan),
        Some(claim) if volume_name(claim) == volume.name() => set_phase(volume, "Bound", None, &mut plan),
        // The PVC is about to be bound to this PV.
        Some(claim) if volume_name(claim).is_empty() => {
            plan.events.extend(volume_mode_mismatch(volume, claim).into_iter().flatten())
        }
        Some(_) => unbind(volume, &mut plan),
    }
    plan
}

fn volume_mode_mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<[Event; 2]> {
    let is_block = |mode: &Option<String>| mode.as_deref() == Some("Block");
    let event = |about, volume: String, claim: String| {
        let what = format!("PersistentVolume{volume} to requested PersistentVolumeClaim{claim}");
        warning(&about, "VolumeMismatch", format!("Cannot bind {what} due to incompatible volumeMode."))
    };
    (is_block(&volume.spec.as_ref()?.volume_mode) != is_block(&claim.spec.as_ref()?.volume_mode)).then(|| {
        [
            event(reference(volume), String::new(), format!(" {:?}", claim.name())),
            event(reference(claim), format!(" {:?}", volume.name()), String::new()),
        ]
    })
}

/// Deletes or unbinds a PV whose PVC is bound to another PV.
fn unbind(volume: &PersistentVolume, plan: &mut Plan) {
    if volume.annotation(PROVISIONED_BY).is_some() && policy(volume) == "Delete" {
        return reclaim(volume, None, plan);
    }
    let mut free = volume.clone();
    let claim = &mut free.spec.get_or_insert_default().claim_ref;
    match free.metadata.annotations.as_mut().and_then(|all| all.remove(BY_CONTROLLER)) {
        Some(_) => *claim = None,
        // A user pre-bound the PV and may recreate the PVC, so keep the name.
        None => claim.get_or_insert_default().uid = None,
    }
    plan.push(Op::update(&free));
}

fn release(volume: &PersistentVolume, plan: &mut Plan) {
    let of = claim_ref(volume).cloned().unwrap_or_default();
    let target = Target::named::<PersistentVolumeClaim>(of.namespace.as_deref(), &of.name.unwrap_or_default());
    // The PVC may not be in the cache yet.
    let gone = Guard::Absent { target, uid: of.uid.unwrap_or_default() };
    reclaim(volume, Some(gone), plan);
}

fn reclaim(volume: &PersistentVolume, guard: Option<Guard>, plan: &mut Plan) {
    if !matches!(phase(volume), "Released" | "Failed") {
        return set_phase(volume, "Released", guard, plan);
    }
    let has_driver = volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some());
    match (policy(volume), volume.annotation(PROVISIONED_BY)) {
        _ if volume.deleting() || volume.annotation(migration::MIGRATED_TO).is_some() => {}
        // `local_reclaim` delays this until the node has deleted the data. Other provisioners delete their own PVs.
        ("Delete", Some(LOCAL | LIMITED)) => plan.push(Op { guard, ..Op::delete_unchanged(volume) }),
        ("Delete", None) if !has_driver => {
            let name = volume.name();
            let why =
                format!("error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched");
            fail(volume, "VolumeFailedDelete", why, plan);
        }
        ("Recycle", _) => fail(volume, "VolumeFailedRecycle", "No recycler plugin found for the volume!".into(), plan),
        _ => {}
    }
}

fn fail(volume: &PersistentVolume, reason: &'static str, why: String, plan: &mut Plan) {
    if phase(volume) != "Failed" {
        let event = warning(&reference(volume), reason, &why);
        let error = metrics::operation_sample(&VOLUME_ERRORS, &policy(volume).to_lowercase(), &metrics::plugin(volume));
        plan.push(Op::update_status(&with_phase(volume, "Failed", Some(why))).on_success(event).with_samples([error]));
    }
}

pub(super) fn policy(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or_default()
}

pub(super) fn phase(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

pub(super) fn set_phase(volume: &PersistentVolume, wanted: &str, guard: Option<Guard>, plan: &mut Plan) {
    if phase(volume) != wanted {
        plan.push(Op { guard, ..Op::update_status(&with_phase(volume, wanted, None)) });
    }
}

fn with_phase(volume: &PersistentVolume, phase: &str, message: Option<String>) -> PersistentVolume {
    let mut with_phase = volume.clone();
    let status = with_phase.status.get_or_insert_default();
    (status.phase, status.message) = (Some(phase.to_owned()), message);
    with_phase
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{line, object};

    fn check(claim_ref: Value, phase: &str, claim: Option<Value>, expected: &[&str]) {
        let annotations = json!({PROVISIONED_BY: LOCAL, BY_CONTROLLER: "yes"});
        let volume: PersistentVolume = object(json!({"metadata": {"name": "v", "annotations": annotations},
            "spec": {"claimRef": claim_ref, "persistentVolumeReclaimPolicy": "Delete"}, "status": {"phase": phase}}));
        let claim = claim.map(object::<PersistentVolumeClaim>);
        let plan = plan(&volume, claim.as_ref());
        assert_eq!(plan.ops.iter().map(line).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_volume_follows_its_claim() {
        let claim = |uid: &str, volume: &str| {
            Some(json!({"metadata": {"name": "x", "namespace": "ns", "uid": uid}, "spec": {"volumeName": volume}}))
        };
        let of = || json!({"namespace": "ns", "name": "x", "uid": "u"});
        let status = ["update persistentvolumes/v/status"];
        check(Value::Null, "Pending", None, &status);
        check(of(), "Available", claim("u", "v"), &status);
        check(of(), "Bound", claim("u", "v"), &[]);
        check(of(), "Available", claim("u", ""), &[]);
        check(of(), "Available", claim("u", "other"), &status);
        check(of(), "Released", claim("u", "other"), &["delete persistentvolumes/v"]);
        // A PVC with the same name but another UID is not the bound one.
        check(of(), "Bound", claim("w", "v"), &status);
        check(of(), "Released", None, &["delete persistentvolumes/v"]);
    }

    #[test]
    fn a_statically_provisioned_pv() {
        let after = |policy: &str, phase: &str, claim: Option<Value>| {
            let spec = json!({"claimRef": {"name": "x", "uid": "u"}, "persistentVolumeReclaimPolicy": policy});
            let volume = object(json!({"metadata": {"name": "v"}, "spec": spec, "status": {"phase": phase}}));
            let plan = plan(&volume, claim.map(object).as_ref());
            plan.ops.first().map(crate::testing::written::<Value>).unwrap_or_default()
        };
        for policy in ["Delete", "Recycle"] {
            assert_eq!(after(policy, "Released", None)["status"]["phase"], "Failed");
            assert_eq!(after(policy, "Failed", None), Value::Null);
        }
        assert_eq!(after("Retain", "Released", None), Value::Null);
        let elsewhere = json!({"metadata": {"uid": "u"}, "spec": {"volumeName": "other"}});
        assert_eq!(after("Delete", "Pending", Some(elsewhere))["spec"]["claimRef"], json!({"name": "x"}));
    }
}
