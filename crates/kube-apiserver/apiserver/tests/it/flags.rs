//! Every flag of upstream's kube-apiserver v1.36 is implemented, ignored with a warning, or refused with a reason.

use apiserver::config::Flags;
use clap::CommandFactory as _;
use clap::error::ErrorKind;
use http::Method;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::harness::{Harness, until};
use crate::mock_server::file;

#[test]
fn every_upstream_flag_is_known_and_accepts_its_default() {
    let mut command = Flags::command();
    for flag in include_str!("flags.txt").split_whitespace() {
        let error = command.try_get_matches_from_mut(["kube-apiserver", &format!("--{flag}")]).expect_err(flag);
        assert_ne!(error.kind(), ErrorKind::UnknownArgument, "{flag}");
        assert!(!flag.contains('=') || error.kind() == ErrorKind::MissingRequiredArgument, "{error}");
    }
}

#[tokio::test]
async fn serving_flags_take_effect() {
    let mut h = Harness::start().await;
    let flags = [
        r"--cors-allowed-origins=//example\.com(:|$)",
        "--strict-transport-security-directives=max-age=60,preload",
        "--disable-http2-serving",
        "--permit-port-sharing",
        "--shutdown-send-retry-after",
        "--etcd-servers-overrides=/events#http://127.0.0.1:1",
        "--token-auth-file=",
        "--endpoint-reconciler-type=",
        "--etcd-healthcheck-timeout=9s",
        "--watch-cache-sizes=pods#1",
        "--watch-cache-sizes=nodes#1",
        "--disable-admission-plugins=AlwaysAdmit",
        "--feature-gates=APIServerTracing=true",
    ];
    let log = h.dir.path().join("log");
    let mut daemon = h.run_program(&flags, &log).await;
    assert_eq!(std::fs::read_to_string(log).expect("a log").matches("--watch-cache-sizes").count(), 1);
    for (method, origin, expected) in [
        (Method::OPTIONS, "https://example.com", (204, true)),
        (Method::GET, "https://example.com:8443", (403, true)),
        (Method::OPTIONS, "https://example.com.test", (403, false)),
    ] {
        let (code, headers, _) = h.nobody().exchange(method, "/api", &[("origin", origin)], Vec::new()).await;
        assert_eq!((code, headers.get("access-control-allow-origin").is_some_and(|value| value == origin)), expected);
        assert_eq!(headers["strict-transport-security"], "max-age=60; preload");
    }
    let (address, second) = (([127, 0, 0, 1], h.port()).into(), tokio::net::TcpSocket::new_v4().expect("a socket"));
    second.set_reuseport(true).and_then(|()| second.bind(address)).expect("the port is shared");

    let mut config = daemon::tls::client_config(&h.dir.path().join("ca.crt"), None).expect("a configuration");
    config.alpn_protocols = vec!["h2".into(), "http/1.1".into()];
    // A connection in its handshake keeps the server draining.
    let pending = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let tcp = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
    let mut tls = connector.connect(address.ip().into(), tcp).await.expect("a handshake");
    assert_eq!(tls.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    tls.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
    assert_ne!(tls.read_u8().await.ok(), Some(0), "no HTTP/2 frame is sent without ALPN either");

    daemon.terminate();
    let request = || http::Request::get("/api").body(kube::client::Body::empty()).expect("a request");
    let is_deferred = async || h.admin().0.send(request()).await.is_ok_and(|response| response.status() == 429);
    until("new requests are told to retry", is_deferred).await;
    assert_eq!(h.admin().get("/readyz").await.0, 500);
    drop((pending, tls));
    daemon.wait().await;

    for (flag, text, expected) in [
        ("--egress-selector-config-file", "", "--egress-selector-config-file"),
        ("--tracing-config-file", "{apiVersion: v1, kind: Pod}", "kind TracingConfiguration"),
        (
            "--tracing-config-file",
            "apiVersion: apiserver.config.k8s.io/v1\nkind: TracingConfiguration\nendpoint: []",
            "line 3",
        ),
    ] {
        let error = h.startup_error(&[flag, &file(&h.dir, "invalid.yaml", text)]).await;
        assert!(error.contains(expected), "{error}");
    }
}
