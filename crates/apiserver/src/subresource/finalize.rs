//! `namespaces/finalize`: changes spec.finalizers; taking the last one off a namespace that is being deleted ends it.

use api::ApiError;
use serde_json::Value;

use super::status;
use crate::http::reply::Reply;
use crate::rest::update::Rules;
use crate::rest::write::{self, Writer};
use crate::rest::{Call, decode};

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    status::change(call, |old, new| {
        let (kind, new) = (call.kind, finalized(old, new));
        // All that is asked of a new Namespace is about these finalizers.
        let ctx = write::context(old, &Writer::of(call.request, false), Rules::Main, "");
        let errors = kind.strategy.validate_create(&new, &ctx).map_err(|e| decode::misfit(&kind.row, &e))?;
        write::refuse(kind, &new, &errors).map(|()| new)
    })
    .await
}

fn finalized(old: &Value, new: &Value) -> Value {
    let mut out = old.clone();
    match new["spec"]["finalizers"].as_array().filter(|f| !f.is_empty()) {
        Some(finalizers) => out["spec"]["finalizers"] = finalizers.clone().into(),
        None => {
            if let Some(spec) = out["spec"].as_object_mut() {
                spec.remove("finalizers");
            }
        }
    }
    out["metadata"]["resourceVersion"] = new["metadata"]["resourceVersion"].clone();
    out
}
