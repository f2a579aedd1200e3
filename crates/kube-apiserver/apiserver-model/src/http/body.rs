//! Reads request bodies on demand, up to a size limit.

use std::borrow::Cow;
use std::time::Duration;

use api::ApiError;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use super::accept::{Encoding, MEDIA_TYPES};

/// Upstream's limit on a request body, which is twice the size of the largest etcd request.
pub const MAX_BODY_BYTES: usize = 3 << 20;

/// How much of an oversized body is read and discarded. A client that is still sending when its stream is reset never
/// sees the error.
const MAX_DRAINED_BYTES: usize = 16 << 20;

const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn read(mut body: Incoming) -> Result<Bytes, ApiError> {
    let mut collected = BytesMut::new();
    let mut length = 0;
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| ApiError::bad_request(format!("unable to read the request body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len();
        match length {
            0..=MAX_BODY_BYTES => collected.extend_from_slice(&data),
            _ if length > MAX_BODY_BYTES + MAX_DRAINED_BYTES => {
                // Dropping the body resets its stream, so it is kept unread while the client reads the error.
                tokio::spawn(async move {
                    tokio::time::sleep(DISCARD_TIMEOUT).await;
                    drop(body);
                });
                break;
            }
            _ => collected = BytesMut::new(),
        }
    }
    if length > MAX_BODY_BYTES {
        return Err(ApiError::too_large(format!("Request entity too large: limit is {MAX_BODY_BYTES}")));
    }
    Ok(collected.freeze())
}

/// Reads and discards a body for a limited time, so that the client gets to read the error response.
pub async fn discard(mut body: Incoming) {
    let reading = async {
        let mut length = 0;
        while let Some(Ok(frame)) = body.frame().await {
            length += frame.data_ref().map_or(0, Bytes::len);
            if length > MAX_DRAINED_BYTES {
                return;
            }
        }
    };
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, reading).await;
}

/// The media type of the body, without parameters.
pub fn media_type(headers: &HeaderMap) -> &str {
    let value = headers.get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim()
}

pub fn encoding(headers: &HeaderMap) -> Result<Encoding, ApiError> {
    match media_type(headers).to_ascii_lowercase().as_str() {
        "" | "application/json" => Ok(Encoding::Json),
        "application/yaml" => Ok(Encoding::Yaml),
        protobuf::MEDIA_TYPE => Ok(Encoding::Protobuf),
        _ => Err(ApiError::unsupported_media_type(MEDIA_TYPES)),
    }
}

/// Replaces invalid UTF-8, as Go's JSON decoder does. It occurs in messages that were truncated within a character.
pub fn replace_invalid_utf8(bytes: Bytes) -> Bytes {
    let text = std::str::from_utf8(&bytes).map_or_else(|_| String::from_utf8_lossy(&bytes), Cow::from);
    match without_lone_surrogates(text) {
        Cow::Borrowed(_) => bytes,
        Cow::Owned(text) => text.into(),
    }
}

/// Replaces lone surrogate escapes, which JavaScript and Python write for a string that was truncated within a pair.
fn without_lone_surrogates(mut json: Cow<'_, str>) -> Cow<'_, str> {
    const ESCAPE: usize = "\\u0000".len();
    let unit = |json: &str, at: usize| u16::from_str_radix(json.get(at..at + ESCAPE)?.strip_prefix("\\u")?, 16).ok();
    let mut at = 0;
    while let Some(found) = json.get(at..).and_then(|rest| rest.find('\\')) {
        at += found;
        match (unit(&json, at), unit(&json, at + ESCAPE)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => at += ESCAPE,
            (Some(0xd800..0xe000), _) => json.to_mut().replace_range(at..at + ESCAPE, "\\ufffd"),
            _ => {}
        }
        at += 2;
    }
    json
}
