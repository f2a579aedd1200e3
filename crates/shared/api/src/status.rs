//! The error type of API handlers, which wraps the `metav1.Status` that the client receives. The constructors use
//! upstream's codes, reasons and messages.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Status, StatusCause, StatusDetails};

use crate::field::ErrorList;

/// A resource as error messages name it: `pods`, `deployments.apps`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupResource<'a> {
    pub group: &'a str,
    pub resource: &'a str,
}

impl fmt::Display for GroupResource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.resource)?;
        if !self.group.is_empty() {
            write!(f, ".{}", self.group)?;
        }
        Ok(())
    }
}

/// An API error, which is returned to the client as a `Status`.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError(Box<Status>);

impl std::error::Error for ApiError {}

/// Wraps a `Status` from another server.
impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        Self(Box::new(status))
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.message.as_deref().unwrap_or("unknown"))
    }
}

impl ApiError {
    pub fn new(code: u16, reason: &str, message: impl Into<String>) -> Self {
        Self(Box::new(Status {
            status: Some("Failure".to_owned()),
            message: Some(message.into()),
            reason: (!reason.is_empty()).then(|| reason.to_owned()),
            code: Some(i32::from(code)),
            ..Status::default()
        }))
    }

    pub fn code(&self) -> u16 {
        self.0.code.and_then(|c| u16::try_from(c).ok()).unwrap_or(500)
    }

    pub fn reason(&self) -> &str {
        self.0.reason.as_deref().unwrap_or_default()
    }

    /// Returns the message if it is safe to log. Other errors may quote the object or the result of a patch.
    pub fn loggable_message(&self) -> Option<&str> {
        self.0.message.as_deref().filter(|_| matches!(self.code(), 401 | 403 | 404))
    }

    pub fn status(&self) -> &Status {
        &self.0
    }

    pub fn into_status(self) -> Status {
        *self.0
    }

    fn details(mut self, details: StatusDetails) -> Self {
        self.0.details = Some(details);
        self
    }

    fn about(self, gr: GroupResource<'_>, name: &str) -> Self {
        self.details(StatusDetails {
            group: (!gr.group.is_empty()).then(|| gr.group.to_owned()),
            kind: (!gr.resource.is_empty()).then(|| gr.resource.to_owned()),
            name: (!name.is_empty()).then(|| name.to_owned()),
            ..StatusDetails::default()
        })
    }

    #[must_use]
    pub fn with_retry_after(mut self, seconds: i32) -> Self {
        self.0.details.get_or_insert_default().retry_after_seconds = Some(seconds);
        self
    }

    /// Adds the token with which a client can continue an expired list inconsistently.
    #[must_use]
    pub fn with_continue(mut self, token: String) -> Self {
        self.0.metadata.continue_ = Some(token);
        self
    }

    #[must_use]
    pub fn with_causes(mut self, causes: Vec<StatusCause>) -> Self {
        self.0.details.get_or_insert_default().causes = Some(causes);
        self
    }

    /// Sets empty `details`, as upstream's generic errors have.
    #[must_use]
    pub fn without_details(self) -> Self {
        self.details(StatusDetails::default())
    }

    pub fn not_found(gr: GroupResource<'_>, name: &str) -> Self {
        Self::new(404, "NotFound", format!("{gr} {name:?} not found")).about(gr, name)
    }

    /// The path or resource is unknown, as opposed to the object being missing.
    pub fn no_such_path() -> Self {
        Self::new(404, "NotFound", "the server could not find the requested resource").details(StatusDetails::default())
    }

    pub fn already_exists(gr: GroupResource<'_>, name: &str) -> Self {
        Self::new(409, "AlreadyExists", format!("{gr} {name:?} already exists")).about(gr, name)
    }

    pub fn conflict(gr: GroupResource<'_>, name: &str, why: &str) -> Self {
        Self::new(409, "Conflict", format!("Operation cannot be fulfilled on {gr} {name:?}: {why}")).about(gr, name)
    }

    /// The write named a resourceVersion that is no longer the newest.
    pub fn resource_version_conflict(gr: GroupResource<'_>, name: &str) -> Self {
        let why = "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(gr, name, why)
    }

    /// Validation failed: `Deployment.apps "x" is invalid: ...`.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &ErrorList) -> Self {
        let gk = GroupResource { group, resource: kind };
        let causes = errors.iter().map(|e| e.cause()).collect();
        Self::new(422, "Invalid", format!("{gk} {name:?} is invalid: {errors}")).about(gk, name).with_causes(causes)
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "BadRequest", message)
    }

    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized", "Unauthorized")
    }

    /// A rejection by admission or by a rule of the API. The authorizer builds its own message.
    pub fn forbidden(gr: GroupResource<'_>, name: &str, why: &str) -> Self {
        let subject = match (gr.resource, name) {
            ("", _) => "forbidden".to_owned(),
            (_, "") => format!("{gr} is forbidden"),
            _ => format!("{gr} {name:?} is forbidden"),
        };
        Self::new(403, "Forbidden", format!("{subject}: {why}")).about(gr, name)
    }

    /// The path exists, but does not support this method.
    pub fn method_not_allowed() -> Self {
        let message = "the server does not allow this method on the requested resource";
        Self::new(405, "MethodNotAllowed", message).details(StatusDetails::default())
    }

    /// The media type is supported, but the requested representation is not.
    pub fn unsupported_representation(supported: &[&str]) -> Self {
        let message = format!("only the following media types are accepted: {}", supported.join(", "));
        Self::new(406, "NotAcceptable", message)
    }

    pub fn not_acceptable(supported: &[&str]) -> Self {
        let message = format!("406: Not Acceptable\n\nAvailable representations: {}", supported.join(", "));
        Self::new(406, "NotAcceptable", message).without_details()
    }

    pub fn unsupported_media_type(supported: &[&str]) -> Self {
        let message = format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            supported.join(", ")
        );
        Self::new(415, "UnsupportedMediaType", message)
    }

    pub fn too_large(message: impl Into<String>) -> Self {
        Self::new(413, "RequestEntityTooLarge", message)
    }

    /// A watch or continue token refers to a compacted resourceVersion.
    pub fn expired(message: impl Into<String>) -> Self {
        Self::new(410, "Expired", message)
    }

    /// The resourceVersion asked for is newer than what this server has seen; try again.
    pub fn too_large_resource_version(asked: u64, current: u64) -> Self {
        let message = format!("Too large resource version: {asked}, current: {current}");
        let cause = StatusCause {
            reason: Some("ResourceVersionTooLarge".to_owned()),
            message: Some("Too large resource version".to_owned()),
            field: None,
        };
        Self::timeout(message, 1).with_causes(vec![cause])
    }

    pub fn timeout(message: impl Into<String>, retry_after_seconds: i32) -> Self {
        Self::new(504, "Timeout", format!("Timeout: {}", message.into())).with_retry_after(retry_after_seconds)
    }

    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: i32) -> Self {
        Self::new(429, "TooManyRequests", message).with_retry_after(retry_after_seconds)
    }

    pub fn service_unavailable(message: impl Into<String>) -> Self {
        Self::new(503, "ServiceUnavailable", message)
    }

    pub fn internal(cause: impl fmt::Display) -> Self {
        let message = format!("Internal error occurred: {cause}");
        let cause = StatusCause { message: Some(cause.to_string()), ..StatusCause::default() };
        Self::new(500, "InternalError", message).with_causes(vec![cause])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::{Error, Path};

    const DEPLOYMENTS: GroupResource<'static> = GroupResource { group: "apps", resource: "deployments" };

    fn check(error: &ApiError, code: u16, reason: &str, message: &str) {
        assert_eq!((error.code(), error.reason(), error.to_string().as_str()), (code, reason, message));
    }

    #[test]
    fn wording() {
        check(&ApiError::not_found(DEPLOYMENTS, "web"), 404, "NotFound", r#"deployments.apps "web" not found"#);
        check(
            &ApiError::already_exists(DEPLOYMENTS, "web"),
            409,
            "AlreadyExists",
            r#"deployments.apps "web" already exists"#,
        );
        check(
            &ApiError::resource_version_conflict(DEPLOYMENTS, "web"),
            409,
            "Conflict",
            "Operation cannot be fulfilled on deployments.apps \"web\": the object has been modified; please apply \
             your changes to the latest version and try again",
        );
        check(&ApiError::unauthorized(), 401, "Unauthorized", "Unauthorized");
    }

    #[test]
    fn invalid_carries_a_cause_per_field() {
        let errors = ErrorList::from_iter([Error::required(&Path::new("spec").child("selector"), "")]);
        let error = ApiError::invalid("apps", "Deployment", "web", &errors);
        check(&error, 422, "Invalid", r#"Deployment.apps "web" is invalid: spec.selector: Required value"#);
        let details = error.status().details.as_ref().expect("invalid has details");
        let causes = details.causes.as_ref().expect("and causes");
        assert_eq!(causes[0].reason.as_deref(), Some("FieldValueRequired"));
        assert_eq!(causes[0].field.as_deref(), Some("spec.selector"));
        assert_eq!(details.kind.as_deref(), Some("Deployment"));
    }
}
