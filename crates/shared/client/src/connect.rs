//! A `kube::Client` over HTTP/2 with mutual TLS: all watches of a daemon share one connection, a dead peer is noticed
//! by pings, and a renewed kubeconfig is used from the next request on.
//!
//! Daemons reach the API server through a proxy only if `proxy-url` is set. On nodes, `HTTPS_PROXY` is commonly meant
//! for image pulls.

use std::path::Path;

use anyhow::{Context as _, ensure};
use futures::future::BoxFuture;
use http::{HeaderValue, header};
use kube::client::Body;
use kube::client::middleware::BaseUriLayer;
use tower::{BoxError, Service, ServiceBuilder};

use crate::in_cluster;
use crate::kubeconfig::{self, Kubeconfig};
use crate::outbound;
use crate::pool::{KubeconfigFilter, Pool, ResponseBody};

/// Connects lazily: an API server that is not there yet is no error here. `user_agent` is the daemon's name.
pub fn connect(kubeconfig: &Path, user_agent: &str) -> anyhow::Result<kube::Client> {
    ensure!(!kubeconfig.as_os_str().is_empty(), "the kubeconfig path is empty");
    connect_with_master(kubeconfig, "", user_agent)
}

/// Like [`connect`]. Unless it is empty, `master` replaces the server URL of the kubeconfig. An empty `kubeconfig`
/// selects the in-cluster configuration.
pub fn connect_with_master(kubeconfig: &Path, master: &str, user_agent: &str) -> anyhow::Result<kube::Client> {
    connect_with_config(load(kubeconfig, master)?, user_agent)
        .with_context(|| format!("failed to create an API client from kubeconfig {}", kubeconfig.display()))
}

/// Connects to other servers of the cluster, such as kubelets, with the same user and CAs. Requests have absolute URLs.
pub fn connect_any_host(kubeconfig: &Path, user_agent: &str) -> anyhow::Result<kube::Client> {
    let without_api_server: KubeconfigFilter = |Kubeconfig { others, settings, .. }| {
        others.clear();
        (settings.server_name, settings.proxy, settings.insecure) = (None, None, false);
    };
    Ok(client(Transport {
        server: None,
        ..Transport::new(kubeconfig::read(kubeconfig)?, without_api_server, user_agent)?
    }))
}

pub(crate) fn load(kubeconfig: &Path, master: &str) -> anyhow::Result<Kubeconfig> {
    with_master(in_cluster::kubeconfig_or_in_cluster(kubeconfig)?, master)
}

fn with_master(mut config: Kubeconfig, master: &str) -> anyhow::Result<Kubeconfig> {
    if master.is_empty() {
        return Ok(config);
    }
    ensure!(config.others.is_empty(), "--master cannot be used with a kubeconfig that lists multiple API servers");
    let url = if master.contains("://") { master.to_owned() } else { format!("https://{master}") };
    config.server = url.parse().with_context(|| format!("--master: invalid URL {master:?}"))?;
    // Plain HTTP would expose the bearer tokens.
    ensure!(config.server.scheme_str() == Some("https"), "--master: {master:?} must use https");
    Ok(config)
}

/// Like [`connect`], for a kubeconfig that has been read.
pub fn connect_with_config(config: Kubeconfig, user_agent: &str) -> anyhow::Result<kube::Client> {
    if let Some(kubeconfig) = config.files.first().map(|path| path.display()) {
        if config.settings.user.is_anonymous() {
            tracing::warn!(%kubeconfig, "the kubeconfig has no credentials; requests are anonymous");
        }
        if config.settings.insecure {
            tracing::warn!(%kubeconfig, "insecure-skip-tls-verify is set; the API server is not verified");
        }
    }
    Transport::new(config, |_| (), user_agent).map(client)
}

/// Connects as kubectl does: runs the credential plugin first, and honors `HTTPS_PROXY`. The client uses HTTP/1.1, so
/// requests can be upgraded, and does not watch the kubeconfig.
pub fn connect_interactive(
    config: Kubeconfig,
    user_agent: &'static str,
) -> BoxFuture<'static, anyhow::Result<kube::Client>> {
    Box::pin(async move {
        let (user, agent) = (config.settings.user.clone(), user_agent_header(user_agent)?);
        let transport = outbound::Transport::new(config.settings.or_env_proxy())?;
        user.sign_in().await?;
        let service = ServiceBuilder::new().layer(BaseUriLayer::new(config.server)).service_fn(
            move |mut request: http::Request<Body>| {
                request.headers_mut().insert(header::USER_AGENT, agent.clone());
                transport.clone().send(request)
            },
        );
        Ok(kube::Client::new(service, config.namespace))
    })
}

fn user_agent_header(user_agent: &str) -> anyhow::Result<HeaderValue> {
    Ok(HeaderValue::from_str(&format!("{user_agent}/{}", daemon::VERSION))?)
}

/// A connection pool, and the settings that all its requests share.
#[derive(Clone)]
pub(crate) struct Transport {
    pub pool: Pool,
    /// The base URL of requests that have only a path.
    pub server: Option<http::Uri>,
    pub namespace: String,
    pub agent: HeaderValue,
}

impl Transport {
    pub fn new(config: Kubeconfig, restrict: KubeconfigFilter, user_agent: &str) -> anyhow::Result<Self> {
        Ok(Self {
            server: Some(config.server.clone()),
            namespace: config.namespace.clone(),
            agent: user_agent_header(user_agent)?,
            pool: Pool::new(config, restrict)?,
        })
    }
}

fn client(transport: Transport) -> kube::Client {
    let pool = transport.pool.clone();
    with_base_url(transport, tower::service_fn(move |request| pool.clone().send(request)))
}

/// Returns a client that adds the server URL and the `User-Agent` header to each request.
pub(crate) fn with_base_url<S>(transport: Transport, service: S) -> kube::Client
where
    S: Service<http::Request<Body>, Response = http::Response<ResponseBody>, Error = BoxError> + Send + 'static,
    S::Future: Send + 'static,
{
    let Transport { server, namespace, agent, .. } = transport;
    let service = ServiceBuilder::new()
        .option_layer(server.map(BaseUriLayer::new))
        .map_request(move |mut request: http::Request<Body>| {
            request.headers_mut().insert(header::USER_AGENT, agent.clone());
            request
        })
        .service(service);
    kube::client::ClientBuilder::new(service, namespace).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn master_replaces_the_server() {
        let config = Kubeconfig::from_pem(http::Uri::from_static("https://a"), None, None).expect("valid");
        for (master, expected) in [
            ("", Some("https://a/")),
            ("https://b:1", Some("https://b:1/")),
            ("b:1", Some("https://b:1/")),
            ("http://b", None),
            ("not a URL", None),
        ] {
            let server = with_master(config.clone(), master).ok().map(|config| config.server.to_string());
            assert_eq!(server.as_deref(), expected, "{master}");
        }
    }
}
