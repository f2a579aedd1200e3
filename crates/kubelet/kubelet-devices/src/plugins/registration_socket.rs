//! Serves `kubelet.sock`, whose only gRPC method is the device plugins' `Register`, by reading HTTP/2 frames directly.
//!
//! Go plugins may send the socket path as `:authority`, which `h2` rejects. Reading the frames directly avoids a fork
//! of `h2`. The headers can be skipped, because the socket has one method and only root can connect to it.

use std::collections::HashMap;
use std::io;

use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::wire::device::RegisterRequest;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The maximum size of a frame and of a request. It is HTTP/2's default frame size.
const MAX_BYTES: usize = 16 * 1024;
const MAX_STREAMS: usize = 16;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("frames are small").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes headers as HPACK literals, without tables. Each must be shorter than 127 bytes.
fn headers(fields: &[(&str, &str)]) -> Vec<u8> {
    let literal = |text: &str| [&[text.len().min(126) as u8], &text.as_bytes()[..text.len().min(126)]].concat();
    fields.iter().flat_map(|(name, value)| [vec![0], literal(name), literal(value)].concat()).collect()
}

fn response_frames(stream: u32, outcome: Result<(), String>) -> Vec<u8> {
    let head =
        frame(HEADERS, END_HEADERS, stream, &headers(&[(":status", "200"), ("content-type", "application/grpc")]));
    let (body, trailers) = match outcome {
        Ok(()) => (frame(DATA, 0, stream, &[0; 5]), headers(&[("grpc-status", "0")])),
        Err(why) => {
            let why: String = why.chars().filter(|c| matches!(c, ' '..='~') && *c != '%').collect();
            (Vec::new(), headers(&[("grpc-status", "2"), ("grpc-message", &why)]))
        }
    };
    [head, body, frame(HEADERS, END_HEADERS | END_STREAM, stream, &trailers)].concat()
}

fn decode(body: &[u8]) -> Result<RegisterRequest, String> {
    let [0, _, _, _, _, message @ ..] = body else {
        return Err("request body must be one uncompressed gRPC message".to_owned());
    };
    RegisterRequest::decode(message).map_err(|error| error.to_string())
}

/// Serves one connection until the plugin closes it.
pub async fn serve(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    mut register: impl FnMut(RegisterRequest) -> Result<(), String>,
) -> io::Result<()> {
    socket.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    let mut preface = [0; PREFACE.len()];
    socket.read_exact(&mut preface).await?;
    let mut bodies: HashMap<u32, Vec<u8>> = HashMap::new();
    while preface == PREFACE && bodies.len() <= MAX_STREAMS && bodies.values().all(|body| body.len() <= MAX_BYTES) {
        let (kind, flags, stream, payload) = read_frame(&mut socket).await?;
        let mut reply = match kind {
            SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => frame(PING, ACK, 0, &payload),
            DATA if !payload.is_empty() => {
                let (skipped, padding) = if flags & PADDED == 0 { (0, 0) } else { (1, usize::from(payload[0])) };
                let data = payload.get(skipped..payload.len().saturating_sub(padding)).unwrap_or_default();
                bodies.entry(stream).or_default().extend(data);
                frame(WINDOW_UPDATE, 0, 0, &(payload.len() as u32).to_be_bytes())
            }
            _ => Vec::new(),
        };
        if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            let outcome = decode(&bodies.remove(&stream).unwrap_or_default()).and_then(&mut register);
            reply.extend(response_frames(stream, outcome));
        }
        socket.write_all(&reply).await?;
    }
    Err(io::ErrorKind::InvalidData.into())
}

async fn read_frame(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, u8, u32, Vec<u8>)> {
    let [a, b, c, kind] = socket.read_u32().await?.to_be_bytes();
    let (flags, stream) = (socket.read_u8().await?, socket.read_u32().await?);
    let length = u32::from_be_bytes([0, a, b, c]) as usize;
    if length > MAX_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut payload = vec![0; length];
    socket.read_exact(&mut payload).await?;
    Ok((kind, flags, stream, payload))
}

#[cfg(test)]
mod tests {
    use super::super::wire::device::registration_client::RegistrationClient;
    use super::*;

    #[tokio::test]
    async fn two_requests_are_answered_on_one_connection() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("kubelet.sock");
        let listener = tokio::net::UnixListener::bind(&path).expect("a socket");
        tokio::spawn(async move {
            let (socket, _) = listener.accept().await.expect("a client");
            serve(socket, |asked| if asked.version == "v1beta1" { Ok(()) } else { Err("too new: é".repeat(20)) }).await
        });
        let mut client = RegistrationClient::new(cri::lazy_channel(&path));
        let of = |version: &str| RegisterRequest { version: version.into(), ..RegisterRequest::default() };
        client.register(of("v1beta1")).await.expect("taken");
        assert!(client.register(of("v9")).await.expect_err("refused").message().starts_with("too new: too"));
    }
}
