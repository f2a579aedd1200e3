//! Response bodies: whole or streamed.

use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;

#[derive(Debug)]
pub struct Body(UnsyncBoxBody<Bytes, std::convert::Infallible>);

impl Default for Body {
    fn default() -> Body {
        Body::from(Bytes::new())
    }
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Body {
        Body(Full::new(bytes).boxed_unsync())
    }
}

impl Body {
    /// A body of data and trailer frames.
    pub(crate) fn with_frames(frames: impl futures::Stream<Item = Frame<Bytes>> + Send + 'static) -> Body {
        Body(StreamBody::new(frames.map(Ok)).boxed_unsync())
    }

    /// A body that streams the chunks of a channel until its sender is dropped.
    pub fn stream(chunks: mpsc::Receiver<Bytes>) -> Body {
        let frames = ReceiverStream::new(chunks).map(|chunk| Ok(Frame::data(chunk)));
        Body(StreamBody::new(frames).boxed_unsync())
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        std::pin::Pin::new(&mut self.0).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> hyper::body::SizeHint {
        self.0.size_hint()
    }
}

pub fn page(status: StatusCode, kind: &str, content: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from(content.into()));
    *response.status_mut() = status;
    if let Ok(kind) = kind.parse() {
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
    }
    response
}

pub fn text(status: StatusCode, content: impl Into<String>) -> Response<Body> {
    page(status, "text/plain; charset=utf-8", content.into())
}

pub fn json(value: &impl serde::Serialize) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(bytes) => page(StatusCode::OK, "application/json", bytes),
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}
