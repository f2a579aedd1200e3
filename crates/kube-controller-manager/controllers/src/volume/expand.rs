//! PVC expansion. A directory has no size limit, so only the capacity fields change. Other volumes are expanded by the
//! kubelet or an external resizer.

use api::quantity::Quantity;
use api::volumes;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use serde_json::json;

use crate::meta::Meta;
use crate::plan::{Op, PatchType, Plan, Target, normal, reference};
use api::volumes::{LOCAL, PROVISIONED_BY};

type Amounts = std::collections::BTreeMap<String, Text>;

fn storage_size(amounts: Option<&Amounts>) -> Option<Quantity> {
    amounts?.get("storage")?.0.parse().ok()
}

/// `volume` is the PV that the PVC is bound to.
pub fn plan(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::default();
    let spec = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let requests = spec.and_then(|resources| resources.requests.as_ref());
    let held = claim.status.as_ref().and_then(|status| status.capacity.as_ref());
    let (Some(wanted), Some(held)) = (storage_size(requests), storage_size(held)) else { return plan };
    if wanted <= held || !volumes::is_promised(volume, claim) {
        return plan;
    }
    if let Some(plugin) = csi_translation::Plugin::of_pv(volume) {
        return super::migration::expand(claim, plugin);
    }
    if local_volumes::limited::is_size_limited(volume) {
        return super::limited::expand(claim, volume, wanted);
    }
    if volume.annotation(PROVISIONED_BY) != Some(LOCAL) {
        let message = "waiting for an external controller to expand this PVC";
        plan.events.push(normal(&reference(claim), "ExternalExpanding", message));
        return plan;
    }
    let size = json!({"storage": wanted.to_string()});
    if storage_size(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref())).is_none_or(|has| has < wanted) {
        let patch = json!({"metadata": {"uid": volume.uid()}, "spec": {"capacity": size}});
        plan.push(Op::patch(Target::of(volume), PatchType::Strategic, patch));
    }
    let message = format!("ExpandVolume succeeded for volume {}/{}", claim.namespace(), claim.name());
    let patch = json!({"metadata": {"uid": claim.uid()}, "status": {"capacity": size}});
    let grown = Op::patch_status(Target::of(claim), PatchType::Strategic, patch);
    plan.push(grown.on_success(normal(&reference(claim), "VolumeResizeSuccessful", message)));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{event_lines, line, object};

    fn check(asked: &str, has: &str, volume: &str, by: &str, ops: &[&str], event: &str) {
        let claim: PersistentVolumeClaim = object(json!({"metadata": {"name": "x", "namespace": "ns", "uid": "u"},
            "spec": {"resources": {"requests": {"storage": asked}}, "volumeName": "v"},
            "status": {"phase": "Bound", "capacity": {"storage": has}}}));
        let of = json!({"name": "x", "namespace": "ns", "uid": "u"});
        let volume = object(json!({"metadata": {"name": "v", "annotations": {PROVISIONED_BY: by}},
            "spec": {"capacity": {"storage": volume}, "claimRef": of}}));
        let plan = plan(&claim, &volume);
        assert_eq!(plan.ops.iter().map(line).collect::<Vec<_>>(), ops);
        assert!(event_lines(&plan).first().map_or("", String::as_str).starts_with(event), "{plan:?}");
    }

    #[test]
    fn a_claim_grows_after_its_volume() {
        let both = ["patch persistentvolumes/v", "patch persistentvolumeclaims/x/status"];
        check("2Gi", "1Gi", "1Gi", LOCAL, &both, "VolumeResizeSuccessful");
        check("2Gi", "1Gi", "2Gi", LOCAL, &both[1..], "VolumeResizeSuccessful");
        check("1Gi", "1Gi", "1Gi", LOCAL, &[], "");
        check("2Gi", "1Gi", "1Gi", "example.com/p", &[], "ExternalExpanding");
    }
}
