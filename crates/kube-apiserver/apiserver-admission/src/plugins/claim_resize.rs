//! PersistentVolumeClaimResize: a PVC may grow only if its StorageClass allows volume expansion.

use api::quantity::Quantity;
use api::{ApiError, meta};
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
const NOT_EXPANDABLE: &str = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must \
                   support resize";

pub async fn validate(a: &Attributes<'_>, claim: &Value) -> Result<(), ApiError> {
    let Some(old) = a.old.filter(|old| a.is(Operation::Update, "persistentvolumeclaims") && size(claim) > size(old))
    else {
        return Ok(());
    };
    let class = class(claim);
    let classes = a.listers.cached("storageclasses");
    a.listers.caches().wait_for_own_writes(classes).await?;
    let grows = classes.get(class).is_some_and(|class| class.value()["allowVolumeExpansion"] == true);
    if grows && class == self::class(old) { Ok(()) } else { Err(a.forbidden(meta::name(claim), NOT_EXPANDABLE)) }
}

fn size(claim: &Value) -> Option<Quantity> {
    claim.pointer("/spec/resources/requests/storage")?.as_str()?.parse().ok()
}

fn class(claim: &Value) -> &str {
    let named = || claim["spec"]["storageClassName"].as_str().unwrap_or_default();
    meta::annotation(claim, BETA_CLASS).unwrap_or_else(named)
}
