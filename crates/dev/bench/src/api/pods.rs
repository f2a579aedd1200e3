//! The pods of the benchmark, which have a realistic size and are spread over namespaces and labels.

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use serde_json::{Value, json};

use super::connection::{ApiRequest, Connection};
use super::connection_for;

/// The number of clients that create the pods concurrently.
pub const WRITERS: usize = 128;
pub const NAMESPACES: usize = 10;
const APP_LABEL_VALUES: usize = 100;

#[derive(Debug, Clone, Copy)]
pub struct Pods {
    pub count: usize,
}

pub fn namespace(n: usize) -> String {
    format!("/api/v1/namespaces/bench-{}", n % NAMESPACES)
}

/// Returns a typical replica, with the fields that its controller and its author would set.
pub fn manifest(name: &str, n: usize) -> Value {
    let app = format!("app-{}", n % APP_LABEL_VALUES);
    let probe = json!({"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 10});
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": name,
            "labels": {"app": app, "tier": "web", "pod-template-hash": "5d8f7c6b9"},
            "annotations": {"example.com/release": "2026.12", "example.com/owner": "the harbour master's office"},
        },
        "spec": {
            "nodeName": format!("node-{}", n % 500),
            "containers": [{
                "name": "web", "image": "registry.example.com/harbour/web:v1.24.3",
                "args": ["--listen=:8080", "--log-level=info"],
                "env": [{"name": "REGION", "value": "north"}, {"name": "APP", "value": app}],
                "ports": [{"containerPort": 8080, "name": "http"}],
                "readinessProbe": probe, "livenessProbe": probe,
                "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
            }],
        },
    })
}

impl Pods {
    pub async fn create(connections: &[Connection], count: usize) -> Result<Pods> {
        let account =
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}}).to_string();
        for n in 0..NAMESPACES {
            let name = format!("bench-{n}");
            let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}).to_string();
            connections[0].send(ApiRequest::json(Method::POST, "/api/v1/namespaces", object)).await?;
            // Pods need the default ServiceAccount, and no controller runs here to create it.
            let accounts = namespace(n) + "/serviceaccounts";
            connections[0].send(ApiRequest::json(Method::POST, accounts, account.clone())).await?;
        }
        let creating = (0..count).map(|n| {
            let body = manifest(&format!("pod-{n}"), n).to_string();
            let connection = connection_for(connections, n);
            async move { connection.send(ApiRequest::json(Method::POST, namespace(n) + "/pods", body)).await }
        });
        stream::iter(creating).buffer_unordered(WRITERS).try_collect::<()>().await?;
        Ok(Pods { count })
    }

    /// Returns the path of pod `n`, wrapping around after the last.
    pub fn path(&self, n: usize) -> String {
        let n = n % self.count;
        format!("{}/pods/pod-{n}", namespace(n))
    }
}
