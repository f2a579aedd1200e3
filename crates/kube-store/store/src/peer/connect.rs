//! Connections to peers. An https URL uses TLS with this member's certificate.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};

use super::link::MAX_BATCH_BYTES;
use crate::config::Config;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval of keepalive pings, which detect a peer that vanished without closing the connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const WINDOW_BYTES: u32 = 8 << 20;

#[derive(Clone)]
pub struct Connector {
    tls: Option<Arc<ClientConfig>>,
    /// This member's peer addresses, used as source addresses. Peers require a source address that is in the
    /// certificate, and the routing table may choose another.
    own: Arc<[IpAddr]>,
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}
type Stream = TokioIo<Box<dyn Io>>;

impl Connector {
    pub fn new(tls: Option<Arc<ClientConfig>>, config: &Config) -> Connector {
        let is_known = |at: &SocketAddr| config.advertise_peer_urls.contains(&format!("https://{at}"));
        let own = config.peers.iter().map(|peer| peer.address).filter(is_known).map(|at| at.ip());
        Connector { tls, own: own.filter(|ip| !ip.is_loopback() && !ip.is_unspecified()).collect() }
    }

    /// Returns a channel that connects on first use and reconnects after a failure, trying the URLs in turn.
    pub fn channel(&self, urls: &[String]) -> Channel {
        let endpoint = Endpoint::from_static("http://peer")
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .buffer_size(MAX_BATCH_BYTES);
        let uris: Vec<Uri> = urls.iter().filter_map(|url| url.parse().ok()).collect();
        let (connector, mut uris) = (self.clone(), uris.into_iter().cycle());
        endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let (connector, uri) = (connector.clone(), uris.next());
            async move { dial(&uri.ok_or_else(|| io::Error::other("the peer has no URL"))?, connector).await }
        }))
    }
}

/// Binds to this member's address if it has exactly one in the target's IP family. Otherwise the routing table chooses.
async fn connect(host: &str, port: u16, own: &[IpAddr]) -> io::Result<TcpStream> {
    let Ok(to) = host.parse::<IpAddr>() else { return TcpStream::connect((host, port)).await };
    let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let [from] = Vec::from_iter(own.iter().filter(|from| from.is_ipv4() == to.is_ipv4()))[..] {
        socket.bind((*from, 0).into())?;
    }
    socket.connect((to, port).into()).await
}

async fn dial(uri: &Uri, Connector { tls, own }: Connector) -> io::Result<Stream> {
    let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
    let stream = connect(host, uri.port_u16().unwrap_or(2380), &own).await?;
    stream.set_nodelay(true)?;
    if uri.scheme_str() != Some("https") {
        return Ok(TokioIo::new(Box::new(stream)));
    }
    let tls = tls.ok_or_else(|| io::Error::other(format!("{uri} needs --peer-trusted-ca-file")))?;
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(tls).connect(name, stream).await?;
    Ok(TokioIo::new(Box::new(stream)))
}
