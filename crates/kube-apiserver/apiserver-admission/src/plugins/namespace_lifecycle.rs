//! NamespaceLifecycle: rejects creating objects in a missing or terminating namespace, and deleting the system
//! namespaces.

use api::{ApiError, meta};
use apiserver_storage::cache::Entry;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

const PROTECTED: &[&str] = &["default", "kube-system", "kube-public"];

pub async fn validate(a: &Attributes<'_>, object: &Value) -> Result<(), ApiError> {
    let name = meta::name(object);
    if a.is(Operation::Delete, "namespaces") && PROTECTED.contains(&name) {
        return Err(a.forbidden(name, "this namespace may not be deleted"));
    }
    Ok(())
}

/// Returns the revision at which the namespace of a new object is active, or `None` if the object needs no namespace.
pub async fn active_revision(a: &Attributes<'_>, object: &Value) -> Result<Option<u64>, ApiError> {
    let namespace = meta::namespace(object);
    if a.operation != Operation::Create || namespace.is_empty() || is_access_review(a) {
        return Ok(None);
    }
    let found = a.namespace(namespace).await?;
    if is_terminating(&found) { Err(terminating_error(a, object, namespace)) } else { Ok(Some(found.revision)) }
}

fn is_terminating(namespace: &Entry) -> bool {
    if !namespace.body_contains("Terminating") && !namespace.body_contains("deletionTimestamp") {
        return false;
    }
    let namespace = namespace.outline();
    namespace["status"]["phase"] == "Terminating" || meta::is_deleting(&namespace)
}

/// Access reviews are allowed in any namespace.
fn is_access_review(a: &Attributes<'_>) -> bool {
    a.kind.is("authorization.k8s.io", "localsubjectaccessreviews")
}

fn terminating_error(a: &Attributes<'_>, object: &Value, namespace: &str) -> ApiError {
    let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
    let cause = StatusCause {
        reason: Some("NamespaceTerminating".to_owned()),
        message: Some(format!("namespace {namespace} is being terminated")),
        field: Some("metadata.namespace".to_owned()),
    };
    a.forbidden(meta::name_or_prefix(object), &why).with_causes(vec![cause])
}
