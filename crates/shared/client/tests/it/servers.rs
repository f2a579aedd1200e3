//! An HTTPS server that echoes requests, and a proxy that relays to it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine as _;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use parking_lot::Mutex;
use pki::{Authority, CertAndKey, Leaf};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

pub type Log<T> = Arc<Mutex<Vec<T>>>;

/// A CA, a directory for kubeconfigs, and a server whose certificate names 127.0.0.1 and `api.test`.
pub struct Fixture {
    pub dir: tempfile::TempDir,
    pub url: String,
    pub address: SocketAddr,
    pub requests: Log<Value>,
    ca: Authority,
    tls: TlsAcceptor,
}

impl Fixture {
    pub async fn start() -> Self {
        let (dir, now) = (tempfile::tempdir().expect("a directory"), Timestamp::now());
        let ca = Authority::load(&Authority::create("ca", now).expect("a CA")).expect("valid");
        let leaf = ca.issue(&Leaf::server("api", vec!["127.0.0.1".into(), "api.test".into()]), now).expect("issued");
        let [ca_file, cert, key] =
            [("ca.crt", ca.cert_pem()), ("tls.crt", &*leaf.cert_pem), ("tls.key", &*leaf.key_pem)].map(
                |(name, pem)| {
                    std::fs::write(dir.path().join(name), pem).expect("writable");
                    dir.path().join(name)
                },
            );
        let cert = daemon::tls::ReloadingCert::load(&cert, &key).expect("a pair");
        let tls = daemon::tls::server_config(cert, daemon::tls::ClientAuth::Optional(&ca_file), &["http/1.1"]);
        let (tls, requests) = (TlsAcceptor::from(Arc::new(tls.expect("valid"))), Log::default());
        let address = serve(tls.clone(), requests.clone()).await;
        Self { dir, url: format!("https://{address}"), address, requests, ca, tls }
    }

    /// Starts a second server with the same certificate and log, and returns its URL.
    pub async fn other_server(&self) -> String {
        format!("https://{}", serve(self.tls.clone(), self.requests.clone()).await)
    }

    pub fn issue(&self, user: &str) -> CertAndKey {
        self.ca.issue(&Leaf::client(user, None), Timestamp::now()).expect("issued")
    }

    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).expect("writable");
        path
    }

    /// Writes a kubeconfig, with a BOM and CRLF. `overrides` replaces fields of the cluster.
    pub fn kubeconfig(&self, overrides: Value, user: Value) -> PathBuf {
        let mut cluster = json!({"server": self.url, "certificate-authority": "ca.crt"});
        overrides.as_object().into_iter().flatten().for_each(|(key, value)| cluster[key] = value.clone());
        let text = format!(
            "\u{feff}current-context: x\r\ncontexts: [{{name: x, context: {{cluster: c, user: u}}}}]\r\n\
             clusters: [{{name: c, cluster: {cluster}}}]\r\nusers: [{{name: u, user: {user}}}]\r\n"
        );
        self.write("config", &text)
    }

    /// Starts a proxy that relays every tunnel to this server. Returns its URL and the handshakes that it receives.
    pub async fn proxy(&self, scheme: &'static str) -> (String, Log<String>) {
        let ((listener, address), log) = (listen().await, Log::default());
        let (result, tls, server) =
            ((format!("{scheme}://me:p%40ss@{address}"), log.clone()), self.tls.clone(), self.address);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                match scheme {
                    "https" => tokio::spawn(relay(tls.accept(stream).await.expect("TLS"), server, log.clone())),
                    _ => tokio::spawn(relay(stream, server, log.clone())),
                };
            }
        });
        result
    }
}

async fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    (listener, address)
}

async fn relay(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    server: SocketAddr,
    log: Log<String>,
) -> std::io::Result<()> {
    let first = stream.read_u8().await?;
    let replies: &[&[u8]] = match first {
        5 => &[&[5, 2], &[1, 0], &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]],
        b'C' => &[b"HTTP/1.1 200 OK\r\n\r\n"],
        _ => &[b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}"],
    };
    log.lock().push(char::from(first).into());
    for reply in replies {
        let mut message = Vec::with_capacity(4096);
        stream.read_buf(&mut message).await?;
        log.lock().push(String::from_utf8_lossy(&message).into_owned());
        stream.write_all(reply).await?;
    }
    tokio::io::copy_bidirectional(&mut stream, &mut TcpStream::connect(server).await?).await.map(drop)
}

async fn serve(tls: TlsAcceptor, log: Log<Value>) -> SocketAddr {
    let (listener, address) = listen().await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(stream) = tls.accept(stream).await else { continue };
            let session = stream.get_ref().1;
            let certificate = session.peer_certificates().map(|chain| pki::request::certificate_pem(&chain[0]));
            let (echo, log) = (json!({"certificate": certificate, "sni": session.server_name()}), log.clone());
            let service = hyper::service::service_fn(move |request| respond(request, echo.clone(), log.clone()));
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

pub fn jwt(expiry: u32) -> String {
    format!("e30.{}.c2ln", base64::prelude::BASE64_URL_SAFE_NO_PAD.encode(json!({"exp": expiry}).to_string()))
}

/// `/STATUS?VALUE` responds with that status, and with VALUE as `Location` and `Retry-After`.
async fn respond(request: Request<Incoming>, mut echo: Value, log: Log<Value>) -> http::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let header =
        |name: &str| Vec::from_iter(head.headers.get_all(name).iter().flat_map(|value| value.to_str())).join(",");
    head.headers.keys().for_each(|name| echo[name.as_str()] = header(name.as_str()).into());
    echo["method"] = head.method.as_str().into();
    echo["body"] = String::from_utf8_lossy(&body.collect().await.expect("a body").to_bytes()).into();
    log.lock().push(echo.clone());
    let body = match head.uri.path() {
        "/.well-known/openid-configuration" => json!({"token_endpoint": format!("https://{}/token", header("host"))}),
        "/token" => json!({"id_token": jwt(u32::MAX), "refresh_token": "rotated"}),
        _ => echo,
    };
    let (status, value) = (head.uri.path()[1..].parse::<u16>().unwrap_or(200), head.uri.query().unwrap_or_default());
    Response::builder()
        .status(status)
        .header("location", value)
        .header("retry-after", value)
        .body(body.to_string().into())
}
