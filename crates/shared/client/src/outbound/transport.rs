//! Sends single requests over pooled connections, with TLS, a proxy and credentials.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, Uri, header};
use hyper::body::Incoming;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Builder, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::Body;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tower::BoxError;
use tower::timeout::Timeout;

use super::coalesce::coalesce;
use super::dial::Dial;
use super::proxy::Proxy;
use super::tls;
use super::user::User;
use crate::metrics::InFlightRequest;

const MAX_IDLE_PER_HOST: usize = 25;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(30);
const HTTP2_PING_TIMEOUT: Duration = Duration::from_secs(15);
/// This timeout covers dialing and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);

/// Describes how to reach, verify and authenticate to a server. The default is direct, anonymous HTTP/1.1.
#[derive(Clone)]
pub struct Settings {
    /// The trusted CAs, or none for the system's.
    pub ca: Vec<CertificateDer<'static>>,
    /// Skips verification of the server's certificate. `ca` must be empty.
    pub insecure: bool,
    /// Replaces the host of the URL in SNI and certificate verification.
    pub server_name: Option<String>,
    /// Without a proxy, connections are direct.
    pub proxy: Option<Proxy>,
    /// The credentials and impersonation headers of every request.
    pub user: User,
    /// Opens connections to the server or the proxy.
    pub dial: Dial,
    /// Pool and buffer limits.
    pub builder: Builder,
    pub(crate) disable_compression: bool,
    pub(crate) http2: bool,
    pub(crate) connect_timeout: Duration,
    /// Equivalent servers to dial instead of the one in the URL.
    pub(crate) servers: Vec<Uri>,
}

impl Default for Settings {
    fn default() -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_PER_HOST);
        Self {
            ca: Vec::new(),
            insecure: false,
            server_name: None,
            proxy: None,
            user: User::default(),
            dial: Dial::default(),
            builder,
            disable_compression: false,
            http2: false,
            connect_timeout: CONNECT_TIMEOUT,
            servers: Vec::new(),
        }
    }
}

impl Settings {
    /// Returns the default settings with these trusted CAs.
    pub fn trusting(ca: Vec<CertificateDer<'static>>) -> Self {
        Self { ca, ..Self::default() }
    }

    /// Uses [`Proxy::from_env`] unless a proxy is set.
    #[must_use]
    pub fn or_env_proxy(mut self) -> Self {
        self.proxy.get_or_insert_with(Proxy::from_env);
        self
    }

    /// Also offers HTTP/2, so that concurrent requests share a connection. Pings detect a broken one.
    #[must_use]
    pub fn with_http2(mut self) -> Self {
        self.http2 = true;
        self.builder
            .http2_keep_alive_interval(HTTP2_PING_INTERVAL)
            .http2_keep_alive_timeout(HTTP2_PING_TIMEOUT)
            .http2_keep_alive_while_idle(true);
        self
    }
}

/// Connections, and the client certificate that they were opened with.
type Connections = (Option<Arc<CertifiedKey>>, Client<Dial, Body>);

pub(crate) struct Transport {
    settings: Settings,
    tls: ClientConfig,
    server_name: Option<ServerName<'static>>,
    connections: Mutex<Option<Connections>>,
}

impl Transport {
    pub fn new(mut settings: Settings) -> anyhow::Result<Arc<Self>> {
        let tls = tls::config(settings.ca.clone(), settings.insecure)?;
        let parse =
            |name: String| ServerName::try_from(name.clone()).context(format!("invalid TLS server name {name:?}"));
        let server_name = settings.server_name.clone().map(parse).transpose()?;
        if let Some(proxy) = settings.proxy.clone() {
            let mut to_proxy = settings.dial.clone();
            if proxy.uses_tls() {
                let ca =
                    if settings.insecure { Vec::new() } else { [settings.ca.clone(), tls::system_roots()].concat() };
                to_proxy = Dial::new(HttpsConnector::from((to_proxy, tls::config(ca, settings.insecure)?)));
            }
            settings.dial = proxy.dial(settings.dial, to_proxy);
        }
        settings.dial = settings.dial.race_servers(settings.servers.clone());
        Ok(Arc::new(Self { settings, tls, server_name, connections: Mutex::default() }))
    }

    /// Returns a transport with the same settings and its own connections.
    pub fn with_new_connections(&self) -> Self {
        let (settings, tls, server_name) = (self.settings.clone(), self.tls.clone(), self.server_name.clone());
        Self { settings, tls, server_name, connections: Mutex::default() }
    }

    /// Returns a transport for other hosts, without the credentials and the server name.
    pub fn anonymous(&self) -> Self {
        let mut transport = self.with_new_connections();
        (transport.settings.user, transport.server_name) = (User::default(), None);
        transport
    }

    pub fn send(
        self: Arc<Self>,
        mut request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Incoming>, BoxError>> {
        Box::pin(async move {
            let Settings { user, proxy, disable_compression, .. } = &self.settings;
            let credential = user.credential().await?;
            let for_proxy = proxy.as_ref().and_then(|proxy| proxy.authorization(request.uri()));
            let headers = request.headers_mut();
            headers.extend(for_proxy.map(|value| (header::PROXY_AUTHORIZATION, value)));
            headers.extend(credential.authorization.clone().map(|value| (header::AUTHORIZATION, value)));
            headers.extend(user.impersonation.clone());
            if *disable_compression {
                headers.remove(header::ACCEPT_ENCODING);
            }
            let call = InFlightRequest::begin(&request);
            let sending = self.client(credential.identity.as_ref()).request(request);
            let response = sending.await;
            if let Some(call) = call {
                call.end(response.as_ref().ok());
            }
            let response = response?;
            // An `exec` plugin then runs again for the next request, as it does after its credential has expired.
            if response.status() == StatusCode::UNAUTHORIZED {
                user.invalidate(&credential).await;
            }
            Ok(response)
        })
    }

    /// A new client certificate needs new connections. Requests in flight finish on the old ones.
    fn client(&self, identity: Option<&Arc<CertifiedKey>>) -> Client<Dial, Body> {
        let mut connections = self.connections.lock();
        if let Some((used, client)) = &*connections
            && used.as_ref().map(|key| &key.cert) == identity.map(|key| &key.cert)
        {
            return client.clone();
        }
        let mut tls = self.tls.clone();
        // A resumed session would keep the identity that it was opened with.
        tls.resumption = Resumption::default();
        if let Some(identity) = identity {
            tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::clone(identity)));
        }
        let mut https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
        if let Some(name) = self.server_name.clone() {
            https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
        }
        let dial = self.settings.dial.clone();
        let https = if self.settings.http2 {
            https.enable_all_versions().wrap_connector(dial)
        } else {
            https.enable_http1().wrap_connector(dial)
        };
        let dial = Dial::new(Timeout::new(https, self.settings.connect_timeout));
        let client = self.settings.builder.build(if self.settings.http2 { coalesce(dial) } else { dial });
        *connections = Some((identity.cloned(), client.clone()));
        client
    }
}
