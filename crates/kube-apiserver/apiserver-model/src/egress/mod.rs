//! Egress selectors: outgoing connections through a Konnectivity or HTTP CONNECT proxy.
//!
//! A network with a proxy never falls back to direct connections.

mod config;
mod konnectivity;
mod proxy;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};

use daemon::metrics::Metrics;
use futures::future::BoxFuture;
use http::Uri;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use self::proxy::{DialMetrics, Proxy};

pub use self::config::Network;

/// A byte stream in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A direct or tunneled connection.
pub type Stream = Box<dyn Io>;

impl Connection for Box<dyn Io + '_> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

/// The dialer of each network. By default, all connections are direct.
#[derive(Clone, Default)]
pub struct Egress(BTreeMap<Network, Dialer>);

impl Egress {
    /// Reads an `EgressSelectorConfiguration` and the certificates that it names. Needs a runtime.
    pub fn load(path: &Path, metrics: &Metrics) -> anyhow::Result<Self> {
        let metrics = Arc::new(metrics.register(DialMetrics::register));
        let dialer = |(network, route)| Ok((network, Dialer(Proxy::new(route, metrics.clone())?.map(Arc::new))));
        config::read(path)?.into_iter().map(dialer).collect::<anyhow::Result<_>>().map(Self)
    }

    /// Returns the dialer of a network that the configuration names.
    pub fn configured_dialer(&self, network: Network) -> Option<Dialer> {
        self.0.get(&network).cloned()
    }

    /// Returns the network's dialer, which is direct unless configured otherwise.
    pub fn dialer(&self, network: Network) -> Dialer {
        self.configured_dialer(network).unwrap_or_default()
    }
}

/// Opens connections to one network. It is also a connector for hyper and tonic. The default value dials directly.
#[derive(Clone, Default)]
pub struct Dialer(Option<Arc<Proxy>>);

impl Dialer {
    pub fn is_direct(&self) -> bool {
        self.0.is_none()
    }

    /// Connects to a TCP port. With a proxy, host names are resolved at its end.
    pub fn dial<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Stream>> {
        match &self.0 {
            Some(proxy) => Box::pin(proxy.dial(host, port)),
            None => Box::pin(connect_tcp(host, port)),
        }
    }

    /// Returns a gRPC channel that connects on first use. Needs a runtime.
    pub fn channel(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.clone())
    }

    async fn connect(self, url: Uri) -> io::Result<TokioIo<Stream>> {
        if !self.is_direct() {
            let (host, port) = host_and_port(&url);
            return self.dial(host, port).await.map(TokioIo::new);
        }
        // hyper's connector tries both IP families in parallel.
        let mut direct = HttpConnector::new();
        direct.enforce_http(false);
        direct.set_nodelay(true);
        let stream: Stream = Box::new(direct.oneshot(url).await.map_err(io::Error::other)?.into_inner());
        Ok(TokioIo::new(stream))
    }
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}

fn host_and_port(url: &Uri) -> (&str, u16) {
    let default = if url.scheme_str() == Some("https") { 443 } else { 80 };
    (url.host().unwrap_or_default().trim_matches(['[', ']']), url.port_u16().unwrap_or(default))
}

async fn connect_tcp(host: &str, port: u16) -> io::Result<Stream> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}
