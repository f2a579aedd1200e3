//! The quota usage of PVCs: their count and requested storage, in total and by StorageClass.

use std::collections::BTreeSet;

use api::quantity::{Format, Quantity};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ScopedResourceSelectorRequirement as Requirement};

use super::scope_matches;
use crate::amounts::Amounts;
use crate::validation::text;

const CLAIMS: &str = "persistentvolumeclaims";
const STORAGE: &str = "requests.storage";
/// Follows the class name in quota resources such as `gold.storageclass.storage.k8s.io/requests.storage`.
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";

pub(crate) fn is_quota_resource(name: &str) -> bool {
    let name = name.split_once(STORAGE_CLASS_INFIX).map_or(name, |(_, name)| name);
    matches!(name, CLAIMS | STORAGE)
}

pub fn usage(claim: &PersistentVolumeClaim) -> Amounts {
    let mut amounts = Amounts::default();
    amounts.set_count("count/persistentvolumeclaims", 1);
    amounts.set_count(CLAIMS, 1);
    if let Some(storage) = storage(claim) {
        amounts.set(STORAGE, storage);
    }
    let class = api::volumes::class_of(claim);
    if !class.is_empty() {
        for name in [CLAIMS, STORAGE] {
            if let Some(amount) = amounts.get(name) {
                amounts.set(format!("{class}{STORAGE_CLASS_INFIX}{name}"), amount);
            }
        }
    }
    amounts
}

/// Returns the storage in whole bytes: the request, or the allocated size if the request was lowered after a failed
/// expansion.
fn storage(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    let requested = Amounts::of(resources.requests.as_ref()).get("storage")?;
    let allocated = claim.status.as_ref().and_then(|s| s.allocated_resources.as_ref());
    let amount = requested.max(Amounts::of(allocated).get("storage").unwrap_or_default());
    Some(if amount.is_whole() { amount } else { Quantity::from_value(amount.value(), Format::BinarySi) })
}

pub fn is_in_scope(claim: &PersistentVolumeClaim, scope: &Requirement) -> bool {
    if scope.scope_name != "VolumeAttributesClass" {
        return false;
    }
    let classes = attributes_classes(claim);
    if classes.is_empty() {
        return scope_matches(scope, None);
    }
    classes.into_iter().any(|class| scope_matches(scope, Some(class)))
}

/// Returns the desired, the current and the in-progress VolumeAttributesClass.
fn attributes_classes(claim: &PersistentVolumeClaim) -> BTreeSet<&str> {
    let status = claim.status.as_ref();
    let modified = status.and_then(|s| s.modify_volume_status.as_ref());
    let classes = [
        claim.spec.as_ref().map(|s| text(&s.volume_attributes_class_name)),
        status.map(|s| text(&s.current_volume_attributes_class_name)),
        modified.map(|m| text(&m.target_volume_attributes_class_name)),
    ];
    classes.into_iter().flatten().filter(|class| !class.is_empty()).collect()
}
