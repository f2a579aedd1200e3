//! Connections to the API server. They use HTTP/1.1, so a slow browser stalls only its own response.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use client::kubeconfig::Kubeconfig;
use client::outbound::Dial;
use http::header::{AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use inspect::ConnectArgs;
use kube::client::{Body, ConfigExt as _};
use parking_lot::Mutex;
use serde_json::Value;

use crate::flags::Flags;
use crate::response::{Failure, Response, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time until the response headers. It exceeds the API server's own request timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// TCP keepalive ends watches on an API server whose host has gone away.
const KEEPALIVE: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;
const MAX_BUFFER_BYTES: usize = 64 << 10;
const MAX_IDLE_CONNECTIONS: usize = 12;
const MAX_SMALL_RESPONSE_BYTES: usize = 256 << 10;
const MIN_RELOAD_INTERVAL: Duration = Duration::from_secs(10);

pub struct Upstream {
    /// The namespace that the page shows first.
    pub namespace: String,
    /// The flags that select this cluster in suggested commands. Empty in a shared dashboard.
    pub command_flags: Vec<String>,
    client: Mutex<kube::Client>,
    local: Option<LocalCredentials>,
}

/// The kubeconfig that supplies the credentials in local mode.
struct LocalCredentials {
    /// Always names a context, so that `kubectl config use-context` does not redirect an open page.
    args: ConnectArgs,
    server: http::Uri,
    reloaded: tokio::sync::Mutex<Option<Instant>>,
}

impl Upstream {
    pub async fn new(flags: &Flags) -> anyhow::Result<Self> {
        let (client, local) = match &flags.server {
            Some(server) => (anonymous_client(server, flags).context("failed to create the API client")?, None),
            None => {
                let context = flags.connect.context.clone().or(flags.connect.read()?.current_context);
                let args = ConnectArgs { context, ..flags.connect.clone() };
                let context = args.load()?;
                let local = LocalCredentials { args, server: context.server.clone(), reloaded: None.into() };
                (local_client(context).await?, Some(local))
            }
        };
        let namespace = client.default_namespace().to_owned();
        let command_flags = local.as_ref().map(|local| local.args.absolute_path_flags()).unwrap_or_default();
        Ok(Self { namespace, command_flags, client: Mutex::new(client), local })
    }

    /// The kubeconfig context in local mode, and `None` otherwise.
    pub fn context(&self) -> Option<&str> {
        self.local.as_ref().map(|local| local.args.context.as_deref().unwrap_or_default())
    }

    /// Sends a request. In local mode, a 401 reloads the kubeconfig, runs its exec plugin again, and retries once.
    pub async fn send(
        &self,
        mut request: http::Request<Bytes>,
        authorization: Option<&HeaderValue>,
    ) -> Result<Response> {
        request.headers_mut().extend(authorization.map(|value| (AUTHORIZATION, value.clone())));
        let response = self.send_once(request.clone()).await?;
        let (Some(local), StatusCode::UNAUTHORIZED) = (&self.local, response.status()) else { return Ok(response) };
        let mut reloaded = local.reloaded.lock().await;
        if reloaded.is_none_or(|at| at.elapsed() > MIN_RELOAD_INTERVAL) {
            match Box::pin(local.reconnect()).await {
                Ok(client) => *self.client.lock() = client,
                Err(error) => tracing::warn!(error = format!("{error:#}"), "failed to reload credentials"),
            }
            *reloaded = Some(Instant::now());
        }
        drop(reloaded);
        self.send_once(request).await
    }

    async fn send_once(&self, request: http::Request<Bytes>) -> Result<Response> {
        let client = self.client.lock().clone();
        let cause = match tokio::time::timeout(RESPONSE_TIMEOUT, client.send(request.map(Body::from))).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => anyhow::Error::new(error).root_cause().to_string(),
            Err(_) => format!("no response within {RESPONSE_TIMEOUT:?}"),
        };
        tracing::debug!(error = cause, "API server request failed");
        Err(Failure::new(StatusCode::BAD_GATEWAY, format!("cannot reach the API server: {cause}")))
    }
}

impl LocalCredentials {
    async fn reconnect(&self) -> anyhow::Result<kube::Client> {
        let context = self.args.load()?;
        anyhow::ensure!(context.server == self.server, "the context now names another server; restart to use it");
        local_client(context).await
    }
}

/// The client of a shared dashboard. It reads no kubeconfig, so requests carry only the user's own credentials.
fn anonymous_client(server: &http::Uri, flags: &Flags) -> anyhow::Result<kube::Client> {
    let mut config = kube::Config::new(server.clone());
    config.tls_server_name = flags.tls_server_name.clone();
    if let Some(file) = &flags.certificate_authority {
        config.root_cert = Some(daemon::tls::certificates(file)?.iter().map(|cert| cert.to_vec()).collect());
        config.root_cert_file = Some(file.clone());
    }
    config.headers.push((USER_AGENT, format!("kube-dashboard/{}", daemon::VERSION).try_into()?));
    let http: legacy::Client<_, Body> =
        http_builder().build(config.rustls_https_connector_with_connector(tcp_connector())?);
    let service =
        tower::ServiceBuilder::new().layer(config.base_uri_layer()).layer(config.extra_headers_layer()?).service(http);
    Ok(kube::Client::new(service, config.default_namespace))
}

/// The client of local mode, which acts as the kubeconfig's user.
async fn local_client(mut context: Kubeconfig) -> anyhow::Result<kube::Client> {
    (context.settings.dial, context.settings.builder) = (Dial::new(tcp_connector()), http_builder());
    client::connect::connect_interactive(context, "kube-dashboard").await.context("failed to create the API client")
}

fn tcp_connector() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
    tcp
}

fn http_builder() -> legacy::Builder {
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder
        .pool_timer(TokioTimer::new())
        .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
        .http1_max_buf_size(MAX_BUFFER_BYTES);
    builder
}

/// Reads a short JSON response. Anything else gives `null`.
pub async fn read_small_json(response: Response) -> Value {
    let body = Limited::new(response.into_body(), MAX_SMALL_RESPONSE_BYTES).collect().await;
    body.ok().and_then(|body| serde_json::from_slice(&body.to_bytes()).ok()).unwrap_or_default()
}

/// Converts an error response of the API server.
pub async fn failure_from_response(response: Response) -> Failure {
    let code = response.status();
    let message = read_small_json(response).await["message"].as_str().map(str::to_owned);
    Failure::new(code, message.unwrap_or_else(|| format!("the API server responded with {code}")))
}
