//! A handler's reply, and the only place that converts a reply or an error into an HTTP response.

use api::ApiError;
use bytes::Bytes;
use futures::Stream;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use serde::Serialize;
use serde_json::Value;

use super::accept::{Accept, Encoding};
use super::gzip::GzipBody;
use super::indent::Indent;
use super::parts::ChunkedBody;
use super::rope::Rope;
use super::{wire, yaml};

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BoxError>;
pub type ResponseBody = UnsyncBoxBody<Rope, BoxError>;

pub const JSON: &str = "application/json";
pub const YAML: &str = "application/yaml";
pub const TEXT: &str = "text/plain; charset=utf-8";

/// Smaller responses are not worth compressing.
const MIN_GZIP_BYTES: u64 = 128 << 10;

pub enum Payload {
    Bytes(Bytes),
    /// Joined without copying.
    Parts(ChunkedBody),
    Stream(Body),
}

/// The successful result of a handler.
pub struct Reply {
    pub code: StatusCode,
    pub content_type: HeaderValue,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    pub payload: Payload,
}

impl Reply {
    pub fn new(code: StatusCode, content_type: &'static str, payload: Payload) -> Self {
        Self { code, content_type: HeaderValue::from_static(content_type), headers: Vec::new(), payload }
    }

    /// An already encoded object.
    pub fn bytes(code: StatusCode, body: Bytes) -> Self {
        Self::new(code, JSON, Payload::Bytes(body))
    }

    pub fn json(code: StatusCode, value: &impl Serialize) -> Self {
        let body = serde_json::to_vec(value).expect("API types have string keys and encode into memory");
        Self::bytes(code, Bytes::from(body))
    }

    pub fn ok(value: &impl Serialize) -> Self {
        Self::json(StatusCode::OK, value)
    }

    pub fn text(code: StatusCode, text: impl Into<String>) -> Self {
        Self::new(code, TEXT, Payload::Bytes(Bytes::from(text.into())))
    }

    /// The response for an unknown path, in plain text like that of upstream's mux.
    pub fn not_found() -> Self {
        Self::text(StatusCode::NOT_FOUND, "404 page not found\n")
    }

    pub fn stream(
        content_type: &'static str,
        stream: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static,
    ) -> Self {
        use futures::StreamExt;
        let body = StreamBody::new(stream.map(|chunk| chunk.map(Frame::data)));
        Self::new(StatusCode::OK, content_type, Payload::Stream(body.boxed_unsync()))
    }

    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    pub fn failure(error: &ApiError) -> Self {
        let code = StatusCode::from_u16(error.code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut status = serde_json::to_value(error.status()).expect("a Status always encodes");
        // Upstream always writes a list meta, even an empty one.
        if status["metadata"].is_null() {
            status["metadata"] = serde_json::json!({});
        }
        let mut reply = Self::json(code, &status);
        let retry = error.status().details.as_ref().and_then(|d| d.retry_after_seconds).filter(|s| *s > 0);
        if let Some(seconds) = retry {
            reply.headers.push((header::RETRY_AFTER, HeaderValue::from(seconds)));
        }
        reply
    }
}

/// Converts the result of a handler to an HTTP response. No other function does.
pub fn respond(
    result: Result<Reply, ApiError>,
    accept: Accept,
    audit_id: &HeaderValue,
    warnings: &[String],
) -> Response<ResponseBody> {
    let mut reply = result.unwrap_or_else(|error| Reply::failure(&error));
    let is_compressed = reply.headers.iter().any(|(name, _)| name == header::CONTENT_ENCODING);
    match accept.encoding {
        _ if reply.content_type != JSON || is_compressed => {}
        Encoding::Json if accept.pretty => reply.payload = indented(reply.payload),
        // A long table is sent as JSON, which is valid YAML, to avoid buffering and re-encoding it.
        Encoding::Yaml if matches!(&reply.payload, Payload::Parts(parts) if parts.is_longer_than(MIN_GZIP_BYTES)) => {
            reply.content_type = HeaderValue::from_static(YAML);
        }
        Encoding::Yaml => reencode(&mut reply, YAML, |value| Some(yaml::write(value))),
        Encoding::Protobuf => reencode(&mut reply, protobuf::MEDIA_TYPE, wire::encode_object),
        Encoding::Json => reply.payload = with_trailing_newline(reply.payload),
    }
    let (body, gzipped) = to_response_body(reply.payload, accept.gzip && !is_compressed);
    let mut response = Response::new(body);
    *response.status_mut() = reply.code;
    let headers = response.headers_mut();
    if !reply.content_type.is_empty() {
        headers.insert(header::CONTENT_TYPE, reply.content_type);
    }
    if reply.code != StatusCode::SWITCHING_PROTOCOLS {
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    }
    headers.insert("audit-id", audit_id.clone());
    for warning in warnings {
        let text = warning.replace('\\', "\\\\").replace('"', "\\\"").replace(['\n', '\r'], " ");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()) {
            headers.append(header::WARNING, value);
        }
    }
    // A handler's Cache-Control header replaces the default one.
    if reply.headers.iter().any(|(name, _)| name == header::CACHE_CONTROL) {
        headers.remove(header::CACHE_CONTROL);
    }
    for (name, value) in reply.headers {
        headers.append(name, value);
    }
    if gzipped {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
        headers.remove(header::CONTENT_LENGTH);
    }
    response
}

/// Appends the newline that Go's encoder writes after a value. Lists already end with one.
fn with_trailing_newline(payload: Payload) -> Payload {
    match payload {
        Payload::Bytes(json) if json.ends_with(b"}") => {
            Payload::Parts(ChunkedBody::sized(json.len() + 1, [json, Bytes::from_static(b"\n")].into_iter()))
        }
        other => other,
    }
}

fn indented(payload: Payload) -> Payload {
    let mut indent = Indent::default();
    match payload {
        Payload::Bytes(bytes) => Payload::Bytes(indent.indent_chunk(&bytes)),
        Payload::Parts(parts) => ChunkedBody::unsized_payload(parts.map(move |piece| indent.indent_chunk(&piece))),
        stream @ Payload::Stream(_) => stream,
    }
}

/// Decodes a JSON reply and re-encodes it, if `encode` can. Lists of objects are already in the right encoding and skip
/// this.
fn reencode(reply: &mut Reply, content_type: &'static str, encode: fn(&Value) -> Option<Vec<u8>>) {
    let joined = match &mut reply.payload {
        Payload::Bytes(bytes) => bytes.clone(),
        Payload::Parts(parts) => Bytes::from(parts.by_ref().fold(Vec::new(), |mut all, piece| {
            all.extend_from_slice(&piece);
            all
        })),
        Payload::Stream(_) => return,
    };
    let parsed = serde_json::from_slice::<Value>(&joined);
    let written = parsed.ok().as_ref().and_then(encode);
    let (content_type, bytes) = written.map_or((JSON, joined), |bytes| (content_type, Bytes::from(bytes)));
    reply.content_type = HeaderValue::from_static(content_type);
    reply.payload = Payload::Bytes(bytes);
}

fn to_response_body(payload: Payload, gzip: bool) -> (ResponseBody, bool) {
    match payload {
        Payload::Bytes(bytes) if gzip && bytes.len() as u64 > MIN_GZIP_BYTES => {
            (streaming_body(GzipBody::new(std::iter::once(bytes))), true)
        }
        Payload::Bytes(bytes) => (full_body(bytes), false),
        Payload::Parts(parts) if gzip && parts.is_longer_than(MIN_GZIP_BYTES) => {
            (streaming_body(GzipBody::new(parts)), true)
        }
        Payload::Parts(parts) => (parts.boxed_unsync(), false),
        Payload::Stream(body) => (streaming_body(body), false),
    }
}

pub fn full_body(bytes: Bytes) -> ResponseBody {
    Full::new(Rope::from(bytes)).map_err(|never| match never {}).boxed_unsync()
}

/// Wraps a streaming body of unknown length.
fn streaming_body(body: impl http_body::Body<Data = Bytes, Error = BoxError> + Send + 'static) -> ResponseBody {
    body.map_frame(|frame| frame.map_data(Rope::from)).boxed_unsync()
}
