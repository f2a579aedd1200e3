//! Runs the server against a fake API server. tests/dashboard covers the page and a real cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Parser as _;
use daemon::health::Health;
use futures::{StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message};

use crate::access::STREAM_INTERVAL;
use crate::assets::{Asset, Assets};
use crate::flags::Flags;
use crate::listener;
use crate::response::Request;
use crate::routes::Dashboard;
use crate::websocket::STREAM_PROTOCOL;

const ASSETS: &[Asset] =
    &[Asset { path: "index.html", bytes: b"__CSP_NONCE__" }, Asset { path: "assets/a.js", bytes: b"script" }];
const WATCH: &str = "/dashboard/stream?path=/api/v1/pods%3Fwatch";
const EXEC: &str = "/api/v1/namespaces/a/pods/b/exec";

type FakeBody = StreamBody<stream::BoxStream<'static, std::io::Result<Frame<Bytes>>>>;

/// Accepts the token `good`, refuses `exec`, and echoes the headers of other requests. Watches never end.
/// A suffix of the token selects the result of access reviews.
async fn fake_response(request: Request) -> http::Result<http::Response<FakeBody>> {
    let echo = format!("{:?}", request.headers());
    let uri = request.uri().clone();
    let (code, text) = match uri.path().rsplit('/').next() {
        _ if !echo.contains("Bearer good") => (401, String::new()),
        Some("selfsubjectreviews") => {
            (201, json!({"status": {"userInfo": {"username": "system:serviceaccount:team:a"}}}).to_string())
        }
        Some("selfsubjectaccessreviews") if echo.contains("good-expired") => (401, String::new()),
        Some("selfsubjectaccessreviews") => {
            (201, json!({"status": {"allowed": !echo.contains("good-denied")}}).to_string())
        }
        Some("attach") => {
            tokio::spawn(async {
                let mut terminal = TokioIo::new(hyper::upgrade::on(request).await.expect("upgraded"));
                terminal.write_all(b"\x81\x01$").await?;
                terminal.read_to_end(&mut Vec::new()).await
            });
            (101, String::new())
        }
        Some("absent") => (404, String::new()),
        Some("exec") => (403, json!({"message": echo}).to_string()),
        _ => (200, echo),
    };
    let rest = stream::pending().take(usize::from(uri.query() == Some("watch")));
    let body = StreamBody::new(stream::iter([Ok(Frame::data(text.into()))]).chain(rest).boxed());
    let response = http::Response::builder().status(code).header("set-cookie", "a=b");
    response.header("content-security-policy", "script-src *").body(body)
}

async fn listen() -> (SocketAddr, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    (listener.local_addr().expect("an address"), listener)
}

/// Returns the URL, and a notification of responses that the dashboard abandoned.
async fn fake_api() -> (String, Arc<Notify>) {
    let ((address, listener), abandoned) = (listen().await, Arc::new(Notify::new()));
    let result = (format!("http://{address}"), abandoned.clone());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (service, abandoned) = (hyper::service::service_fn(fake_response), abandoned.clone());
            let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::spawn(async move { connection.with_upgrades().await.map_err(|_| abandoned.notify_one()) });
        }
    });
    result
}

struct Browser {
    address: SocketAddr,
    dashboard: Arc<Dashboard>,
    origin: Option<String>,
    session: String,
}

impl Browser {
    async fn start(args: &[&str]) -> Self {
        let flags = Flags::parse_from([&["kube-dashboard"], args].concat());
        let dashboard = Arc::new(Dashboard::new(&flags, ASSETS, Health::new()).await.expect("a dashboard"));
        let (address, socket) = listen().await;
        tokio::spawn(listener::serve(socket, None, dashboard.clone(), Default::default()));
        Self { address, dashboard, origin: Some(format!("http://{address}")), session: "none".to_owned() }
    }

    /// Returns the status code, the head and the body of the response.
    async fn send(&self, line: &str, headers: &str, body: &str) -> (u16, String, String) {
        let (Self { address, session, .. }, length) = (self, body.len());
        let request = format!(
            "{line} HTTP/1.0\r\nhost: {address}\r\nauthorization: Bearer {session}\r\ncontent-length: {length}\r\n\
             {headers}\r\n{body}"
        );
        let (mut stream, mut response) = (TcpStream::connect(address).await.expect("connected"), String::new());
        stream.write_all(request.as_bytes()).await.expect("sent");
        stream.read_to_string(&mut response).await.expect("received");
        let (head, body) = response.split_once("\r\n\r\n").expect("a response");
        (head[9..12].parse().expect("a code"), head.to_owned(), body.to_owned())
    }

    async fn code(&self, line: &str) -> u16 {
        self.send(line, "", "").await.0
    }

    async fn sign_in(&mut self, token: &str) -> Value {
        let (_, _, body) = self.send("POST /dashboard/session", "", &json!({"token": token}).to_string()).await;
        let body: Value = serde_json::from_str(&body).expect("JSON");
        if let Some(session) = body["session"].as_str() {
            self.session = session.to_owned();
        }
        body
    }

    async fn socket(&self, path: &str, protocol: &str) -> Result<WebSocketStream<TcpStream>, u16> {
        let mut request = ClientRequestBuilder::new(format!("ws://{}{path}", self.address).parse().expect("a URL"))
            .with_sub_protocol(protocol)
            .with_sub_protocol(format!("session.{}", self.session));
        if let Some(origin) = &self.origin {
            request = request.with_header("origin", origin);
        }
        let stream = TcpStream::connect(self.address).await.expect("connected");
        match tokio_tungstenite::client_async(request, stream).await {
            Ok((socket, _)) => Ok(socket),
            Err(tungstenite::Error::Http(response)) => Err(response.status().as_u16()),
            Err(error) => panic!("{error}"),
        }
    }
}

async fn next_text(socket: &mut WebSocketStream<TcpStream>) -> String {
    socket.next().await.expect("open").and_then(Message::into_text).expect("text").to_string()
}

#[tokio::test]
async fn requests_carry_only_the_users_token() {
    let mut browser = Browser::start(&["--server", &fake_api().await.0]).await;
    for token in ["bad", "", "good\nx"] {
        assert_eq!(browser.sign_in(token).await["code"], 401, "{token:?}");
    }
    assert_eq!(browser.sign_in(&"a".repeat(16 << 10)).await["code"], 413);
    assert_eq!(browser.code("GET /api").await, 401);
    assert_eq!(browser.code("GET /dashboard/why?target=pod/a").await, 401);
    assert_eq!(browser.code("GET /dashboard/scan").await, 401);
    assert_eq!(browser.code("POST /dashboard/oidc").await, 404);
    assert_eq!(browser.sign_in("\u{feff}Bearer good\r\n").await["namespace"], "team");

    let headers = "accept: a/b\r\ncookie: leak\r\nimpersonate-user: leak\r\nx-remote-user: leak\r\n";
    let (_, head, echo) = browser.send("GET /api", headers, "").await;
    assert!(echo.contains("a/b") && !echo.contains("leak") && !echo.contains(&browser.session), "{echo}");
    assert!(head.contains("; sandbox") && !head.contains("script-src") && !head.contains("cookie"), "{head}");
    assert_eq!(browser.send("POST /api", "origin: http://127.0.0.1:1\r\n", "").await.0, 403);
    assert_eq!(browser.code("GET /api/v1/nodes/a/proxy/").await, 403);
    assert_eq!(browser.code("GET /dashboard/why").await, 400);
    assert_eq!(browser.code("GET /dashboard/scan?namespace=a/b").await, 400);
    assert_eq!(browser.code("POST /dashboard/forwards").await, 403);
    assert_eq!(browser.code("DELETE /dashboard/session").await, 200);
    assert_eq!(browser.code("GET /api").await, 401);
}

#[tokio::test]
async fn websockets_need_a_session_and_the_origin() {
    for (path, protocol) in [(WATCH, STREAM_PROTOCOL), (EXEC, "v5.channel.k8s.io")] {
        let mut browser = Browser::start(&["--server", &fake_api().await.0]).await;
        assert_eq!(browser.socket(path, protocol).await.err(), Some(401));
        browser.sign_in("good").await;
        assert_eq!(browser.socket(path, protocol).await.err(), None);
        for origin in [None, Some("http://127.0.0.1:1".to_owned())] {
            browser.origin = origin;
            assert_eq!(browser.socket(path, protocol).await.err(), Some(403));
        }
    }
}

#[tokio::test]
async fn streams_end_with_the_tab_or_the_session_and_report_refusals() {
    let (api, abandoned) = fake_api().await;
    let mut browser = Browser::start(&["--server", &api]).await;
    browser.sign_in("good").await;
    let refusal = next_text(&mut browser.socket(EXEC, "v4.channel.k8s.io").await.expect("open")).await;
    assert!(refusal.starts_with('\x03') && refusal.contains("Forbidden"), "{refusal}");
    assert!(refusal.contains("v4.channel") && !refusal.contains(&browser.session), "{refusal}");
    assert_eq!(browser.socket("/dashboard/stream?path=/api/v1/nodes/a/proxy", STREAM_PROTOCOL).await.err(), Some(403));

    for signs_out in [false, true] {
        let mut watch = browser.socket(&format!("{WATCH}&accept=a/b"), STREAM_PROTOCOL).await.expect("open");
        assert_eq!(next_text(&mut watch).await, r#"{"status":200}"#);
        assert!(next_text(&mut watch).await.contains("a/b"));
        if signs_out {
            browser.code("DELETE /dashboard/session").await;
        } else {
            watch.close(None).await.expect("closed");
        }
        abandoned.notified().await;
    }
}

#[tokio::test]
async fn every_kind_of_stream_ends_with_the_token_the_permission_or_the_session() {
    for token in ["good-expired", "good-denied", "good"] {
        let mut browser = Browser::start(&["--server", &fake_api().await.0]).await;
        browser.sign_in(token).await;
        let mut streams = Vec::new();
        for (path, protocol) in [(WATCH, STREAM_PROTOCOL), (&*EXEC.replace("exec", "attach"), "v5.channel.k8s.io")] {
            let mut socket = browser.socket(path, protocol).await.expect("open");
            assert!(matches!(&*next_text(&mut socket).await, "$" | r#"{"status":200}"#));
            streams.push(socket.into_inner());
        }
        let Browser { address, session, .. } = &browser;
        let get =
            format!("GET /api/v1/pods?watch HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {session}\r\n\r\n");
        let (mut plain, mut status) = (TcpStream::connect(address).await.expect("connected"), [0; 12]);
        plain.write_all(get.as_bytes()).await.expect("sent");
        plain.read_exact(&mut status).await.expect("received");
        assert_eq!(&status, b"HTTP/1.1 200");
        streams.push(plain);

        if token == "good" {
            browser.code("DELETE /dashboard/session").await;
        } else {
            tokio::time::pause();
            tokio::time::advance(STREAM_INTERVAL).await;
            tokio::time::resume();
        }
        for (index, mut stream) in streams.into_iter().enumerate() {
            let ended =
                tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut Vec::new())).await.is_ok();
            assert!(ended, "stream {index} of {token} is still open");
        }
    }
}

#[tokio::test]
async fn local_mode_reruns_the_exec_plugin_of_its_original_context() {
    let (dir, (api, _)) = (tempfile::tempdir().expect("a directory"), fake_api().await);
    let (file, version) = (dir.path().join("config"), "client.authentication.k8s.io/v1");
    let write = |current: &str, token: &str| {
        let credential = json!({"apiVersion": version, "kind": "ExecCredential", "status": {"token": token}});
        let exec = json!({"apiVersion": version, "command": "echo", "args": [credential.to_string()]});
        let config = json!({
            "current-context": current,
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "clusters": [{"name": "a", "cluster": {"server": api}}],
            "users": [{"name": "a", "user": {"exec": exec}}],
        });
        std::fs::write(&file, config.to_string()).expect("written");
    };
    write("a", "expired");
    let mut browser = Browser::start(&["--local", "--namespace=n", "--kubeconfig", &file.to_string_lossy()]).await;
    write("other", "good");
    assert_eq!(browser.code("GET /api").await, 401);
    assert_eq!(browser.sign_in("good").await["code"], 401);
    let link = browser.dashboard.sessions.issue_link(Instant::now());
    let session = browser.sign_in(&link).await;
    assert_eq!([&session["context"], &session["namespace"]], ["a", "n"]);
    assert_eq!(browser.sign_in(&link).await["code"], 401);
    assert_eq!(browser.code("GET /api").await, 200);
    let forward = json!({"namespace": "n", "pod": "absent", "port": 80}).to_string();
    assert_eq!(browser.send("POST /dashboard/forwards", "", &forward).await.0, 404);
}

#[tokio::test]
async fn pages_get_a_new_nonce_and_only_hashed_files_are_cached() {
    let browser = Browser::start(&["--server", &fake_api().await.0]).await;
    let (_, head, nonce) = browser.send("GET /r/pods/a/b.js", "", "").await;
    assert!(head.contains(&format!("'nonce-{nonce}'")) && !head.contains("unsafe"), "{head}");
    assert_ne!(browser.send("GET /", "", "").await.2, nonce);
    assert!(head.contains("no-store"), "{head}");
    let (_, head, body) = browser.send("GET /assets/a.js", "", "").await;
    assert!(body == "script" && head.contains("immutable") && head.contains("text/javascript"), "{head}");
    assert_eq!(browser.code("GET /assets/b.js").await, 404);
}

#[test]
fn assets_must_exist_and_stay_in_their_directory() {
    assert!(Assets::new(&[], None).is_err_and(|error| error.to_string().contains("hack/web")));
    let assets = Assets::Directory(concat!(env!("CARGO_MANIFEST_DIR"), "/src").into());
    let names = ["lib.rs", "../Cargo.toml", concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")];
    assert_eq!(names.map(|name| assets.file(name).is_ok()), [true, false, false]);
}
