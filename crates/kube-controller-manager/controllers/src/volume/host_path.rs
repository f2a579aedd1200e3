//! The `kubernetes.io/host-path` provisioner, for single-node test clusters.
//!
//! The kubelet creates a volume's directory, and the controller manager deletes it from its own file system.

use api::volumes::{BY_CONTROLLER, PROVISIONED_BY, claim_ref, volume_name};
use k8s_openapi::api::core::v1::{HostPathVolumeSource, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::IN_TREE_FINALIZER;
use super::provision::{create, spec_for_claim, unsupported_feature};
use super::release::{phase, policy};
use crate::meta::Meta;
use crate::plan::{Op, Plan, reference, warning};

pub(super) const PROVISIONER: &str = "kubernetes.io/host-path";
const DIRECTORY: &str = "/tmp/hostpath_pv/";

pub(super) fn provision(claim: &PersistentVolumeClaim, class: &StorageClass, is_enabled: bool, plan: &mut Plan) {
    let failure = |message| warning(&reference(claim), "ProvisioningFailed", message);
    if !is_enabled {
        let hint = "set --enable-hostpath-provisioner";
        return plan.events.push(failure(format!("provisioning in volume plugin {PROVISIONER:?} is disabled; {hint}")));
    }
    let options = class.mount_options.iter().flatten().next().map(|_| "mountOptions");
    if let Some(what) = unsupported_feature(claim).or(options) {
        return plan.events.push(failure(format!("{PROVISIONER} does not support {what}")));
    }
    let annotations = [
        (PROVISIONED_BY, PROVISIONER),
        (BY_CONTROLLER, "yes"),
        ("kubernetes.io/createdby", "hostpath-dynamic-provisioner"),
    ];
    let metadata = ObjectMeta {
        name: Some(format!("pvc-{}", claim.uid())),
        annotations: Some(annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).into()),
        finalizers: (class.reclaim_policy.as_deref() == Some("Delete")).then(|| vec![IN_TREE_FINALIZER.to_owned()]),
        ..ObjectMeta::default()
    };
    let mut spec = spec_for_claim(claim, class);
    let path = format!("{DIRECTORY}{}", claim.uid());
    spec.host_path = Some(HostPathVolumeSource { path, type_: Some("DirectoryOrCreate".to_owned()) });
    plan.push(create(claim, &PersistentVolume { metadata, spec: Some(spec), status: None }, PROVISIONER));
}

/// Returns the PV's directory, if this provisioner could have chosen it.
fn directory(volume: &PersistentVolume) -> Option<&str> {
    let path = volume.spec.as_ref()?.host_path.as_ref()?.path.as_str();
    let name = path.strip_prefix(DIRECTORY)?;
    let is_uuid = name.len() == 36 && name.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    (is_uuid && volume.annotation(PROVISIONED_BY) == Some(PROVISIONER)).then_some(path)
}

/// Returns the directory of a released PV with the policy `Delete`. `claim` has the name in its `claimRef`.
pub fn directory_to_delete<'a>(volume: &'a PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Option<&'a str> {
    let uid = claim_ref(volume)?.uid.as_deref().filter(|uid| !uid.is_empty())?;
    let is_claimed = claim.is_some_and(|claim| claim.uid() == uid && ["", volume.name()].contains(&volume_name(claim)));
    directory(volume).filter(|_| !is_claimed && phase(volume) == "Released" && policy(volume) == "Delete")
}

/// Plans the removal of one of this provisioner's PVs, if that is due. The caller deletes [`directory_to_delete`] first.
pub fn reclaim(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Option<Plan> {
    directory(volume)?;
    let is_due = directory_to_delete(volume, claim).is_some();
    let keeps_data = policy(volume) != "Delete" || (volume.deleting() && phase(volume) == "Available");
    if volume.has_finalizer(IN_TREE_FINALIZER) && (is_due || keeps_data) {
        let mut changed = volume.clone();
        changed.metadata.finalizers.get_or_insert_default().retain(|name| name != IN_TREE_FINALIZER);
        return Some(Op::update(&changed).into());
    }
    (is_due && !volume.deleting()).then(|| Op::delete_unchanged(volume).into())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{event_lines, object, written};

    const UID: &str = "00000000-0000-0000-0000-00000000000a";

    fn claim() -> PersistentVolumeClaim {
        object(json!({"metadata": {"name": "x", "uid": UID}}))
    }

    fn provisioned(is_enabled: bool) -> Plan {
        let mut plan = Plan::default();
        provision(&claim(), &object(json!({"reclaimPolicy": "Delete"})), is_enabled, &mut plan);
        plan
    }

    #[test]
    fn provisioning_needs_the_flag() {
        let plan = provisioned(false);
        assert!(plan.ops.is_empty() && event_lines(&plan)[0].contains("--enable-hostpath-provisioner"), "{plan:?}");
    }

    #[test]
    fn only_released_directories_of_this_provisioner_are_deleted() {
        let mut released: Value = written(&provisioned(true).ops[0]);
        released["status"] = json!({"phase": "Released"});
        let volume = object(released.clone());
        assert_eq!(directory_to_delete(&volume, None), Some(&*format!("/tmp/hostpath_pv/{UID}")));
        assert_eq!(directory_to_delete(&volume, Some(&claim())), None);
        let without_finalizer = written(&reclaim(&volume, None).expect("an update").ops[0]);
        assert!(reclaim(&without_finalizer, None).expect("a deletion").ops[0].is_delete());
        for (field, value) in [
            ("/status/phase", "Bound"),
            ("/spec/persistentVolumeReclaimPolicy", "Retain"),
            ("/spec/claimRef/uid", ""),
            ("/spec/hostPath/path", "/tmp/hostpath_pv/"),
            ("/spec/hostPath/path", "/tmp/hostpath_pv/../00000-0000-0000-0000-00000000000a"),
            ("/metadata/annotations/pv.kubernetes.io~1provisioned-by", "example.com/other"),
        ] {
            let mut changed = released.clone();
            *changed.pointer_mut(field).expect(field) = value.into();
            assert_eq!(directory_to_delete(&object(changed), None), None, "{field}={value}");
        }
    }
}
