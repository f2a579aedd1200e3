//! Framing for the unary gRPC calls of the KV service. tonic treats them as streams, with a buffer of 8 KiB in each
//! direction. Here a message takes one buffer of its own size. See docs/design/store.md.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, BufMut as _, Bytes};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame};
use prost::Message;
use tonic::{Request, Status};

use crate::server;

/// The prefix of a gRPC message: the compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Reads a whole request. A message larger than `max_bytes` is rejected as soon as its length has arrived.
pub async fn receive<M, B>(mut request: http::Request<B>, max_bytes: usize) -> Result<Request<M>, Status>
where
    M: Message + Default,
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    if let Some(encoding) = request.headers().get("grpc-encoding").filter(|encoding| *encoding != "identity") {
        let message = format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}");
        return Err(Status::unimplemented(message));
    }
    // Copy the data, because a slice would prevent the reuse of the connection's buffer.
    let (mut framed, mut missing) = (Vec::new(), PREFIX_BYTES);
    // Unlike etcd, the call is served only after the client has closed the request stream.
    while let Some(frame) = request.body_mut().frame().await {
        let frame = frame.map_err(|error| Status::from_error(error.into()))?;
        framed.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        missing = missing_bytes(&framed, max_bytes)?;
        framed.reserve_exact(missing);
    }
    if missing > 0 {
        return Err(Status::internal("unexpected EOF"));
    }
    let message = M::decode(Bytes::from(framed).slice(PREFIX_BYTES..))
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling request: {error}")))?;
    Ok(Request::from_http(request.map(|_| message)))
}

/// Returns the number of bytes that are known to be missing.
fn missing_bytes(mut framed: &[u8], max_bytes: usize) -> Result<usize, Status> {
    if framed.len() < PREFIX_BYTES {
        return Ok(PREFIX_BYTES - framed.len());
    }
    match (framed.get_u8(), framed.get_u32() as usize) {
        (0, length) if length > max_bytes => Err(server::message_size_error(length, max_bytes)),
        (0, length) => {
            length.checked_sub(framed.len()).ok_or_else(|| Status::internal("more than one request message"))
        }
        (1, _) => Err(Status::internal("grpc: compressed flag set with identity or empty encoding")),
        (format, _) => Err(Status::internal(format!("grpc: received unexpected payload format {format}"))),
    }
}

/// Encodes a successful response.
pub fn respond(message: &impl Message) -> Result<http::Response<tonic::body::Body>, Status> {
    let length = message.encoded_len();
    let prefixed = u32::try_from(length)
        .map_err(|_| Status::resource_exhausted(format!("grpc: message too large ({length} bytes)")))?;
    let mut framed = Vec::with_capacity(PREFIX_BYTES + length);
    framed.put_u8(0);
    framed.put_u32(prefixed);
    message.encode(&mut framed).expect("a vector has room");
    let mut response = http::Response::new(tonic::body::Body::new(ResponseBody::Message(framed.into())));
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") });
    Ok(response)
}

/// A response body, whose state is the frame that it sends next.
enum ResponseBody {
    Message(Bytes),
    Trailers,
    Nothing,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match std::mem::replace(&mut *self, ResponseBody::Nothing) {
            ResponseBody::Message(framed) => {
                *self = ResponseBody::Trailers;
                Frame::data(framed)
            }
            ResponseBody::Trailers => {
                Frame::trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]))
            }
            ResponseBody::Nothing => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _, stream};
    use http_body_util::{Full, StreamBody};
    use tonic::Code;

    use super::*;
    use crate::pb::etcdserverpb::PutRequest;

    const FRAMED: &[u8] = b"\0\0\0\0\x05\x0a\x03key";
    const MAX_BYTES: usize = 5;

    fn put() -> PutRequest {
        PutRequest { key: "key".into(), ..PutRequest::default() }
    }

    fn data(bytes: &'static [u8]) -> Result<Frame<Bytes>, Infallible> {
        Ok(Frame::data(bytes.into()))
    }

    fn received(
        request: http::Request<impl Body<Data = Bytes, Error = Infallible> + Unpin>,
    ) -> Result<PutRequest, Code> {
        let received = receive(request, MAX_BYTES).now_or_never().expect("nothing is waited for");
        received.map(Request::into_inner).map_err(|status| status.code())
    }

    /// Checks the result for different splits of the body into frames.
    fn check(body: &'static [u8], expected: Result<PutRequest, Code>) {
        for size in 1..=body.len() + 1 {
            let frames = StreamBody::new(stream::iter(body.chunks(size).map(data)));
            assert_eq!(received(http::Request::new(frames)), expected, "{body:?} in frames of {size}");
        }
    }

    #[test]
    fn a_request_is_one_whole_message() {
        check(FRAMED, Ok(put()));
        check(b"\0\0\0\0\0", Ok(PutRequest::default()));
        (0..FRAMED.len()).for_each(|cut| check(&FRAMED[..cut], Err(Code::Internal)));
        check(b"\0\0\0\0\0\0\0\0\0\0", Err(Code::Internal));
        check(b"\0\0\0\0\x01\xff", Err(Code::Internal));
        check(b"\x01\0\0\0\0", Err(Code::Internal));
        check(b"\x02\0\0\0\0", Err(Code::Internal));
    }

    #[test]
    fn a_long_message_is_not_waited_for() {
        let frames = stream::iter([data(b"\0\0\0\0\x06")]).chain(stream::pending());
        assert_eq!(received(http::Request::new(StreamBody::new(frames))), Err(Code::ResourceExhausted));
    }

    #[test]
    fn nothing_is_decompressed() {
        let with = |encoding| {
            received(
                http::Request::builder().header("grpc-encoding", encoding).body(Full::from(FRAMED)).expect("valid"),
            )
        };
        assert_eq!(with("identity"), Ok(put()));
        assert_eq!(with("gzip"), Err(Code::Unimplemented));
    }

    #[test]
    fn an_answer_is_its_message_and_a_status() {
        let body = respond(&put()).expect("short").collect().now_or_never().expect("at once").expect("no error");
        assert_eq!(body.trailers().expect("there")["grpc-status"], "0");
        assert_eq!(body.to_bytes(), FRAMED);
    }
}
