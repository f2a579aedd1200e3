//! Translates between a client's WebSocket channels and the runtime's SPDY streams, for exec and attach.
//!
//! The channels are 0 stdin, 1 stdout, 2 stderr, 3 error (a Status in JSON) and 4 resize. In v5, the message `[255, n]`
//! closes channel n. Before v4, the error channel has nothing on success, and only the message on failure. In the
//! base64 subprotocols the channel is a digit, and the rest of each text message is encoded.
//!
//! The runtime side uses SPDY because that can close a single stream, which the runtime's WebSocket protocol cannot.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use daemon::join::DRAIN_TIMEOUT;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::spdy::{self, Decoder, Encoder, Frame};
use super::upgrade::{self, Connection};

pub(crate) const V4: &str = "v4.channel.k8s.io";
/// The supported subprotocols, in order of preference.
pub(crate) const PROTOCOLS: [&str; 5] =
    ["v5.channel.k8s.io", V4, "v4.base64.channel.k8s.io", "channel.k8s.io", "base64.channel.k8s.io"];

/// The message encoding of a WebSocket subprotocol. A client that names none gets the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Subprotocol {
    reports_success: bool,
    is_base64: bool,
}

impl Subprotocol {
    pub fn of(protocol: Option<&str>) -> Self {
        let protocol = protocol.unwrap_or_default();
        Self { reports_success: protocol.starts_with('v'), is_base64: protocol.contains("base64") }
    }

    /// Encodes a message to the client. Returns `None` for a success that the subprotocol does not report.
    fn encode(self, channel: u8, data: &[u8]) -> Option<Message> {
        let old;
        let data = if channel == ERROR && !self.reports_success {
            old = failure_message(data)?;
            old.as_bytes()
        } else {
            data
        };
        Some(if self.is_base64 {
            Message::text(format!("{channel}{}", BASE64.encode(data)))
        } else {
            Message::binary([&[channel], data].concat())
        })
    }

    /// Decodes a client's message into its channel number followed by the data.
    fn decode(self, message: Message) -> Option<Bytes> {
        match message {
            Message::Binary(bytes) => Some(bytes),
            Message::Text(text) if self.is_base64 => {
                let (channel, data) = text.split_at_checked(1)?;
                let data = gosyntax::base64(data).ok()?;
                Some([&[channel.parse().ok()?], data.as_slice()].concat().into())
            }
            // Python's client sends strings as text messages.
            Message::Text(text) => Some(Bytes::copy_from_slice(text.as_bytes())),
            _ => None,
        }
    }
}

/// Returns the message of a Status, unless it is a success.
fn failure_message(status: &[u8]) -> Option<String> {
    let status: serde_json::Value = serde_json::from_slice(status).ok()?;
    (status["status"] != "Success").then(|| status["message"].as_str().unwrap_or_default().to_owned())
}

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;
/// Input is passed on in frames of at most this size.
const MAX_FRAME_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestedStreams {
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

impl RequestedStreams {
    /// Returns the channels and their stream types, in the order in which clients open them.
    fn channels(self) -> Vec<(u8, &'static str)> {
        let all = [
            (ERROR, "error", true),
            (STDIN, "stdin", self.stdin),
            (STDOUT, "stdout", self.stdout),
            (STDERR, "stderr", self.stderr && !self.tty),
            (RESIZE, "resize", self.tty),
        ];
        all.into_iter().filter(|(.., on)| *on).map(|(channel, name, _)| (channel, name)).collect()
    }
}

/// The maximum number of the runtime's pings that wait for a reply.
const MAX_PENDING_PINGS: usize = 16;

/// How much output is discarded after the client has left, before the process loses its streams.
const MAX_DISCARDED_BYTES: u64 = 64 << 20;

/// Why no more output is sent to the client.
enum OutputEnd {
    /// The runtime has closed the streams.
    Finished,
    /// A write to the client failed. Input that it sent earlier may still be unread.
    ClientGone,
}

/// Runs until the process has ended and its status is sent, or until the client has left and its input is delivered.
pub(crate) async fn run<A: Connection, B: Connection>(
    client: WebSocketStream<A>,
    runtime: B,
    streams: RequestedStreams,
    subprotocol: Subprotocol,
) -> anyhow::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(runtime);
    let (mut sink, mut source) = client.split();
    let mut ids = BTreeMap::new();
    let mut encoder = Encoder::default();
    for (index, (channel, name)) in (0u32..).zip(streams.channels()) {
        let id = index * 2 + 1;
        ids.insert(channel, id);
        writer.write_all(&encoder.syn_stream(id, &[("streamtype", name)], false)).await?;
    }
    let (pings, pending_pings) = mpsc::channel(MAX_PENDING_PINGS);
    let (result, has_pending_input) = {
        let inbound = forward_input(&mut source, &mut writer, &ids, pending_pings, subprotocol);
        let outbound = async {
            let result = forward_output(&mut reader, &mut sink, &ids, pings, subprotocol).await;
            close(&mut sink, result.is_ok()).await;
            result
        };
        tokio::pin!(inbound);
        tokio::select! {
            has_input = &mut inbound => (Ok(()), has_input),
            result = outbound => match result {
                Ok(OutputEnd::ClientGone) => tokio::select! {
                    has_input = &mut inbound => (Ok(()), has_input),
                    () = discard_output(&mut reader) => (Ok(()), false),
                },
                result => (result.map(drop), false),
            },
        }
    };
    let finish_runtime = async move {
        if has_pending_input {
            discard_output(&mut reader).await;
        }
        drop((reader, writer));
    };
    tokio::join!(upgrade::close_websocket(sink, source), finish_runtime);
    result
}

/// Keeps the runtime's connection working until the process has ended. The runtime drops queued input as soon as it
/// fails to write anything, even its reply to the opening of a stream.
async fn discard_output(runtime: impl AsyncRead + Unpin) {
    let (mut output, mut sink) = (runtime.take(MAX_DISCARDED_BYTES), tokio::io::sink());
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, tokio::io::copy(&mut output, &mut sink)).await;
}

/// Forwards the client's input and answers the runtime's pings until the client leaves, then closes stdin.
/// Returns whether there was any input. If the runtime stops reading, input is dropped so that output can continue.
async fn forward_input<A: Connection, B: Connection>(
    source: &mut SplitStream<WebSocketStream<A>>,
    writer: &mut WriteHalf<B>,
    ids: &BTreeMap<u8, u32>,
    mut pings: mpsc::Receiver<u32>,
    subprotocol: Subprotocol,
) -> bool {
    let (mut is_writable, mut has_input) = (true, false);
    loop {
        let frames = tokio::select! {
            Some(id) = pings.recv() => vec![spdy::ping(id)],
            message = source.next() => match message {
                Some(Ok(Message::Close(_)) | Err(_)) | None => break,
                Some(Ok(message)) => {
                    let message = subprotocol.decode(message).unwrap_or_default();
                    has_input |= message.first() == Some(&STDIN) && ids.contains_key(&STDIN);
                    to_spdy_frames(&message, ids)
                }
            },
        };
        for frame in frames {
            is_writable = is_writable && writer.write_all(&frame).await.is_ok();
        }
    }
    for frame in to_spdy_frames(&[CLOSE, STDIN], ids) {
        is_writable = is_writable && writer.write_all(&frame).await.is_ok();
    }
    has_input && is_writable
}

fn to_spdy_frames(message: &[u8], ids: &BTreeMap<u8, u32>) -> Vec<Bytes> {
    let id = |channel: &u8| ids.get(channel).copied();
    match message.split_first() {
        Some((&CLOSE, [closed])) => id(closed).map(|id| spdy::data_frame(id, &[], true)).into_iter().collect(),
        Some((channel @ &(STDIN | RESIZE), payload)) => {
            let Some(id) = id(channel) else { return Vec::new() };
            payload.chunks(MAX_FRAME_BYTES).map(|chunk| spdy::data_frame(id, chunk, false)).collect()
        }
        _ => Vec::new(),
    }
}

/// Forwards the process's output until all of its streams have ended or the client is gone.
async fn forward_output<A: Connection, B: Connection>(
    reader: &mut ReadHalf<B>,
    sink: &mut SplitSink<WebSocketStream<A>, Message>,
    ids: &BTreeMap<u8, u32>,
    pings: mpsc::Sender<u32>,
    subprotocol: Subprotocol,
) -> anyhow::Result<OutputEnd> {
    let channels: BTreeMap<u32, u8> = ids.iter().map(|(channel, id)| (*id, *channel)).collect();
    let mut open: Vec<u8> = ids.keys().copied().filter(|c| matches!(*c, STDOUT | STDERR | ERROR)).collect();
    let mut decoder = Decoder::default();
    while !open.is_empty() {
        while let Some(frame) = decoder.next_frame()? {
            match frame {
                Frame::Data { stream, data, fin } => {
                    let Some(channel) = channels.get(&stream) else { continue };
                    if let Some(message) = subprotocol.encode(*channel, &data).filter(|_| !data.is_empty())
                        && sink.send(message).await.is_err()
                    {
                        return Ok(OutputEnd::ClientGone);
                    }
                    if fin {
                        open.retain(|c| c != channel);
                    }
                }
                Frame::Reset { stream, .. } => open.retain(|c| channels.get(&stream) != Some(c)),
                // Pings from the runtime have even IDs and need a reply. Odd IDs would be the kubelet's own.
                Frame::Ping(id) if id % 2 == 0 => drop(pings.try_send(id)),
                Frame::GoAway => return Ok(OutputEnd::Finished),
                _ => {}
            }
        }
        if !open.is_empty() && reader.read_buf(decoder.buffer()).await? == 0 {
            break;
        }
    }
    Ok(OutputEnd::Finished)
}

/// Sends a close frame. Clients treat any code but a normal closure as a broken connection.
async fn close<A: Connection>(sink: &mut SplitSink<WebSocketStream<A>, Message>, is_normal: bool) {
    let code = if is_normal { CloseCode::Normal } else { CloseCode::Error };
    let frame = CloseFrame { code, reason: Utf8Bytes::default() };
    let _ = sink.send(Message::Close(Some(frame))).await;
}

#[cfg(test)]
mod tests {
    use std::io::{Error, ErrorKind, Result};
    use std::pin::Pin;
    use std::task::{Context, Poll};
    use std::time::Duration;

    use tokio::io::{DuplexStream, ReadBuf};
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    const ALL: RequestedStreams = RequestedStreams { stdin: true, stdout: true, stderr: false, tty: false };

    #[test]
    fn each_subprotocol_encodes_messages() {
        let failed = br#"{"status":"Failure","message":"exit 3"}"#;
        let check = |protocol: Option<&str>, channel: u8, data: &[u8], expected: Option<Message>| {
            assert_eq!(Subprotocol::of(protocol).encode(channel, data), expected, "{protocol:?}");
        };
        check(Some("channel.k8s.io"), STDOUT, b"a", Some(Message::binary(vec![STDOUT, b'a'])));
        check(Some("base64.channel.k8s.io"), STDOUT, b"a", Some(Message::text("1YQ==")));
        check(None, ERROR, br#"{"status":"Success"}"#, None);
        check(Some("channel.k8s.io"), ERROR, failed, Some(Message::binary(b"\x03exit 3".to_vec())));
        check(Some(V4), ERROR, failed, Some(Message::binary([b"\x03", &failed[..]].concat())));
        let subprotocol = Subprotocol::of(Some("v4.base64.channel.k8s.io"));
        assert_eq!(subprotocol.decode(Message::text("0YQ==")).as_deref(), Some(&[STDIN, b'a'][..]));
        assert_eq!((subprotocol.decode(Message::text("")), subprotocol.decode(Message::text("x"))), (None, None));
    }

    /// A runtime that accepts the opening of streams but reads no input, and writes output once input has arrived.
    struct StalledRuntime {
        opened: usize,
        says: Vec<u8>,
        refused: bool,
        waiting: Option<std::task::Waker>,
    }

    impl AsyncRead for StalledRuntime {
        fn poll_read(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<Result<()>> {
            if !self.refused {
                self.waiting = Some(context.waker().clone());
                return Poll::Pending;
            }
            let now = self.says.len().min(buffer.remaining());
            buffer.put_slice(&self.says.drain(..now).collect::<Vec<_>>());
            Poll::Ready(Ok(()))
        }
    }

    impl tokio::io::AsyncWrite for StalledRuntime {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
            if self.opened > 0 {
                self.opened -= 1;
                return Poll::Ready(Ok(bytes.len()));
            }
            self.refused = true;
            self.waiting.take().into_iter().for_each(std::task::Waker::wake);
            Poll::Ready(Err(Error::from(ErrorKind::BrokenPipe)))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// `yes | kubectl exec -i POD -- head -n 1`
    #[tokio::test(start_paused = true)]
    async fn output_is_delivered_although_input_stays_unread() {
        let (client, server) = tokio::io::duplex(64 << 10);
        let server = WebSocketStream::from_raw_socket(server, Role::Server, None).await;
        let client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        let (stdout, error) = (5, 1);
        let says = [spdy::data_frame(stdout, b"out", true), spdy::data_frame(error, b"status", true)].concat();
        let runtime = StalledRuntime { opened: ALL.channels().len(), says, refused: false, waiting: None };
        let (mut sink, source) = client.split();
        let client = async {
            for _ in 0..3 {
                sink.send(Message::binary(vec![STDIN, b'y'])).await.expect("input is taken");
            }
            source.map(|message| message.expect("no broken connection")).collect::<Vec<_>>().await
        };
        let (served, heard) = tokio::join!(run(server, runtime, ALL, Subprotocol::of(Some(V4))), client);
        served.expect("an orderly end");
        let normal = CloseFrame { code: CloseCode::Normal, reason: Utf8Bytes::default() };
        let output = |channel: u8, text: &str| Message::binary([&[channel], text.as_bytes()].concat());
        assert_eq!(heard, [output(STDOUT, "out"), output(ERROR, "status"), Message::Close(Some(normal))]);
    }

    /// A process that starts late, and prints something before each read. Returns its input once stdin is closed.
    async fn slow_process(mut connection: DuplexStream) -> Vec<u8> {
        let (stdin, stdout) = (3, 5);
        let (mut decoder, mut input) = (Decoder::default(), Vec::new());
        tokio::time::sleep(DRAIN_TIMEOUT / 2).await;
        loop {
            connection.write_all(&spdy::data_frame(stdout, b"progress", false)).await.expect("output is still read");
            assert_ne!(connection.read_buf(decoder.buffer()).await.expect("input"), 0, "stdin was not closed");
            while let Some(frame) = decoder.next_frame().expect("valid frames") {
                let Frame::Data { stream, data, fin } = frame else { continue };
                assert_eq!(stream, stdin);
                input.extend_from_slice(&data);
                if fin {
                    return input;
                }
            }
        }
    }

    /// Ansible's `k8s_cp` closes as soon as it has sent the file.
    #[tokio::test(start_paused = true)]
    async fn input_sent_before_a_close_reaches_the_process() {
        // The runtime's buffer holds all of the input, or the client is gone while most of it is unread.
        for (runtime_buffer, sends_close) in [(1 << 20, true), (1 << 20, false), (1 << 10, true), (1 << 10, false)] {
            let (client, server) = tokio::io::duplex(1 << 20);
            let (runtime, process) = tokio::io::duplex(runtime_buffer);
            let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            for _ in 0..10 {
                client.send(Message::binary([&[STDIN][..], &[b'x'; 10_000]].concat())).await.expect("sent");
            }
            if sends_close {
                client.close(None).await.expect("sent");
            }
            drop(client);
            let served = run(upgrade::open_websocket(server).await, runtime, ALL, Subprotocol::of(Some(V4)));
            let (served, input) = tokio::join!(served, slow_process(process));
            served.expect("an orderly end");
            assert_eq!(input.len(), 100_000, "{runtime_buffer} {sends_close}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_disconnect_waits_only_for_pending_input() {
        for (message, expected) in [(vec![STDIN, b'x'], DRAIN_TIMEOUT), (vec![RESIZE], Duration::ZERO)] {
            let ((client, server), (runtime, _process)) = (tokio::io::duplex(1 << 10), tokio::io::duplex(1 << 10));
            let started = tokio::time::Instant::now();
            let client = async {
                let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
                client.send(Message::binary(message)).await.expect("sent");
                client.close(None).await.expect("sent");
                assert!(matches!(client.next().await, Some(Ok(Message::Close(_)))));
                assert_eq!(started.elapsed(), Duration::ZERO, "the client does not wait for the process");
            };
            let served = run(upgrade::open_websocket(server).await, runtime, ALL, Subprotocol::of(Some(V4)));
            tokio::join!(served, client).0.expect("an orderly end");
            assert_eq!(started.elapsed(), expected);
        }
    }

    #[test]
    fn input_may_come_as_text() {
        assert_eq!(Subprotocol::of(Some(V4)).decode(Message::text("\0a")).as_deref(), Some(&[STDIN, b'a'][..]));
    }
}
