//! Matches PVCs with PVs. The scheduler and the PV controller share these rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, Volume};

use crate::meta::Meta;
use crate::quantity::Quantity;
use crate::selector::Selector;

/// Marks a PVC whose binding has completed. If its PV disappears afterwards, the PVC is lost.
pub const BOUND: &str = "pv.kubernetes.io/bind-completed";
/// Marks a binding that the controller made, as opposed to one that the user specified.
pub const BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
pub const DEFAULT_MARKS: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
/// The node that the scheduler chose for a `WaitForFirstConsumer` PVC.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The built-in provisioner of directory volumes.
pub const LOCAL: &str = "coxswain.io/local";
/// The provisioner of StorageClasses whose PVs are created manually.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The annotation in which old clients name the StorageClass.
pub const OLD_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

pub fn class_of(claim: &PersistentVolumeClaim) -> &str {
    let named = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    claim.metadata.annotation(OLD_CLASS).or(named).unwrap_or_default()
}

pub fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.annotation(BOUND).is_some() && !volume_name(claim).is_empty()
}

pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata.annotation(SELECTED_NODE).filter(|node| !node.is_empty())
}

pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Returns the name of a pod volume's PVC. An ephemeral volume's PVC is named after the pod and the volume.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    match &volume.persistent_volume_claim {
        Some(claim) => Some(claim.claim_name.clone()),
        None => {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            volume.ephemeral.as_ref().map(|_| format!("{name}-{}", volume.name))
        }
    }
}

/// Returns whether the PV's `claimRef` names this PVC. A reference without a UID was written before the PVC existed.
pub fn is_promised(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let meta = &claim.metadata;
    claim_ref(volume).is_some_and(|of| {
        let uid = of.uid.as_ref().filter(|uid| !uid.is_empty());
        of.namespace == meta.namespace && of.name == meta.name && (uid.is_none() || uid == meta.uid.as_ref())
    })
}

/// Returns why a PV cannot be bound to a PVC. A PV that is pre-bound to the PVC may have any class, because the PVC may
/// have received the default class automatically.
pub fn mismatch_reason(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let (Some(has), Some(wants)) = (&volume.spec, &claim.spec) else { return Some("the PV or PVC has no spec") };
    let class = volume.metadata.annotation(OLD_CLASS).or(has.storage_class_name.as_deref()).unwrap_or_default();
    let modes = has.access_modes.as_deref().unwrap_or_default();
    let mode = |mode: &Option<String>| mode.as_deref().unwrap_or("Filesystem").to_owned();
    let attributes = |name: &Option<String>| name.as_deref().unwrap_or_default().to_owned();
    let requests = wants.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    if storage(has.capacity.as_ref()) < storage(requests) {
        Some("requested PV is too small")
    } else if class != class_of(claim) && !is_promised(volume, claim) {
        Some("storageClassName does not match")
    } else if mode(&has.volume_mode) != mode(&wants.volume_mode) {
        Some("incompatible volumeMode")
    } else if wants.access_modes.iter().flatten().any(|mode| !modes.contains(mode)) {
        Some("incompatible accessMode")
    } else if attributes(&has.volume_attributes_class_name) != attributes(&wants.volume_attributes_class_name) {
        Some("volumeAttributesClassName does not match")
    } else {
        None
    }
}

fn storage(of: Option<&BTreeMap<String, k8s_openapi::apimachinery::pkg::api::resource::Quantity>>) -> Option<Quantity> {
    of?.get("storage")?.0.parse().ok()
}

/// Returns the PVs that a PVC can bind to: pre-bound ones before free ones, then smaller before larger.
pub fn candidates<'v>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'v Arc<PersistentVolume>>,
) -> Vec<&'v Arc<PersistentVolume>> {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    // An empty selector matches everything. Validation has already rejected invalid ones.
    let selector =
        selector.map(|selector| Selector::from_label_selector(Some(selector)).unwrap_or_else(|_| Selector::nothing()));
    let can_bind = |volume: &&Arc<PersistentVolume>| {
        let selected = || selector.as_ref().is_none_or(|s| s.matches_opt(volume.metadata.labels.as_ref()));
        let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
        let is_free = claim_ref(volume).is_none() && !matches!(phase, Some("Released" | "Failed"));
        let is_available = is_promised(volume, claim) || (is_free && selected());
        volume.metadata.deletion_timestamp.is_none() && is_available && mismatch_reason(volume, claim).is_none()
    };
    let mut found: Vec<_> = volumes.filter(can_bind).collect();
    let size = |volume: &PersistentVolume| storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()));
    let promised = |volume: &PersistentVolume| claim_ref(volume).is_some();
    found.sort_by(|a, b| {
        let by_size = || size(a).cmp(&size(b));
        promised(b).cmp(&promised(a)).then_with(by_size).then_with(|| a.metadata.name.cmp(&b.metadata.name))
    });
    found
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_best_comes_first() {
        let volume = |name: &str, size: &str, more: Value| -> Arc<PersistentVolume> {
            let mut spec = json!({"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]});
            spec.as_object_mut().expect("an object").extend(more.as_object().expect("an object").clone());
            Arc::new(serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).expect("a volume"))
        };
        let claim: PersistentVolumeClaim = serde_json::from_value(json!({
            "metadata": {"name": "x", "namespace": "ns", "uid": "u"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}},
        }))
        .expect("a claim");
        let of = |name: &str| json!({"claimRef": {"namespace": "ns", "name": name}});
        let volumes = [
            volume("large", "9Gi", json!({})),
            volume("small", "1Gi", json!({})),
            volume("fits", "3Gi", json!({})),
            volume("promised", "10Gi", json!({"claimRef": of("x")["claimRef"], "storageClassName": "fast"})),
            volume("promised-but-small", "1Gi", of("x")),
            volume("taken", "3Gi", of("y")),
            volume("classy", "3Gi", json!({"storageClassName": "fast"})),
            volume("raw", "3Gi", json!({"volumeMode": "Block"})),
        ];
        let found: Vec<&str> =
            candidates(&claim, volumes.iter()).iter().filter_map(|v| v.metadata.name.as_deref()).collect();
        assert_eq!(found, ["promised", "fits", "large"]);
    }
}
