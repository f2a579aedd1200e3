//! A short mix of what real clusters do, from which `hack/layout` learns which code runs. It measures nothing.
//!
//! It checks that webhooks, policies and CEL rules take effect, because the profile would silently lack them otherwise.

mod install;
mod webhook;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use k8s_openapi::ByteString;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::webhook::Webhook;
use crate::api::connection::{ApiRequest, Connection};
use crate::api::requests::TABLE;
use crate::api::server::CertificateDir;
use crate::control_plane::Daemon::{ApiServer, Store};
use crate::control_plane::requests::{deployments_in, list_metadata, merge_patch, post, roll_out, service};
use crate::control_plane::watch::Object;
use crate::control_plane::{ControlPlane, Distribution, Options, SECOND, positive};
use crate::interrupts::run_until_signal;

/// Each document starts with a comment that holds the object's path.
const CLUSTER_OBJECTS: &str = include_str!("../../data/train-cluster.yaml");
const NAMESPACE_OBJECTS: &str = include_str!("../../data/train-namespace.yaml");
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const NODES_PER_ROUND: usize = 10;
/// Shorter than the kubelet's, so that heartbeats have about the weight that they have in a larger cluster.
const RENEW_SECONDS: u64 = 2;
const REPLICAS: usize = 3;
const OPERATORS: usize = 10;
const OPERATOR_WORKERS: usize = 8;
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);

/// Run a broad mix of requests for profile-guided optimization, then stop the daemons with SIGTERM
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    options: Options,
    /// Timeout for the whole mix
    #[arg(long, default_value_t = 900, value_parser = positive::<u64>())]
    timeout_seconds: u64,
}

/// Runs the mix once.
///
/// # Errors
///
/// Fails if a request does not have its expected effect, a daemon exits, or the time runs out.
pub async fn run(flags: Flags) -> Result<()> {
    let distribution = Distribution::from_directory(&flags.options.bin)?;
    flags.options.check_environment()?;
    let dir = flags.options.create_temp_dir()?;
    let extra = audit_and_encryption(dir.path())?;
    let extra: Vec<_> = extra.iter().map(|flag| (ApiServer, flag.as_str())).collect();
    run_until_signal(Box::pin(async {
        let webhook = Webhook::start().await?;
        let plane = Box::pin(ControlPlane::start(&distribution, &flags.options, "train", &extra)).await?;
        plane
            .supervise(Duration::from_secs(flags.timeout_seconds), Box::pin(run_request_mix(&plane, &webhook)))
            .await?;
        plane.stop().await
    }))
    .await
}

/// Returns the flags of two features that kubeadm turns on.
fn audit_and_encryption(dir: &Path) -> Result<[String; 3]> {
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
        "rules": [{"level": "None", "userGroups": ["system:nodes"]}, {"level": "Metadata"}]});
    let key = json!({"name": "train", "secret": ByteString(rand::random::<[u8; 32]>().into())});
    let encryption = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": [key]}}]}]});
    let file = |name: &str, content: Value| CertificateDir(dir).write(name, &content.to_string());
    Ok([
        format!("--audit-policy-file={}", file("audit.json", policy)?.display()),
        format!("--audit-log-path={}", dir.join("audit.log").display()),
        format!("--encryption-provider-config={}", file("encryption.json", encryption)?.display()),
    ])
}

async fn run_request_mix(plane: &ControlPlane, webhook: &Webhook) -> Result<()> {
    // Killed daemons write no profile, so the first round only gives them something to recover.
    Box::pin(run_round(plane, webhook, 0, 2)).await.context("before the restart")?;
    for daemon in [Store, ApiServer] {
        plane.restart(daemon)?;
        plane.wait_ready(daemon).await?;
    }
    Box::pin(run_round(plane, webhook, 1, 20)).await.context("after the restart")?;
    for n in 0..OPERATORS {
        Box::pin(install::run(plane, n)).await.context("installing an operator")?;
    }
    let namespace = "/api/v1/namespaces/bench-0";
    plane.api.send(ApiRequest::json(Method::DELETE, namespace, "{}")).await?;
    eventually(async || rejected(plane.api.send(ApiRequest::get(namespace)).await, "404 Not Found"))
        .await
        .context(namespace)
}

/// Adds nodes, and runs this many apps and their operator in the namespace `bench-NUMBER`.
async fn run_round(plane: &ControlPlane, webhook: &Webhook, number: usize, apps: usize) -> Result<()> {
    let (api, shape, namespace) = (&plane.api, plane.options.pod_shape, format!("bench-{number}"));
    plane.start_nodes(NODES_PER_ROUND, RENEW_SECONDS).await?;
    plane.create_namespaces(number..number + 1).await?;
    let objects = CLUSTER_OBJECTS.replace("$WEBHOOK", &webhook.address.to_string());
    api.send_sequentially(apply_all(&objects.replace("$CA", &json!(webhook.ca_bundle).to_string()))?).await?;
    eventually(async || check_admission(plane, &namespace).await).await?;
    api.send_sequentially(apply_all(&NAMESPACE_OBJECTS.replace("$NAMESPACE", &namespace))?).await?;

    let deployments = deployments_in(number);
    for n in 0..apps {
        api.send_sequentially(shape.dependencies(&namespace, &format!("web-{n}"))).await?;
        api.send_sequentially(vec![service(number, n, n), post(&deployments, &shape.deployment(n, REPLICAS))]).await?;
    }
    api.until(&deployments, apps, Object::is_rolled_out).await?;
    api.send_all(apps, &|n| roll_out(number, n, 1)).await?;
    Box::pin(simulate_operator(plane, &namespace, 3 * apps)).await?;
    api.until(&deployments, apps, |found| found.metadata.generation > 1 && found.is_rolled_out()).await?;
    api.until(&format!("/apis/batch/v1/namespaces/{namespace}/jobs"), 1, |job| job.has_condition("Complete")).await?;
    // The garbage collector deletes its ReplicaSets and pods.
    api.send(ApiRequest::json(Method::DELETE, format!("{deployments}/web-1"), "{}")).await?;
    api.metrics().await?;
    plane.counters().await.map(drop)
}

async fn check_admission(plane: &ControlPlane, namespace: &str) -> Result<()> {
    let path = format!("/api/v1/namespaces/{namespace}/pods?dryRun=All");
    let mut pod = plane.options.pod_shape.pod("check", "check");
    let admitted = plane.api.read(post(&path, &pod)).await?;
    ensure!(admitted["metadata"]["labels"]["injected"] == "true", "the mutating webhook was not called");
    pod["spec"]["containers"][0]["image"] = "web:latest".into();
    rejected(plane.api.send(post(&path, &pod)).await, "images must be pinned")
}

/// Acts like an operator: it has a ServiceAccount token, uses discovery, and manages custom resources.
async fn simulate_operator(plane: &ControlPlane, namespace: &str, count: usize) -> Result<()> {
    let (core, path) =
        (format!("/api/v1/namespaces/{namespace}"), format!("/apis/example.com/v1/namespaces/{namespace}/databases"));
    let request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"audiences": []}});
    let issued = plane.api.read(post(format!("{core}/serviceaccounts/operator/token"), &request)).await?;
    let token = issued["status"]["token"].as_str().context("the TokenRequest returned no token")?;
    let client = plane.connect_with_token(token).await?;
    eventually(async || rejected(client.send(post(&path, &database(0, 2))).await, "replicas must be odd")).await?;
    let writes = stream::iter(0..count).map(|n| reconcile(&client, &path, n));
    let watch = plane.api.until(&path, count, |database| database.has_condition("Ready"));
    tokio::try_join!(writes.buffer_unordered(OPERATOR_WORKERS).try_collect::<()>(), watch)?;
    for request in [
        ApiRequest { accept: DISCOVERY, ..ApiRequest::get("/apis") },
        ApiRequest { accept: TABLE, ..ApiRequest::get(&path) },
        ApiRequest::get(format!("{core}/pods?labelSelector=app&limit=20")),
        list_metadata(format!("{core}/secrets")),
    ] {
        client.send(request).await?;
    }
    let access = json!({"spec": {"user": "monitor", "resourceAttributes": {"verb": "get", "resource": "nodes"}}});
    plane.api.send(post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &access)).await?;
    plane.api.send(post("/apis/authentication.k8s.io/v1/tokenreviews", &json!({"spec": {"token": token}}))).await
}

async fn reconcile(client: &Connection, collection: &str, n: usize) -> Result<()> {
    let path = format!("{collection}/db-{n}");
    client.send(post(collection, &database(n, 1))).await?;
    client.send(apply(&path, database(n, 3).to_string())).await?;
    let mut object = client.read(ApiRequest::get(&path)).await?;
    object["spec"]["timeout"] = "1m".into();
    client.send(ApiRequest::json(Method::PUT, &path, object.to_string())).await?;
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    client.send(merge_patch(format!("{path}/status"), &status)).await
}

fn database(n: usize, replicas: usize) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Database", "metadata": {"name": format!("db-{n}")},
        "spec": {"replicas": replicas, "users": [{"name": "shop", "role": "owner"}, {"name": "reports"}]}})
}

fn apply(path: &str, object: String) -> ApiRequest {
    let path = format!("{path}?fieldManager=train&force=true");
    ApiRequest { content_type: "application/apply-patch+yaml", ..ApiRequest::json(Method::PATCH, path, object) }
}

fn apply_all(documents: &str) -> Result<Vec<ApiRequest>> {
    let request = |document: &str| {
        let parts = document.trim_start().strip_prefix("# ").and_then(|rest| rest.split_once('\n'));
        parts.map(|(path, object)| apply(path.trim_end(), object.to_owned())).context("a document has no path")
    };
    documents.split("\n---").map(request).collect()
}

fn rejected(result: Result<()>, message: &str) -> Result<()> {
    match result {
        Ok(()) => bail!("expected the error {message:?}, but the request succeeded"),
        Err(error) if error.to_string().contains(message) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Retries a check whose precondition takes effect asynchronously.
async fn eventually(check: impl AsyncFn() -> Result<()>) -> Result<()> {
    let started = Instant::now();
    while let Err(error) = check().await {
        ensure!(started.elapsed() < RETRY_TIMEOUT, error);
        sleep(SECOND / 4).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_document_is_applied_under_its_own_name() {
        for documents in [CLUSTER_OBJECTS, NAMESPACE_OBJECTS] {
            let requests = apply_all(documents).expect("every document has a path");
            assert_eq!(requests.len(), documents.matches("\nkind: ").count());
            for ApiRequest { path, body, .. } in requests {
                let name = path.rsplit(['/', '?']).nth(1).expect("a name before the query");
                assert!(String::from_utf8_lossy(&body).contains(&format!("name: {name}")), "{path}");
            }
        }
    }
}
