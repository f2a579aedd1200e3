//! The connections of one client. They are replaced when the kubeconfig changes, because the server identifies a
//! connection by the certificate that opened it. Requests and watches in flight finish on the old connections.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::watch_file::reload_on_change;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;
use hyper::body::Bytes;
use kube::client::Body;
use parking_lot::Mutex;
use tower::BoxError;

use crate::kubeconfig::{self, Kubeconfig};
use crate::outbound::Transport;
use crate::streams::{Connections, StreamGuard};

/// As in client-go, a connection is pinged after this much idle time, and closed if the ping takes as long again.
const PING_INTERVAL: Duration = Duration::from_secs(15);
/// The shorter ping interval for clients that can fail over to another server. With an even shorter one, all nodes
/// would leave a server that is only busy.
const PING_WITH_FAILOVER: Duration = Duration::from_secs(3);
/// The minimum connect timeout. It covers the handshake, because the kernel still accepts connections for a hung
/// server.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// The minimum time between failovers from a server that fails requests, for example because it has lost its store.
const FAILOVER_INTERVAL: Duration = Duration::from_secs(5);
/// The HTTP/2 windows are fixed. An adaptive window stays small while a busy server is slow to answer pings, so that
/// watches fall behind and expire.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// The name that every API server has in its certificate.
const APISERVER_TLS_NAME: &str = "kubernetes";

/// Removes the parts of a kubeconfig that a client must not use.
pub type KubeconfigFilter = fn(&mut Kubeconfig);

/// The body of a response. Its stream counts as open until it is dropped.
pub type ResponseBody = BoxBody<Bytes, hyper::Error>;

/// The connections of one client. Cheap to clone.
#[derive(Clone)]
pub struct Pool(Arc<Mutex<State>>);

struct State {
    config: Kubeconfig,
    /// The index of the server that is tried first.
    first_server: usize,
    since: Instant,
    template: Arc<Transport>,
    connections: Connections<Arc<Transport>>,
}

impl State {
    fn new(config: Kubeconfig, first_server: usize) -> anyhow::Result<Self> {
        let mut settings = config.settings.clone();
        if !config.others.is_empty() {
            let servers = &mut settings.servers;
            servers.push(config.server.clone());
            let others = config.others.iter().filter_map(|other| format!("https://{other}").parse::<http::Uri>().ok());
            servers.extend(others.filter(|other| *other != config.server));
            let first = first_server % servers.len();
            servers.rotate_left(first);
            settings.server_name.get_or_insert_with(|| APISERVER_TLS_NAME.to_owned());
        }
        let ping = if config.others.is_empty() { PING_INTERVAL } else { PING_WITH_FAILOVER };
        (settings.http2, settings.connect_timeout) = (true, ping.max(MIN_CONNECT_TIMEOUT));
        settings
            .builder
            .http2_keep_alive_interval(ping)
            .http2_keep_alive_timeout(ping)
            // hyper considers a connection idle if its only remaining stream is a watch.
            .http2_keep_alive_while_idle(true)
            .http2_initial_stream_window_size(STREAM_WINDOW_BYTES)
            .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let template = Transport::new(settings)?;
        Ok(Self { config, first_server, since: Instant::now(), template, connections: Connections::new() })
    }

    fn open_stream(&mut self) -> (Arc<Transport>, StreamGuard) {
        self.connections.open_stream(|| Arc::new(self.template.with_new_connections()))
    }
}

impl Pool {
    /// Creates a pool that reloads the files that the configuration was read from.
    pub fn new(mut config: Kubeconfig, restrict: KubeconfigFilter) -> anyhow::Result<Self> {
        let files = config.files.clone();
        restrict(&mut config);
        let pool = Arc::new(Mutex::new(State::new(config, 0)?));
        if let Some(path) = files.first().cloned() {
            let reload_or_warn = move |state: &Mutex<State>| {
                if let Err(error) = reload(&path, restrict, state) {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to reload kubeconfig; keeping the previous one"
                    );
                }
            };
            if let Err(error) = reload_on_change(files.iter().map(PathBuf::as_path), &pool, reload_or_warn) {
                tracing::warn!(%error, "failed to watch kubeconfig for changes; restart to apply any change");
            }
        }
        Ok(Self(pool))
    }

    #[cfg(test)]
    pub fn token(&self) -> Option<String> {
        self.0.lock().config.token.clone()
    }

    pub async fn send(self, request: Request<Body>) -> Result<Response<ResponseBody>, BoxError> {
        let (transport, stream) = self.0.lock().open_stream();
        let response = transport.send(request).await;
        if response.as_ref().map_or(true, |response| response.status().is_server_error()) {
            self.fail_over();
        }
        let keep_stream = move |error: hyper::Error| {
            let _open: &StreamGuard = &stream;
            error
        };
        Ok(response?.map(|body| body.map_err(keep_stream).boxed()))
    }

    fn fail_over(&self) {
        let mut state = self.0.lock();
        if !state.config.others.is_empty()
            && state.since.elapsed() > FAILOVER_INTERVAL
            && let Ok(next) = State::new(state.config.clone(), state.first_server + 1)
        {
            *state = next;
        }
    }
}

fn reload(path: &std::path::Path, restrict: KubeconfigFilter, state: &Mutex<State>) -> anyhow::Result<()> {
    let server = state.lock().config.server.clone();
    let mut new = if path.is_dir() { crate::in_cluster::load(path, server)? } else { kubeconfig::read(path)? };
    restrict(&mut new);
    let mut state = state.lock();
    if !new.is_same_as(&state.config) {
        *state = State::new(new, state.first_server)?;
        tracing::info!(kubeconfig = %path.display(), "reloaded kubeconfig");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::in_cluster::load;

    #[tokio::test]
    async fn a_rotated_service_account_token_is_used() {
        let url = http::Uri::from_static("https://[::1]:443");
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name, text: &str| std::fs::write(dir.path().join(name), text).expect("writable");
        write("token", "first\n");
        assert!(load(dir.path(), url.clone()).is_err(), "the CA is required");
        write("ca.crt", &pki::Authority::create("ca", jiff::Timestamp::now()).expect("a CA").cert_pem);
        let config = load(dir.path(), url).expect("complete");
        let pool = Pool::new(config, |_| ()).expect("a pool");
        assert_eq!(pool.token().expect("a token"), "first");
        write("token", "second");
        let rotated = async {
            while pool.token().expect("a token") != "second" {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), rotated).await.expect("the token is reloaded");
    }
}
