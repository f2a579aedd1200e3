//! Tunnels through one egress proxy, and their metrics.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use client::outbound::SYSTEM_ROOTS;
use daemon::tls::{self, ReloadingCert};
use http::uri::Authority;
use http::{Request, StatusCode, header};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use prometheus_client::registry::Registry;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::UnixStream;
use tokio_rustls::TlsConnector;
use traces::Span;

use super::config::{Route, TlsConfig};
use super::konnectivity::Tunnel;
use super::{Stream, connect_tcp, host_and_port};
use crate::metrics::{Counters, Gauges, Histograms, family, histograms};

const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
const BUCKETS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 2.5, 12.5];

pub(super) struct DialMetrics {
    starts: Counters<2>,
    durations: Histograms<2>,
    /// A gauge, because the encoder would append `_total` to the name of a counter.
    failures: Gauges<3>,
}

impl DialMetrics {
    pub(super) fn register(r: &mut Registry) -> Self {
        let name = |suffix| format!("apiserver_egress_dialer_dial_{suffix}");
        let (labels, staged) = (["protocol", "transport"], ["protocol", "transport", "stage"]);
        Self {
            starts: family(r, &name("start"), "Number of dials through an egress proxy", labels),
            durations: histograms(r, &name("duration_seconds"), "Duration of successful egress dials", labels, BUCKETS),
            failures: family(r, &name("failure_count"), "Number of failed egress dials, by stage", staged),
        }
    }
}

type Tls = (Arc<ClientConfig>, ServerName<'static>);

enum Transport {
    Grpc(PathBuf),
    Unix(PathBuf),
    Tcp(String, u16, Option<Tls>),
}

pub(super) struct Proxy {
    transport: Transport,
    metrics: Arc<DialMetrics>,
}

impl Proxy {
    /// Loads the route's certificates. Returns `None` for a direct route.
    pub(super) fn new(route: Route, metrics: Arc<DialMetrics>) -> anyhow::Result<Option<Self>> {
        let transport = match route {
            Route::Direct => return Ok(None),
            Route::Grpc(socket) => Transport::Grpc(socket),
            Route::ConnectUnix(socket) => Transport::Unix(socket),
            Route::ConnectTcp(url, config) => {
                let (host, port) = host_and_port(&url);
                Transport::Tcp(host.to_owned(), port, config.map(|config| load_tls(config, host)).transpose()?)
            }
        };
        Ok(Some(Self { transport, metrics }))
    }

    pub(super) async fn dial(&self, host: &str, port: u16) -> io::Result<Stream> {
        let address = authority(host, port).ok_or_else(|| io::Error::other(format!("invalid host {host:?}")))?;
        let (protocol, transport) = match self.transport {
            Transport::Grpc(_) => ("grpc", "uds"),
            Transport::Unix(_) => ("http_connect", "uds"),
            Transport::Tcp(..) => ("http_connect", "tcp"),
        };
        let span =
            Span::child(format_args!("Proxy via {protocol} protocol over {transport}")).with("address", &address);
        let (started, labels) = (Instant::now(), || [protocol.into(), transport.into()]);
        self.metrics.starts.of(labels()).inc();
        let mut stage = "connect";
        let result = tokio::time::timeout(DIAL_TIMEOUT, self.tunnel(address.as_str(), &mut stage)).await;
        let stream = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
            self.metrics.failures.of([protocol.into(), transport.into(), stage.into()]).inc();
            span.fail(&error);
            io::Error::other(format!("egress proxy: {error}"))
        })?;
        self.metrics.durations.of(labels()).observe(started.elapsed().as_secs_f64());
        Ok(stream)
    }

    /// Opens a tunnel to `address`. Updates `stage`, the label of a failure, once the proxy itself is reached.
    async fn tunnel(&self, address: &str, stage: &mut &'static str) -> io::Result<Stream> {
        let stream: Stream = match &self.transport {
            Transport::Grpc(socket) => {
                let tunnel = Tunnel::send_dial_request(socket, address).await.map_err(io::Error::other)?;
                *stage = "proxy";
                return Ok(Box::new(tunnel.open().await.map_err(io::Error::other)?));
            }
            Transport::Unix(socket) => Box::new(UnixStream::connect(socket).await?),
            Transport::Tcp(host, port, None) => connect_tcp(host, *port).await?,
            Transport::Tcp(host, port, Some((config, name))) => {
                let stream = connect_tcp(host, *port).await?;
                Box::new(TlsConnector::from(config.clone()).connect(name.clone(), stream).await?)
            }
        };
        *stage = "proxy";
        http_connect(stream, address).await
    }
}

/// Nodes choose their own addresses, so a host must not be able to change the meaning of a request to the proxy.
fn authority(host: &str, port: u16) -> Option<Authority> {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    format!("{host}:{port}").parse().ok().filter(|parsed: &Authority| !host.is_empty() && parsed.host() == host)
}

fn load_tls(config: TlsConfig, host: &str) -> anyhow::Result<Tls> {
    let system = || SYSTEM_ROOTS.iter().copied().find(|path| Path::new(path).exists());
    let ca = config.ca_bundle.as_deref().filter(|path| !path.is_empty()).or_else(system);
    let ca = ca.context("no caBundle is set and no system CA certificates were found")?;
    let identity = ReloadingCert::load(&config.client_cert, &config.client_key)?;
    let name = config.tls_server_name.filter(|name| !name.is_empty()).unwrap_or_else(|| host.to_owned());
    let name = name.try_into().context("invalid TLS server name")?;
    Ok((Arc::new(tls::client_config(Path::new(ca), Some(identity))?), name))
}

async fn http_connect(stream: Stream, address: &str) -> io::Result<Stream> {
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(io::Error::other)?;
    tokio::spawn(connection.with_upgrades());
    let request = Request::connect(address).header(header::HOST, address).body(Full::<Bytes>::default());
    let response = sender.send_request(request.map_err(io::Error::other)?).await.map_err(io::Error::other)?;
    if response.status() != StatusCode::OK {
        return Err(io::Error::other(format!("CONNECT {address} returned {}", response.status())));
    }
    Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_cannot_add_to_the_connect_request() {
        assert_eq!(authority("fd00::1", 80).expect("valid"), "[fd00::1]:80");
        for host in ["", "a\r\nX", "a b", "a@b", "a/b", "::1]:22#"] {
            assert_eq!(authority(host, 80), None, "{host:?}");
        }
    }
}
