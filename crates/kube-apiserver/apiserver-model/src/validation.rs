//! Checks and errors that admission and the write path share.

use std::fmt::Display;

use api::table::Resource;
use api::{ApiError, ErrorList, meta};
use serde_json::Value;

use crate::catalog::Kind;

pub fn require_valid(kind: &Kind, object: &Value, errors: &ErrorList) -> Result<(), ApiError> {
    if errors.is_empty() {
        return Ok(());
    }
    // Events of both API groups are the same objects, and upstream's errors name the core group.
    let group: &str = if kind.is("events.k8s.io", "events") { "" } else { &kind.row.group };
    Err(ApiError::invalid(group, &kind.row.kind, meta::name(object), errors))
}

/// Sets the object's namespace to that of the request. Fails if it has a different one.
pub fn ensure_namespace(kind: &Kind, object: &mut Value, namespace: &str) -> Result<(), ApiError> {
    if !kind.row.namespaced() {
        meta::set_text(object, "namespace", "");
        return Ok(());
    }
    match meta::namespace(object) {
        "" => meta::set_text(object, "namespace", namespace),
        given if given == namespace => {}
        _ => {
            return Err(ApiError::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
    }
    Ok(())
}

/// Returns the error for a value that cannot be decoded as its kind.
pub fn decode_error(row: &Resource, error: &impl Display) -> ApiError {
    let (kind, version) = (&row.kind, &row.version);
    ApiError::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {error}"))
}

#[cfg(test)]
mod tests {
    use api::field::{Error, Path};
    use serde_json::json;

    use super::*;
    use crate::catalog::Catalog;

    #[test]
    fn an_invalid_event_has_no_group() {
        let catalog = Catalog::builtin();
        let kind = catalog.find("events.k8s.io", "v1", "events").expect("built in");
        let errors = ErrorList::from_iter([Error::required(&Path::new("eventTime"), "")]);
        let error = require_valid(kind, &json!({"metadata": {"name": "a"}}), &errors).expect_err("refused");
        assert_eq!(error.to_string(), r#"Event "a" is invalid: eventTime: Required value"#);
    }
}
