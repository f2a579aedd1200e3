//! Names outside the cluster zone are forwarded and cached. They are refused or fail if no upstream server answers.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, TXT};
use hickory_proto::rr::{RData, Record, RecordType};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::server::{exchange, question, start, summary, with_edns};

/// An upstream server that resolves every name to 192.0.2.1, over UDP or, optionally, only over TCP.
pub struct Upstream {
    pub address: SocketAddr,
    asked: Arc<AtomicUsize>,
    _stop: DropGuard,
}

pub async fn upstream(over_udp: bool) -> Upstream {
    let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let address = tcp.local_addr().expect("bound");
    let udp = UdpSocket::bind(address).await.expect("the same port over UDP");
    let asked = Arc::new(AtomicUsize::new(0));
    let token = CancellationToken::new();
    let count = asked.clone();
    let serve_udp = async move {
        let mut buffer = [0; 2048];
        while let Ok((length, client)) = udp.recv_from(&mut buffer).await {
            count.fetch_add(1, Ordering::Relaxed);
            // First send a forged response, which the forwarder must ignore.
            let mut forged = answer(&buffer[..length], true);
            forged.metadata.id = forged.metadata.id.wrapping_add(1);
            for message in [forged, answer(&buffer[..length], over_udp)] {
                let bytes = message.to_vec().expect("encodes");
                // Some servers truncate a response in the middle of a record.
                udp.send_to(&bytes[..bytes.len() - usize::from(message.metadata.truncation)], client)
                    .await
                    .expect("sent");
            }
        }
    };
    let serve_tcp = async move {
        while let Ok((mut stream, _)) = tcp.accept().await {
            let mut buffer = vec![0; usize::from(stream.read_u16().await.expect("a length"))];
            stream.read_exact(&mut buffer).await.expect("a question");
            let bytes = answer(&buffer, true).to_vec().expect("encodes");
            stream.write_u16(u16::try_from(bytes.len()).expect("short")).await.expect("sent");
            stream.write_all(&bytes).await.expect("sent");
        }
    };
    let stopped = token.clone();
    tokio::spawn(async move {
        tokio::select! { () = stopped.cancelled() => {}, () = serve_udp => {}, () = serve_tcp => {} }
    });
    Upstream { address, asked, _stop: token.drop_guard() }
}

fn answer(question: &[u8], whole: bool) -> Message {
    let mut message = Message::from_vec(question).expect("a question").into_response();
    let name = message.queries[0].name().clone();
    message.add_answer(Record::from_rdata(name, 300, RData::A(A::new(192, 0, 2, 1))));
    message.metadata.truncation = !whole;
    message
}

#[tokio::test]
async fn other_names_are_asked_upstream_once() {
    let upstream = upstream(true).await;
    let server = start(vec![upstream.address]).await;
    for _ in 0..3 {
        let answer = server.ask("example.com.", RecordType::A).await;
        assert_eq!(summary(&answer), "NOERROR: A 192.0.2.1 | ");
        assert!(!answer.metadata.authoritative);
        assert!(answer.answers[0].ttl <= 30);
    }
    assert_eq!(upstream.asked.load(Ordering::Relaxed), 1);
    let own = server.ask("web.shop.svc.cluster.local.", RecordType::A).await;
    assert_eq!(own.metadata.response_code, ResponseCode::NXDomain);
    assert_eq!(upstream.asked.load(Ordering::Relaxed), 1, "the cluster's names stay here");
}

#[tokio::test]
async fn a_truncated_response_is_fetched_over_tcp() {
    let upstream = upstream(false).await;
    let server = start(vec![upstream.address]).await;
    assert_eq!(summary(&server.ask("example.com.", RecordType::A).await), "NOERROR: A 192.0.2.1 | ");
}

#[tokio::test]
async fn an_external_name_is_resolved_to_the_end() {
    let upstream = upstream(true).await;
    let server = start(vec![upstream.address]).await;
    server.service("shop", "far", json!({"type": "ExternalName", "externalName": "example.com"}));
    let answer = server.ask("far.shop.svc.cluster.local.", RecordType::A).await;
    assert_eq!(summary(&answer), "NOERROR: A 192.0.2.1, CNAME example.com. | ");
}

#[tokio::test]
async fn the_next_server_is_asked_when_one_is_dead() {
    // Nothing listens on this port, because it was just free and the kernel does not reuse it this soon.
    let dead = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port").local_addr().expect("bound");
    let upstream = upstream(true).await;
    let server = start(vec![dead, upstream.address]).await;
    assert_eq!(summary(&server.ask("example.com.", RecordType::A).await), "NOERROR: A 192.0.2.1 | ");
    let alone = start(vec![dead]).await;
    assert_eq!(summary(&alone.ask("example.com.", RecordType::A).await), "SERVFAIL:  | ");
}

#[tokio::test]
async fn an_unresponsive_server_is_tried_last() {
    let (silent, upstream) =
        (UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port"), upstream(true).await);
    let server = start(vec![silent.local_addr().expect("bound"), upstream.address]).await;
    for name in ["a.example.", "b.example."] {
        server.ask(name, RecordType::A).await;
    }
    assert_eq!(std::iter::from_fn(|| silent.try_recv(&mut [0; 512]).ok()).count(), 2, "the first name, and that again");
}

/// Returns the query that the upstream server receives, and the client's response if that server answers with `data`.
async fn relayed(sent: &Message, data: Vec<RData>) -> (Message, Message) {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
    let server = start(vec![socket.local_addr().expect("bound")]).await;
    let serve = async {
        let mut buffer = [0; 512];
        let (length, client) = socket.recv_from(&mut buffer).await.expect("received");
        let asked = Message::from_vec(&buffer[..length]).expect("a question");
        let mut message = asked.clone().into_response();
        message.metadata.authentic_data = true;
        let name = asked.queries[0].name();
        message.answers.extend(data.into_iter().map(|data| Record::from_rdata(name.clone(), 300, data)));
        socket.send_to(&message.to_vec().expect("encodes"), client).await.expect("sent");
        asked
    };
    tokio::join!(serve, exchange(server.address, sent))
}

#[tokio::test]
async fn nothing_is_sent_of_a_single_record_that_does_not_fit() {
    let text = RData::TXT(TXT::try_new(std::iter::repeat_n([b'a'; 200], 3)).expect("short strings"));
    let (_, got) = relayed(&question("example.com.", RecordType::TXT), vec![text]).await;
    assert!(got.metadata.truncation && got.answers.is_empty());
}

#[tokio::test]
async fn an_upstream_response_may_exceed_the_advertised_size() {
    let addresses = (0..100).map(|i| RData::A(A::new(192, 0, 2, i))).collect();
    let (_, got) = relayed(&question("example.com.", RecordType::A), addresses).await;
    assert!(got.metadata.truncation && !got.answers.is_empty());
}

#[tokio::test]
async fn dnssec_flags_are_forwarded_in_both_directions() {
    for set in [true, false] {
        let mut sent = with_edns(question("example.com.", RecordType::A), 1232);
        sent.edns.as_mut().expect("EDNS").set_dnssec_ok(set);
        sent.metadata.checking_disabled = set;
        let (asked, got) = relayed(&sent, Vec::new()).await;
        let ok = |message: &Message| message.edns.as_ref().expect("EDNS").flags().dnssec_ok;
        assert_eq!([ok(&asked), asked.metadata.checking_disabled, ok(&got), got.metadata.authentic_data], [set; 4]);
    }
}
