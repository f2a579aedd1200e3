//! `/dashboard/forwards`: forwards loopback ports to pods, in local mode only.
//!
//! Forwards listen on another IP address than the dashboard. A port alone would not do: cookies ignore ports, and
//! a pod's service worker would control a later dashboard that got the same port.

mod tunnel;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::sync::Arc;

use daemon::CancellationToken;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use crate::access::StreamAccess;
use crate::api_path::{ApiPath, parameter};
use crate::proxy;
use crate::response::{self, Failure, Request, Response, Result};
use crate::sessions::Session;
use crate::upstream::{self, Upstream};

const MAX_FORWARDS: usize = 32;
/// Each port forward serves this many connections at once. Further connections wait.
const MAX_CONNECTIONS: usize = 128;
const MAX_REQUEST_BYTES: usize = 1 << 10;
const ACCEPT_RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(100);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Target {
    namespace: String,
    pod: String,
    port: NonZeroU16,
    /// Zero picks a free port.
    #[serde(default)]
    local_port: u16,
}

struct Forward {
    target: Target,
    address: SocketAddr,
    access: StreamAccess,
    /// The error of the connection that ended last.
    error: Mutex<Option<String>>,
    stopped: CancellationToken,
}

/// The forwards of all sessions, which in local mode belong to one user.
pub struct Forwards {
    upstream: Arc<Upstream>,
    ip: IpAddr,
    open: Mutex<Vec<Arc<Forward>>>,
}

impl Forwards {
    pub fn new(upstream: Arc<Upstream>, dashboard_ip: IpAddr) -> Self {
        let [usual, spare] = [2, 3].map(|host| IpAddr::from(Ipv4Addr::new(127, 0, 0, host)));
        Self { upstream, ip: if dashboard_ip == usual { spare } else { usual }, open: Mutex::default() }
    }

    /// Starts a forward on POST, and stops the one at `?address=` on DELETE. Responds with the open forwards.
    pub async fn handle(&self, session: Arc<Session>, request: Request) -> Result<Response> {
        if self.upstream.context().is_none() {
            return Err(Failure::new(StatusCode::FORBIDDEN, "only `coxswain dashboard` forwards ports; use kubectl"));
        }
        if request.method() == Method::POST {
            self.start(session, proxy::read_json(request, MAX_REQUEST_BYTES).await?).await?;
        } else if request.method() == Method::DELETE {
            let address = parameter(request.uri(), "address").and_then(|text| text.parse::<SocketAddr>().ok());
            let address = address.ok_or_else(|| Failure::bad_request("expected ?address=IP:PORT"))?;
            self.open_forwards()
                .iter()
                .filter(|forward| forward.address == address)
                .for_each(|forward| forward.stopped.cancel());
        }
        Ok(response::json(&Value::from_iter(self.open_forwards().iter().map(|forward| forward.describe()))))
    }

    fn open_forwards(&self) -> parking_lot::MutexGuard<'_, Vec<Arc<Forward>>> {
        let mut open = self.open.lock();
        open.retain(|forward| !forward.stopped.is_cancelled());
        open
    }

    async fn start(&self, session: Arc<Session>, target: Target) -> Result<()> {
        let path = ApiPath::port_forward(&target.namespace, &target.pod, target.port.get())?;
        let access = StreamAccess { upstream: self.upstream.clone(), session, path };
        if access.is_allowed().await == Some(false) {
            return Err(Failure::new(StatusCode::FORBIDDEN, "you need the create permission on pods/portforward"));
        }
        // Only a 404 is an error here, because a user may be allowed to forward ports but not to read the pod.
        let pod = http::Request::get(access.path.uri.path().rsplit_once('/').unwrap_or_default().0);
        let pod = pod.body(bytes::Bytes::new()).map_err(|_| Failure::bad_request("invalid pod name"))?;
        let response = self.upstream.send(pod, None).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Err(upstream::failure_from_response(response).await);
        }
        let wanted = SocketAddr::new(self.ip, target.local_port);
        let failed =
            |error: std::io::Error| Failure::new(StatusCode::CONFLICT, format!("cannot listen on {wanted}: {error}"));
        let listener = TcpListener::bind(wanted).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let mut open = self.open_forwards();
        if open.len() >= MAX_FORWARDS {
            return Err(Failure::new(StatusCode::TOO_MANY_REQUESTS, "too many port forwards; stop one first"));
        }
        let forward =
            Arc::new(Forward { target, address, access, error: Mutex::default(), stopped: CancellationToken::new() });
        open.push(forward.clone());
        tokio::spawn(async move { forward.serve(listener).await });
        Ok(())
    }
}

impl Forward {
    fn describe(&self) -> Value {
        let Target { namespace, pod, port, .. } = &self.target;
        json!({"namespace": namespace, "pod": pod, "port": port, "address": self.address, "error": *self.error.lock()})
    }

    /// Closes the listener and its connections when the forward is stopped or its session ends.
    async fn serve(&self, listener: TcpListener) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((client, _)) => connections.push(self.forward_connection(client)),
                    Err(error) => {
                        *self.error.lock() = Some(format!("failed to accept a connection: {error}"));
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                },
                Some(()) = connections.next() => {}
                () = self.access.session.ended() => return self.stopped.cancel(),
                () = self.stopped.cancelled() => return,
            }
        }
    }

    async fn forward_connection(&self, mut client: TcpStream) {
        let result = tokio::select! {
            result = Box::pin(tunnel::relay(&self.access.upstream, &self.access.path.uri, &mut client)) => result,
            () = self.access.clone().revoked() => Err(anyhow::anyhow!("access to the pod has ended")),
        };
        *self.error.lock() = result.err().map(|error| format!("{error:#}"));
    }
}
