//! The CRI calls that the kubelet makes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request};

use crate::fake::FakeRuntime;
use crate::v1::image_service_client::ImageServiceClient;
use crate::v1::runtime_service_client::RuntimeServiceClient;
use crate::v1::*;

/// Upstream's `runtimeRequestTimeout`.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// This is longer than other timeouts, because creating a sandbox includes its network setup.
const SANDBOX_TIMEOUT: Duration = Duration::from_secs(240);
/// A pull has no useful bound of its own; this one only catches a hung runtime.
const PULL_TIMEOUT: Duration = Duration::from_secs(3600);
/// Ten years. A pod can request any timeout, but larger ones overflow gRPC's encoding and Go's durations.
const MAX_WAIT_SECONDS: i64 = 10 * 365 * 86_400;
/// Lists of a full node exceed gRPC's default of 4 MiB.
const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("container runtime endpoint {0:?}: only unix sockets are supported")]
    Endpoint(String),
    /// The runtime's error, formatted as upstream does.
    #[error("rpc error: code = {} desc = {message}", code_name(*code))]
    Rpc { call: &'static str, code: Code, message: String },
}

pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub fn is_not_found(&self) -> bool {
        matches!(self, Error::Rpc { code: Code::NotFound, .. })
    }

    pub fn is_unimplemented(&self) -> bool {
        matches!(self, Error::Rpc { code: Code::Unimplemented, .. })
    }

    /// Returns whether the call exceeded its deadline.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Error::Rpc { code: Code::DeadlineExceeded, .. })
    }

    /// The runtime's message without the RPC envelope.
    pub fn message(&self) -> String {
        match self {
            Error::Rpc { message, .. } => message.clone(),
            other => other.to_string(),
        }
    }
}

/// gRPC code names as Go prints them.
fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        other => format!("{other:?}"),
    }
}

pub fn rpc_error(call: &'static str, status: tonic::Status) -> Error {
    Error::Rpc { call, code: status.code(), message: status.message().to_owned() }
}

/// Parses an endpoint: `unix:///run/containerd/containerd.sock`, or a bare path.
pub fn socket_path(endpoint: &str) -> Result<PathBuf> {
    let path = endpoint.strip_prefix("unix://").unwrap_or(endpoint);
    if path.starts_with('/') { Ok(PathBuf::from(path)) } else { Err(Error::Endpoint(endpoint.to_owned())) }
}

/// Records every completed call, for metrics.
pub trait Observer: Send + Sync {
    fn record_call(&self, call: &'static str, took: Duration, has_failed: bool);
}

/// Cheap to clone; all clones share one HTTP/2 connection.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    pub(crate) runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
    observer: Option<Arc<dyn Observer>>,
    pub(crate) fake: Option<Arc<dyn FakeRuntime>>,
}

/// Returns a channel to a Unix socket. It connects on first use, and reconnects after a failure.
pub fn lazy_channel(path: &Path) -> Channel {
    let path = path.to_owned();
    // The URI is never resolved: the connector dials the socket.
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { tokio::net::UnixStream::connect(path).await.map(TokioIo::new) }
    }))
}

type Reply<'a, T> = BoxFuture<'a, tonic::Result<tonic::Response<T>>>;

macro_rules! calls {
    ($($(#[$doc:meta])* $field:ident . $name:ident($request:ident) -> $response:ident within $timeout:expr;)*) => {
        $( $(#[$doc])* pub async fn $name(&self, message: $request) -> Result<$response> {
            let mut request = Request::new(message);
            request.set_timeout($timeout);
            let mut service = self.$field.clone();
            let sent = self.send(stringify!($name), request, |request| service.$name(request).boxed());
                self.call(stringify!($name), $timeout, sent).await
        } )*
    };
}

impl Client {
    /// Creates a client without connecting.
    pub fn new(endpoint: &str) -> Result<Client> {
        let channel = lazy_channel(&socket_path(endpoint)?);
        Ok(Client {
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            images: ImageServiceClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES),
            channel,
            observer: None,
            fake: None,
        })
    }

    /// Returns a client whose CRI calls and event subscriptions go to `runtime`. Snapshot calls fail.
    pub fn fake(runtime: Arc<dyn FakeRuntime>) -> Client {
        Client { fake: Some(runtime), ..Client::new("/dev/null").expect("an absolute path") }
    }

    /// Passes a request to the fake runtime if there is one, and otherwise to `grpc`.
    fn send<'a, Q: Send + 'static, T: 'static>(
        &self,
        name: &'static str,
        mut request: Request<Q>,
        grpc: impl FnOnce(Request<Q>) -> Reply<'a, T>,
    ) -> Reply<'a, T> {
        let Some(fake) = &self.fake else {
            let Some(span) = start_span(name, request.metadata_mut()) else { return grpc(request) };
            let reply = grpc(request);
            return Box::pin(async move { reply.await.inspect_err(|status| span.fail(&status.message())) });
        };
        Box::pin(
            fake.call(name, Box::new(request.into_inner()))
                .map(|reply| Ok(tonic::Response::new(*reply?.downcast().expect("the response type of the call")))),
        )
    }

    #[must_use]
    pub fn observed_by(self, observer: impl Observer + 'static) -> Client {
        Client { observer: Some(Arc::new(observer)), ..self }
    }

    /// Awaits a reply within `limit`. `reply` is boxed, because the generated futures are large and callers hold several.
    pub(crate) async fn call<T>(
        &self,
        name: &'static str,
        limit: Duration,
        reply: impl Future<Output = tonic::Result<tonic::Response<T>>> + Unpin,
    ) -> Result<T> {
        let (began, result) = (Instant::now(), tokio::time::timeout(limit, reply).await);
        let result = result.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("context deadline exceeded")));
        let has_failed = result.as_ref().is_err_and(|status| status.code() != Code::NotFound);
        self.observer.iter().for_each(|observer| observer.record_call(name, began.elapsed(), has_failed));
        result.map(tonic::Response::into_inner).map_err(|status| rpc_error(name, status))
    }

    /// The connection, for the runtime's other services on the same socket.
    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    calls! {
        runtime.version(VersionRequest) -> VersionResponse within CALL_TIMEOUT;
        runtime.run_pod_sandbox(RunPodSandboxRequest) -> RunPodSandboxResponse within SANDBOX_TIMEOUT;
        runtime.stop_pod_sandbox(StopPodSandboxRequest) -> StopPodSandboxResponse within CALL_TIMEOUT;
        runtime.remove_pod_sandbox(RemovePodSandboxRequest) -> RemovePodSandboxResponse within CALL_TIMEOUT;
        runtime.pod_sandbox_status(PodSandboxStatusRequest) -> PodSandboxStatusResponse within CALL_TIMEOUT;
        runtime.list_pod_sandbox(ListPodSandboxRequest) -> ListPodSandboxResponse within CALL_TIMEOUT;
        runtime.create_container(CreateContainerRequest) -> CreateContainerResponse within CALL_TIMEOUT;
        runtime.start_container(StartContainerRequest) -> StartContainerResponse within CALL_TIMEOUT;
        runtime.remove_container(RemoveContainerRequest) -> RemoveContainerResponse within CALL_TIMEOUT;
        runtime.list_containers(ListContainersRequest) -> ListContainersResponse within CALL_TIMEOUT;
        runtime.container_status(ContainerStatusRequest) -> ContainerStatusResponse within CALL_TIMEOUT;
        runtime.update_container_resources(UpdateContainerResourcesRequest) -> UpdateContainerResourcesResponse within CALL_TIMEOUT;
        runtime.reopen_container_log(ReopenContainerLogRequest) -> ReopenContainerLogResponse within CALL_TIMEOUT;
        runtime.exec(ExecRequest) -> ExecResponse within CALL_TIMEOUT;
        runtime.attach(AttachRequest) -> AttachResponse within CALL_TIMEOUT;
        runtime.port_forward(PortForwardRequest) -> PortForwardResponse within CALL_TIMEOUT;
        runtime.container_stats(ContainerStatsRequest) -> ContainerStatsResponse within CALL_TIMEOUT;
        runtime.list_container_stats(ListContainerStatsRequest) -> ListContainerStatsResponse within CALL_TIMEOUT;
        runtime.update_runtime_config(UpdateRuntimeConfigRequest) -> UpdateRuntimeConfigResponse within CALL_TIMEOUT;
        runtime.status(StatusRequest) -> StatusResponse within CALL_TIMEOUT;
        runtime.runtime_config(RuntimeConfigRequest) -> RuntimeConfigResponse within CALL_TIMEOUT;
        images.list_images(ListImagesRequest) -> ListImagesResponse within CALL_TIMEOUT;
        images.image_status(ImageStatusRequest) -> ImageStatusResponse within CALL_TIMEOUT;
        images.pull_image(PullImageRequest) -> PullImageResponse within PULL_TIMEOUT;
        images.remove_image(RemoveImageRequest) -> RemoveImageResponse within CALL_TIMEOUT;
        images.image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse within CALL_TIMEOUT;
    }

    /// Sends the stop signal and kills after `grace_seconds`; returns when the container is gone.
    pub async fn stop_container(&self, container_id: &str, grace_seconds: i64) -> Result<()> {
        let grace_seconds = grace_seconds.min(MAX_WAIT_SECONDS);
        let limit = CALL_TIMEOUT + Duration::from_secs(grace_seconds.max(0).unsigned_abs());
        let mut request =
            Request::new(StopContainerRequest { container_id: container_id.to_owned(), timeout: grace_seconds });
        request.set_timeout(limit);
        let mut service = self.runtime.clone();
        let sent = self.send("stop_container", request, |request| service.stop_container(request).boxed());
        self.call("stop_container", limit, sent).await.map(drop)
    }

    /// Writes a checkpoint archive of a running container to `location`. Zero seconds select the default timeout.
    pub async fn checkpoint_container(&self, container_id: String, location: String, seconds: u32) -> Result<()> {
        let limit = if seconds == 0 { CALL_TIMEOUT } else { Duration::from_secs(seconds.into()) };
        let timeout = limit.as_secs().cast_signed();
        let mut request = Request::new(CheckpointContainerRequest { container_id, location, timeout });
        request.set_timeout(limit);
        let mut service = self.runtime.clone();
        let sent = self.send("checkpoint_container", request, |request| service.checkpoint_container(request).boxed());
        self.call("checkpoint_container", limit, sent).await.map(drop)
    }

    /// Runs a command and waits for it to exit. A zero `timeout` means no timeout.
    pub async fn exec_sync(&self, container_id: &str, cmd: Vec<String>, timeout: Duration) -> Result<ExecSyncResponse> {
        let timeout = timeout.min(Duration::from_secs(MAX_WAIT_SECONDS.unsigned_abs()));
        let seconds = i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX);
        let mut request =
            Request::new(ExecSyncRequest { container_id: container_id.to_owned(), cmd, timeout: seconds });
        let limit = exec_call_timeout(timeout);
        request.set_timeout(limit);
        let mut service = self.runtime.clone();
        let sent = self.send("exec_sync", request, |request| service.exec_sync(request).boxed());
        self.call("exec_sync", limit, sent).await
    }
}

/// Displays the name of a client method as its full gRPC method name.
struct GrpcMethod(&'static str);

impl std::fmt::Display for GrpcMethod {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "runtime.v1.{}Service/", if self.0.contains("image") { "Image" } else { "Runtime" })?;
        self.0.split('_').try_for_each(|word| write!(f, "{}{}", word[..1].to_uppercase(), &word[1..]))
    }
}

/// Within a sampled trace, starts the span of a call and passes its context to the runtime.
fn start_span(name: &'static str, metadata: &mut tonic::metadata::MetadataMap) -> Option<traces::Span> {
    let span = Some(traces::Span::client(GrpcMethod(name))).filter(traces::Span::is_sampled)?;
    span.run(async { traces::inject_grpc(metadata) }).now_or_never();
    Some(span.with("rpc.system", "grpc"))
}

fn exec_call_timeout(timeout: Duration) -> Duration {
    if timeout.is_zero() { Duration::from_secs(MAX_WAIT_SECONDS.unsigned_abs()) } else { timeout + CALL_TIMEOUT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints() {
        let check = |text: &str, expected: Option<&str>| {
            assert_eq!(socket_path(text).ok(), expected.map(PathBuf::from), "{text}");
        };
        check("unix:///run/containerd/containerd.sock", Some("/run/containerd/containerd.sock"));
        check("/run/x.sock", Some("/run/x.sock"));
        check("tcp://127.0.0.1:1", None);
        check("", None);
    }

    #[test]
    fn a_command_without_a_timeout_takes_its_time() {
        assert!(exec_call_timeout(Duration::ZERO).as_secs() > 86_400);
        assert_eq!(exec_call_timeout(Duration::from_secs(1)).as_secs(), 121);
    }
}
