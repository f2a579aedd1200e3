//! `status`, and the `resize` subresource of pods. Both take the whole object, but a write changes only a part of it.

use api::{ApiError, ErrorList, meta};
use apiserver_model::http::reply::Reply;
use apiserver_model::options::WriteOptions;
use apiserver_model::{object, validation};
use apiserver_request::request::Writer;
use features::Gate;
use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use registry::pod_level_resources;
use registry::validation::pod_resize::pod_resize;
use serde_json::Value;

use crate::call::Call;
use crate::verbs::{mutating, patch, read};
use crate::write::update::{self, Ownership, Rules, Subresource, Target};
use crate::{decode, response};

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    match call.request.info.verb.as_str() {
        "get" => read::get(call).await,
        "update" => mutating::replace(call, true).await,
        _ => patch::patch(call, true).await,
    }
}

pub async fn resize(call: &Call<'_>) -> Result<Reply, ApiError> {
    if call.request.info.verb == "get" {
        return read::get(call).await;
    }
    let has_late_defaults = call.kind.features.is_on(Gate::PodLevelResourcesFixDefaulting);
    update_or_patch(
        call,
        Subresource { fold: if has_late_defaults { resized_with_defaults } else { resized }, check: &check_resize },
    )
    .await
}

/// A pod that was created without the pod-level defaults does not get them, because they could change its QoS class.
fn resized_with_defaults(old: &Value, new: &Value) -> Value {
    let mut out = resized(old, new);
    pod_level_resources::keep_if_omitted(&mut out, old);
    // `check_resize` reports a pod that cannot be decoded.
    let mut defaulted = old.clone();
    let _ = pod_level_resources::apply_defaults(&mut defaulted);
    if defaulted["spec"]["resources"] == old["spec"]["resources"] {
        let _ = pod_level_resources::apply_defaults(&mut out);
    }
    out
}

/// Returns the old pod with the resources of the new one. All other changes are ignored.
fn resized(old: &Value, new: &Value) -> Value {
    let mut out = old.clone();
    for list in ["containers", "initContainers"] {
        let wanted = new["spec"][list].as_array().cloned().unwrap_or_default();
        let now = out["spec"][list].as_array().cloned().unwrap_or_default();
        let names = |list: &[Value]| list.iter().map(|c| c["name"].clone()).collect::<Vec<_>>();
        if names(&now) != names(&wanted) {
            // Keep the changed container list, so that validation rejects it.
            out["spec"][list] = wanted.into();
            continue;
        }
        let containers = out["spec"].get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for (container, wanted) in containers.zip(&wanted) {
            if let Some(resources) = wanted.get("resources") {
                container["resources"] = resources.clone();
            }
            meta::copy_field(container, wanted, "resizePolicy");
        }
    }
    if new["spec"]["resources"] != old["spec"]["resources"] {
        meta::copy_field(&mut out["spec"], &new["spec"], "resources");
    }
    out["metadata"]["resourceVersion"] = new["metadata"]["resourceVersion"].clone();
    out
}

fn check_resize(old: &Value, new: &Value) -> Result<(), ApiError> {
    let typed = |pod: &Value| codec::from_value::<Pod>(pod).map_err(ApiError::internal);
    let mut errors = ErrorList::new();
    pod_resize(&typed(new)?, &typed(old)?, &mut errors);
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "Pod", meta::name(old), &errors)) }
}

/// Handles a PUT or PATCH. `part` selects the fields that it may change, and validates them.
pub async fn update_or_patch(call: &Call<'_>, part: Subresource<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    let target = |conditional, ownership| Target { conditional, ownership, ..Target::of(kind, info, Rules::Trusted) };
    let defaulted = |mut new: Value| -> Result<Value, ApiError> {
        kind.strategy.default(&mut new).map_err(|e| validation::decode_error(&kind.row, &e))?;
        Ok(new)
    };
    let updated = if info.verb == "update" {
        let options = WriteOptions::parse(&request.query, "UpdateOptions")?;
        let put = decode::of_kind(request, kind, options.field_validation).await?;
        update::check_name(&put, &info.name)?;
        let put = defaulted(put)?;
        let writer = Writer::of(request, options.dry_run);
        update::update_subresource(api, &writer, &target(object::has_version(&put), Ownership::Changes), part, &|old| {
            update::check_uid(kind, &put, meta::uid(old))?;
            Ok((part.fold)(old, &put))
        })
        .await?
    } else {
        let patch = patch::read(call).await?;
        let options = patch.options(&request.query)?;
        let writer = Writer::of(request, options.dry_run);
        update::update_subresource(api, &writer, &target(patch.has_version(), patch.ownership()), part, &|old| {
            let new = defaulted(patch::patched_object(kind, request, &patch, old, &options)?)?;
            let mut folded = (part.fold)(old, &new);
            if patch.ownership() == Ownership::Tracked {
                folded["metadata"]["managedFields"] = new["metadata"]["managedFields"].clone();
            }
            Ok(folded)
        })
        .await?
    };
    response::object_reply(call, StatusCode::OK, updated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_sees_that_a_policy_is_taken_away() {
        let [old, new] = [serde_json::json!({"name": "a", "resizePolicy": [{}]}), serde_json::json!({"name": "a"})]
            .map(|container| serde_json::json!({"spec": {"containers": [container]}}));
        assert_eq!(resized(&old, &new)["spec"], new["spec"]);
    }
}
