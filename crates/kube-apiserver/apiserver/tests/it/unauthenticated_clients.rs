//! Malformed and unauthenticated connections are rejected or bounded, while a valid client is still served.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::harness::Harness;

/// The server waits 30 s for an incomplete header, on threads whose clock a test cannot advance.
const PATIENCE: Duration = Duration::from_secs(60);

async fn tcp(h: &Harness) -> TcpStream {
    TcpStream::connect(("127.0.0.1", h.port())).await.expect("it listens")
}

async fn tls(h: &Harness, name: &'static str) -> std::io::Result<TlsStream<TcpStream>> {
    let config = daemon::tls::client_config(&h.dir.path().join("ca.crt"), None).expect("a configuration");
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name.try_into().expect("a name"), tcp(h).await).await
}

/// Returns everything received until the server closes the connection, which it must do.
async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin, sent: &[u8]) -> String {
    let mut all = Vec::new();
    let exchange = async {
        let _ = stream.write_all(sent).await.and(stream.flush().await);
        let _ = stream.read_to_end(&mut all).await;
    };
    tokio::time::timeout(PATIENCE, exchange).await.expect("the connection is closed");
    String::from_utf8_lossy(&all).into_owned()
}

#[tokio::test]
async fn nothing_is_said_without_tls_of_today_and_a_certificate_that_holds() {
    let h = Harness::start().await;
    assert!(!answer(tcp(&h).await, b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n").await.contains("gitVersion"));
    // A ClientHello of TLS 1.1 with one suite; what comes back is a record of the kind alert.
    let hello = [&[22, 3, 1, 0, 45, 1, 0, 0, 41, 3, 2][..], &[0; 32], &[0, 0, 2, 0xc0, 0x09, 1, 0]].concat();
    assert!(answer(tcp(&h).await, &hello).await.starts_with('\u{15}'));
    assert!(tls(&h, "other.example").await.is_err());
    let for_serving = h.authority.issue(&pki::Leaf::server("admin", vec!["a".into()]), jiff::Timestamp::now());
    let tomorrow =
        h.authority.issue(&pki::Leaf::client("admin", None), jiff::Timestamp::now() + Duration::from_secs(86_400));
    for c in [
        h.foreign_admin(),
        h.expired_client(),
        h.certified(&for_serving.expect("a leaf")),
        h.certified(&tomorrow.expect("a leaf")),
    ] {
        assert_eq!(c.get("/version").await.0, 401);
    }
}

#[tokio::test]
async fn a_request_hides_no_other() {
    const HIDDEN: &str = "GET /version HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let (h, length) = (Harness::start().await, HIDDEN.len());
    assert!(answer(tls(&h, "127.0.0.1").await.expect("TLS"), HIDDEN.as_bytes()).await.contains("gitVersion"));
    for rest in [
        format!("content-length: 0\r\ncontent-length: {length}\r\n\r\n"),
        format!("content-length: +{length}\r\n\r\n"),
        format!("content-length: {}\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", length + 5),
        "transfer-encoding: chunked, identity\r\n\r\n0\r\n\r\n".to_owned(),
        "transfer-encoding : chunked\r\n\r\n".to_owned(),
        "x: y\r\n transfer-encoding: chunked\r\n\r\n".to_owned(),
        "transfer-encoding: chunked\r\n\r\n10000000000000000\r\n\r\n".to_owned(),
        format!("transfer-encoding: chunked\r\n\r\n0\r\n\nGET /livez HTTP/1.1\r\ncontent-length: {length}\r\n\r\n"),
        format!(
            "transfer-encoding: chunked\r\n\r\n0\r\na: b\n\r\nGET /livez HTTP/1.1\r\ncontent-length: {length}\r\n\r\n"
        ),
        format!("x: {}\r\n\r\n", "y".repeat(2 << 20)),
        format!("{}\r\n", "x: y\r\n".repeat(5_000)),
    ] {
        let sent = format!("POST /livez HTTP/1.1\r\nhost: a\r\n{rest}{HIDDEN}");
        let said = answer(tls(&h, "127.0.0.1").await.expect("TLS"), sent.as_bytes()).await;
        assert!(!said.contains("gitVersion"), "{rest:.80}: {said}");
    }
}

#[tokio::test]
async fn a_request_has_one_host_and_no_coding_but_chunks() {
    let h = Harness::start().await;
    for (rest, code) in [
        ("1.0\r\n\r\n", 200),
        ("1.1\r\nhost: a\r\nconnection: close\r\ntransfer-encoding: Chunked\r\n\r\n0\r\n\r\n", 200),
        ("1.1\r\n\r\n", 400),
        ("1.1\r\nhost: a\r\nhost: b\r\n\r\n", 400),
        ("1.1\r\nhost: a\r\ntransfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 501),
        ("1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n", 501),
    ] {
        let said = answer(tls(&h, "127.0.0.1").await.expect("TLS"), format!("GET /livez HTTP/{rest}").as_bytes()).await;
        assert_eq!(said.split(' ').nth(1), Some(&*code.to_string()), "{rest:?}: {said}");
    }
}

#[tokio::test]
async fn the_silent_and_the_slow_keep_nobody_out_and_are_let_go() {
    let (h, mut silent, mut slow) = (Harness::start().await, Vec::new(), Vec::new());
    for _ in 0..100 {
        silent.push(tcp(&h).await);
        let mut stream = tls(&h, "127.0.0.1").await.expect("TLS");
        stream.write_all(b"GET /version HTTP/1.1\r\nhost: ").await.and(stream.flush().await).expect("sent");
        slow.push(stream);
    }
    assert_eq!(h.admin().get("/api/v1/namespaces").await.0, 200);
    for (silent, slow) in silent.into_iter().zip(slow) {
        assert!(answer(silent, b"").await.is_empty() && !answer(slow, b"").await.contains("gitVersion"));
    }
}
