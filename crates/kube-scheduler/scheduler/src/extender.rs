//! Scheduler extenders: HTTP services that filter, score and bind after the plugins have found the feasible nodes.
//! https://github.com/kubernetes/design-proposals-archive/blob/main/scheduling/scheduler_extender.md

pub(crate) mod nodes;
mod preemption;
pub(crate) mod victims;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use client::kubeconfig::Kubeconfig;
use client::outbound;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::ListParams;
use kube::client::Body;
use kube::{Api, Client};
use scheduling::{PodInfo, Rejection};
use serde::Deserialize;
use serde_json::{Value, json};

use nodes::{FilterRequest, FilterResponse};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ExtenderConfig {
    url_prefix: String,
    filter_verb: String,
    preempt_verb: String,
    prioritize_verb: String,
    weight: i64,
    bind_verb: String,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: Option<TlsConfig>,
    #[serde(rename = "httpTimeout", deserialize_with = "gosyntax::duration::deserialize")]
    timeout: Duration,
    node_cache_capable: bool,
    managed_resources: Vec<ManagedResource>,
    ignorable: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct TlsConfig {
    ca_file: Option<std::path::PathBuf>,
    cert_file: Option<std::path::PathBuf>,
    key_file: Option<std::path::PathBuf>,
    ca_data: Option<ByteString>,
    cert_data: Option<ByteString>,
    key_data: Option<PrivateKey>,
    insecure: bool,
    server_name: String,
}

#[derive(Clone, Deserialize)]
struct PrivateKey(ByteString);

impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ManagedResource {
    name: String,
    #[serde(default)]
    ignored_by_scheduler: bool,
}

/// Validates the extenders' configuration.
pub fn check(all: &[ExtenderConfig]) -> anyhow::Result<()> {
    for (at, one) in all.iter().enumerate() {
        let uri: http::Uri = one.url_prefix.parse().with_context(|| format!("extenders[{at}].urlPrefix"))?;
        ensure!(uri.authority().is_some(), "extenders[{at}].urlPrefix: Invalid value: must be an absolute URL");
        let has_weight = one.prioritize_verb.is_empty() || one.weight > 0;
        ensure!(has_weight, "extenders[{at}].weight: Invalid value: must have a positive weight applied to it");
        let is_contradictory = |tls: &TlsConfig| tls.insecure && (tls.ca_file.is_some() || tls.ca_data.is_some());
        ensure!(
            !one.is_https() || !one.tls_config.as_ref().is_some_and(is_contradictory),
            "extenders[{at}].tlsConfig.insecure: Invalid value: cannot be combined with caFile or caData"
        );
    }
    let mut managed = BTreeSet::new();
    for ManagedResource { name, .. } in all.iter().flat_map(|one| &one.managed_resources) {
        let is_extended = name.contains('/') && !name.contains("kubernetes.io/");
        ensure!(is_extended, "extenders: managedResources: {name:?} is an invalid extended resource name");
        ensure!(managed.insert(name), "extenders: managedResources: Duplicate value: {name:?}");
    }
    let binders = all.iter().filter(|one| !one.bind_verb.is_empty()).count();
    ensure!(binders < 2, "extenders: Invalid value: found multiple extenders implementing bind");
    Ok(())
}

/// Whether any extender takes part in scheduling the pod.
pub(crate) fn any_interested(all: &[ExtenderConfig], pod: &PodInfo) -> bool {
    all.iter().any(|extender| extender.is_interested(pod))
}

/// Whether any extender takes part in preemption for the pod.
pub(crate) fn any_handles_preemption(all: &[ExtenderConfig], pod: &PodInfo) -> bool {
    all.iter().any(|extender| extender.handles_preemption(pod))
}

impl ExtenderConfig {
    fn is_https(&self) -> bool {
        self.enable_https || self.url_prefix.starts_with("https:")
    }

    pub fn url(&self) -> String {
        if self.enable_https { self.url_prefix.replacen("http:", "https:", 1) } else { self.url_prefix.clone() }
    }

    /// Returns the managed resources with `ignoredByScheduler`, which nodes need not have.
    pub(crate) fn ignored_resources(&self) -> impl Iterator<Item = &str> {
        self.managed_resources.iter().filter(|resource| resource.ignored_by_scheduler).map(|resource| &*resource.name)
    }

    pub(crate) fn is_interested(&self, pod: &PodInfo) -> bool {
        let managed = &self.managed_resources;
        managed.is_empty() || managed.iter().any(|resource| pod.requests.exact.scalars.contains_key(&*resource.name))
    }

    pub(crate) fn handles_preemption(&self, pod: &PodInfo) -> bool {
        !self.preempt_verb.is_empty() && self.is_interested(pod)
    }

    fn connect(&self) -> anyhow::Result<Client> {
        let read = |path: &Option<std::path::PathBuf>| {
            let read = |path: &std::path::PathBuf| {
                std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
            };
            path.as_ref().map(read).transpose()
        };
        let tls = self.tls_config.clone().unwrap_or_default();
        let ca = tls.ca_data.map(|data| data.0).or(read(&tls.ca_file)?);
        let cert = tls.cert_data.map(|data| data.0).or(read(&tls.cert_file)?);
        let key = tls.key_data.map(|data| data.0.0).or(read(&tls.key_file)?);
        let config = Kubeconfig::from_pem(self.url().parse()?, ca.as_deref(), cert.as_deref().zip(key.as_deref()))?;
        let mut settings = config.settings.or_env_proxy();
        settings.insecure = tls.insecure && self.is_https();
        settings.server_name = Some(tls.server_name).filter(|name| !name.is_empty());
        let http = outbound::Client::new(settings, &format!("kube-scheduler/{}", daemon::VERSION))?;
        let timeout = if self.timeout.is_zero() { DEFAULT_TIMEOUT } else { self.timeout };
        // The leader election fence wraps a `kube::Client`.
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (http, (head, body)) = (http.clone(), request.into_parts());
            async move {
                let request = http::Request::from_parts(head, body.collect_bytes().await?);
                let response = http.fetch(request, &outbound::Options::new(timeout, MAX_RESPONSE_BYTES)).await?;
                anyhow::Ok(response.map(Body::from))
            }
        });
        Ok(Client::new(service, "default"))
    }
}

/// The response to `filter`. Like all responses, it is decoded after [`lowercase_keys`].
#[derive(Debug, Default, Deserialize)]
struct FilterResult {
    nodes: Option<NodeList>,
    #[serde(rename = "nodenames")]
    node_names: Option<Vec<String>>,
    #[serde(rename = "failednodes")]
    failed: Option<BTreeMap<String, String>>,
    #[serde(rename = "failedandunresolvablenodes")]
    unresolvable: Option<BTreeMap<String, String>>,
    error: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
struct NodeList {
    #[serde(alias = "Items")]
    items: Option<Vec<Node>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Priority {
    host: String,
    score: i64,
}

/// Converts field names to lower case, because extenders are written for Go's case-insensitive JSON decoder.
fn lowercase_keys(response: Value) -> Value {
    match response {
        Value::Object(fields) => fields.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect(),
        Value::Array(items) => items.into_iter().map(lowercase_keys).collect(),
        other => other,
    }
}

/// Scales extender scores, from 0 to 10, to the plugins' range of 0 to 100.
const SCALE: i64 = 10;
/// The default `httpTimeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// A response may list every Node in full.
const MAX_RESPONSE_BYTES: usize = 1 << 30;

pub struct Extenders {
    /// The client for the API server.
    client: Client,
    all: Vec<(ExtenderConfig, Client)>,
}

impl Extenders {
    pub fn none(client: Client) -> Self {
        Self { client, all: Vec::new() }
    }

    /// Wraps each extender's client in `fence`, so that a scheduler that has lost its Lease cannot bind through an
    /// extender.
    #[must_use]
    pub(crate) fn map_clients(&self, fence: impl Fn(Client) -> Client) -> Self {
        let all = self.all.iter().map(|(config, client)| (config.clone(), fence(client.clone()))).collect();
        Self { client: self.client.clone(), all }
    }

    pub fn connect(configs: &[ExtenderConfig], client: Client) -> anyhow::Result<Self> {
        let connect = |config: &ExtenderConfig| Ok((config.clone(), config.connect()?));
        let all = configs.iter().map(connect).collect::<anyhow::Result<_>>()?;
        Ok(Self { client, all })
    }

    /// Calls `filter` and then `prioritize` on every extender that is interested in the pod.
    pub(crate) async fn filter_nodes(&self, request: &FilterRequest) -> FilterResponse {
        self.filter_and_prioritize(request).await.unwrap_or_else(|error| FilterResponse::Failed(format!("{error:#}")))
    }

    async fn filter_and_prioritize(&self, request: &FilterRequest) -> anyhow::Result<FilterResponse> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), &request.pod.namespace);
        let pod = pods.get(&request.pod.name).await.context("failed to get the pod for the extender request")?;
        let mut scores: BTreeMap<Arc<str>, i64> = request.candidates.iter().map(|node| (node.clone(), 0)).collect();
        let mut failed = BTreeMap::new();
        let interested = || self.all.iter().filter(|(config, _)| config.is_interested(&request.pod));
        for (config, client) in interested().filter(|(config, _)| !config.filter_verb.is_empty()) {
            let body = self.args(config, &pod, &scores).await?;
            match post(config, client, &config.filter_verb, &body)
                .await
                .and_then(|response| parse_filter_result(response, config.node_cache_capable))
            {
                Ok((fitting, why)) => {
                    scores.retain(|node, _| fitting.contains(&**node));
                    failed.extend(why);
                }
                Err(error) if config.ignorable => {
                    tracing::warn!(
                        extender = config.url_prefix, %error,
                        "scheduler extender failed to filter nodes; skipping it because it is ignorable"
                    );
                }
                Err(error) => return Err(error),
            }
            if scores.is_empty() {
                return Ok(FilterResponse::Unfit(failed));
            }
        }
        let has_choice = scores.len() > 1;
        for (config, client) in interested().filter(|(config, _)| has_choice && !config.prioritize_verb.is_empty()) {
            let body = self.args(config, &pod, &scores).await?;
            let response = post(config, client, &config.prioritize_verb, &body).await;
            let priorities = response
                .and_then(|response| Ok(serde_json::from_value::<Option<Vec<Priority>>>(lowercase_keys(response))?));
            match priorities {
                Ok(priorities) => priorities.into_iter().flatten().for_each(|priority| {
                    if let Some(score) = scores.get_mut(&*priority.host) {
                        *score =
                            score.saturating_add(priority.score.saturating_mul(config.weight).saturating_mul(SCALE));
                    }
                }),
                // Upstream ignores a failed `prioritize` too.
                Err(error) => {
                    tracing::warn!(
                        extender = config.url_prefix, %error,
                        "scheduler extender failed to prioritize nodes; ignoring its scores"
                    );
                }
            }
        }
        Ok(FilterResponse::Nodes(scores))
    }

    async fn args(&self, config: &ExtenderConfig, pod: &Pod, nodes: &BTreeMap<Arc<str>, i64>) -> anyhow::Result<Value> {
        if config.node_cache_capable {
            let names: Vec<&str> = nodes.keys().map(|name| &**name).collect();
            return Ok(json!({"Pod": pod, "Nodes": null, "NodeNames": names}));
        }
        let all = Api::<Node>::all(self.client.clone()).list(&ListParams::default().match_any()).await;
        let mut items = all.context("failed to list nodes for the extender request")?.items;
        items.retain(|node| node.metadata.name.as_deref().is_some_and(|name| nodes.contains_key(name)));
        Ok(json!({"Pod": pod, "Nodes": {"metadata": {}, "items": items}, "NodeNames": null}))
    }

    /// Returns `None` if no extender with a `bindVerb` is interested in the pod.
    pub(crate) async fn bind_pod(&self, pod: &PodInfo, node: &str) -> Option<Result<(), String>> {
        let binds = |config: &ExtenderConfig| !config.bind_verb.is_empty() && config.is_interested(pod);
        let (config, client) = self.all.iter().find(|(config, _)| binds(config))?;
        let body = json!({"PodName": &*pod.name, "PodNamespace": &*pod.namespace, "PodUID": &*pod.uid, "Node": node});
        let bound = post(config, client, &config.bind_verb, &body).await.map_err(|error| format!("{error:#}"));
        Some(bound.and_then(|response| match lowercase_keys(response)["error"].as_str() {
            Some(error) if !error.is_empty() => Err(error.to_owned()),
            _ => Ok(()),
        }))
    }
}

async fn post(config: &ExtenderConfig, client: &Client, verb: &str, body: &Value) -> anyhow::Result<Value> {
    let request = http::Request::post(format!("{}/{verb}", config.url().trim_end_matches('/')))
        .header("content-type", "application/json")
        .body(serde_json::to_vec(body)?.into())?;
    let url = outbound::redacted(request.uri());
    let failed = || format!("failed {verb} with extender at URL {url}");
    let response = client.send(request).await.map_err(|error| match error {
        kube::Error::Service(cause) => anyhow::anyhow!("{}: {cause}", failed()),
        other => anyhow::Error::new(other).context(failed()),
    })?;
    ensure!(response.status() == http::StatusCode::OK, "{}, code {}", failed(), response.status().as_u16());
    serde_json::from_slice(&response.into_body().collect_bytes().await.with_context(failed)?).with_context(failed)
}

type FeasibleNodes = (BTreeSet<String>, BTreeMap<String, Rejection>);

/// Returns the remaining nodes and the rejections. If the response has both node lists, the form of the request wins.
fn parse_filter_result(response: Value, by_name: bool) -> anyhow::Result<FeasibleNodes> {
    let filtered: FilterResult = serde_json::from_value(lowercase_keys(response))?;
    if let Some(error) = filtered.error.filter(|error| !error.is_empty()) {
        anyhow::bail!(error);
    }
    let whole =
        filtered.nodes.map(|nodes| nodes.items.into_iter().flatten().filter_map(|node| node.metadata.name).collect());
    let names = if by_name { filtered.node_names.or(whole) } else { whole.or(filtered.node_names) };
    let failed = filtered.failed.into_iter().flatten().map(|(node, why)| (node, Rejection::unschedulable(why)));
    let hopeless = filtered.unresolvable.into_iter().flatten().map(|(node, why)| (node, Rejection::unresolvable(why)));
    Ok((names.into_iter().flatten().collect(), failed.chain(hopeless).collect()))
}

#[cfg(test)]
mod tests {
    use client::leader::LeadershipDeadline;

    use super::*;

    #[test]
    fn answers_are_read_in_any_case() {
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<BTreeSet<_>>();
        let check = |response: Value, expected: &[&str]| {
            assert_eq!(parse_filter_result(response, true).expect("an answer").0, names(expected));
        };
        check(json!({"NodeNames": ["a", "b"], "FailedNodes": {"c": "full"}, "Error": ""}), &["a", "b"]);
        check(json!({"nodenames": ["a"], "nodes": null, "failedNodes": null}), &["a"]);
        check(json!({"Nodes": {"items": [{"metadata": {"name": "n"}}]}}), &["n"]);
        check(json!({"Nodes": {"items": null}}), &[]);
        assert!(parse_filter_result(json!({"Error": "broken"}), true).is_err());
        let both = json!({"Nodenames": ["a"], "NODES": {"items": [{"metadata": {"name": "b"}}]}});
        check(both.clone(), &["a"]);
        assert_eq!(parse_filter_result(both, false).expect("an answer").0, names(&["b"]));
    }

    #[tokio::test]
    async fn a_refusal_is_recognized_by_its_code() {
        let refuse = |_| async { http::Response::builder().status(500).body(kube::client::Body::from(b"{}".to_vec())) };
        let config = ExtenderConfig { url_prefix: "http://e/".into(), ..ExtenderConfig::default() };
        let response = post(&config, &Client::new(tower::service_fn(refuse), "default"), "filter", &json!({})).await;
        let said = format!("{:#}", response.expect_err("refused"));
        assert_eq!(said, "failed filter with extender at URL http://e/filter, code 500");
    }

    #[tokio::test]
    async fn after_the_lease_nothing_is_bound_but_all_can_be_read() {
        let agree = |_: http::Request<kube::client::Body>| async {
            Ok::<_, std::convert::Infallible>(http::Response::new(kube::client::Body::from(b"{}".to_vec())))
        };
        let client = Client::new(tower::service_fn(agree), "default");
        for has_lapsed in [false, true] {
            let open = Extenders { client: client.clone(), all: vec![(ExtenderConfig::default(), client.clone())] };
            let tenure = if has_lapsed {
                LeadershipDeadline::until(tokio::time::Instant::now())
            } else {
                LeadershipDeadline::default()
            };
            let (config, fenced) =
                open.map_clients(|client| crate::fencing::fence_writes(client, tenure.clone())).all.remove(0);
            assert_eq!(post(&config, &fenced, "bind", &json!({})).await.is_err(), has_lapsed);
            assert!(fenced.request::<Value>(http::Request::new(Vec::new())).await.is_ok());
        }
    }

    #[test]
    fn a_managed_resource_counts_in_any_quantity() {
        let config = json!({"managedResources": [{"name": "a.b/c"}]});
        let config: ExtenderConfig = serde_json::from_value(config).expect("an extender");
        let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"a.b/c": "0"}}}]}});
        assert!(config.is_interested(&PodInfo::new(&serde_json::from_value(pod).expect("a pod"))));
        assert!(!config.is_interested(&PodInfo::default()));
    }
}
