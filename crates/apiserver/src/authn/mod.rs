//! Who is asking. A client certificate or a bearer token names a user; nothing names the anonymous user, whom RBAC
//! then mostly refuses. Credentials that are there and wrong are a 401, never anonymous.

pub mod impersonation;
pub mod legacy_token;
pub mod request_header;
pub mod review;
pub mod service_account;
pub mod x509;

use std::collections::BTreeMap;

use api::ApiError;
use http::{HeaderMap, header};

use service_account::Tokens;

pub const ANONYMOUS: &str = "system:anonymous";
pub const AUTHENTICATED: &str = "system:authenticated";
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// May do everything, whatever the bindings say.
pub const MASTERS: &str = "system:masters";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
}

impl User {
    pub fn anonymous() -> Self {
        Self { name: ANONYMOUS.to_owned(), groups: vec![UNAUTHENTICATED.to_owned()], ..Self::default() }
    }

    /// The server's own identity, for what it does on its own account.
    pub fn loopback() -> Self {
        let groups = vec![AUTHENTICATED.to_owned(), MASTERS.to_owned()];
        Self { name: "system:apiserver".to_owned(), groups, ..Self::default() }
    }

    pub fn service_account(namespace: &str, name: &str) -> Self {
        let mut groups = service_account::groups(namespace);
        groups.push(AUTHENTICATED.to_owned());
        Self { name: format!("system:serviceaccount:{namespace}:{name}"), groups, ..Self::default() }
    }

    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }

    pub fn is_anonymous(&self) -> bool {
        self.name == ANONYMOUS
    }

    /// `web-1` of `system:node:web-1`, when it is in the nodes' group.
    pub fn node_name(&self) -> Option<&str> {
        self.name.strip_prefix("system:node:").filter(|n| !n.is_empty() && self.in_group("system:nodes"))
    }

    /// The node that a service account's token is bound to, itself or through a pod.
    pub fn associated_node(&self) -> Option<&str> {
        let [node] = self.extra.get("authentication.kubernetes.io/node-name")?.as_slice() else { return None };
        self.name.starts_with("system:serviceaccount:").then_some(node)
    }
}

/// What a connection's client certificate says.
#[derive(Clone, Copy, Debug)]
pub enum Certified<'a> {
    /// There is none, or it names nobody.
    Nobody,
    User(&'a User),
    /// It is not believed, or not any more.
    Refused,
}

/// Names the user of a request.
pub async fn authenticate(certificate: Certified<'_>, headers: &HeaderMap, tokens: &Tokens) -> Result<User, ApiError> {
    let mut user = match (certificate, bearer(headers)) {
        (Certified::User(user), _) => user.clone(),
        (_, Some(token)) => {
            tokens
                .authenticate(token, &[])
                .await
                .map_err(|error| {
                    tracing::debug!(%error, "refused a bearer token");
                    ApiError::unauthorized()
                })?
                .user
        }
        (Certified::Nobody, None) => return Ok(User::anonymous()),
        (Certified::Refused, None) => return Err(ApiError::unauthorized()),
    };
    // A front proxy may ask for somebody whom it does not know.
    if !user.in_group(AUTHENTICATED) && !user.in_group(UNAUTHENTICATED) && !user.is_anonymous() {
        user.groups.push(AUTHENTICATED.to_owned());
    }
    Ok(user)
}

/// The token of `Authorization: Bearer`, where `http::websocket` puts those that browsers send, too.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && !token.trim().is_empty()).then(|| token.trim())
}

/// A name in a header need not be ASCII; to pass over it would be to act as somebody else.
fn header_text(value: &http::HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}
