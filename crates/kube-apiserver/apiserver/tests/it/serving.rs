//! Connections: certificates, TLS settings and shutdown.

use std::path::Path;
use std::sync::Arc;

use daemon::tls_policy::Policy;
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::harness::{Harness, config_map, until};
use crate::mock_server::file;

async fn connect(h: &Harness, ca: &Path, name: &'static str, newest: &str) -> Option<TlsStream<TcpStream>> {
    let policy = Policy::new("", newest, []).expect("a version");
    connect_under(h, ca, name, &policy).await
}

async fn connect_under(h: &Harness, ca: &Path, name: &'static str, policy: &Policy) -> Option<TlsStream<TcpStream>> {
    let config = daemon::tls::client_config_with_policy(policy, ca, None).expect("a configuration");
    let tcp = TcpStream::connect(("127.0.0.1", h.port())).await.expect("it listens");
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name.try_into().expect("a name"), tcp).await.ok()
}

const FLAGS: [&str; 3] = [
    "--tls-cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "--http2-max-streams-per-connection=77",
    "--service-account-jwks-uri=https://example.com/keys",
];

async fn check_flags(h: &Harness) {
    let ca = h.dir.path().join("ca.crt");
    for (suite, is_spoken) in
        [("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", true), ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", false)]
    {
        let policy = Policy::new("", "TLS1.2", [suite]).expect("a suite");
        assert_eq!(connect_under(h, &ca, "127.0.0.1", &policy).await.is_some(), is_spoken, "{suite}");
    }
    let mut stream = connect(h, &ca, "127.0.0.1", "").await.expect("TLS");
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.expect("sent");
    // The first frame has the settings, six bytes each; that of the streams is number 3.
    let mut head = [0_u8; 9];
    stream.read_exact(&mut head).await.expect("a frame");
    let mut settings = vec![0_u8; head[2].into()];
    stream.read_exact(&mut settings).await.expect("settings");
    assert!(settings.chunks(6).any(|setting| setting == [0, 3, 0, 0, 0, 77]), "{settings:?}");
    assert_eq!(h.admin().get("/.well-known/openid-configuration").await.1["jwks_uri"], "https://example.com/keys");
}

#[tokio::test]
async fn certificates_are_made_and_chosen_by_name() {
    let mut first = Harness::with_flags(&FLAGS).await;
    check_flags(&first).await;
    first.forget("--tls-");
    first.forget("--kubelet-");
    let leaf = pki::Leaf::server("public", vec!["*.example.com".into()]);
    let pair = first.authority.issue(&leaf, jiff::Timestamp::now()).expect("a leaf");
    let (pem, dir) = (file(&first.dir, "public.pem", &(pair.cert_pem + &pair.key_pem)), first.dir.path());
    let (named, own) = (format!("--tls-sni-cert-key={pem},{pem}"), format!("--cert-dir={}/own", dir.display()));
    let h = first.beside(&[&named, &own, "--tls-min-version=VersionTLS13", "--profiling=false"]).await;
    let _again = first.beside(&[&own]).await;
    for (ca, name, newest, is_trusted) in [
        ("own/apiserver.crt", "10.96.0.1", "", true),
        ("own/apiserver.crt", "localhost", "TLS1.2", false),
        ("ca.crt", "api.example.com", "", true),
        ("ca.crt", "localhost", "", false),
    ] {
        assert_eq!(connect(&h, &dir.join(ca), name, newest).await.is_some(), is_trusted, "{name} by {ca}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_watches_of_a_node_share_one_http2_connection() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let h = Harness::start().await;
    let pair = h.identity("system:node:n", Some("system:masters"));
    let pem = file(&h.dir, "node.pem", &(pair.cert_pem + &pair.key_pem));
    let identity = daemon::tls::ReloadingCert::load(Path::new(&pem), Path::new(&pem)).expect("a key pair");
    let mut config = daemon::tls::client_config(&h.dir.path().join("ca.crt"), Some(identity)).expect("a configuration");
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tcp = TcpStream::connect(("127.0.0.1", h.port())).await.expect("it listens");
    let tls = tokio_rustls::TlsConnector::from(Arc::new(config)).connect("127.0.0.1".try_into().expect("a name"), tcp);
    let io = TokioIo::new(tls.await.expect("TLS"));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    let connection = tokio::spawn(connection);
    let request = || http::Request::get(format!("{}{MAPS}?watch=1", h.url)).body(Empty::<&[u8]>::new());
    let opening = (0..80).map(|_| sender.send_request(request().expect("a request")));
    let mut watches = futures::future::try_join_all(opening).await.expect("responses");
    let admin = h.admin();
    for (name, remaining) in [("first", 40), ("second", 0)] {
        admin.post(MAPS, &config_map(name, serde_json::json!({}))).await;
        for watch in &mut watches {
            let mut line = Vec::new();
            until("an event arrives", async || {
                let frame = watch.body_mut().frame().await.expect("the watch is open").expect("a frame");
                line.extend(frame.into_data().expect("data"));
                line.ends_with(b"\n")
            })
            .await;
            let event: serde_json::Value = serde_json::from_slice(&line).expect("one event");
            assert_eq!(event["object"]["metadata"]["name"], name);
        }
        watches.truncate(remaining);
        until("cancelled watches are released", async || {
            let metrics = admin.get("/metrics").await.1;
            let mut gauges = metrics.as_str().unwrap_or_default().lines().filter(|it| it.contains("longrunning"));
            gauges.any(|line| line.contains("configmaps") && line.ends_with(&format!(" {remaining}")))
        })
        .await;
    }
    connection.abort();
}

#[tokio::test]
async fn clients_are_sent_elsewhere_and_served_until_then() {
    let h =
        Harness::with_flags(&["--goaway-chance=0.02", "--min-request-timeout=1", "--shutdown-delay-duration=1h"]).await;
    let stream = connect(&h, &h.dir.path().join("ca.crt"), "127.0.0.1", "").await.expect("TLS");
    let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (mut sender, connection) = shaken.expect("HTTP/2");
    tokio::spawn(connection);
    let request = || http::Request::get(format!("{}/livez", h.url)).body(Empty::<&[u8]>::new()).expect("a request");
    let mut answered = 0;
    while answered < 2_000 && sender.send_request(request()).await.is_ok() {
        answered += 1;
    }
    assert!((1..2_000).contains(&answered), "{answered}");

    h.api.shutdown_requested.cancel();
    let c = h.admin();
    assert_eq!((c.get("/readyz").await.0, c.get("/livez").await.0), (500, 200));
    for query in ["", "&timeoutSeconds=-1"] {
        until("a watch ends", async || c.get(&format!("/api/v1/secrets?watch=1{query}")).await.0 == 200).await;
    }
}
