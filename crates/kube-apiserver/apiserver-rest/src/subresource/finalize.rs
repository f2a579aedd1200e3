//! `namespaces/finalize`: changes `spec.finalizers`. Removing the last one from a terminating namespace deletes it.

use api::{ApiError, meta};
use apiserver_model::http::reply::Reply;
use apiserver_model::{object, validation};
use apiserver_request::request::Writer;
use serde_json::Value;

use super::status;
use crate::call::Call;
use crate::write;
use crate::write::update::{Rules, Subresource};

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let check = |old: &Value, new: &Value| {
        let kind = call.kind;
        // Reuse the create validation of a Namespace, which checks only `spec.finalizers`.
        let ctx = write::strategy_context(old, &Writer::of(call.request, false), Rules::Main, "");
        let checked = kind.strategy.check(new, None, &ctx, &mut registry::Decoded::default());
        let (errors, _) = checked.map_err(|e| validation::decode_error(&kind.row, &e))?;
        validation::require_valid(kind, new, &errors)?;
        write::validate(kind, new, Some(old), &ctx).map(drop)
    };
    status::update_or_patch(call, Subresource { fold: with_new_finalizers, check: &check }).await
}

fn with_new_finalizers(old: &Value, new: &Value) -> Value {
    let mut out = old.clone();
    meta::copy_field(&mut out["spec"], &new["spec"], "finalizers");
    for field in ["annotations", "finalizers", "labels", "ownerReferences"] {
        meta::copy_field(&mut out["metadata"], &new["metadata"], field);
    }
    if object::has_version(new) {
        meta::copy_field(&mut out["metadata"], &new["metadata"], "resourceVersion");
    }
    out
}
