//! An HTTP/2 connection to an API server, shared by several clients.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The window is large, so that a long list does not wait for flow control.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 32 << 20;

#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    address: SocketAddr,
    token: Option<Arc<str>>,
    accepts_gzip: bool,
}

#[derive(Debug, Clone)]
pub struct ApiRequest {
    pub method: Method,
    pub path: String,
    pub accept: &'static str,
    pub content_type: &'static str,
    pub body: Bytes,
}

pub const JSON: &str = "application/json";

impl ApiRequest {
    pub fn get(path: impl Into<String>) -> ApiRequest {
        ApiRequest::json(Method::GET, path, Bytes::new())
    }

    pub fn json(method: Method, path: impl Into<String>, body: impl Into<Bytes>) -> ApiRequest {
        ApiRequest { method, path: path.into(), accept: JSON, content_type: JSON, body: body.into() }
    }
}

impl Connection {
    pub async fn open(address: SocketAddr, tls: Arc<ClientConfig>) -> Result<Connection> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let name = ServerName::IpAddress(address.ip().into());
        let stream = TlsConnector::from(tls).connect(name, socket).await?;
        let mut builder = Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        // A connection error is reported by the requests.
        tokio::spawn(connection);
        Ok(Connection { sender, address, token: None, accepts_gzip: false })
    }

    /// Sends a bearer token with every request.
    pub(crate) fn with_token(self, token: &str) -> Connection {
        Connection { token: Some(token.into()), ..self }
    }

    /// Asks for compressed responses, as client-go does. They are not decompressed.
    pub(crate) fn with_gzip(self) -> Connection {
        Connection { accepts_gzip: true, ..self }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request, and returns the body of a successful response.
    pub async fn open_stream(&self, request: ApiRequest) -> Result<Incoming> {
        let mut http = Request::builder()
            .method(request.method)
            .uri(format!("https://{}{}", self.address, request.path))
            .header(header::ACCEPT, request.accept)
            .header(header::CONTENT_TYPE, request.content_type)
            .body(Full::new(request.body))?;
        if let Some(token) = &self.token {
            http.headers_mut().insert(header::AUTHORIZATION, format!("Bearer {token}").try_into()?);
        }
        if self.accepts_gzip {
            http.headers_mut().insert(header::ACCEPT_ENCODING, header::HeaderValue::from_static("gzip"));
        }
        let mut sender = self.sender.clone();
        sender.ready().await?;
        let response = sender.send_request(http).await.with_context(|| request.path.clone())?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let (status, body) = (response.status(), response.into_body().collect().await?.to_bytes());
        bail!("{}: {status}: {}", request.path, String::from_utf8_lossy(&body))
    }

    /// Sends a request, and reads and discards the whole response.
    pub async fn send(&self, request: ApiRequest) -> Result<()> {
        let mut body = self.open_stream(request).await?;
        while let Some(frame) = body.frame().await {
            frame?;
        }
        Ok(())
    }

    pub async fn read(&self, request: ApiRequest) -> Result<serde_json::Value> {
        serde_json::from_str(&self.text(request).await?).context("the response is not valid JSON")
    }

    pub async fn text(&self, request: ApiRequest) -> Result<String> {
        let body = self.open_stream(request).await?.collect().await?.to_bytes();
        String::from_utf8(body.into()).context("the response is not valid UTF-8")
    }
}
