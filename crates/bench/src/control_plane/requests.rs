//! Requests that both `versus` and `scale` send.

use http::Method;
use serde_json::{Value, json};

use crate::api::connection::Ask;

/// All Deployments made by [`deployment`].
pub const DEPLOYMENTS: &str = "/apis/apps/v1/deployments?labelSelector=bench";

pub fn post(path: impl Into<String>, object: &Value) -> Ask {
    Ask::json(Method::POST, path, object.to_string())
}

pub fn deployments_in(namespace: usize) -> String {
    format!("/apis/apps/v1/namespaces/bench-{namespace}/deployments")
}

/// The Deployment `web-N`, with small pods that have only the default tolerations.
pub fn deployment(n: usize, replicas: usize) -> Value {
    let mut deployment = crate::plane::workload(n, replicas);
    deployment["metadata"]["labels"] = json!({"bench": "true"});
    deployment["spec"]["template"]["spec"]["tolerations"] = json!([]);
    deployment
}

/// Starts a rolling update of `web-N`.
pub fn roll_out(namespace: usize, n: usize, release: usize) -> Ask {
    let template = json!({"metadata": {"annotations": {"example.com/release": release.to_string()}}});
    let (path, patch) = (format!("{}/web-{n}", deployments_in(namespace)), json!({"spec": {"template": template}}));
    Ask { content_type: "application/merge-patch+json", ..Ask::json(Method::PATCH, path, patch.to_string()) }
}
