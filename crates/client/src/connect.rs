//! A `kube::Client` over HTTP/2 with mutual TLS: all watches of a daemon share one connection, a dead peer is noticed
//! by pings, and a renewed kubeconfig is used from the next request on.

use std::convert::identity;
use std::path::Path;

use anyhow::{Context, ensure};
use http::{HeaderValue, header};
use kube::client::Body;
use kube::client::middleware::BaseUriLayer;
use tower::{BoxError, Service, ServiceBuilder};

use crate::accounts::Accounts;
use crate::in_cluster;
use crate::kubeconfig::{self, Kubeconfig};
use crate::pool::{Narrow, Pool, ResponseBody};

/// Connects lazily: an API server that is not there yet is no error here. `user_agent` is the daemon's name.
pub fn connect(kubeconfig: &Path, user_agent: &str) -> anyhow::Result<kube::Client> {
    ensure!(!kubeconfig.as_os_str().is_empty(), "the kubeconfig path is empty");
    connect_at(kubeconfig, "", user_agent)
}

/// Like [`connect`]. Unless it is empty, `master` replaces the server URL of the kubeconfig. An empty `kubeconfig`
/// selects the in-cluster configuration.
pub fn connect_at(kubeconfig: &Path, master: &str, user_agent: &str) -> anyhow::Result<kube::Client> {
    connect_to(with_master(in_cluster::unless_kubeconfig(kubeconfig)?, master)?, user_agent)
        .with_context(|| format!("failed to create an API client from kubeconfig {}", kubeconfig.display()))
}

/// The same identity for others of the cluster, such as kubelets: requests name whom they are for by a whole URL.
pub fn connect_anywhere(kubeconfig: &Path, user_agent: &str) -> anyhow::Result<kube::Client> {
    let config = kubeconfig::read(kubeconfig)?;
    let alone = |all| Kubeconfig { others: Vec::new(), ..all };
    Ok(client(Transport { server: None, ..Transport::new(config, alone, user_agent)? }))
}

/// Connects as service accounts of a namespace. `own` asks for their tokens.
pub fn connect_accounts(
    kubeconfig: &Path,
    user_agent: &str,
    namespace: &'static str,
    own: kube::Client,
) -> anyhow::Result<Accounts> {
    connect_accounts_at(kubeconfig, "", user_agent, namespace, own)
}

/// Like [`connect_accounts`], with the `master` of [`connect_at`].
pub fn connect_accounts_at(
    kubeconfig: &Path,
    master: &str,
    user_agent: &str,
    namespace: &'static str,
    own: kube::Client,
) -> anyhow::Result<Accounts> {
    let config = with_master(in_cluster::unless_kubeconfig(kubeconfig)?, master)?;
    let nobody = |all| Kubeconfig { identity: None, ..all };
    Ok(Accounts { transport: Transport::new(config, nobody, user_agent)?, own, namespace })
}

fn with_master(config: Kubeconfig, master: &str) -> anyhow::Result<Kubeconfig> {
    if master.is_empty() {
        return Ok(config);
    }
    ensure!(config.others.is_empty(), "--master cannot be used with a kubeconfig that lists multiple API servers");
    let url = if master.contains("://") { master.to_owned() } else { format!("https://{master}") };
    let server: http::Uri = url.parse().with_context(|| format!("--master: invalid URL {master:?}"))?;
    // Plain HTTP would expose the bearer tokens.
    ensure!(server.scheme_str() == Some("https"), "--master: {master:?} must use https");
    Ok(Kubeconfig { server, ..config })
}

/// Connects to what a configuration names, which need not be an API server.
pub fn connect_to(config: Kubeconfig, user_agent: &str) -> anyhow::Result<kube::Client> {
    Transport::new(config, identity, user_agent).map(client)
}

/// Connections, and what all requests over them have in common.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pub pool: Pool,
    /// Where requests go that do not say it.
    pub server: Option<http::Uri>,
    pub namespace: String,
    pub agent: HeaderValue,
}

impl Transport {
    fn new(config: Kubeconfig, narrow: Narrow, user_agent: &str) -> anyhow::Result<Self> {
        Ok(Self {
            server: Some(config.server.clone()),
            namespace: config.namespace.clone(),
            agent: HeaderValue::from_str(&format!("{user_agent}/{}", daemon::VERSION))?,
            pool: Pool::new(config, narrow)?,
        })
    }
}

fn client(transport: Transport) -> kube::Client {
    let pool = transport.pool.clone();
    let authorized = tower::service_fn(move |mut request: http::Request<Body>| {
        if let Some(bearer) = pool.bearer() {
            request.headers_mut().insert(header::AUTHORIZATION, bearer);
        }
        pool.clone().send(request)
    });
    addressed(transport, authorized)
}

/// A client whose requests say where they go and who sends them.
pub(crate) fn addressed<S>(transport: Transport, service: S) -> kube::Client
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
        let config = Kubeconfig::of(http::Uri::from_static("https://a"), None, None).expect("valid");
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
