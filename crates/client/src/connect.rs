//! A `kube::Client` over HTTP/2 with mutual TLS: all watches of a daemon share one connection, a dead peer is noticed
//! by pings, and a renewed kubeconfig is used from the next request on.

use std::convert::identity;
use std::path::Path;

use anyhow::Context;
use http::{HeaderValue, header};
use hyper::body::Incoming;
use kube::client::Body;
use kube::client::middleware::BaseUriLayer;
use tower::{BoxError, Service, ServiceBuilder};

use crate::accounts::Accounts;
use crate::kubeconfig::{self, Kubeconfig};
use crate::pool::{Narrow, Pool};

/// Connects lazily: an API server that is not there yet is no error here. `user_agent` is the daemon's name.
pub fn connect(kubeconfig: &Path, user_agent: &str) -> anyhow::Result<kube::Client> {
    connect_to(kubeconfig::read(kubeconfig)?, user_agent)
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
    let nobody = |all| Kubeconfig { identity: None, ..all };
    Ok(Accounts { transport: Transport::new(kubeconfig::read(kubeconfig)?, nobody, user_agent)?, own, namespace })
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
    S: Service<http::Request<Body>, Response = http::Response<Incoming>, Error = BoxError> + Send + 'static,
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
