//! Requests that several commands send.

use http::Method;
use serde_json::{Value, json};

use crate::api::connection::ApiRequest;

/// All Deployments made by [`super::PodShape::deployment`].
pub const DEPLOYMENTS: &str = "/apis/apps/v1/deployments?labelSelector=bench";

pub fn post(path: impl Into<String>, object: &Value) -> ApiRequest {
    ApiRequest::json(Method::POST, path, object.to_string())
}

pub fn deployments_in(namespace: usize) -> String {
    format!("/apis/apps/v1/namespaces/bench-{namespace}/deployments")
}

pub fn merge_patch(path: impl Into<String>, patch: &Value) -> ApiRequest {
    ApiRequest {
        content_type: "application/merge-patch+json",
        ..ApiRequest::json(Method::PATCH, path, patch.to_string())
    }
}

/// Lists only the metadata of objects.
pub fn list_metadata(path: impl Into<String>) -> ApiRequest {
    ApiRequest { accept: "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io", ..ApiRequest::get(path) }
}

/// Creates the Service `web-N`, which selects the pods of the Deployment `web-TARGET`.
pub fn service(namespace: usize, n: usize, target: usize) -> ApiRequest {
    let spec = json!({"selector": {"app": format!("web-{target}")}, "ports": [{"port": 80}]});
    let path = format!("/api/v1/namespaces/bench-{namespace}/services");
    post(path, &json!({"metadata": {"name": format!("web-{n}")}, "spec": spec}))
}

/// Starts a rolling update of `web-N`.
pub fn roll_out(namespace: usize, n: usize, release: usize) -> ApiRequest {
    let template = json!({"metadata": {"annotations": {"example.com/release": release.to_string()}}});
    merge_patch(format!("{}/web-{n}", deployments_in(namespace)), &json!({"spec": {"template": template}}))
}
