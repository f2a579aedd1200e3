//! LimitRanger: the LimitRanges of a namespace set default resources for its pods, and limit its pods and PVCs.

use api::{ApiError, meta};
use k8s_openapi::api::core::v1::{LimitRange, Pod};
use registry::limits;
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

/// Enforces the limits. The mutating phase is [`apply_defaults`].
pub async fn validate(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    let claims =
        a.kind.is("", "persistentvolumeclaims") && a.subresource.is_empty() && a.operation != Operation::Delete;
    if !(claims || creates_or_resizes_pod(a)) || a.old.is_some_and(meta::is_deleting) {
        return Ok(());
    }
    for range in ranges(a, object).await? {
        let checked = if claims {
            limits::check_claim(&range, &codec::from_value(object).map_err(ApiError::internal)?)
        } else {
            limits::check_pod(&range, &codec::from_value(object).map_err(ApiError::internal)?)
        };
        checked.map_err(|why| a.forbidden(meta::name(object), &why))?;
    }
    Ok(())
}

/// Sets the requests and limits that containers omit. Returns whether the pod changed.
pub async fn apply_defaults(a: &Attributes<'_>, object: &mut Value) -> Result<bool, ApiError> {
    let ranges = if creates_or_resizes_pod(a) { ranges(a, object).await? } else { Vec::new() };
    if ranges.is_empty() {
        return Ok(false);
    }
    let mut pod = codec::from_value::<Pod>(object).map_err(ApiError::internal)?;
    let changed = limits::default(&ranges, &mut pod).map_err(|why| a.forbidden(meta::name_or_prefix(object), &why))?;
    if changed {
        *object = codec::to_value(&pod).map_err(ApiError::internal)?;
    }
    Ok(changed)
}

/// Returns whether this creates or resizes a pod. Its resources cannot change otherwise.
fn creates_or_resizes_pod(a: &Attributes<'_>) -> bool {
    let resized = a.operation == Operation::Update && a.subresource == "resize";
    a.is(Operation::Create, "pods") || (resized && a.kind.is("", "pods"))
}

async fn ranges(a: &Attributes<'_>, object: &Value) -> Result<Vec<LimitRange>, ApiError> {
    let cache = a.listers.cached("limitranges");
    a.listers.caches().wait_for_own_writes(cache).await?;
    if cache.is_empty() {
        return Ok(Vec::new());
    }
    let entries = cache.in_namespace_checked(meta::namespace(object))?;
    entries.iter().map(|entry| entry.typed().map_err(ApiError::internal)).collect()
}
