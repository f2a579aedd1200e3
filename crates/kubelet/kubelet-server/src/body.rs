//! Builds HTTP responses.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

pub const TEXT: &str = "text/plain; charset=utf-8";

pub type Body = UnsyncBoxBody<Bytes, std::convert::Infallible>;

/// An error response, with which a handler can return early.
pub(crate) type ErrorResponse = Box<Response<Body>>;

pub(crate) fn full(bytes: Bytes) -> Body {
    Full::new(bytes).boxed_unsync()
}

/// Returns a body of data and trailer frames.
pub(crate) fn from_frames(frames: impl futures::Stream<Item = Frame<Bytes>> + Send + 'static) -> Body {
    StreamBody::new(frames.map(Ok)).boxed_unsync()
}

/// Returns a response that streams the chunks of a channel until its sender is dropped.
pub fn stream(content_type: &str, chunks: mpsc::Receiver<Bytes>) -> Response<Body> {
    content_response(StatusCode::OK, content_type, "")
        .map(|_| from_frames(ReceiverStream::new(chunks).map(Frame::data)))
}

pub fn content_response(status: StatusCode, kind: &str, content: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(full(content.into()));
    *response.status_mut() = status;
    if let Ok(kind) = kind.parse() {
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
    }
    response
}

pub fn text(status: StatusCode, content: impl Into<String>) -> Response<Body> {
    content_response(status, TEXT, content.into())
}

pub fn json(value: &impl serde::Serialize) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(bytes) => content_response(StatusCode::OK, "application/json", bytes),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

pub fn not_found() -> Response<Body> {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

pub fn error(status: StatusCode, message: impl Into<String>) -> ErrorResponse {
    Box::new(text(status, message))
}

/// Returns a handler's response, whether it is a success or an error.
pub fn flatten(result: Result<Response<Body>, ErrorResponse>) -> Response<Body> {
    result.unwrap_or_else(|error| *error)
}
