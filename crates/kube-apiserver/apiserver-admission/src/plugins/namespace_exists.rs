//! NamespaceExists and NamespaceAutoProvision, which reject or create a missing namespace.

use api::{ApiError, meta};
use futures::future::BoxFuture;
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

/// Rejects every write in a namespace that does not exist.
pub async fn validate(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    if a.kind.row.namespaced() {
        a.namespace(meta::namespace(object)).await?;
    }
    Ok(())
}

/// Calls `create` with the namespace of a new object, if that is missing.
pub async fn provision<'a>(
    a: &Attributes<'_>,
    object: &Value,
    create: impl FnOnce(String) -> BoxFuture<'a, Result<(), ApiError>>,
) -> Result<(), ApiError> {
    if a.operation != Operation::Create || a.writer.dry_run {
        return Ok(());
    }
    match validate(a, object).await {
        Err(error) if error.code() == 404 => {}
        other => return other,
    }
    create(meta::namespace(object).to_owned()).await.map_err(|error| match error.code() {
        403 => error,
        _ => a.forbidden(meta::name_or_prefix(object), &error.to_string()),
    })
}
