//! Serves gRPC on a Unix socket in the root directory. File permissions control access.

mod authority;

use std::convert::Infallible;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::body::{Body, content_response, from_frames};

const MAX_CONNECTIONS: usize = 256;
const MAX_REQUEST_BYTES: usize = 4096;
const ACCEPT_RETRY: Duration = Duration::from_millis(500);

pub trait Service: Send + Sync {
    /// Answers a call of `method`, such as `/v1.PodResourcesLister/List`.
    fn call(self: Arc<Self>, method: String, message: Bytes) -> BoxFuture<'static, tonic::Result<Response<Body>>>;
}

/// Creates a socket, replacing that of an earlier kubelet. `mode` is that of a new directory.
pub fn bind(dir: &Path, mode: u32, name: &str) -> anyhow::Result<UnixListener> {
    let bind = || {
        std::fs::DirBuilder::new().recursive(true).mode(mode).create(dir)?;
        // The root directory's path may exceed the 107 bytes of a socket address.
        let open = std::fs::File::open(dir)?;
        let path = format!("/proc/self/fd/{}/{name}", open.as_raw_fd());
        let _ = std::fs::remove_file(&path);
        UnixListener::bind(path)
    };
    bind().with_context(|| format!("failed to listen on {}/{name}", dir.display()))
}

/// Accepts connections until the future is dropped.
pub async fn run(service: Arc<dyn Service>, listener: UnixListener) {
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let connection = Box::pin(serve(service.clone(), socket));
        tokio::spawn(async move {
            connection.await;
            drop(slot);
        });
    }
}

async fn serve(service: Arc<dyn Service>, socket: UnixStream) {
    let ((incoming, outgoing), (rewritten, pipe)) = (socket.into_split(), tokio::io::duplex(MAX_REQUEST_BYTES));
    let service = service_fn(move |request| {
        let call = call(service.clone(), request);
        async move { Ok::<_, Infallible>(call.await.unwrap_or_else(Status::into_http)) }
    });
    let io = TokioIo::new(tokio::io::join(rewritten, outgoing));
    let connection = http2::Builder::new(TokioExecutor::new()).serve_connection(io, service);
    tokio::select! { _ = connection => {}, _ = authority::copy_rewriting_authority(incoming, pipe) => {} }
}

async fn call(service: Arc<dyn Service>, request: Request<Incoming>) -> tonic::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, MAX_REQUEST_BYTES).collect().await.map_err(Status::from_error)?.to_bytes();
    let [0, _, _, _, _, message @ ..] = &body[..] else {
        return Err(Status::invalid_argument("the request must be one uncompressed gRPC message"));
    };
    service.call(head.uri.path().to_owned(), body.slice_ref(message)).await
}

/// Returns a successful response of one message.
pub fn unary(message: Vec<u8>) -> Response<Body> {
    streaming(stream::iter([message]))
}

/// Returns a successful response. The next message is computed only when the client can take it.
pub fn streaming(messages: impl Stream<Item = Vec<u8>> + Send + 'static) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frame = |message: Vec<u8>| [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
    let frames = messages.map(move |message| Frame::data(frame(message).into()));
    let body = from_frames(frames.chain(stream::iter([Frame::trailers(trailers)])));
    content_response(StatusCode::OK, "application/grpc", "").map(|_| body)
}
