//! The requests of an operator installation: OpenAPI reads, a large CRD, and a Helm release with an upgrade.

use anyhow::{Context, Result};
use http::Method;
use serde_json::{Value, json};

use super::eventually;
use crate::api::connection::ApiRequest;
use crate::control_plane::ControlPlane;
use crate::control_plane::requests::{merge_patch, post};
use crate::versus::operator_scenarios::{SECRETS, release_secret, upgrade};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// With this many components, the store and the watch cache treat the CRD as a large object.
const CRD_SCHEMA_COMPONENTS: usize = 40;

/// Installs operator `n`, upgrades its release, and uses its kind.
pub(super) async fn run(plane: &ControlPlane, n: usize) -> Result<()> {
    let (api, group) = (&plane.api, format!("operator{n}.example.com"));
    api.send(post(SECRETS, &release_secret(n, 1, "deployed"))).await?;
    api.send(post(CRDS, &crd(&group))).await?;
    let stacks = format!("/apis/{group}/v1/stacks");
    let stack = json!({"apiVersion": format!("{group}/v1"), "kind": "Stack", "metadata": {"name": "main"},
        "spec": {"component0": {"cpu": "100m", "args": ["--quiet"]}}});
    eventually(async || api.send(post(&stacks, &stack)).await).await?;
    api.send(merge_patch(format!("{stacks}/main/status"), &json!({"status": {"phase": "Ready"}}))).await?;
    eventually(async || read_openapi(plane, &format!("apis/{group}/v1")).await).await?;
    read_openapi(plane, "api/v1").await?;
    api.send(ApiRequest::get(format!("{SECRETS}?labelSelector=name%3Dapp-{n}"))).await?;
    api.send_sequentially(upgrade(n, 1).into()).await?;
    api.send(ApiRequest::json(Method::DELETE, format!("{stacks}/main"), "")).await
}

async fn read_openapi(plane: &ControlPlane, path: &str) -> Result<()> {
    let index = plane.api.read(ApiRequest::get("/openapi/v3")).await?;
    index["paths"].get(path).with_context(|| format!("{path} is not in /openapi/v3"))?;
    plane.api.connection().await?.with_gzip().send(ApiRequest::get(format!("/openapi/v3/{path}"))).await
}

fn crd(group: &str) -> Value {
    let component = |n: usize| {
        let description = format!("Settings of component {n}, which apply to each of its pods. ").repeat(10);
        let schema = json!({"type": "object", "description": description, "properties": {
            "cpu": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}],
                "pattern": r"^[0-9]+(\.[0-9]+)?m?$"},
            "args": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "atomic"},
            "labels": {"type": "object", "additionalProperties": {"type": "string"}},
            "since": {"type": "string", "format": "date-time"},
        }});
        (format!("component{n}"), schema)
    };
    let spec = json!({"type": "object", "properties": (0..CRD_SCHEMA_COMPONENTS).map(component).collect::<Value>()});
    let status = json!({"type": "object", "properties": {"phase": {"type": "string"}}});
    let version = json!({"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}}});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("stacks.{group}")},
        "spec": {"group": group, "scope": "Cluster", "names": {"kind": "Stack", "plural": "stacks"}, "versions": [version]}})
}
