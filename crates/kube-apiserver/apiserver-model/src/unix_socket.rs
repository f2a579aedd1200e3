//! gRPC channels over Unix sockets.

use std::path::PathBuf;

use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tonic::transport::{Channel, Endpoint};

/// Converts a socket name in Go's syntax, where `@name` is an abstract socket.
pub fn path(name: &str) -> PathBuf {
    name.strip_prefix('@').map_or_else(|| name.into(), |name| format!("\0{name}").into())
}

/// Returns a channel that connects on first use and reconnects after a failure. Needs a runtime.
pub fn channel(socket: PathBuf) -> Channel {
    channel_with(&Endpoint::from_static("http://localhost"), socket)
}

/// Like [`channel`], with the timeouts and TLS settings of `endpoint`.
pub fn channel_with(endpoint: &Endpoint, socket: PathBuf) -> Channel {
    endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
        let connecting = UnixStream::connect(socket.clone());
        async move { connecting.await.map(TokioIo::new) }
    }))
}
