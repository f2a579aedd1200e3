//! The client side of Konnectivity's gRPC protocol. Each tunnel is one `Proxy` call on its own connection.

use std::path::Path;
use std::time::Duration;

use http::uri::PathAndQuery;
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use crate::unix_socket;

const DIAL_REQ: i32 = 0;
const CLOSE_REQ: i32 = 2;
const DATA: i32 = 4;
const PACKET_BYTES: usize = 32 << 10;
const QUEUED_PACKETS: usize = 4;
/// How long to wait for the proxy to confirm that a tunnel is closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Exactly one payload is set.
#[derive(Message)]
struct Packet {
    #[prost(int32, tag = 1)]
    kind: i32,
    #[prost(message, tag = 2)]
    dial_request: Option<DialRequest>,
    #[prost(message, tag = 3)]
    dial_response: Option<DialResponse>,
    #[prost(message, tag = 4)]
    data: Option<Data>,
    #[prost(message, tag = 5)]
    close_request: Option<CloseRequest>,
    #[prost(message, tag = 6)]
    close_response: Option<()>,
    #[prost(message, tag = 7)]
    close_dial: Option<()>,
}

#[derive(Message)]
struct DialRequest {
    #[prost(string, tag = 1)]
    protocol: String,
    #[prost(string, tag = 2)]
    address: String,
    /// Identifies the dial among those of all the proxy's clients.
    #[prost(int64, tag = 3)]
    random: i64,
}

#[derive(Message)]
struct DialResponse {
    #[prost(string, tag = 1)]
    error: String,
    #[prost(int64, tag = 2)]
    connect_id: i64,
    #[prost(int64, tag = 3)]
    random: i64,
}

#[derive(Message)]
struct Data {
    #[prost(int64, tag = 1)]
    connect_id: i64,
    #[prost(bytes, tag = 3)]
    data: Vec<u8>,
}

#[derive(Message)]
struct CloseRequest {
    #[prost(int64, tag = 1)]
    connect_id: i64,
}

/// A `Proxy` call whose dial request has been sent.
pub(super) struct Tunnel {
    random: i64,
    outgoing: mpsc::Sender<Packet>,
    incoming: Streaming<Packet>,
}

impl Tunnel {
    pub(super) async fn send_dial_request(socket: &Path, address: &str) -> Result<Self, String> {
        let random = rand::random_range(1..i64::MAX);
        let dial = DialRequest { protocol: "tcp".to_owned(), address: address.to_owned(), random };
        let (outgoing, mut queued) = mpsc::channel(QUEUED_PACKETS);
        // The proxy sends its response headers only with the dial response, so the request has to be queued first.
        let packet = Packet { kind: DIAL_REQ, dial_request: Some(dial), ..Packet::default() };
        outgoing.try_send(packet).expect("the queue is new");
        let packets = tonic::Request::new(futures::stream::poll_fn(move |cx| queued.poll_recv(cx)));
        let mut grpc = tonic::client::Grpc::new(unix_socket::channel(socket.to_owned()));
        grpc.ready().await.map_err(|error| error.to_string())?;
        let path = PathAndQuery::from_static("/ProxyService/Proxy");
        let response = grpc.streaming(packets, path, tonic_prost::ProstCodec::default()).await;
        Ok(Self { random, outgoing, incoming: response.map_err(status_message)?.into_inner() })
    }

    /// Waits for the dial response, then relays the returned stream in a task that ends with either side.
    pub(super) async fn open(mut self) -> Result<DuplexStream, String> {
        let response = loop {
            match self.incoming.message().await.map_err(status_message)?.ok_or("tunnel closed")? {
                Packet { dial_response: Some(response), .. } if response.random == self.random => break response,
                Packet { close_dial: Some(()), .. } => return Err("dial closed".to_owned()),
                _ => {}
            }
        };
        if !response.error.is_empty() {
            return Err(response.error);
        }
        let (stream, relayed) = tokio::io::duplex(PACKET_BYTES);
        tokio::spawn(self.relay(response.connect_id, relayed));
        Ok(stream)
    }

    async fn relay(self, connect_id: i64, stream: DuplexStream) {
        let Self { outgoing, mut incoming, .. } = self;
        let (mut reader, mut writer) = tokio::io::split(stream);
        let send = async {
            let mut buffer = vec![0; PACKET_BYTES];
            while let Ok(length @ 1..) = reader.read(&mut buffer).await {
                let data = Some(Data { connect_id, data: buffer[..length].to_vec() });
                if outgoing.send(Packet { kind: DATA, data, ..Packet::default() }).await.is_err() {
                    break;
                }
            }
            let close_request = Some(CloseRequest { connect_id });
            let close = Packet { kind: CLOSE_REQ, close_request, ..Packet::default() };
            drop(outgoing.send_timeout(close, CLOSE_TIMEOUT).await);
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        };
        let receive = async {
            while let Ok(Some(Packet { close_response: None, data, .. })) = incoming.message().await {
                if let Some(packet) = data.filter(|packet| packet.connect_id == connect_id) {
                    // The write fails only after the caller has dropped the stream, and then `send` closes the tunnel.
                    drop(writer.write_all(&packet.data).await);
                }
            }
        };
        tokio::select! {
            () = send => {}
            () = receive => {}
        }
    }
}

fn status_message(status: Status) -> String {
    status.message().to_owned()
}
