//! `AllowUnsafeMalformedObjectDeletion`: lists name the objects that cannot be read, and a DELETE can remove them.

use api::field::{Error, Path};
use api::{ApiError, ErrorList};
use apiserver_model::authz::Attributes;
use apiserver_model::catalog::Kind;
use apiserver_model::http::reply::Reply;
use apiserver_model::options::{Deletion, Propagation};
use apiserver_storage::objects::Objects;
use features::{Features, Gate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{StatusCause, StatusDetails};
use serde_json::{Value, json};

use crate::call::Call;

pub(crate) const UNSAFE_OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const VERB: &str = "unsafe-delete-ignore-read-errors";
const AUDIT_ANNOTATION: &str = "apiserver.k8s.io/unsafe-delete-ignore-read-error";
/// The most objects that a list error names.
pub(super) const MAX_CAUSES: usize = 100;

/// Returns whether a DELETE asks for an unsafe deletion. `body` holds valid DeleteOptions in JSON, or is empty.
pub(super) fn is_unsafe_delete(Call { api, request, .. }: &Call<'_>, body: &[u8]) -> bool {
    api.catalog().features.is_on(Gate::AllowUnsafeMalformedObjectDeletion)
        && match serde_json::from_slice(body) {
            Ok(Value::Object(options)) => options.get(UNSAFE_OPTION).is_some_and(|value| *value == true),
            _ => request.query.boolean(UNSAFE_OPTION),
        }
}

/// Deletes a corrupt object without admission, finalizers or a grace period.
pub(super) async fn unsafe_delete(call: &Call<'_>, options: &Deletion) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let (info, stored) = (&request.info, kind.storage_kind());
    check_options(options)?;
    request.audit(|audit_context| audit_context.annotate(AUDIT_ANNOTATION.to_owned(), String::new()));
    let decision = api.authorizer().decide(&request.user, &Attributes { verb: VERB.to_owned(), ..info.into() });
    if !decision.allowed {
        let why = format!("not permitted to do {VERB:?}, reason: {}", decision.reason);
        return Err(ApiError::forbidden(kind.row.group_resource(), &info.name, &why));
    }
    Objects::of(api, stored).remove_corrupt(stored, &info.namespace, &info.name, options.dry_run).await?;
    if !options.dry_run {
        let (resource, user) = (kind.row.group_resource(), &request.user.name);
        tracing::warn!(%resource, namespace = info.namespace, name = info.name, user, "deleted an unreadable object");
    }
    let details = json!({"name": info.name, "kind": kind.row.kind});
    Ok(Reply::ok(
        &json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details, "code": 200}),
    ))
}

/// Rejects the options that need the stored object.
fn check_options(options: &Deletion) -> Result<(), ApiError> {
    let others = [
        ("propagationPolicy", options.propagation != Propagation::Default && options.orphan_dependents.is_none()),
        ("orphanDependents", options.orphan_dependents.is_some()),
        ("gracePeriodSeconds", options.grace_period_seconds.is_some()),
        ("preconditions", options.uid.is_some() || options.resource_version.is_some()),
    ];
    let set = others.iter().filter(|(_, is_set)| *is_set);
    let reasons = Vec::from_iter(set.map(|(field, _)| format!("cannot be set together with .{field}")));
    if reasons.is_empty() { Ok(()) } else { Err(invalid_option(&reasons)) }
}

pub(super) fn collection_delete_error() -> ApiError {
    invalid_option(&["is not allowed with DELETECOLLECTION, try again after removing the option".to_owned()])
}

fn invalid_option(reasons: &[String]) -> ApiError {
    let errors = ErrorList::from_iter(reasons.iter().map(|why| Error::invalid(&Path::new(UNSAFE_OPTION), true, why)));
    ApiError::invalid("meta.k8s.io", "DeleteOptions", "", &errors)
}

/// Returns the `StorageReadError` of a list that could include the objects at `prefix` followed by one of `keys`.
///
/// Returns `None` if the gate is off or there are no keys.
pub(super) fn list_error(features: Features, kind: &Kind, prefix: &str, keys: &[String]) -> Option<ApiError> {
    let first = keys.first().filter(|_| features.is_on(Gate::AllowUnsafeMalformedObjectDeletion))?;
    let describe = |key: &str| {
        format!(
            "StorageError: corrupt object, Code: 7, Key: {prefix}{key}, ResourceVersion: 0, AdditionalErrorMsg: the \
             object cannot be decrypted or decoded; see the API server log for the cause"
        )
    };
    let cause =
        |reason: &str, field, message| StatusCause { reason: Some(reason.to_owned()), field, message: Some(message) };
    let mut causes = Vec::from_iter(
        keys.iter().map(|key| cause("UnexpectedServerResponse", Some(format!("{prefix}{key}")), describe(key))),
    );
    if keys.len() >= MAX_CAUSES {
        causes.push(cause("FieldValueTooMany", None, "too many errors, the list is truncated".to_owned()));
    }
    let more = if keys.len() > 1 { format!(" (and {} more)", keys.len() - 1) } else { String::new() };
    let resource = kind.row.group_resource();
    let message = format!("failed to read one or more {resource} from the storage: {}{more}", describe(first));
    let mut status = ApiError::new(500, "StorageReadError", message).into_status();
    status.details = Some(StatusDetails {
        group: Some(resource.group.to_owned()).filter(|group| !group.is_empty()),
        kind: Some(resource.resource.to_owned()),
        name: Some("list".to_owned()),
        causes: Some(causes),
        ..StatusDetails::default()
    });
    Some(status.into())
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use features::Version;

    use super::*;

    #[test]
    fn a_list_error_says_when_it_is_truncated() {
        let catalog = Catalog::for_features(Features::of(Version::V1_37));
        let kind = catalog.find("apps", "v1", "deployments").expect("built in");
        let keys = Vec::from_iter((0..MAX_CAUSES).map(|nth| format!("a/{nth}")));
        let error = list_error(catalog.features, kind, "/registry/deployments/", &keys).expect("the gate is on");
        assert!(error.to_string().ends_with("(and 99 more)"), "{error}");
        let causes = error.into_status().details.and_then(|details| details.causes).expect("causes");
        assert_eq!(causes[MAX_CAUSES].reason.as_deref(), Some("FieldValueTooMany"));
        assert!(list_error(catalog.features, kind, "", &[]).is_none());
    }
}
