//! The API server's HTTP client: for kubelets over mutual TLS, for pods and Services behind the `proxy` subresource,
//! and for other API servers.

pub mod address;
mod forward;
mod links;

use std::sync::Arc;
use std::time::Duration;

use api::ApiError;
use apiserver_model::egress::Dialer;
use apiserver_model::http::reply::{Body, BoxError};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

pub use self::forward::{get, kubelet_error, reply_with_proxied_links, stream, to_reply, tunnel};
pub use self::links::LinkRewriter;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a request is forwarded to.
#[derive(Clone, Debug)]
pub struct Destination {
    pub host: String,
    pub port: u16,
    pub security: Security,
}

impl Destination {
    /// Returns the host and port as they appear in a URL.
    pub fn authority(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

#[derive(Clone, Debug)]
pub enum Security {
    Plain,
    /// Mutual TLS with a kubelet.
    Kubelet,
    /// TLS to a pod, without verifying its certificate, as in upstream's proxy.
    Unverified,
    /// TLS to another API server, with its own configuration and expected server name.
    Verified(Arc<ClientConfig>, ServerName<'static>),
}

pub struct Backend {
    kubelet: Arc<ClientConfig>,
    unverified: Arc<ClientConfig>,
    dialer: Dialer,
}

impl Backend {
    pub fn new(kubelet: Arc<ClientConfig>, unverified: Arc<ClientConfig>, dialer: Dialer) -> Self {
        Self { kubelet, unverified, dialer }
    }

    /// Sends one request over a connection of its own.
    pub async fn send(&self, to: &Destination, mut request: Request<Body>) -> Result<Response<Incoming>, ApiError> {
        let unreachable = |error: String| {
            let why = format!("dial tcp {}: {error}", to.authority());
            match to.security {
                Security::Kubelet => ApiError::internal(format!("error dialing backend: {why}")),
                _ => ApiError::new(503, "ServiceUnavailable", format!("error trying to reach service: {why}")),
            }
        };
        if matches!(to.security, Security::Kubelet | Security::Verified(..)) {
            traces::inject(request.headers_mut());
        }
        let connecting = self.dialer.dial(&to.host, to.port);
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
            .await
            .map_err(|_| unreachable("i/o timeout".to_owned()))?
            .map_err(|e| unreachable(e.to_string()))?;
        let own_name = || ServerName::try_from(to.host.clone()).map_err(|e| unreachable(e.to_string()));
        let (config, name) = match &to.security {
            Security::Plain => return send_http1_request(stream, request).await,
            Security::Kubelet => (self.kubelet.clone(), own_name()?),
            Security::Unverified => (self.unverified.clone(), own_name()?),
            Security::Verified(config, name) => (config.clone(), name.clone()),
        };
        let stream = TlsConnector::from(config)
            .connect(name, stream)
            .await
            .map_err(|e| unreachable(format!("remote error: tls: {e}")))?;
        send_http1_request(stream, request).await
    }
}

async fn send_http1_request(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Body>,
) -> Result<Response<Incoming>, ApiError> {
    let failed = |error: hyper::Error| ApiError::internal(format!("request to the proxy backend failed: {error}"));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    tokio::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "proxy backend connection closed with an error");
        }
    });
    sender.send_request(request).await.map_err(failed)
}

/// Converts a 500 from [`Backend::send`] to a 503, because an unreachable proxy target is not this server's fault.
pub fn to_unavailable(error: ApiError) -> ApiError {
    if error.code() != 500 {
        return error;
    }
    let causes = error.status().details.as_ref().and_then(|details| details.causes.as_ref());
    let cause = causes.and_then(|causes| causes.first()?.message.clone()).unwrap_or_else(|| error.to_string());
    ApiError::new(503, "ServiceUnavailable", format!("error trying to reach service: {cause}"))
}

pub fn empty_body() -> Body {
    Empty::<Bytes>::new().map_err(|never| -> BoxError { match never {} }).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backend_that_fails_is_unavailable() {
        assert_eq!(
            [ApiError::internal("EOF"), ApiError::bad_request("x")].map(|error| to_unavailable(error).code()),
            [503, 400]
        );
    }
}
