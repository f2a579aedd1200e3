//! The mixed-version proxy (KEP-4020): forwards a request for an unknown built-in resource to a peer that serves it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::ApiError;
use apiserver_model::egress::Dialer;
use apiserver_model::http::reply::{BoxError, Reply};
use apiserver_model::metrics::{Counters, family};
use apiserver_model::user::{AUTHENTICATED, User};
use apiserver_request::request::Request;
use apiserver_rest::bootstrap::peer_endpoints::{self, INTERVAL};
use apiserver_rest::proxy::{Backend, Destination, Security};
use daemon::metrics::{Metrics, escaped};
use daemon::tls;
use http::{HeaderValue, header};
use http_body_util::{BodyExt as _, Limited};
use tokio::time::{sleep, timeout};

use super::peer_resources::{self, Entries, Gvr, PeerResources};
use super::{AggregationContext, Aggregator, identity, proxy};

/// Marks a forwarded request, so that it is not forwarded again.
const PROXIED_HEADER: &str = "x-kubernetes-peer-proxied";
const SERVER_NAME: &str = "kubernetes.default.svc";
const LOCAL_DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList;profile=nopeer,\
    application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const MAX_DISCOVERY_BYTES: usize = 32 << 20;
/// How long the discovery of a peer is used while its key is unchanged.
const DISCOVERY_TTL: Duration = Duration::from_secs(60);

/// For each peer, the revision of its key and the time when its discovery was fetched.
type Fetched = BTreeMap<SocketAddr, (u64, Instant)>;

/// The client for peer API servers.
pub struct PeerProxy {
    backend: Backend,
    security: Security,
    rerouted: Counters<4>,
    sync_errors: Counters<1>,
}

/// Publishes this server's address to its peers. Never returns.
pub async fn advertise(api: &dyn AggregationContext, address: SocketAddr) {
    let started = jiff::Timestamp::now();
    loop {
        let announced = timeout(INTERVAL, peer_endpoints::announce(api, address, started)).await;
        if let Err(error) = announced.map_err(ApiError::internal).flatten() {
            tracing::warn!(%error, "failed to publish the peer address of this API server");
        }
        sleep(INTERVAL).await;
    }
}

impl PeerProxy {
    /// Verifies peers with `ca`, and authenticates with the front proxy certificate of `aggregated`.
    pub fn new(ca: &Path, aggregated: &Aggregator, dialer: Dialer, metrics: &Metrics) -> Result<Self, tls::Error> {
        let config = Arc::new(tls::client_config(ca, aggregated.identity.clone())?);
        Ok(metrics.register(|registry| Self {
            backend: Backend::new(config.clone(), config.clone(), dialer),
            security: Security::Verified(config, SERVER_NAME.try_into().expect("a DNS name")),
            rerouted: family(
                registry,
                "apiserver_rerouted_request",
                "Number of requests proxied to a peer API server",
                ["code", "group", "version", "resource"],
            ),
            sync_errors: family(
                registry,
                "apiserver_peer_discovery_sync_errors",
                "Number of failures to discover the resources of peer API servers",
                ["type"],
            ),
        }))
    }

    /// Returns the peers to forward a request to, or `None` if this server handles it.
    pub fn route(&self, api: &dyn AggregationContext, request: &Request) -> Option<Vec<Destination>> {
        let info = &request.info;
        let is_local = !info.is_resource || api.catalog().find(&info.group, &info.version, &info.resource).is_some();
        if is_local || request.header(PROXIED_HEADER) == "true" {
            return None;
        }
        let mut servers = api.aggregated().peer_resources.load().servers(&gvr(request));
        // A write is tried only once, so a retry must be able to reach another peer.
        let first = usize::from(rand::random::<u16>()).checked_rem(servers.len())?;
        servers.rotate_left(first);
        Some(servers.into_iter().take(proxy::MAX_TRIES).map(|address| self.destination(address)).collect())
    }

    /// Forwards an authorized request to the result of [`Self::route`]. The peer authorizes it again.
    pub async fn forward(&self, peers: &[Destination], request: &mut Request) -> Result<Reply, ApiError> {
        proxy::check_path(&request.info)?;
        request.headers.insert(PROXIED_HEADER, HeaderValue::from_static("true"));
        let result = proxy::relay(&self.backend, peers, request).await;
        let code = result.as_ref().map_or_else(ApiError::code, |reply| reply.code.as_u16());
        let [group, version, resource] = gvr(request).map(|name| escaped(&name).into());
        self.rerouted.of([code.to_string().into(), group, version, resource]).inc();
        result
    }

    /// Keeps track of the resources of all servers except the one at `own`. Never returns.
    pub async fn discover(&self, api: &dyn AggregationContext, own: SocketAddr) {
        let mut fetched = Fetched::new();
        loop {
            match peer_endpoints::list(api).await {
                Ok(mut peers) => {
                    peers.remove(&own);
                    self.sync(api, &peers, &mut fetched).await;
                }
                Err(error) => {
                    self.sync_errors.of(["lease_list".into()]).inc();
                    tracing::warn!(%error, "failed to list peer API servers");
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// An unreachable peer keeps its resources until its key expires, so that clients get 503 instead of 404.
    async fn sync(&self, api: &dyn AggregationContext, peers: &BTreeMap<SocketAddr, u64>, fetched: &mut Fetched) {
        let published = &api.aggregated().peer_resources;
        let mut resources = PeerResources::clone(&published.load());
        resources.0.retain(|address, _| peers.contains_key(address));
        fetched.retain(|address, (revision, at)| peers.get(address) == Some(revision) && at.elapsed() < DISCOVERY_TTL);
        for (&address, &revision) in peers {
            if fetched.contains_key(&address) {
                continue;
            }
            match timeout(INTERVAL, self.fetch(address)).await.map_err(BoxError::from).flatten() {
                Ok(entries) => {
                    resources.0.insert(address, entries);
                    fetched.insert(address, (revision, Instant::now()));
                }
                Err(error) => {
                    self.sync_errors.of(["fetch_discovery".into()]).inc();
                    tracing::warn!(%address, %error, "failed to fetch discovery from a peer API server");
                }
            }
        }
        // Dropping custom and aggregated resources now keeps them from reappearing when they are deleted.
        let (catalog, versions) = (api.catalog(), api.aggregated().routing_table());
        let is_known = |[group, version, resource]: &Gvr| {
            catalog.find(group, version, resource).is_some()
                || versions.remotes().any(|remote| remote.group == *group && remote.version == *version)
        };
        resources.0.values_mut().for_each(|entries| entries.retain(|gvr, _| !is_known(gvr)));
        if **published.load() != resources {
            published.store(Arc::new(resources));
        }
    }

    async fn fetch(&self, address: SocketAddr) -> Result<Entries, BoxError> {
        let user = User { name: "system:apiserver".into(), groups: vec![AUTHENTICATED.into()], ..User::default() };
        let (peer, mut entries) = (self.destination(address), Entries::new());
        for path in ["/api", "/apis"] {
            let mut request = http::Request::get(path)
                .header(header::HOST, SERVER_NAME)
                .header(header::ACCEPT, LOCAL_DISCOVERY)
                .body(apiserver_rest::proxy::empty_body())?;
            identity::set_headers(request.headers_mut(), &user)?;
            let response = self.backend.send(&peer, request).await?;
            if !response.status().is_success() {
                return Err(format!("GET {path} returned {}", response.status()).into());
            }
            let body = Limited::new(response.into_body(), MAX_DISCOVERY_BYTES).collect().await?.to_bytes();
            entries.extend(peer_resources::entries(&serde_json::from_slice(&body)?));
        }
        Ok(entries)
    }

    fn destination(&self, address: SocketAddr) -> Destination {
        Destination { host: address.ip().to_string(), port: address.port(), security: self.security.clone() }
    }
}

fn gvr(Request { info, .. }: &Request) -> Gvr {
    [&info.group, &info.version, &info.resource].map(String::clone)
}
