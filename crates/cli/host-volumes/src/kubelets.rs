//! Calls kubelets through the API server's node proxy, which authenticates, authorizes and encrypts both connections.
//! On a control-plane host, they can also be called directly, which keeps bulk data out of the API server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use client::kube::client::Body;
use client::kubeconfig::Kubeconfig;
use daemon::CancellationToken;
use host_setup::rest::Api;
use host_setup::system::RUNTIME;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::Node;
use local_volumes::moves::{DATA_FRAME, MAX_FRAME_BYTES, MAX_LIST_BYTES, PROTOCOL, Progress, ROUTE};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{self, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// A kubelet that sends nothing for this long counts as lost.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a kubelet's health is checked during a long operation.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The messages of transient errors, and how long they are retried.
const TRANSIENT_ERRORS: [&str; 3] = ["a pod still uses", "timed out accessing", "no relationship found"];
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const DIRECT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct Kubelets {
    client: client::kube::Client,
    /// The clients of the kubelets that are called directly, by node name.
    direct: Arc<BTreeMap<String, client::kube::Client>>,
    /// Cancelled by a signal, after which the command lets pods start again before it exits.
    pub interrupted: CancellationToken,
}

/// The PEM files with which the API server connects to kubelets.
#[derive(Clone)]
pub struct KubeletCredentials {
    pub ca: String,
    pub certificate: String,
    pub key: String,
}

impl KubeletCredentials {
    /// Returns `None` unless the kubelet answers at the node's internal address. The API server may be set up otherwise.
    pub(crate) fn connect(&self, node: &Node) -> Option<client::kube::Client> {
        let status = node.status.as_ref()?;
        let address = status.addresses.iter().flatten().find(|it| it.type_ == "InternalIP")?.address.parse().ok()?;
        let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port.try_into().ok()?;
        let server = format!("https://{}", std::net::SocketAddr::new(address, port)).parse().ok()?;
        let identity = (self.certificate.as_bytes(), self.key.as_bytes());
        let api =
            Api::with_static_credentials(Kubeconfig::from_pem(server, Some(self.ca.as_bytes()), Some(identity)).ok()?)
                .ok()?;
        api.with_timeout(DIRECT_TIMEOUT).get("/healthz").and_then(|_| api.upgradable_client()).ok()
    }
}

/// One side of a copy.
pub struct CopyEndpoint<'a> {
    pub node: &'a str,
    pub volume: &'a str,
    pub operation: String,
}

impl Kubelets {
    pub fn new(api: &Api) -> anyhow::Result<Self> {
        Ok(Self { client: api.upgradable_client()?, direct: Arc::default(), interrupted: CancellationToken::new() })
    }

    /// Calls these nodes with their own clients.
    #[must_use]
    pub fn with_direct_clients(self, direct: BTreeMap<String, client::kube::Client>) -> Self {
        Self { direct: Arc::new(direct), ..self }
    }

    /// Makes signals interrupt the operations, instead of ending the process.
    pub fn catch_signals(&self) -> anyhow::Result<()> {
        let _within = RUNTIME.enter();
        // Under nohup, a hangup is ignored and must stay so.
        let hangup = std::io::IsTerminal::is_terminal(&std::io::stderr()).then(SignalKind::hangup);
        for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
            let (mut signals, token) = (signal(kind)?, self.interrupted.clone());
            RUNTIME.spawn(async move { signals.recv().await.map(|()| token.cancel()) });
        }
        Ok(())
    }

    pub fn is_interrupted(&self) -> bool {
        self.interrupted.is_cancelled()
    }

    pub fn check_interrupt(&self) -> anyhow::Result<()> {
        ensure!(!self.is_interrupted(), "interrupted");
        Ok(())
    }

    pub fn block_on<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        self.check_interrupt()?;
        RUNTIME.block_on(self.interrupted.run_until_cancelled(Box::pin(work))).context("interrupted")?
    }

    /// Runs an operation, and returns its response unless that has no content.
    pub fn post(&self, node: &str, volume: &str, operation: &str) -> anyhow::Result<Option<Vec<u8>>> {
        self.block_on(async {
            let response = self.send(node, &format!("{ROUTE}/{volume}/{operation}"), Bytes::new(), false).await?;
            let has_content = response.status() != StatusCode::NO_CONTENT;
            Ok(has_content.then_some(read(response, MAX_LIST_BYTES).await?))
        })
    }

    /// Like [`Self::post`], for a response in JSON.
    pub fn call<T: DeserializeOwned>(&self, node: &str, volume: &str, operation: &str) -> anyhow::Result<T> {
        Ok(serde_json::from_slice(&self.post(node, volume, operation)?.unwrap_or_default())?)
    }

    /// Sends a request to another route of a kubelet, and returns a response of at most `limit` bytes.
    pub fn post_bytes(&self, node: &str, path: &str, body: Bytes, limit: usize) -> anyhow::Result<Vec<u8>> {
        self.block_on(async { read(self.send(node, path, body, false).await?, limit).await })
    }

    async fn send(&self, node: &str, path: &str, body: Bytes, upgrades: bool) -> anyhow::Result<Response<Body>> {
        let began = Instant::now();
        let (client, path) = match self.direct.get(node) {
            Some(client) => (client, format!("/{path}")),
            None => (&self.client, format!("/api/v1/nodes/{node}/proxy/{path}")),
        };
        loop {
            let mut request = Request::post(&path);
            if upgrades {
                request = request.header(header::CONNECTION, "Upgrade").header(header::UPGRADE, PROTOCOL);
            }
            let response = tokio::select! {
                response = client.send(request.body(Body::from(body.clone()))?) => response.with_context(|| format!("node {node}"))?,
                () = self.wait_until_unreachable(node) => bail!("node {node} does not respond"),
            };
            let status = response.status();
            if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
                return Ok(response);
            }
            let text = String::from_utf8_lossy(&read(response, MAX_LIST_BYTES).await?).trim().to_owned();
            let message =
                serde_json::from_str::<Value>(&text).ok().and_then(|it| Some(it["message"].as_str()?.to_owned()));
            let message = message.unwrap_or(text).replace(char::is_control, " ");
            let is_transient = TRANSIENT_ERRORS.iter().any(|part| message.contains(part));
            ensure!(is_transient && began.elapsed() < RETRY_TIMEOUT, "node {node}: {message}");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns when a node stops answering. An operation on a large volume can take any time.
    async fn wait_until_unreachable(&self, node: &str) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let Ok(request) = Request::get(format!("/api/v1/nodes/{node}/proxy/healthz")).body(Body::empty()) else {
                return;
            };
            let Ok(Ok(response)) = timeout(IDLE_TIMEOUT, self.client.send(request)).await else { return };
            if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                return;
            }
        }
    }

    pub async fn open_stream(&self, end: &CopyEndpoint<'_>) -> anyhow::Result<TokioIo<Upgraded>> {
        let path = format!("{ROUTE}/{}/{}", end.volume, end.operation);
        Ok(TokioIo::new(hyper::upgrade::on(self.send(end.node, &path, Bytes::new(), true).await?).await?))
    }

    /// Connects the rsync processes of two kubelets, and returns the target's result. `list` is sent to the target first.
    pub fn copy(
        &self,
        source: &CopyEndpoint<'_>,
        target: &CopyEndpoint<'_>,
        list: &[u8],
        show: impl FnMut(&Progress),
    ) -> anyhow::Result<Progress> {
        self.block_on(async {
            let (from_source, to_source) = io::split(self.open_stream(source).await?);
            let (from_target, mut to_target) = io::split(self.open_stream(target).await?);
            to_target.write_all(list).await?;
            let lost = |end: &CopyEndpoint<'_>| format!("lost the connection to node {}", end.node);
            let sent = async { relay_frames(from_source, to_target, |_| ()).await.with_context(|| lost(source)) };
            let received = async { relay_frames(from_target, to_source, show).await.with_context(|| lost(target)) };
            let (sent, mut received) = tokio::try_join!(sent, received)?;
            received.messages.extend(sent.messages);
            Ok(received)
        })
    }
}

async fn read(response: Response<Body>, limit: usize) -> anyhow::Result<Vec<u8>> {
    let (mut body, mut bytes) = (Limited::new(response.into_body(), limit), Vec::new());
    // Pages that stay unused cost nothing, unlike the copies of a growing buffer.
    bytes.reserve(limit.min(32 << 20));
    while let Some(frame) = timeout(IDLE_TIMEOUT, body.frame()).await.context("the node stopped responding")? {
        bytes.extend_from_slice(&frame.map_err(|error| anyhow!(error))?.into_data().unwrap_or_default());
    }
    Ok(bytes)
}

/// Passes on the data frames of one kubelet until its last frame, which it returns.
pub async fn relay_frames(
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut show: impl FnMut(&Progress),
) -> anyhow::Result<Progress> {
    let (mut from, mut buffer, mut is_open) = (io::BufReader::new(from), vec![0; MAX_FRAME_BYTES], true);
    loop {
        let frame = async {
            let (kind, length) = (from.read_u8().await?, usize::try_from(from.read_u32().await?)?);
            from.read_exact(buffer.get_mut(..length).context("a frame is too long")?).await?;
            anyhow::Ok((kind, length))
        };
        let (kind, length) = timeout(IDLE_TIMEOUT, frame).await.context("it stopped responding")??;
        if kind == DATA_FRAME {
            // If the other side has failed, its own last frame says why.
            is_open = is_open && to.write_all(&buffer[..length]).await.and(to.flush().await).is_ok();
            continue;
        }
        let progress: Progress = serde_json::from_slice(&buffer[..length])?;
        show(&progress);
        if progress.exit_code.is_some() {
            let _ = to.shutdown().await;
            return Ok(progress);
        }
    }
}

#[cfg(test)]
mod tests {
    use local_volumes::moves::PROGRESS_FRAME;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
        [&[kind][..], &u32::try_from(payload.len()).expect("short").to_be_bytes(), payload].concat()
    }

    #[test]
    fn only_a_complete_stream_has_a_result() {
        let last = frame(PROGRESS_FRAME, br#"{"exitCode": 0}"#);
        let stream = [frame(DATA_FRAME, b"ab"), frame(PROGRESS_FRAME, b"{}"), frame(DATA_FRAME, b"c"), last].concat();
        let run = |bytes: &[u8]| {
            let mut data = Vec::new();
            RUNTIME.block_on(relay_frames(bytes, &mut data, |_| ())).ok().map(|last| (last.exit_code, data))
        };
        assert_eq!(run(&stream), Some((Some(0), b"abc".to_vec())));
        assert!((0..stream.len()).all(|length| run(&stream[..length]).is_none()));
        let mut rng = rand::rngs::StdRng::seed_from_u64(94);
        for _ in 0..200 {
            assert_eq!(run(&Vec::from_iter((0..rng.random_range(0..64)).map(|_| rng.random::<u8>()))), None);
        }
    }
}
