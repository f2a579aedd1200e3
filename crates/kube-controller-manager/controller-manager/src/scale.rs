//! Reads the `scale` subresource of any kind, for HPAs and PDBs. Errors are messages for users.

use client::kube::Client;
use controllers::Kind;
use controllers::plan::Target;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::Value;

use crate::request::{self, error_message};

/// Built-in scalable kinds, which need no discovery.
const BUILT_IN_KINDS: [(&str, &str, &str); 4] = [
    ("apps/v1", "Deployment", "deployments"),
    ("apps/v1", "ReplicaSet", "replicasets"),
    ("apps/v1", "StatefulSet", "statefulsets"),
    ("v1", "ReplicationController", "replicationcontrollers"),
];

/// Returns the object's address and its scale.
pub async fn read(client: &Client, namespace: &str, kind: Kind, name: &str) -> Result<(Target, Value), String> {
    let target = Target { kind, namespace: Some(namespace.to_owned()), name: name.to_owned() };
    let scale =
        request::read(client, &request::path(&target, Some("scale"))).await.map_err(|error| error_message(&error))?;
    Ok((target, scale))
}

/// Returns the scale of an owner, or `None` if it does not exist.
pub async fn of_owner(client: &Client, namespace: &str, owner: &OwnerReference) -> Result<Option<Value>, String> {
    let kind = resolve_in_version(client, &owner.api_version, &owner.kind).await?;
    let target = Target { kind, namespace: Some(namespace.to_owned()), name: owner.name.clone() };
    let error = match request::read(client, &request::path(&target, Some("scale"))).await {
        Ok(scale) => return Ok(Some(scale)),
        Err(error) => error,
    };
    let Kind { group, plural, .. } = &target.kind;
    let listed = list_resources(client, &owner.api_version).await.map_err(|_| error_message(&error))?;
    let Some(all) = listed["resources"].as_array() else { return Ok(None) };
    if !all.iter().any(|one| one["name"] == format!("{plural}/scale")) {
        let dot = if group.is_empty() { "" } else { "." };
        return Err(format!("{plural}{dot}{group} does not implement the scale subresource"));
    }
    if matches!(&error, client::kube::Error::Api(status) if status.code == 404) {
        Ok(None)
    } else {
        Err(error_message(&error))
    }
}

/// Resolves a kind in this version, or else in another version of its group, because the referenced one may no longer
/// be served.
pub async fn resolve_kind(client: &Client, version: &str, kind: &str) -> Result<Kind, String> {
    let Some((group, _)) = version.split_once('/').filter(|(group, _)| !group.is_empty()) else {
        return resolve_in_version(client, "v1", kind).await;
    };
    let named = resolve_in_version(client, version, kind).await;
    if named.is_err() {
        let listed = request::read(client, &format!("/apis/{group}")).await.unwrap_or_default();
        for other in listed["versions"].as_array().cloned().unwrap_or_default() {
            if let Ok(found) = resolve_in_version(client, other["groupVersion"].as_str().unwrap_or(version), kind).await
            {
                return Ok(found);
            }
        }
    }
    named
}

async fn resolve_in_version(client: &Client, version: &str, kind: &str) -> Result<Kind, String> {
    let (group, number) = version.split_once('/').unwrap_or(("", version));
    Ok(Kind {
        group: group.to_owned().into(),
        version: number.to_owned().into(),
        kind: kind.to_owned().into(),
        plural: find_plural(client, version, kind).await?.into(),
    })
}

async fn find_plural(client: &Client, version: &str, kind: &str) -> Result<String, String> {
    // Upstream also accepts kinds in lower case.
    let is_meant = |named: &str| named == kind || named.to_lowercase() == kind;
    if let Some((.., plural)) = BUILT_IN_KINDS.iter().find(|(known, named, _)| *known == version && is_meant(named)) {
        return Ok((*plural).to_owned());
    }
    let listed = list_resources(client, version).await?;
    let mut all = listed["resources"].as_array().into_iter().flatten();
    let found = all.find(|one| {
        one["kind"].as_str().is_some_and(is_meant) && one["name"].as_str().is_some_and(|name| !name.contains('/'))
    });
    let found = found.and_then(|one| one["name"].as_str()).map(str::to_owned);
    let group = version.split_once('/').map_or("", |(group, _)| group);
    found.ok_or_else(|| format!("no matches for kind {kind:?} in group {group:?}"))
}

async fn list_resources(client: &Client, version: &str) -> Result<Value, String> {
    let path = if version.contains('/') { format!("/apis/{version}") } else { format!("/api/{version}") };
    match request::read(client, &path).await {
        Err(client::kube::Error::Api(status)) if status.code == 404 => Ok(Value::Null),
        answer => answer.map_err(|error| error_message(&error)),
    }
}

#[cfg(test)]
mod tests {
    use client::kube::client::Body;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_kind_is_found_in_another_version() {
        let service = tower::service_fn(|request: http::Request<Body>| {
            let (code, body) = match request.uri().path() {
                "/apis/apps" => (200_u16, json!({"versions": [{"groupVersion": "apps/v1"}]})),
                _ => (404, json!({"kind": "Status", "status": "Failure", "code": 404})),
            };
            std::future::ready(http::Response::builder().status(code).body(Body::from(body.to_string().into_bytes())))
        });
        let client = Client::new(service, "default");
        let found = resolve_kind(&client, "apps/v1beta2", "Deployment").await.expect("it is served");
        assert_eq!((&*found.version, &*found.plural), ("v1", "deployments"));
        assert!(resolve_kind(&client, "extensions/v1beta1", "Deployment").await.is_err());
        assert_eq!(resolve_kind(&client, "/v1", "replicationcontroller").await.expect("it is known").group, "");
    }

    #[tokio::test]
    async fn an_owner_is_absent_by_status_code_and_not_by_message() {
        let service = tower::service_fn(|request: http::Request<Body>| {
            let failure = |code: u16| (code, json!({"kind": "Status", "code": code, "message": "webhook not found"}));
            let (code, body) = match request.uri().path() {
                "/apis/apps/v1" => (200, json!({"resources": [{"name": "deployments/scale"}]})),
                path => failure(if path.contains("/gone/") { 404 } else { 500 }),
            };
            std::future::ready(http::Response::builder().status(code).body(Body::from(body.to_string().into_bytes())))
        });
        let client = Client::new(service, "default");
        for (kind, name, expected) in [
            ("Deployment", "gone", Ok(None)),
            ("Deployment", "broken", Err("webhook not found")),
            ("ReplicaSet", "gone", Err("replicasets.apps does not implement the scale subresource")),
        ] {
            let (api_version, kind, name) = ("apps/v1".to_owned(), kind.to_owned(), name.to_owned());
            let owner = OwnerReference { api_version, kind, name, ..OwnerReference::default() };
            assert_eq!(of_owner(&client, "n", &owner).await, expected.map_err(str::to_owned));
        }
    }
}
