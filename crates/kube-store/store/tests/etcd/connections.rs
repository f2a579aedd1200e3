//! Connections under unusual client behavior.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use etcd_client::{Client, WatchOptions};
use futures::future::join_all;
use nix::sys::signal::Signal;
use tokio::time::timeout;

use crate::harness::{DEADLINE, Server};
use crate::setup::{get, number};
use crate::tls::{TlsClient, connect_tls};

/// Requests that are canceled while the server is paused must not close the connection. A write on it still succeeds,
/// and a watch continues.
#[tokio::test]
async fn canceled_requests_do_not_close_the_connection() {
    let server = Server::start(&[]);
    let mut client = server.client().await;
    let mut watch = client.watch("k", None).await.expect("served");
    server.signal(Signal::SIGSTOP);
    let give_up = |mut client: Client| async move {
        let asked = timeout(Duration::from_millis(200), client.get("k", None)).await;
        assert!(asked.is_err(), "nobody answers");
    };
    let write = tokio::spawn({
        let mut client = client.clone();
        async move { client.put("k", "v", None).await }
    });
    join_all((0..300).map(|_| give_up(client.clone()))).await;
    server.signal(Signal::SIGCONT);
    timeout(DEADLINE, write).await.expect("in time").expect("no panic").expect("written");
    let told = async {
        loop {
            let told = watch.message().await.expect("no error").expect("it goes on");
            if let [event] = told.events() {
                return event.kv().expect("always").value().to_vec();
            }
        }
    };
    assert_eq!(timeout(DEADLINE, told).await.expect("in time"), b"v");
}

/// If a client does not read its watch stream, the server stops reading it too, so further requests stay buffered on
/// the connection.
#[tokio::test]
async fn small_requests_may_stay_buffered() {
    let server = Server::start(&[]);
    let mut client = server.client().await;
    const WATCHES: usize = 20_000;
    for _ in 0..40 {
        client.put("k", vec![0; 1 << 20], None).await.expect("written");
    }
    let all = WatchOptions::new().with_start_revision(2);
    let mut watch = client.watch("k", Some(all)).await.expect("served");
    for _ in 0..WATCHES {
        watch.watch("other", None).await.expect("open");
        // Yield, so that each request gets its own frame.
        tokio::task::yield_now().await;
    }
    client.put("k", "last", None).await.expect("the connection is there");
    let told = async {
        let (mut created, mut events) = (0, 0);
        while (created, events) != (WATCHES + 1, 41) {
            let told = watch.message().await.expect("no error").expect("it goes on");
            created += usize::from(told.created());
            events += told.events().len();
        }
    };
    timeout(DEADLINE, told).await.expect("in time");
}

#[tokio::test]
async fn canceled_calls_are_counted_as_handled() {
    const PATIENCE: Duration = Duration::from_millis(200);
    let server = Server::start(&[]);
    let mut client = server.client().await;
    client.put("k", "v", None).await.expect("written");
    server.signal(Signal::SIGSTOP);
    let _ = timeout(PATIENCE, client.put("k", "v", None)).await;
    let _ = timeout(PATIENCE, client.watch("k", None)).await;
    let _ = timeout(PATIENCE, client.lease_grant(60, None)).await;
    server.signal(Signal::SIGCONT);
    client.get("k", None).await.expect("behind them");
    drop(client);
    let deadline = Instant::now() + DEADLINE;
    loop {
        tokio::task::yield_now().await;
        let metrics = get(server.metrics_port, "/metrics");
        let open =
            number(&metrics, "grpc_server_started_total").abs_diff(number(&metrics, "grpc_server_handled_total"));
        let streams = number(&metrics, "etcd_debugging_mvcc_watch_stream_total");
        if (open, streams) == (0, 0) {
            break;
        }
        assert!(Instant::now() < deadline, "{open} calls and {streams} streams stay");
    }
}

/// Any web page can have a browser send this to a port on its machine.
#[tokio::test]
async fn a_plain_post_writes_nothing() {
    let server = Server::start(&[]);
    let mut stream = connect_tls(&server, server.port, &TlsClient::default());
    let head = "POST /etcdserverpb.KV/Put HTTP/1.1\r\nHost: x\r\nContent-Type: text/plain\r\nContent-Length: 8\r\n\r\n";
    stream.write_all(format!("{head}\0\0\0\0\x03\x0a\x01k").as_bytes()).expect("sent");
    // A client that half-closes the connection still gets its response.
    stream.conn.send_close_notify();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("answered");
    assert!(answer.starts_with("HTTP/1.1 40"), "{answer}");
    assert_eq!(server.client().await.get("k", None).await.expect("read").count(), 0);
}
