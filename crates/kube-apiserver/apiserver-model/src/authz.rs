//! The input and the result of an authorization check.

use api::ApiError;
use api::status::GroupResource;
use serde_json::{Value, json};

use crate::http::info::RequestInfo;
use crate::user::User;

/// The request attributes that an authorizer evaluates.
#[derive(Clone, Debug, Default)]
pub struct Attributes {
    pub verb: String,
    pub is_resource: bool,
    pub group: String,
    pub version: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub path: String,
    /// The field values that the field selector requires.
    pub fields: Vec<(String, String)>,
    /// The field and label selectors, as in a SubjectAccessReview: null, or with `rawSelector` or `requirements`.
    pub selectors: [Value; 2],
}

impl From<&RequestInfo> for Attributes {
    fn from(info: &RequestInfo) -> Self {
        Self {
            verb: info.verb.clone(),
            is_resource: info.is_resource,
            group: info.group.clone(),
            version: info.version.clone(),
            resource: info.resource.clone(),
            subresource: info.subresource.clone(),
            namespace: info.namespace.clone(),
            name: info.name.clone(),
            path: info.path.clone(),
            fields: info.fields.clone(),
            selectors: info
                .selectors
                .each_ref()
                .map(|raw| if raw.is_empty() { Value::Null } else { json!({"rawSelector": raw}) }),
        }
    }
}

impl Attributes {
    /// A verb on a resource, in any API version.
    pub fn resource(verb: &str, group: &str, resource: &str, namespace: &str, name: &str) -> Self {
        Self {
            verb: verb.to_owned(),
            is_resource: true,
            group: group.to_owned(),
            version: "*".to_owned(),
            resource: resource.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Limits the attributes to one API version.
    #[must_use]
    pub fn in_version(self, version: &str) -> Self {
        Self { version: version.to_owned(), ..self }
    }

    pub fn requires_field(&self, field: &str, value: &str) -> bool {
        self.fields.iter().any(|(known, wanted)| known == field && wanted == value)
    }

    /// Returns upstream's Forbidden message for these attributes.
    fn forbidden_message(&self, user: &User) -> String {
        let user = &user.name;
        if !self.is_resource {
            return format!("User {user:?} cannot {} path {:?}", self.verb, self.path);
        }
        let slash = if self.subresource.is_empty() { "" } else { "/" };
        let resource = format!("{}{slash}{}", self.resource, self.subresource);
        let what = format!("User {user:?} cannot {} resource {resource:?} in API group {:?}", self.verb, self.group);
        if self.namespace.is_empty() {
            format!("{what} at the cluster scope")
        } else {
            format!("{what} in the namespace {:?}", self.namespace)
        }
    }
}

/// An authorization decision and its reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    /// An explicit denial, after which no other authorizer is consulted.
    pub denied: bool,
    pub reason: String,
}

impl Decision {
    /// Creates a decision that allows the request or has no opinion.
    pub fn of(allowed: bool, reason: String) -> Self {
        Self { allowed, denied: false, reason }
    }

    /// Returns upstream's 403 error unless the request is allowed.
    pub fn enforce(&self, user: &User, attrs: &Attributes) -> Result<(), ApiError> {
        if self.allowed {
            return Ok(());
        }
        let mut words = attrs.forbidden_message(user);
        if !self.reason.is_empty() {
            words = format!("{words}: {}", self.reason);
        }
        let gr = GroupResource { group: &attrs.group, resource: &attrs.resource };
        Err(ApiError::forbidden(gr, &attrs.name, &words))
    }
}

/// Decides whether a user may perform a request.
pub trait Authorize: Sync {
    /// Returns the decision. May block while an authorization webhook is called.
    fn decide(&self, user: &User, attributes: &Attributes) -> Decision;

    /// Returns 403 Forbidden unless the request is allowed.
    fn authorize(&self, user: &User, attributes: &Attributes) -> Result<(), ApiError> {
        self.decide(user, attributes).enforce(user, attributes)
    }
}
