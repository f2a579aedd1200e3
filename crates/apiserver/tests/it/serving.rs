//! Connections: which certificate and which TLS, and how they end.

use std::path::Path;
use std::sync::Arc;

use daemon::tls_policy::Policy;
use http_body_util::Empty;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::harness::{Harness, until};
use crate::outsider::file;

async fn connect(h: &Harness, ca: &Path, name: &'static str, newest: &str) -> Option<TlsStream<TcpStream>> {
    let policy = Policy::new("", newest, []).expect("a version");
    let config = daemon::tls::client_config_under(&policy, ca, None).expect("a configuration");
    let tcp = TcpStream::connect(("127.0.0.1", h.port())).await.expect("it listens");
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name.try_into().expect("a name"), tcp).await.ok()
}

#[tokio::test]
async fn certificates_are_made_and_chosen_by_name() {
    let mut first = Harness::start().await;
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

    h.api.leaving.cancel();
    let c = h.admin();
    assert_eq!((c.get("/readyz").await.0, c.get("/livez").await.0), (500, 200));
    for query in ["", "&timeoutSeconds=-1"] {
        until("a watch ends", async || c.get(&format!("/api/v1/secrets?watch=1{query}")).await.0 == 200).await;
    }
}
