//! Builds the HTTP requests for a plan's operations.

use client::kube::api::{Api, ApiResource};
use client::kube::{Client, Resource};
use controllers::Kind;
use controllers::plan::{PatchType, Target, Verb};
use http::{Method, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use serde_json::{Value, json};

/// The characters to escape in a name. RBAC names can contain almost anything.
const ESCAPED_CHARS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b':');

/// The path of an object, or of its collection when the target has no name.
pub fn path(target: &Target, subresource: Option<&str>) -> String {
    let kind = &target.kind;
    let mut path = if kind.group.is_empty() {
        format!("/api/{}", kind.version)
    } else {
        format!("/apis/{}/{}", kind.group, kind.version)
    };
    if let Some(namespace) = target.namespace.as_deref().filter(|namespace| !namespace.is_empty()) {
        path.push_str(&format!("/namespaces/{namespace}"));
    }
    path.push('/');
    path.push_str(&kind.plural);
    for part in [Some(target.name.as_str()).filter(|name| !name.is_empty()), subresource].into_iter().flatten() {
        path.push('/');
        path.extend(escaped(part));
    }
    path
}

/// Escapes a name for use as one path segment.
pub fn escaped(name: &str) -> PercentEncode<'_> {
    utf8_percent_encode(name, ESCAPED_CHARS)
}

pub fn build(target: &Target, verb: &Verb) -> Result<Request<Vec<u8>>, http::Error> {
    match verb {
        Verb::Create(object) => {
            let collection = Target { name: String::new(), ..target.clone() };
            json_request(Method::POST, &path(&collection, None), "application/json", object)
        }
        Verb::Update { object, subresource } => {
            json_request(Method::PUT, &path(target, *subresource), "application/json", object)
        }
        Verb::Patch { patch, kind, subresource } => {
            let media = match kind {
                PatchType::Merge => "application/merge-patch+json",
                PatchType::Strategic => "application/strategic-merge-patch+json",
            };
            json_request(Method::PATCH, &path(target, *subresource), media, patch)
        }
        Verb::Delete { uid, resource_version, propagation, grace_period_seconds } => {
            let mut options = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
            let mut preconditions = serde_json::Map::new();
            preconditions.extend(uid.clone().map(|uid| ("uid".to_owned(), Value::from(uid))));
            preconditions.extend(resource_version.clone().map(|v| ("resourceVersion".to_owned(), Value::from(v))));
            if !preconditions.is_empty() {
                options["preconditions"] = Value::from(preconditions);
            }
            if let Some(policy) = propagation {
                options["propagationPolicy"] = Value::from(policy.name());
            }
            if let Some(seconds) = grace_period_seconds {
                options["gracePeriodSeconds"] = Value::from(*seconds);
            }
            json_request(Method::DELETE, &path(target, None), "application/json", &options)
        }
    }
}

fn json_request(method: Method, path: &str, media: &str, body: &Value) -> Result<Request<Vec<u8>>, http::Error> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::CONTENT_TYPE, media)
        .header(http::header::ACCEPT, "application/json")
        .body(serde_json::to_vec(body).expect("a JSON value always encodes into memory"))
}

/// Reads one object; `None` when it does not exist.
pub async fn get(client: &Client, target: &Target) -> Result<Option<Value>, client::kube::Error> {
    match read(client, &path(target, None)).await {
        Ok(object) => Ok(Some(object)),
        Err(client::kube::Error::Api(status)) if is_gone(&status) => Ok(None),
        Err(error) => Err(error),
    }
}

pub async fn read(client: &Client, path: &str) -> Result<Value, client::kube::Error> {
    let request = Request::get(path).header(http::header::ACCEPT, "application/json").body(Vec::new());
    client.request(request.map_err(client::kube::Error::HttpError)?).await
}

/// Whether an error means that the object does not exist. A version that is no longer served also gives a 404, but
/// without an object name.
pub fn is_gone(status: &client::kube::core::Status) -> bool {
    status.code == 404 && status.details.as_ref().is_some_and(|details| !details.name.is_empty())
}

pub fn all_namespaces_api<K: Resource<DynamicType = ApiResource>>(client: &Client, kind: &Kind) -> Api<K> {
    let resource = ApiResource {
        group: kind.group.to_string(),
        version: kind.version.to_string(),
        api_version: kind.api_version(),
        kind: kind.kind.to_string(),
        plural: kind.plural.to_string(),
    };
    Api::all_with(client.clone(), &resource)
}

/// Returns the message to show to users.
pub fn error_message(error: &client::kube::Error) -> String {
    match error {
        client::kube::Error::Api(status) => status.message.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use controllers::Kind;
    use k8s_openapi::api::apps::v1::Deployment;
    use k8s_openapi::api::core::v1::Namespace;

    fn check(kind: Kind, namespace: Option<&str>, name: &str, sub: Option<&str>, expected: &str) {
        let target = Target { kind, namespace: namespace.map(str::to_owned), name: name.to_owned() };
        assert_eq!(path(&target, sub), expected);
    }

    #[test]
    fn paths() {
        check(Kind::of::<Namespace>(), None, "blue", Some("finalize"), "/api/v1/namespaces/blue/finalize");
        let deployment = Kind::of::<Deployment>;
        check(deployment(), Some("ns"), "d", None, "/apis/apps/v1/namespaces/ns/deployments/d");
        check(deployment(), Some("ns"), "", None, "/apis/apps/v1/namespaces/ns/deployments");
        check(deployment(), Some("ns"), "d", Some("status"), "/apis/apps/v1/namespaces/ns/deployments/d/status");
    }
}
