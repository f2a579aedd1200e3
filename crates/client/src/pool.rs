//! The connections of one client. They are made anew when its kubeconfig changes, because a connection is known by the
//! certificate that it was opened with; what is under way, watches too, ends on the old ones.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use daemon::servers::Servers;
use daemon::watch_file::Watch;
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;
use hyper::body::Bytes;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::client::legacy::{Builder, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use kube::client::Body;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use tower::BoxError;
use tower::timeout::Timeout;
use tower::util::BoxCloneSyncService;

use crate::dial::Dial;
use crate::kubeconfig::{self, Kubeconfig};
use crate::metrics::Call;
use crate::streams::{Connections, Stream};

/// As client-go: a silent connection is pinged, and dropped when the ping is not answered within as long.
const PING: Duration = Duration::from_secs(15);
/// Where another server could answer meanwhile.
const PING_AMONG_SEVERAL: Duration = Duration::from_secs(3);
/// The kernel accepts connections for a server that is frozen.
const HANDSHAKE: Duration = Duration::from_secs(6);
/// A server that fails requests, cut off from its store perhaps, is left for the next; but not more often than this.
const STAY: Duration = Duration::from_secs(5);
/// The HTTP/2 windows are fixed. An adaptive window stays small while a busy server is slow to answer pings, so that
/// watches fall behind and expire.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// The name that every API server has in its certificate.
const ANY_SERVER: &str = "kubernetes";

/// Takes from a kubeconfig what a client is not to use.
pub type Narrow = fn(Kubeconfig) -> Kubeconfig;

type Connector = BoxCloneSyncService<Uri, MaybeHttpsStream<TokioIo<tokio::net::TcpStream>>, BoxError>;

/// The body of a response. Its stream counts as open until it is dropped.
pub type ResponseBody = BoxBody<Bytes, hyper::Error>;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    config: Kubeconfig,
    /// Which server is tried first.
    turn: usize,
    since: Instant,
    bearer: Option<HeaderValue>,
    builder: Builder,
    connector: Connector,
    connections: Connections<Client<Connector, Body>>,
}

impl State {
    fn new(config: Kubeconfig, turn: usize) -> anyhow::Result<Self> {
        let mut servers: Vec<Uri> = Vec::new();
        let mut https = HttpsConnectorBuilder::new().with_tls_config(tls(&config)?).https_or_http();
        if !config.others.is_empty() {
            servers.push(config.server.clone());
            let others = config.others.iter().filter_map(|other| format!("https://{other}").parse().ok());
            servers.extend(others.filter(|other| *other != config.server));
            let first = turn % servers.len();
            servers.rotate_left(first);
            https = https.with_server_name_resolver(FixedServerNameResolver::new(ANY_SERVER.try_into()?));
        }
        let ping = if servers.is_empty() { PING } else { PING_AMONG_SEVERAL };
        let mut builder = Client::builder(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .pool_timer(TokioTimer::new())
            .http2_keep_alive_interval(ping)
            .http2_keep_alive_timeout(ping)
            // hyper takes a connection for idle when one watch is all that is left of it.
            .http2_keep_alive_while_idle(true)
            .http2_initial_stream_window_size(STREAM_WINDOW_BYTES)
            .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let connector = Connector::new(Timeout::new(
            https.enable_all_versions().wrap_connector(Dial::new(servers)),
            ping.max(HANDSHAKE),
        ));
        let mut bearer =
            config.token.as_ref().map(|token| HeaderValue::from_str(&format!("Bearer {token}"))).transpose()?;
        bearer.iter_mut().for_each(|bearer| bearer.set_sensitive(true));
        Ok(Self { config, turn, bearer, since: Instant::now(), builder, connector, connections: Connections::new() })
    }

    fn open_stream(&mut self) -> (Client<Connector, Body>, Stream) {
        self.connections.open_stream(|| self.builder.build(self.connector.clone()))
    }
}

impl Pool {
    /// Follows the files that the configuration was read from.
    pub fn new(config: Kubeconfig, narrow: Narrow) -> anyhow::Result<Self> {
        let files = config.files.clone();
        let pool = Arc::new(Mutex::new(State::new(narrow(config), 0)?));
        if let Some(path) = files.first() {
            match Watch::new(files.iter().map(PathBuf::as_path)) {
                Ok(watch) => drop(tokio::spawn(follow(path.clone(), narrow, Arc::downgrade(&pool), watch))),
                Err(error) => {
                    tracing::warn!(%error, "failed to watch kubeconfig for changes; restart to apply any change");
                }
            }
        }
        Ok(Self(pool))
    }

    /// Of the token that the kubeconfig has now.
    pub fn bearer(&self) -> Option<HeaderValue> {
        self.0.lock().bearer.clone()
    }

    pub async fn send(self, request: Request<Body>) -> Result<Response<ResponseBody>, BoxError> {
        let (http, stream) = self.0.lock().open_stream();
        let call = Call::begin(&request);
        let answer = http.request(request).await;
        if let Some(call) = call {
            call.end(answer.as_ref().ok());
        }
        if answer.as_ref().map_or(true, |answer| answer.status().is_server_error()) {
            self.move_on();
        }
        let keep_stream = move |error: hyper::Error| {
            let _open: &Stream = &stream;
            error
        };
        Ok(answer?.map(|body| body.map_err(keep_stream).boxed()))
    }

    fn move_on(&self) {
        let mut state = self.0.lock();
        if !state.config.others.is_empty()
            && state.since.elapsed() > STAY
            && let Ok(next) = State::new(state.config.clone(), state.turn + 1)
        {
            *state = next;
        }
    }
}

fn tls(config: &Kubeconfig) -> anyhow::Result<ClientConfig> {
    let servers = Servers::new(config.ca.clone()).context("invalid certificate-authority")?;
    let builder = ClientConfig::builder_with_provider(daemon::tls::provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers));
    Ok(match config.identity.clone() {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    })
}

async fn follow(path: PathBuf, narrow: Narrow, pool: Weak<Mutex<State>>, mut watch: Watch) {
    while watch.changed().await.is_ok() {
        let Some(pool) = pool.upgrade() else { return };
        if let Err(error) = reload(&path, narrow, &pool) {
            tracing::warn!(error = format!("{error:#}"), "failed to reload kubeconfig; keeping the previous one");
        }
    }
}

fn reload(path: &std::path::Path, narrow: Narrow, state: &Mutex<State>) -> anyhow::Result<()> {
    let said = |of: &Kubeconfig| (of.ca.clone(), of.others.clone(), of.identity.as_ref().map(|own| own.cert.clone()));
    let server = state.lock().config.server.clone();
    let new = if path.is_dir() { crate::in_cluster::load(path, server)? } else { kubeconfig::read(path)? };
    let (new, mut state) = (narrow(new), state.lock());
    if said(&new) != said(&state.config) || new.token != state.config.token {
        *state = State::new(new, state.turn)?;
        tracing::info!(kubeconfig = %path.display(), "reloaded kubeconfig");
    }
    Ok(())
}
