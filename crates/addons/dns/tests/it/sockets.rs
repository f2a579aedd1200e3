//! The UDP listener's handling of datagrams before and after the lookup.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::RecordType;
use tokio::net::UdpSocket;

use crate::server::{ask, question, start, start_at};

#[tokio::test]
async fn the_answer_comes_from_the_address_that_was_asked() {
    for all in ["0.0.0.0:0", "[::]:0"] {
        let server = start_at(all.parse().expect("an address"), Vec::new(), true).await;
        let answer = ask(([127, 0, 0, 2], server.address.port()).into(), "cluster.local.", RecordType::SOA).await;
        assert_eq!(answer.answers.len(), 1);
    }
}

#[tokio::test]
async fn fragments_and_responses_are_ignored_and_a_malformed_query_gets_formerr() {
    let (server, socket) = (start(Vec::new()).await, UdpSocket::bind("127.0.0.1:0").await.expect("a free port"));
    let whole = question("cluster.local.", RecordType::SOA);
    let (answer, whole) = (whole.clone().into_response().to_vec().expect("encodes"), whole.to_vec().expect("encodes"));
    for bytes in [&whole[..0], &whole[..5], &answer, &whole[..15]] {
        socket.send_to(bytes, server.address).await.expect("sent");
    }
    let mut buffer = [0; 512];
    let first = tokio::time::timeout(crate::server::DEADLINE, socket.recv(&mut buffer)).await;
    let first = Message::from_vec(&buffer[..first.expect("in time").expect("received")]).expect("decodes");
    assert_eq!((first.metadata.id, first.metadata.response_code), (7, ResponseCode::FormErr));
}
