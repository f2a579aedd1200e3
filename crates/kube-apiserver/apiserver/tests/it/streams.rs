//! Logs and upgraded streams, proxied to a mock kubelet. It answers a log request with its path, and echoes an upgraded
//! stream.

use std::sync::Arc;

use daemon::tls::{self, ClientAuth, ReloadingCert};
use futures::StreamExt as _;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::harness::{Harness, config_map, pod};

pub async fn kubelet(h: &Harness) -> u16 {
    let dir = h.dir.path();
    let cert = ReloadingCert::load(&dir.join("apiserver.crt"), &dir.join("apiserver.key")).expect("a certificate");
    let config = tls::server_config(cert, ClientAuth::Required(&dir.join("ca.crt")), &[]).expect("TLS");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let stream = acceptor.accept(stream).await.expect("the server shows its certificate");
                let service = hyper::service::service_fn(answer);
                let connection =
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                let _ = connection.with_upgrades().await;
            });
        }
    });
    port
}

async fn answer(mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, std::convert::Infallible> {
    let asked = request.uri().to_string();
    // As an aggregated API server, it has no resources and only OpenAPI v2.
    let things = json!({"get": {"responses": {"200": {"schema": {"$ref": "#/definitions/Thing"}}}}});
    let body = match request.uri().path() {
        "/openapi/v2" => {
            json!({"paths": {"/apis/echo.example.com/v1/things": things}, "definitions": {"Thing": {}}}).to_string()
        }
        path if path.starts_with("/apis") => "{}".to_owned(),
        _ => asked.clone(),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    if request.uri().path().contains("waiting") {
        *response.status_mut() = StatusCode::BAD_REQUEST;
    }
    if asked.ends_with("elsewhere") {
        *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    } else if let Some(protocol) = request.headers().get(header::UPGRADE).cloned() {
        assert_eq!(request.headers()["x-forwarded-for"], "127.0.0.1");
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(header::UPGRADE, protocol);
        response.headers_mut().insert(header::CONNECTION, http::HeaderValue::from_static("Upgrade"));
        tokio::spawn(async move {
            let upgraded = hyper::upgrade::on(&mut request).await.expect("an upgrade");
            let mut upgraded = TokioIo::new(upgraded);
            upgraded.write_all(format!("{asked}\n").as_bytes()).await.expect("written");
            let (mut read, mut write) = tokio::io::split(upgraded);
            let _ = tokio::io::copy(&mut read, &mut write).await;
        });
    }
    Ok(response)
}

async fn running_pod(h: &Harness, name: &str, port: u16) {
    let c = h.admin();
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
    c.post("/api/v1/nodes", &node).await;
    c.post("/api/v1/namespaces/default/pods", &pod(name)).await;
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"kind": "Node", "name": "n1"}});
    let (code, status) = c.post(&format!("/api/v1/namespaces/default/pods/{name}/binding"), &binding).await;
    assert_eq!(code, 201, "{status}");
}

/// Opens a connection as the administrator.
async fn connect(h: &Harness) -> TlsStream<TcpStream> {
    connect_as(h, &[]).await
}

/// Like [`connect`], offering these ALPN protocols.
pub async fn connect_as(h: &Harness, protocols: &[&str]) -> TlsStream<TcpStream> {
    connect_with(h, &h.identity("admin", Some("system:masters")), protocols).await
}

/// Opens a TLS connection with this client certificate.
pub async fn connect_with(h: &Harness, pair: &pki::CertAndKey, protocols: &[&str]) -> TlsStream<TcpStream> {
    let dir = h.dir.path();
    std::fs::write(dir.join("me.crt"), &pair.cert_pem).expect("a file");
    std::fs::write(dir.join("me.key"), &pair.key_pem).expect("a file");
    let identity = ReloadingCert::load(&dir.join("me.crt"), &dir.join("me.key")).expect("a certificate");
    let mut config = tls::client_config(&dir.join("ca.crt"), Some(identity)).expect("TLS");
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let stream = TcpStream::connect(h.url.trim_start_matches("https://")).await.expect("connects");
    let name = ServerName::try_from("127.0.0.1").expect("a name");
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.expect("TLS")
}

async fn code_of_upgrade(h: &Harness, path: &str, headers: &str) -> String {
    let mut stream = connect(h).await;
    let request =
        format!("POST {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut start = [0; 12];
    stream.read_exact(&mut start).await.expect("an answer");
    String::from_utf8_lossy(&start).replace("HTTP/1.1 ", "")
}

/// Opens a stream. The other end first sends the request that it got, and then echoes its input.
pub async fn upgraded(h: &Harness, path: &str, asked: &str) {
    let mut stream = connect(h).await;
    let request = format!("POST {path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("sent");
    let mut seen = Vec::new();
    while !seen.ends_with(format!("{asked}\n").as_bytes()) {
        let mut block = [0; 1024];
        let count = stream.read(&mut block).await.expect("read");
        assert!(count > 0, "{}", String::from_utf8_lossy(&seen));
        seen.extend_from_slice(&block[..count]);
    }
    let head = String::from_utf8_lossy(&seen).to_ascii_lowercase();
    assert!(head.starts_with("http/1.1 101") && head.contains("upgrade: spdy/3.1"), "{head}");
    stream.write_all(b"hello").await.expect("sent");
    let mut echoed = [0; 5];
    stream.read_exact(&mut echoed).await.expect("echoed");
    assert_eq!(&echoed, b"hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_come_from_the_kubelet() {
    let h = Harness::with_flags(&["--kubelet-preferred-address-types=ExternalIP,InternalIP"]).await;
    let port = kubelet(&h).await;
    running_pod(&h, "p", port).await;
    running_pod(&h, "waiting", port).await;
    let c = h.admin();
    let addresses =
        json!([{"type": "InternalIP", "address": "127.0.0.2"}, {"type": "ExternalIP", "address": "127.0.0.1"}]);
    assert_eq!(c.patch("/api/v1/nodes/n1/status", "merge", &json!({"status": {"addresses": addresses}})).await.0, 200);
    let (code, log) = c.get("/api/v1/namespaces/default/pods/p/log?tailLines=3&follow=true").await;
    assert_eq!((code, log), (200, json!("/containerLogs/default/p/c?follow=true&tailLines=3")));
    let (code, status) = c.get("/api/v1/namespaces/default/pods/waiting/log").await;
    assert_eq!((code, &status["message"]), (400, &json!("/containerLogs/default/waiting/c")));
    let (code, status) = c.get("/api/v1/namespaces/default/pods/p/log?container=x").await;
    assert_eq!((code, &status["message"]), (400, &json!("container x is not valid for pod p")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_goes_through_both_ways() {
    let h = Harness::start().await;
    let port = kubelet(&h).await;
    running_pod(&h, "p", port).await;
    let path = "/api/v1/namespaces/default/pods/p/exec?command=ls&command=-l&stdin=true&stdout=true";
    upgraded(&h, path, "/exec/default/p/c?input=1&output=1&command=ls&command=-l").await;
    assert_eq!(code_of_upgrade(&h, &format!("{path}&command=elsewhere"), "").await, "500");
    assert_eq!(code_of_upgrade(&h, path, &"X-Remote-Group: g\r\n".repeat(200)).await, "101");
    // Without an upgrade there is nothing to stream to.
    let (code, status) =
        h.admin().post("/api/v1/namespaces/default/pods/p/exec?command=ls&stdout=true", &json!({})).await;
    assert_eq!((code, &status["message"]), (400, &json!("Upgrade request required")));
}

async fn websocket(h: &Harness, path: &str, protocol: Option<&str>) -> WebSocketStream<TlsStream<TcpStream>> {
    let mut request = format!("wss://127.0.0.1{path}").into_client_request().expect("a request");
    if let Some(protocol) = protocol {
        request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, protocol.parse().expect("a header's value"));
    }
    tokio_tungstenite::client_async(request, connect(h).await).await.expect("a WebSocket").0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logs_and_watches_over_websockets() {
    let h = Harness::start().await;
    let port = kubelet(&h).await;
    running_pod(&h, "p", port).await;
    let log = "/api/v1/namespaces/default/pods/p/log";
    for (protocol, opened) in [
        (None, Message::binary(Vec::new())),
        (Some("binary.k8s.io"), Message::binary(Vec::new())),
        (Some("base64.binary.k8s.io"), Message::text("")),
    ] {
        let mut socket = websocket(&h, log, protocol).await;
        assert_eq!(socket.next().await.expect("a message").expect("read"), opened);
        let said = socket.next().await.expect("a message").expect("read").into_data();
        assert!(said.starts_with(b"/containerLogs/") || said.starts_with(b"L2NvbnRhaW5lckxvZ3Mv"), "{said:?}");
        assert!(matches!(socket.next().await, Some(Ok(Message::Close(_)))), "a log that has ended");
    }

    let maps = "/api/v1/namespaces/default/configmaps";
    let mut socket = websocket(&h, &format!("{maps}?watch=true&fieldSelector=metadata.name%3Dm"), None).await;
    h.admin().post(maps, &config_map("m", json!({}))).await;
    let event = socket.next().await.expect("a message").expect("read");
    let event: serde_json::Value = serde_json::from_str(event.to_text().expect("text")).expect("JSON");
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("m")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_proxy_leads_to_this_machine() {
    let (h, at) = (Harness::start().await, |path: &str| format!("/api/v1/namespaces/default/{path}"));
    let (c, port) = (h.admin(), kubelet(&h).await);
    running_pod(&h, "p", port).await;
    c.post(&at("services"), &json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}})).await;
    let slice = json!({"metadata": {"name": "s", "labels": {"kubernetes.io/service-name": "s"}}, "addressType": "FQDN",
        "endpoints": [{"addresses": ["127.0.0.1"]}], "ports": [{"port": port}]});
    assert_eq!(c.post("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", &slice).await.0, 201);
    assert_eq!(c.get(&at("services/s:80/proxy/")).await.1["message"], r#"no endpoints available for service "s:80""#);
    assert_eq!(c.get(&at("services/s:81/proxy/")).await.1["message"], r#"no service port 81 found for service "s""#);
    assert_eq!(c.get(&at("pods/:80/proxy/")).await.0, 400);
    assert_eq!(c.exchange(http::Method::TRACE, &at("pods/p/proxy/"), &[], Vec::new()).await.0, 405);
    c.patch(&at("pods/p/status"), "merge", &json!({"status": {"podIP": "127.0.0.1"}})).await;
    for path in [at("services/s:80/proxy/"), at("pods/p/proxy/"), "/api/v1/nodes/n1/proxy/".to_owned()] {
        assert_eq!(c.get(&path).await.1["message"], "address not allowed", "{path}");
    }
}
