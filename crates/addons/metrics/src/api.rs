//! `metrics.k8s.io`: discovery documents, and node and pod metrics that are collected on request.

use std::collections::{BTreeMap, HashSet};

use anyhow::Context;
use client::kube::{self, Client};
use daemon::health::PageResponse;
use futures::{StreamExt, stream};
use http::{Request, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::collector::{Collector, SamplePair};
use crate::sample::{Usage, usage};

const GROUP: &str = "metrics.k8s.io";
/// Both versions have the same fields. The APIServices decide which of them a cluster serves.
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const JSON: &str = "application/json";
const MAX_CONCURRENT_SCRAPES: usize = 32;
/// The address types by which a kubelet is reached, in order of preference.
const ADDRESS_TYPES: [&str; 5] = ["InternalIP", "ExternalIP", "Hostname", "InternalDNS", "ExternalDNS"];

pub struct MetricsApi {
    pub client: Client,
    pub collector: Collector,
}

/// The fields of a Node or a Pod that are needed here.
#[derive(Clone, Debug, Deserialize)]
struct NodeOrPod {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Clone, Debug, Deserialize)]
struct Metadata {
    name: String,
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    node_name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    phase: String,
    addresses: Vec<Address>,
    daemon_endpoints: Value,
}

#[derive(Clone, Debug, Deserialize)]
struct Address {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

#[derive(Deserialize)]
struct List {
    items: Vec<NodeOrPod>,
}

/// The target of a request.
#[derive(Debug, PartialEq, Eq)]
enum Route<'a> {
    Document(Value),
    Nodes(Option<&'a str>),
    /// The namespace and the pod name. `None` selects all.
    Pods(Option<&'a str>, Option<&'a str>),
}

fn route(path: &str) -> Option<Route<'_>> {
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let rest = match parts.as_slice() {
        ["apis"] => {
            return Some(Route::Document(json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": [api_group()]})));
        }
        ["apis", GROUP] => return Some(Route::Document(api_group())),
        ["apis", GROUP, version] if VERSIONS.contains(version) => return Some(Route::Document(resources(version))),
        ["apis", GROUP, version, rest @ ..] if VERSIONS.contains(version) => rest,
        _ => return None,
    };
    match *rest {
        ["nodes"] => Some(Route::Nodes(None)),
        ["nodes", name] => Some(Route::Nodes(Some(name))),
        ["pods"] => Some(Route::Pods(None, None)),
        ["namespaces", namespace, "pods"] => Some(Route::Pods(Some(namespace), None)),
        ["namespaces", namespace, "pods", name] => Some(Route::Pods(Some(namespace), Some(name))),
        _ => None,
    }
}

fn api_group() -> Value {
    let all = VERSIONS.map(|version| json!({"groupVersion": format!("{GROUP}/{version}"), "version": version}));
    json!({"kind": "APIGroup", "apiVersion": "v1", "name": GROUP, "versions": all, "preferredVersion": all[0]})
}

fn resources(version: &str) -> Value {
    let resource = |name: &str, kind: &str, namespaced: bool| json!({"name": name, "singularName": "", "namespaced": namespaced, "kind": kind, "verbs": ["get", "list"]});
    let all = [resource("nodes", "NodeMetrics", false), resource("pods", "PodMetrics", true)];
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{GROUP}/{version}"), "resources": all})
}

impl MetricsApi {
    /// Returns the response, or `None` if the path is unknown.
    pub async fn answer(&self, path: &str, query: &str) -> Option<PageResponse> {
        let version = path.trim_matches('/').split('/').nth(2).unwrap_or_default();
        let versioned = |found: Option<Value>| found.map(|found| with_api_version(found, version));
        let result = match route(path)? {
            Route::Document(document) => Ok(Some(document)),
            Route::Nodes(name) => self.node_metrics(name, query).await.map(versioned),
            Route::Pods(namespace, name) => self.pods(namespace, name, query).await.map(versioned),
        };
        Some(match result {
            Ok(Some(result)) => (StatusCode::OK, JSON, result.to_string()),
            Ok(None) => {
                let name = path.rsplit('/').next().unwrap_or_default();
                let plural = if path.contains("/pods/") { "pods" } else { "nodes" };
                status_response(StatusCode::NOT_FOUND, "NotFound", format!("{plural}.{GROUP} {name:?} not found"))
            }
            Err(error) => error_response(&error),
        })
    }

    async fn list(&self, path: &str, query: &str) -> anyhow::Result<Vec<NodeOrPod>> {
        let selectors =
            query.split('&').filter(|pair| pair.starts_with("labelSelector=") || pair.starts_with("fieldSelector="));
        let uri = format!("{path}?{}", selectors.collect::<Vec<_>>().join("&"));
        let request = Request::get(uri).body(Vec::new())?;
        let list: List = self.client.request(request).await.with_context(|| format!("failed to list {path}"))?;
        Ok(list.items)
    }

    /// Lists Nodes. An unfiltered list also drops the samples of deleted Nodes.
    async fn list_nodes(&self, query: &str) -> anyhow::Result<Vec<NodeOrPod>> {
        let nodes = self.list("/api/v1/nodes", query).await?;
        if !query.contains("Selector=") {
            let names: HashSet<&str> = nodes.iter().map(|node| node.metadata.name.as_str()).collect();
            self.collector.retain_nodes(|known| names.contains(known));
        }
        Ok(nodes)
    }

    /// Returns the samples of those nodes whose kubelet responds.
    async fn scrape_nodes(&self, nodes: Vec<NodeOrPod>) -> BTreeMap<String, SamplePair> {
        let scrape = |node: NodeOrPod| async move {
            let url = resource_url(&node)?;
            Some((node.metadata.name.clone(), self.collector.node_samples(&node.metadata.name, &url).await?))
        };
        stream::iter(nodes)
            .map(scrape)
            .buffer_unordered(MAX_CONCURRENT_SCRAPES)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    async fn node_metrics(&self, name: Option<&str>, query: &str) -> anyhow::Result<Option<Value>> {
        let mut nodes = self.list_nodes(query).await?;
        nodes.retain(|node| name.is_none_or(|name| node.metadata.name == name));
        let windows = self.scrape_nodes(nodes.clone()).await;
        let items = nodes.iter().filter_map(|node| {
            let (before, now) = windows.get(&node.metadata.name)?;
            Some(metrics_object("NodeMetrics", node, "usage", &usage(before.node, now.node)?))
        });
        Ok(item_or_list("NodeMetricsList", items.collect(), name))
    }

    async fn pods(&self, namespace: Option<&str>, name: Option<&str>, query: &str) -> anyhow::Result<Option<Value>> {
        let path = namespace.map_or("/api/v1/pods".to_owned(), |name| format!("/api/v1/namespaces/{name}/pods"));
        let mut pods = self.list(&path, query).await?;
        pods.retain(|pod| pod.status.phase == "Running" && name.is_none_or(|name| pod.metadata.name == name));
        let mut nodes = self.list_nodes("").await?;
        nodes.retain(|node| pods.iter().any(|pod| pod.spec.node_name == node.metadata.name));
        let windows = self.scrape_nodes(nodes).await;
        let items = pods.iter().filter_map(|pod| {
            let window = windows.get(&pod.spec.node_name)?;
            Some(metrics_object("PodMetrics", pod, "containers", &container_usage(pod, window)?))
        });
        Ok(item_or_list("PodMetricsList", items.collect(), name))
    }
}

fn status_response(code: StatusCode, reason: &str, message: String) -> PageResponse {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "reason": reason, "message": message, "code": code.as_u16()});
    (code, JSON, status.to_string())
}

/// Selectors are passed to the API server unparsed, so its 400 is returned to the client.
fn error_response(error: &anyhow::Error) -> PageResponse {
    match error.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(refusal)) if refusal.code == 400 => {
            status_response(StatusCode::BAD_REQUEST, "BadRequest", refusal.message.clone())
        }
        _ => status_response(StatusCode::INTERNAL_SERVER_ERROR, "InternalError", format!("{error:#}")),
    }
}

fn resource_url(node: &NodeOrPod) -> Option<String> {
    let address = |kind: &str| node.status.addresses.iter().find(|address| address.kind == kind);
    let address = &ADDRESS_TYPES.into_iter().find_map(address)?.address;
    let port =
        node.status.daemon_endpoints["kubeletEndpoint"]["Port"].as_u64().filter(|port| *port != 0).unwrap_or(10250);
    let host = if address.contains(':') { format!("[{address}]") } else { address.clone() };
    // A node sets its own address, and must not be able to choose the path that is requested with our credentials.
    let is_host = address.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c));
    is_host.then(|| format!("https://{host}:{port}/metrics/resource"))
}

/// Returns the usage of all of a pod's containers, or `None` if any lacks a sample, because an autoscaler would mistake
/// a part for the whole pod. It reports the oldest of the containers' measurement windows.
fn container_usage(pod: &NodeOrPod, (before, now): &SamplePair) -> Option<Usage> {
    let own = now.containers.iter().filter(|(key, _)| key.0 == pod.metadata.namespace && key.1 == pod.metadata.name);
    let all = own.map(|(key, used)| Some((&key.2, usage(*before.containers.get(key)?, *used)?)));
    let all = all.collect::<Option<Vec<_>>>()?;
    let (_, oldest) = all.iter().min_by_key(|(_, used)| used.at)?;
    let usage_json = all.iter().map(|(name, used)| json!({"name": name, "usage": used.usage_json})).collect();
    Some(Usage { at: oldest.at, seconds: oldest.seconds, usage_json })
}

fn metrics_object(kind: &str, of: &NodeOrPod, field: &str, used: &Usage) -> Value {
    let mut metadata = json!({"name": of.metadata.name, "creationTimestamp": used.at.to_string()});
    if !of.metadata.namespace.is_empty() {
        metadata["namespace"] = of.metadata.namespace.clone().into();
    }
    if !of.metadata.labels.is_empty() {
        metadata["labels"] = json!(of.metadata.labels);
    }
    let window = format!("{:.3}s", used.seconds);
    json!({"kind": kind, "metadata": metadata, "timestamp": used.at.to_string(), "window": window,
        field: used.usage_json})
}

/// Sets the `apiVersion` of an object, or of a list and its items.
fn with_api_version(mut found: Value, version: &str) -> Value {
    let api_version = Value::from(format!("{GROUP}/{version}"));
    for item in found.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten() {
        item["apiVersion"] = api_version.clone();
    }
    found["apiVersion"] = api_version;
    found
}

fn item_or_list(kind: &str, items: Vec<Value>, name: Option<&str>) -> Option<Value> {
    match name {
        Some(_) => items.into_iter().next(),
        None => Some(json!({"kind": kind, "metadata": {}, "items": items})),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use client::kube::client::Body;

    use super::*;
    use crate::sample::Sample;

    #[test]
    fn paths() {
        assert_eq!(route("/apis/metrics.k8s.io/v1beta1/nodes/a"), Some(Route::Nodes(Some("a"))));
        assert_eq!(route("/apis/metrics.k8s.io/v1beta1/pods"), Some(Route::Pods(None, None)));
        assert_eq!(route("/apis/metrics.k8s.io/v1beta1/namespaces/n/pods/p"), Some(Route::Pods(Some("n"), Some("p"))));
        assert!(matches!(route("/apis/metrics.k8s.io/v1beta1"), Some(Route::Document(_))));
        assert_eq!(route("/apis/metrics.k8s.io/v1beta1/other"), None);
        assert_eq!(route("/healthz"), None);
    }

    #[tokio::test]
    async fn each_version_answers_in_that_version() {
        let service = tower::service_fn(|_: Request<Body>| {
            std::future::ready(http::Response::builder().body(Body::from(br#"{"items": []}"#.to_vec())))
        });
        let client = Client::new(service, "default");
        let served = MetricsApi { collector: Collector::new(client.clone()), client };
        for version in VERSIONS {
            for (path, field) in [("", "groupVersion"), ("/nodes", "apiVersion"), ("/namespaces/n/pods", "apiVersion")]
            {
                let (.., body) = served.answer(&format!("/apis/{GROUP}/{version}{path}"), "").await.expect("a route");
                assert_eq!(body.parse::<Value>().expect("JSON")[field], format!("{GROUP}/{version}"));
            }
        }
        assert_eq!(with_api_version(json!({"items": [{}]}), "v1")["items"][0]["apiVersion"], "metrics.k8s.io/v1");
        assert_eq!(route("/apis/metrics.k8s.io/v2/nodes"), None);
    }

    #[test]
    fn a_bad_selector_is_a_client_error() {
        let answered = |code: u16| {
            let refusal = kube::Error::Api(kube::core::Status::failure("no", "").with_code(code).boxed());
            error_response(&anyhow::Error::new(refusal).context("cannot list")).0.as_u16()
        };
        assert_eq!((answered(400), answered(403)), (400, 500));
    }

    #[test]
    fn pod_metrics_list_all_containers() {
        let sample = |cpu: f64, at: i64| {
            let text = format!(
                "container_cpu_usage_seconds_total{{container=\"c\",namespace=\"n\",pod=\"p\"}} {cpu}\n\
                 container_cpu_usage_seconds_total{{container=\"new\",namespace=\"n\",pod=\"p\"}} 1\n"
            );
            let text = if at == 0 { text.lines().next().unwrap_or_default().to_owned() } else { text };
            Arc::new(Sample::parse(&text, jiff::Timestamp::from_second(at).expect("a time")))
        };
        let pod: NodeOrPod =
            serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n"}})).expect("a pod");
        assert_eq!(container_usage(&pod, &(sample(1.0, 0), sample(3.0, 4))), None, "one has only just begun");
        let found = container_usage(&pod, &(sample(1.0, 4), sample(3.0, 8))).expect("both ran").usage_json;
        assert_eq!(found[0], json!({"name": "c", "usage": {"cpu": "500000000n", "memory": "0Ki"}}));
        assert_eq!(found[1]["name"], "new");
    }

    #[test]
    fn a_kubelet_is_reached_by_any_address_type() {
        let node =
            json!({"metadata": {"name": "n"}, "status": {"addresses": [{"type": "ExternalIP", "address": "::2"}]}});
        let url = resource_url(&serde_json::from_value(node).expect("a node"));
        assert_eq!(url.as_deref(), Some("https://[::2]:10250/metrics/resource"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_deleted_node_is_forgotten_though_only_pods_are_asked_for() {
        let service = tower::service_fn(|_: Request<Body>| {
            std::future::ready(http::Response::builder().body(Body::from(br#"{"items": []}"#.to_vec())))
        });
        let client = Client::new(service, "default");
        let served = MetricsApi { collector: Collector::new(client.clone()), client };
        let (sample, _) = served.collector.node_samples("n", "https://n/metrics/resource").await.expect("it answers");
        served.node_metrics(None, "labelSelector=a").await.expect("a list");
        assert_eq!(Arc::strong_count(&sample), 2);
        served.pods(None, None, "labelSelector=a").await.expect("a list");
        assert_eq!(Arc::strong_count(&sample), 1);
    }

    #[test]
    fn a_node_address_cannot_inject_a_url_path() {
        let address = json!({"type": "InternalIP", "address": "10.0.0.1/api?"});
        let node = json!({"metadata": {"name": "n"}, "status": {"addresses": [address]}});
        assert_eq!(resource_url(&serde_json::from_value(node).expect("a node")), None);
    }
}
